//! Process-level helpers shared by the commands: the client runtime, file descriptor limits and listening sockets.

use std::{io, net::SocketAddr};

use meridian_rt::net::TcpListener;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

use crate::failure::Failure;

/// The default listen address of a node.
pub(crate) const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

/// Returns the name under which the program was invoked. Suggested commands use it, because the binary may not be on
/// `PATH`.
pub(crate) fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "meridian".to_owned())
}

/// Runs a client command to completion on a single-threaded runtime.
pub(crate) fn run_client<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::running)?;
    let outcome = runtime.block_on(work);
    // Do not wait for blocking tasks: a DNS lookup cannot be cancelled, and may outlast the command's timeout by many
    // seconds.
    runtime.shutdown_background();
    outcome
}

/// The maximum number of file descriptors reserved for uses other than clients: a few per log segment and per shard,
/// and the streams to peers. Under a low limit, a quarter of it is reserved, but at least `RESERVED_DESCRIPTORS_MIN`.
const RESERVED_DESCRIPTORS_MAX: u64 = 4096;
const RESERVED_DESCRIPTORS_MIN: u64 = 96;

/// Returns how many clients the file descriptor limit allows, at most `wanted`. First raises the soft limit as needed,
/// up to the hard limit.
pub(crate) fn client_limit(wanted: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let needed = wanted.saturating_add(RESERVED_DESCRIPTORS_MAX);
    let allowed = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
    let mut current = allowed(limit.current);
    if current < needed {
        let raised = Rlimit { current: Some(needed.min(allowed(limit.maximum))), maximum: limit.maximum };
        if setrlimit(Resource::Nofile, raised).is_ok() {
            current = allowed(raised.current);
        }
    }
    let own = (current / 4).clamp(RESERVED_DESCRIPTORS_MIN, RESERVED_DESCRIPTORS_MAX);
    let possible = current.saturating_sub(own).max(current / 2).clamp(1, wanted);
    if possible < wanted {
        tracing::warn!(
            wanted,
            possible,
            descriptors = current,
            "the limit of open files allows fewer clients than max_clients; raise it (ulimit -n)"
        );
    }
    possible
}

/// Resolves `host:port` to at least one socket address. Errors are prefixed with `setting`.
pub(crate) async fn resolve(setting: &str, address: &str) -> Result<Vec<SocketAddr>, Failure> {
    let wrong = |reason: &dyn std::fmt::Display| Failure::usage(format!("{setting}: {address}: {reason}"));
    let found = tokio::net::lookup_host(address).await.map_err(|error| wrong(&error))?;
    let found: Vec<SocketAddr> = found.collect();
    if found.is_empty() { Err(wrong(&"the host has no address")) } else { Ok(found) }
}

/// Returns the addresses that this machine can bind. For example, `localhost` may also resolve to `::1` on a machine
/// without IPv6.
///
/// # Errors
/// Fails if any address is in use, or if none can be bound.
pub(crate) async fn available(addresses: &[SocketAddr]) -> Result<Vec<SocketAddr>, Failure> {
    let (mut available, mut missing) = (Vec::new(), None);
    for address in addresses {
        match TcpListener::bind(*address).await {
            Ok(_) => available.push(*address),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                return Err(cannot_listen(*address, &error));
            }
            Err(error) => missing = missing.or_else(|| Some(cannot_listen(*address, &error))),
        }
    }
    match missing {
        Some(failure) if available.is_empty() => Err(failure),
        _ => Ok(available),
    }
}

/// Binds a TCP listener to `address`.
pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| cannot_listen(address, &error))
}

pub(crate) fn cannot_listen(address: SocketAddr, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::AddrInUse => Failure::usage(format!("{address} is in use by another process")),
        io::ErrorKind::AddrNotAvailable => {
            Failure::usage(format!("cannot listen on {address}: this machine has no such address"))
        }
        _ => Failure::usage(format!("cannot listen on {address}: {error}")),
    }
}

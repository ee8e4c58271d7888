//! What the commands that run a process have in common.

use std::{io, net::SocketAddr};

use meridian_rt::net::TcpListener;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

use crate::failure::Failure;

/// Listen address of a node unless told otherwise.
pub(crate) const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

/// This program as it was called, for lines that are to be typed: it need not be on the path.
pub(crate) fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "meridian".to_owned())
}

/// Does the work of a command that only asks others.
pub(crate) fn run_client<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::running)?;
    let outcome = runtime.block_on(work);
    // The lookup of a name cannot be ended, and may take many seconds after the command has given up on it.
    runtime.shutdown_background();
    outcome
}

/// Descriptors that a process may need besides those of its clients: a few for every segment of its log and every shard,
/// streams to others. At most so many; a quarter of all where there are few, but never fewer than the last.
const OWN_DESCRIPTORS: u64 = 4096;
const OWN_DESCRIPTORS_MIN: u64 = 96;

/// How many clients the system allows, at most as many as wanted. Raises the limit of descriptors as far as it may be.
pub(crate) fn possible_clients(wanted: u64) -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let needed = wanted.saturating_add(OWN_DESCRIPTORS);
    let allowed = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
    let mut current = allowed(limit.current);
    if current < needed {
        let raised = Rlimit { current: Some(needed.min(allowed(limit.maximum))), maximum: limit.maximum };
        if setrlimit(Resource::Nofile, raised).is_ok() {
            current = allowed(raised.current);
        }
    }
    let own = (current / 4).clamp(OWN_DESCRIPTORS_MIN, OWN_DESCRIPTORS);
    let possible = current.saturating_sub(own).max(current / 2).clamp(1, wanted);
    if possible < wanted {
        tracing::warn!(
            wanted,
            possible,
            descriptors = current,
            "fewer clients are possible than max_clients says; raise the limit of open files (ulimit -n)"
        );
    }
    possible
}

/// Looks up `host:port`. There is at least one address.
pub(crate) async fn resolve(setting: &str, address: &str) -> Result<Vec<SocketAddr>, Failure> {
    let wrong = |reason: &dyn std::fmt::Display| Failure::usage(format!("{setting}: {address}: {reason}"));
    let found = tokio::net::lookup_host(address).await.map_err(|error| wrong(&error))?;
    let found: Vec<SocketAddr> = found.collect();
    if found.is_empty() { Err(wrong(&"the host has no address")) } else { Ok(found) }
}

/// Those of the addresses that this machine has. `localhost`, for example, may be `::1` too where there is no IPv6.
///
/// # Errors
/// If one of them is in use, or none can be listened on.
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

/// Listens on an address.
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

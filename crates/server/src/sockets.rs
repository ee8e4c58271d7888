//! Resolves and binds listen addresses, and fits the number of clients to the limit of file descriptors.

use std::{io, net::SocketAddr};

use futures_util::future::BoxFuture;
use meridian_rt::net::TcpListener;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Why a process cannot listen on an address.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("{setting}: {address}: {reason}")]
    Unresolved { setting: String, address: String, reason: String },
    #[error("{0} is in use by another process")]
    InUse(SocketAddr),
    #[error("cannot listen on {0}: this machine has no such address")]
    NotLocal(SocketAddr),
    #[error("cannot listen on {address}: {source}")]
    Bind { address: SocketAddr, source: io::Error },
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
pub fn resolve<'a>(
    setting: &'a str,
    address: &'a str,
) -> BoxFuture<'a, Result<Vec<SocketAddr>, ListenError>> {
    Box::pin(async move {
        let wrong = |reason: &dyn std::fmt::Display| ListenError::Unresolved {
            setting: setting.to_owned(),
            address: address.to_owned(),
            reason: reason.to_string(),
        };
        let found = tokio::net::lookup_host(address).await.map_err(|error| wrong(&error))?;
        let found: Vec<SocketAddr> = found.collect();
        if found.is_empty() { Err(wrong(&"the host has no address")) } else { Ok(found) }
    })
}

/// Returns the addresses that this machine can bind. For example, `localhost` may also resolve to `::1` on a machine
/// without IPv6.
///
/// # Errors
/// Fails if any address is in use, or if none can be bound.
pub fn available(addresses: &[SocketAddr]) -> BoxFuture<'_, Result<Vec<SocketAddr>, ListenError>> {
    Box::pin(async move {
        let mut available = Vec::new();
        let mut missing = None;
        for address in addresses {
            match TcpListener::bind(*address).await {
                Ok(_) => available.push(*address),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    return Err(cannot_listen(*address, error));
                }
                Err(error) => missing = missing.or_else(|| Some(cannot_listen(*address, error))),
            }
        }
        match missing {
            Some(failure) if available.is_empty() => Err(failure),
            _ => Ok(available),
        }
    })
}

/// Binds a TCP listener to `address`.
pub fn listen(address: SocketAddr) -> BoxFuture<'static, Result<TcpListener, ListenError>> {
    Box::pin(async move { TcpListener::bind(address).await.map_err(|error| cannot_listen(address, error)) })
}

pub(crate) fn cannot_listen(address: SocketAddr, error: io::Error) -> ListenError {
    match error.kind() {
        io::ErrorKind::AddrInUse => ListenError::InUse(address),
        io::ErrorKind::AddrNotAvailable => ListenError::NotLocal(address),
        _ => ListenError::Bind { address, source: error },
    }
}

//! Allocates the client ports of `meridian dev`.
//!
//! The first region gets the ports from the arguments. The other regions get the following ports, or free ones if
//! those are in use. The machines get their Redis Cluster ports in the same way.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use meridian_proxy::{Listener, ListenerKind};
use meridian_server::{
    defaults::{CLUSTER, CLUSTER_PORT, HTTP_PORT},
    serve::{ListenAddresses, NamedAddresses},
    sockets::{self, ListenError},
};

use crate::{DevError, DevOptions};

/// Allocates listen addresses, for one region or machine at a time.
pub(super) struct PortAllocator {
    /// The first region's addresses for Redis clients.
    redis: Vec<SocketAddr>,
    /// The value of `--http-port`.
    http: Option<u16>,
    /// The number of regions that have addresses.
    given: u16,
    /// The value of `--cluster-port`.
    cluster: Option<u16>,
    /// The number of machines that have a cluster listener.
    cluster_listeners: u16,
}

impl PortAllocator {
    /// Creates an allocator. `redis` holds the first region's Redis addresses, which the caller has checked to be
    /// free.
    pub(super) fn new(options: &DevOptions, redis: Vec<SocketAddr>) -> PortAllocator {
        PortAllocator {
            redis,
            http: options.http_port,
            given: 0,
            cluster: options.cluster_port,
            cluster_listeners: 0,
        }
    }

    /// Allocates the next machine's listener for Redis Cluster clients.
    ///
    /// # Errors
    /// Fails if the port given with `--cluster-port` is in use.
    pub(super) async fn cluster(&mut self) -> Result<NamedAddresses, DevError> {
        let asked = self.cluster;
        let number = self.cluster_listeners;
        self.cluster_listeners += 1;
        let usual = if self.redis[0].port() == 0 { 0 } else { CLUSTER_PORT };
        let port = following(asked.unwrap_or(usual), number);
        let at =
            |port| self.redis.iter().map(|address| SocketAddr::new(address.ip(), port)).collect::<Vec<_>>();
        let addresses = match sockets::available(&at(port)).await {
            Ok(addresses) => addresses,
            Err(source) if number == 0 && asked.is_some() => {
                return Err(DevError::Port { source, flag: "--cluster-port" });
            }
            Err(_) => at(0),
        };
        let listener = Listener { name: CLUSTER.to_owned(), kind: ListenerKind::Cluster };
        Ok(NamedAddresses { listener: Arc::new(listener), addresses, tls: false })
    }

    /// A machine's replica listener. Any free port will do, because clients discover it from the cluster.
    pub(super) fn replica(&self) -> NamedAddresses {
        let listener = Listener { name: CLUSTER.to_owned(), kind: ListenerKind::Replica };
        let addresses = self.redis.iter().map(|address| SocketAddr::new(address.ip(), 0)).collect();
        NamedAddresses { listener: Arc::new(listener), addresses, tls: false }
    }

    /// Allocates the next region's Redis and HTTP addresses.
    ///
    /// # Errors
    /// Fails if the port given with `--http-port` is in use.
    pub(super) async fn next(&mut self) -> Result<ListenAddresses, DevError> {
        let ip = self.redis[0].ip();
        let number = self.given;
        self.given += 1;
        let usual = if self.redis[0].port() == 0 { 0 } else { HTTP_PORT };
        let http = self.http.unwrap_or(usual);
        if number == 0 {
            let http = match is_free(ip, http).await {
                Err(_) if self.http.is_none() => 0,
                Err(source) => return Err(DevError::Port { source, flag: "--http-port" }),
                Ok(()) => http,
            };
            let http = vec![SocketAddr::new(ip, http)];
            return Ok(ListenAddresses { redis: self.redis.clone(), http, ..ListenAddresses::default() });
        }
        let mut redis = self.redis.clone();
        let port = following(redis[0].port(), number);
        redis.iter_mut().for_each(|address| address.set_port(port));
        if sockets::available(&redis).await.is_err() {
            redis.iter_mut().for_each(|address| address.set_port(0));
        }
        let mut http = following(http, number);
        if is_free(ip, http).await.is_err() {
            http = 0;
        }
        Ok(ListenAddresses { redis, http: vec![SocketAddr::new(ip, http)], ..ListenAddresses::default() })
    }
}

/// The port `first + number`. Returns 0, meaning any free port, if `first` is 0 or the sum overflows.
fn following(first: u16, number: u16) -> u16 {
    if first == 0 { 0 } else { first.checked_add(number).unwrap_or(0) }
}

async fn is_free(ip: IpAddr, port: u16) -> Result<(), ListenError> {
    sockets::listen(SocketAddr::new(ip, port)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_count_on_as_far_as_there_are_any() {
        assert_eq!([following(6379, 2), following(0, 2), following(u16::MAX, 1)], [6381, 0, 0]);
    }
}

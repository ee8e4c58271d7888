//! Allocates the client ports of `meridian dev`.
//!
//! The first region gets the ports from the arguments. The other regions get the following ports, or free ones if
//! those are in use. The machines get their Redis Cluster and Sentinel ports in the same way.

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
    /// The value of `--sentinel-port`.
    sentinel: Option<u16>,
    /// The number of machines that have their listeners.
    machines: u16,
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
            sentinel: options.sentinel_port,
            machines: 0,
        }
    }

    /// Allocates the next machine's listeners for Redis Cluster and Sentinel clients.
    ///
    /// # Errors
    /// Fails if the port given with `--cluster-port` or `--sentinel-port` is in use.
    pub(super) async fn named(&mut self) -> Result<Vec<NamedAddresses>, DevError> {
        let named = |name: &str, kind, addresses| NamedAddresses {
            listener: Arc::new(Listener { name: name.to_owned(), kind }),
            addresses,
            tls: false,
        };
        let usual = if self.redis[0].port() == 0 { 0 } else { CLUSTER_PORT };
        // Any free port will do for replica and monitored listeners, because clients discover them.
        let mut listeners = vec![
            named(CLUSTER, ListenerKind::Cluster, self.counted(self.cluster, usual, "--cluster-port").await?),
            named(CLUSTER, ListenerKind::Replica, self.at(0)),
        ];
        if self.sentinel.is_some() {
            listeners.push(named(
                "",
                ListenerKind::Sentinel,
                self.counted(self.sentinel, 0, "--sentinel-port").await?,
            ));
            listeners.push(named("", ListenerKind::Monitored, self.at(0)));
        }
        self.machines += 1;
        Ok(listeners)
    }

    /// The next machine's addresses in a row of ports that begins at `asked`, the value of `flag`, or else at `usual`.
    async fn counted(
        &self,
        asked: Option<u16>,
        usual: u16,
        flag: &'static str,
    ) -> Result<Vec<SocketAddr>, DevError> {
        match sockets::available(&self.at(following(asked.unwrap_or(usual), self.machines))).await {
            Ok(addresses) => Ok(addresses),
            Err(source) if self.machines == 0 && asked.is_some() => Err(DevError::Port { source, flag }),
            Err(_) => Ok(self.at(0)),
        }
    }

    fn at(&self, port: u16) -> Vec<SocketAddr> {
        self.redis.iter().map(|address| SocketAddr::new(address.ip(), port)).collect()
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
        for address in redis.iter_mut() {
            address.set_port(port);
        }
        if sockets::available(&redis).await.is_err() {
            for address in redis.iter_mut() {
                address.set_port(0);
            }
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

//! Where the clients of each region are served: those of the first where the arguments say, those of the others at the ports that
//! follow, or at any free ones. In the same way the machines get ports for clients that know the cluster.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use meridian_proxy::{Listener, ListenerKind};

use super::DevArguments;
use crate::{
    config::{CLUSTER, CLUSTER_PORT, HTTP_PORT},
    failure::Failure,
    process,
    server::serve::{ListenAddresses, NamedAddresses},
};

/// Hands out addresses, one region after the other.
pub(super) struct PortAllocator {
    /// Those of the first region for Redis clients.
    redis: Vec<SocketAddr>,
    /// The port for HTTP clients, if one was asked for.
    http: Option<u16>,
    /// How many regions have theirs.
    given: u16,
    /// The port for clients that know the cluster, if one was asked for.
    cluster: Option<u16>,
    /// The number of machines that have a cluster listener.
    cluster_listeners: u16,
}

impl PortAllocator {
    /// `redis` is where clients of the first region are served, which was found to be free.
    pub(super) fn new(arguments: &DevArguments, redis: Vec<SocketAddr>) -> PortAllocator {
        PortAllocator {
            redis,
            http: arguments.http_port,
            given: 0,
            cluster: arguments.cluster_port,
            cluster_listeners: 0,
        }
    }

    /// The listener of the next machine for clients that know the cluster.
    ///
    /// # Errors
    /// If a port was asked for and is in use.
    pub(super) async fn cluster(&mut self) -> Result<NamedAddresses, Failure> {
        let (asked, number) = (self.cluster, self.cluster_listeners);
        self.cluster_listeners += 1;
        let usual = if self.redis[0].port() == 0 { 0 } else { CLUSTER_PORT };
        let port = following(asked.unwrap_or(usual), number);
        let at =
            |port| self.redis.iter().map(|address| SocketAddr::new(address.ip(), port)).collect::<Vec<_>>();
        let addresses = match process::available(&at(port)).await {
            Ok(addresses) => addresses,
            Err(failure) if number == 0 && asked.is_some() => {
                return Err(failure.with_advice("--cluster-port takes another port"));
            }
            Err(_) => at(0),
        };
        let listener = Listener { name: CLUSTER.to_owned(), kind: ListenerKind::Cluster };
        Ok(NamedAddresses { listener: Arc::new(listener), addresses, tls: false })
    }

    /// The replica listener of a machine, on any free port: clients learn it from the cluster.
    pub(super) fn replica(&self) -> NamedAddresses {
        let listener = Listener { name: CLUSTER.to_owned(), kind: ListenerKind::Replica };
        let addresses = self.redis.iter().map(|address| SocketAddr::new(address.ip(), 0)).collect();
        NamedAddresses { listener: Arc::new(listener), addresses, tls: false }
    }

    /// Those of the next region.
    ///
    /// # Errors
    /// If a port was asked for and is in use.
    pub(super) async fn next(&mut self) -> Result<ListenAddresses, Failure> {
        let ip = self.redis[0].ip();
        let number = self.given;
        self.given += 1;
        let usual = if self.redis[0].port() == 0 { 0 } else { HTTP_PORT };
        let http = self.http.unwrap_or(usual);
        if number == 0 {
            let http = match is_free(ip, http).await {
                Err(_) if self.http.is_none() => 0,
                Err(failure) => return Err(failure.with_advice("--http-port takes another port")),
                Ok(()) => http,
            };
            let http = vec![SocketAddr::new(ip, http)];
            return Ok(ListenAddresses { redis: self.redis.clone(), http, ..ListenAddresses::default() });
        }
        let mut redis = self.redis.clone();
        let port = following(redis[0].port(), number);
        redis.iter_mut().for_each(|address| address.set_port(port));
        if process::available(&redis).await.is_err() {
            redis.iter_mut().for_each(|address| address.set_port(0));
        }
        let mut http = following(http, number);
        if is_free(ip, http).await.is_err() {
            http = 0;
        }
        Ok(ListenAddresses { redis, http: vec![SocketAddr::new(ip, http)], ..ListenAddresses::default() })
    }
}

/// The port so many behind the first. 0, which is any free one, if that is 0 or there is none.
fn following(first: u16, number: u16) -> u16 {
    if first == 0 { 0 } else { first.checked_add(number).unwrap_or(0) }
}

async fn is_free(ip: IpAddr, port: u16) -> Result<(), Failure> {
    process::listen(SocketAddr::new(ip, port)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_count_on_as_far_as_there_are_any() {
        assert_eq!([following(6379, 2), following(0, 2), following(u16::MAX, 1)], [6381, 0, 0]);
    }
}

//! Determines the listen addresses of a process, and the addresses that it advertises to nodes and clients.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use meridian_node::ClientListeners;
use meridian_proxy::Listener;
use meridian_server::{
    defaults::CLUSTER,
    serve::{ListenAddresses, NamedAddresses},
    sockets,
};

use crate::{
    config::{Config, ListenerKindSetting, complete},
    failure::Failure,
};

/// The listen addresses for clients, and the addresses advertised to them.
pub(crate) struct ClientAddresses {
    pub(crate) listen: ListenAddresses,
    pub(crate) advertised: ClientListeners,
}

/// The address to advertise to other nodes, for a node that listens on `listen`.
///
/// # Errors
/// Fails if `advertise` is invalid, or is unset and cannot be derived from `listen` or `join`.
pub(super) async fn of_node(config: &Config, listen: SocketAddr) -> Result<String, Failure> {
    if !config.advertise.is_empty() {
        return complete(&config.advertise, listen.port()).map_err(Failure::usage);
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    match own_address(&config.join, listen.port()).await {
        Some(address) => Ok(address),
        None => Err(Failure::usage(format!(
            "advertise: other nodes cannot connect to {listen}. Set advertise to the address of this machine, like \
             \"10.0.0.1:{}\", or name it in join",
            listen.port()
        ))),
    }
}

/// The listen and advertised addresses for clients. `node` is the advertised address of the node in this process.
///
/// # Errors
/// Fails if an address is in use, or if an advertised address cannot be derived from the settings.
pub(super) async fn for_clients(config: &Config, node: &str) -> Result<ClientAddresses, Failure> {
    let listen = listen(config).await?;
    let first = listen.first();
    let given = Some(&config.client_advertise).filter(|address| !address.is_empty());
    let given = given.map(|address| complete(address, first.port())).transpose().map_err(Failure::usage)?;
    // Clients of this listener need no advertised address, so a single node may listen on all interfaces without one.
    let given =
        given.or_else(|| first.ip().is_unspecified().then(|| format!("{}:{}", host_of(node), first.port())));
    let usual = advertised("client_advertise", given, first, node)?;
    let mut named = BTreeMap::new();
    for (listener, NamedAddresses { addresses, listener: client_listener, .. }) in
        config.named_listeners().iter().zip(&listen.named)
    {
        let setting = match listener.name.as_str() {
            CLUSTER if !config.cluster_listen.is_empty() && listener.kind == ListenerKindSetting::Cluster => {
                "cluster_advertise".to_owned()
            }
            "" => format!("{}_advertise", own_setting(listener.kind)),
            name => format!("advertise of the listener {name}"),
        };
        let given = listener.advertised(addresses[0].port()).map_err(Failure::usage)?;
        named.insert(client_listener.name_in_map(), advertised(&setting, given, addresses[0], node)?);
    }
    Ok(ClientAddresses { listen, advertised: ClientListeners { usual, named } })
}

/// The first word of the settings that define a listener without a name.
fn own_setting(kind: ListenerKindSetting) -> &'static str {
    if kind == ListenerKindSetting::Sentinel { "sentinel" } else { "monitored" }
}

/// The address to advertise for a client listener: `given` (the value of `setting`), otherwise `listen`, or for a
/// wildcard address the node's host with the listener's port.
fn advertised(
    setting: &str,
    given: Option<String>,
    listen: SocketAddr,
    node: &str,
) -> Result<String, Failure> {
    let host = host_of(node);
    if let Some(given) = given {
        Ok(given)
    } else if !listen.ip().is_unspecified() {
        Ok(listen.to_string())
    } else if !is_loopback(host) {
        Ok(format!("{host}:{}", listen.port()))
    } else {
        Err(Failure::usage(format!(
            "{setting}: clients cannot connect to {listen}. Set {setting} to the address of this machine, like \
             \"10.0.0.1:{}\"",
            listen.port()
        )))
    }
}

/// Resolves the configured client addresses and checks that they are free. They are bound only once the process has
/// joined a cluster, but a port conflict should be reported at startup.
///
/// # Errors
/// Fails if an address is in use, is given twice, or does not belong to this machine.
pub(super) async fn listen(config: &Config) -> Result<ListenAddresses, Failure> {
    let at = async |setting: &str, address: &String| {
        if address.is_empty() {
            Ok(Vec::new())
        } else {
            sockets::available(&sockets::resolve(setting, address).await?).await
        }
    };
    let mut named = Vec::new();
    for listener in config.named_listeners() {
        let kind = match listener.kind {
            ListenerKindSetting::Proxy => meridian_proxy::ListenerKind::Proxy,
            ListenerKindSetting::Cluster => meridian_proxy::ListenerKind::Cluster,
            ListenerKindSetting::Replica => meridian_proxy::ListenerKind::Replica,
            ListenerKindSetting::Sentinel => meridian_proxy::ListenerKind::Sentinel,
            ListenerKindSetting::Monitored => meridian_proxy::ListenerKind::Monitored,
        };
        let setting = match listener.name.as_str() {
            "" => format!("{}_listen", own_setting(listener.kind)),
            name => format!("listener {name}"),
        };
        let addresses = at(&setting, &listener.listen).await?;
        named.push(NamedAddresses {
            listener: Arc::new(Listener { name: listener.name, kind }),
            addresses,
            tls: listener.tls,
        });
    }
    let listen = ListenAddresses {
        named,
        redis: at("client_listen", &config.client_listen).await?,
        redis_tls: at("client_tls_listen", &config.client_tls_listen).await?,
        http: at("http_listen", &config.http_listen).await?,
        https: at("https_listen", &config.https_listen).await?,
    };
    match shared_address(&listen) {
        Some(address) => Err(Failure::usage(format!("{address} is given to two listeners"))),
        None => Ok(listen),
    }
}

/// An address that two listeners would both bind.
fn shared_address(listen: &ListenAddresses) -> Option<SocketAddr> {
    let ListenAddresses { redis, redis_tls, http, https, named } = listen;
    let lists: Vec<_> =
        [redis, redis_tls, http, https].into_iter().chain(named.iter().map(|one| &one.addresses)).collect();
    let overlap = |one: &SocketAddr, other: &SocketAddr| {
        let is_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
        one.port() != 0
            && one.port() == other.port()
            && (one.ip() == other.ip() || is_wildcard && one.is_ipv4() == other.is_ipv4())
    };
    lists.iter().enumerate().find_map(|(at, list)| {
        let is_taken =
            |one: &SocketAddr| lists[..at].iter().copied().flatten().any(|other| overlap(one, other));
        list.iter().copied().find(is_taken)
    })
}

/// Finds the entry of `join` that resolves to this machine and has this port.
async fn own_address(join: &[String], port: u16) -> Option<String> {
    for address in join {
        // A name that does not resolve yet is taken to be another machine's.
        let Ok(found) = tokio::net::lookup_host(address.as_str()).await else { continue };
        let mut found = found.filter(|found| found.port() == port);
        if found.any(|found| is_own(found).unwrap_or(false)) {
            return Some(address.clone());
        }
    }
    None
}

/// Whether the address belongs to this machine, in which case the route to it has the same source address. No packet
/// is sent.
fn is_own(address: SocketAddr) -> io::Result<bool> {
    if address.ip().is_loopback() {
        return Ok(true);
    }
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip() == address.ip())
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_own_address_is_found_in_a_list() {
        let join = ["127.0.0.1:7401", "127.0.0.2:7400"].map(str::to_owned);
        assert_eq!(own_address(&join, 7400).await.as_deref(), Some("127.0.0.2:7400"));
        assert_eq!(own_address(&join, 7402).await, None);
    }
}

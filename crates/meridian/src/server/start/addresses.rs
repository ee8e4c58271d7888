//! The addresses at which others reach a process.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::Arc,
};

use meridian_node::ClientListeners;
use meridian_proxy::Listener;

use crate::{
    config::{CLUSTER, Config, ListenerKind, complete},
    failure::Failure,
    process,
    server::serve::{ListenAddresses, NamedAddresses},
};

/// Where clients are served, and how they get there.
pub(crate) struct ClientAddresses {
    pub(crate) listen: ListenAddresses,
    pub(crate) advertised: ClientListeners,
}

/// The address at which other nodes reach the one that listens there.
///
/// # Errors
/// If it is not in the settings and cannot be told from them.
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

/// Where clients are served. `node` is the address of the node in the same process.
///
/// # Errors
/// If an address is in use, or if the one for clients cannot be told from the settings.
pub(super) async fn for_clients(config: &Config, node: &str) -> Result<ClientAddresses, Failure> {
    let listen = listen(config).await?;
    let first = listen.first();
    let given = Some(&config.client_advertise).filter(|address| !address.is_empty());
    let given = given.map(|address| complete(address, first.port())).transpose().map_err(Failure::usage)?;
    let usual = advertised("client_advertise", given, first, node)?;
    let mut named = BTreeMap::new();
    for (listener, NamedAddresses { addresses, listener: client_listener, .. }) in
        config.named_listeners().iter().zip(&listen.named)
    {
        let setting = match listener.name.as_str() {
            CLUSTER if !config.cluster_listen.is_empty() && listener.kind == ListenerKind::Cluster => {
                "cluster_advertise".to_owned()
            }
            name => format!("advertise of the listener {name}"),
        };
        let given = listener.advertised(addresses[0].port()).map_err(Failure::usage)?;
        named.insert(client_listener.name_in_map(), advertised(&setting, given, addresses[0], node)?);
    }
    Ok(ClientAddresses { listen, advertised: ClientListeners { usual, named } })
}

/// The address at which clients reach what listens there: the one that is `given` by that setting, otherwise its own, or that of
/// the node with its port.
fn advertised(
    setting: &str,
    given: Option<String>,
    listen: SocketAddr,
    node: &str,
) -> Result<String, Failure> {
    let host = node.rsplit_once(':').map_or(node, |(host, _)| host);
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

/// Where the settings say that clients are served. They are let in once the process belongs to a cluster; that a port is taken
/// is better said at the start.
///
/// # Errors
/// If an address is in use, or not one of this machine.
pub(super) async fn listen(config: &Config) -> Result<ListenAddresses, Failure> {
    let at = async |setting: &str, address: &String| match address.is_empty() {
        true => Ok(Vec::new()),
        false => process::available(&process::resolve(setting, address).await?).await,
    };
    let mut named = Vec::new();
    for listener in config.named_listeners() {
        let kind = match listener.kind {
            ListenerKind::Proxy => meridian_proxy::ListenerKind::Proxy,
            ListenerKind::Cluster => meridian_proxy::ListenerKind::Cluster,
            ListenerKind::Replica => meridian_proxy::ListenerKind::Replica,
        };
        let addresses = at(&format!("listener {}", listener.name), &listener.listen).await?;
        named.push(NamedAddresses {
            listener: Arc::new(Listener { name: listener.name, kind }),
            addresses,
            tls: listener.tls,
        });
    }
    Ok(ListenAddresses {
        named,
        redis: at("client_listen", &config.client_listen).await?,
        redis_tls: at("client_tls_listen", &config.client_tls_listen).await?,
        http: at("http_listen", &config.http_listen).await?,
        https: at("https_listen", &config.https_listen).await?,
    })
}

/// The address in the list that leads to this machine and has this port.
async fn own_address(join: &[String], port: u16) -> Option<String> {
    for address in join {
        // A name that is not known yet is that of another machine.
        let Ok(found) = tokio::net::lookup_host(address.as_str()).await else { continue };
        let mut found = found.filter(|found| found.port() == port);
        if found.any(|found| is_own(found).unwrap_or(false)) {
            return Some(address.clone());
        }
    }
    None
}

/// Whether the address is one of this machine: the way there begins at the address itself. Nothing is sent.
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

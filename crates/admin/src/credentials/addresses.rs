//! Chooses the addresses that an application is given with its credentials.

use std::str::FromStr;

use futures_util::future::join_all;
use meridian_proto::admin::StatusResponse;
use meridian_topology::{
    ClusterMap, Endpoint, EndpointError, EndpointProtocol, NodeState, Region, RegionEndpoints, UrlHost,
};

use crate::{AdminError, NodeClient, client::SEED_TIMEOUT, regions::node_status};

/// The ports that stand for HTTP in a `host:port`, with whether they use TLS.
const HTTP_PORTS: [(u16, bool); 5] = [(80, false), (443, true), (8079, false), (8080, false), (8443, true)];

/// Whether an application must be given an authority to verify the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorityNeed {
    /// No address uses TLS.
    None,
    /// The nodes present certificates of the cluster's own authority.
    Cluster,
    /// The certificate comes from elsewhere, so its issuer may or may not be public.
    Unknown,
}

/// The addresses for the applications of one region.
#[derive(Clone, Debug, Default)]
pub struct ClientAddresses {
    /// The region, if it is known.
    pub region: Option<Region>,
    /// The region's public endpoints. A protocol without one has the address of a single node.
    pub endpoints: RegionEndpoints,
    /// Whether an address is that of a single node, and so is lost with it.
    pub names_one_node: bool,
    has_cluster_certificate: bool,
}

/// A replacement for the addresses: a host, a `host:port` or a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostOverride {
    /// A host, with the port of one protocol.
    Host(UrlHost, Option<u16>),
    /// The whole endpoint of one protocol.
    Url(Endpoint),
}

impl FromStr for HostOverride {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<HostOverride, EndpointError> {
        if text.contains("://") {
            return text.parse().map(HostOverride::Url);
        }
        UrlHost::with_port(text.trim()).map(|(host, port)| HostOverride::Host(host, port))
    }
}

impl ClientAddresses {
    /// The addresses in a region; without one, those of the seed. Prefers the seed to the region's other nodes, and TLS
    /// to plaintext.
    ///
    /// # Errors
    /// If the seed does not answer.
    #[meridian_rt::boxed]
    pub async fn of(
        seed: &NodeClient,
        map: &ClusterMap,
        region: Option<&Region>,
    ) -> Result<ClientAddresses, AdminError> {
        let own = seed.status(SEED_TIMEOUT).await?;
        let own_region = map.nodes.values().find(|node| node.id.0 == own.node).map(|node| &node.region);
        let mut found = if region.is_none() || region == own_region {
            ClientAddresses::of_node(map, &own, seed.address())
        } else {
            ClientAddresses::default()
        };
        if found.endpoints.redis.is_none() {
            let nodes = map
                .nodes
                .values()
                .filter(|node| Some(&node.region) == region && node.state == NodeState::Active);
            let asked = nodes.map(|node| async move {
                Some(ClientAddresses::of_node(map, &node_status(seed.pool(), node).await?, &node.address))
            });
            let mut answers = join_all(asked).await.into_iter().flatten();
            found = answers.find(|found| found.endpoints.redis.is_some()).unwrap_or_default();
        }
        found.region = region.or(own_region).cloned();
        let public =
            found.region.as_ref().and_then(|region| map.endpoints.get(region)).cloned().unwrap_or_default();
        found.names_one_node =
            found.endpoints.iter().any(|own| !public.iter().any(|one| one.protocol == own.protocol));
        public
            .iter()
            .for_each(|endpoint| *found.endpoints.of_mut(endpoint.protocol) = Some(endpoint.clone()));
        Ok(found)
    }

    /// The client listeners of one node, whose administration port is at `address`.
    fn of_node(map: &ClusterMap, status: &StatusResponse, address: &str) -> ClientAddresses {
        let host_of = |address: &str| address.rsplit_once(':')?.0.parse::<UrlHost>().ok();
        let node = map.nodes.values().find(|node| node.id.0 == status.node);
        let host = node.and_then(|node| host_of(&node.client_address)).or_else(|| host_of(address));
        let ports = status.client_ports.unwrap_or_default();
        let endpoint = |protocol, with_tls: u32, without: u32| {
            let port = u16::try_from(if with_tls == 0 { without } else { with_tls })
                .ok()
                .filter(|port| *port != 0)?;
            Some(Endpoint { protocol, tls: with_tls != 0, host: host.clone()?, port })
        };
        let endpoints = RegionEndpoints {
            redis: endpoint(EndpointProtocol::Redis, ports.redis_tls, ports.redis),
            http: endpoint(EndpointProtocol::Http, ports.https, ports.http),
        };
        let has_cluster_certificate = status.presents_node_certificate;
        ClientAddresses { endpoints, has_cluster_certificate, ..ClientAddresses::default() }
    }

    /// Applies overrides. Each replaces the endpoint that its scheme or port stands for, and the first also gives its host
    /// to a protocol that none stands for.
    pub fn apply(&mut self, overrides: &[HostOverride]) {
        let Some(first) = overrides.first() else { return };
        let (HostOverride::Host(host, _) | HostOverride::Url(Endpoint { host, .. })) = first;
        for endpoint in [&mut self.endpoints.redis, &mut self.endpoints.http].into_iter().flatten() {
            endpoint.host = host.clone();
        }
        for one in overrides {
            let endpoint = match one {
                HostOverride::Url(endpoint) => endpoint.clone(),
                HostOverride::Host(host, Some(port)) => self.at_port(host.clone(), *port),
                HostOverride::Host(_, None) => continue,
            };
            let protocol = endpoint.protocol;
            *self.endpoints.of_mut(protocol) = Some(endpoint);
        }
        self.names_one_node = false;
    }

    /// The endpoint that a port without a scheme stands for: a known one, HTTP at one of its usual ports, or else RESP.
    fn at_port(&self, host: UrlHost, port: u16) -> Endpoint {
        let known =
            self.endpoints.iter().find(|known| known.port == port).map(|known| (known.protocol, known.tls));
        let http = HTTP_PORTS
            .iter()
            .find(|(usual, _)| *usual == port)
            .map(|(_, tls)| (EndpointProtocol::Http, *tls));
        let redis = (EndpointProtocol::Redis, self.endpoints.redis.as_ref().is_some_and(|redis| redis.tls));
        let (protocol, tls) = known.or(http).unwrap_or(redis);
        Endpoint { protocol, tls, host, port }
    }

    /// Whether an application must be given an authority.
    pub fn authority_need(&self) -> AuthorityNeed {
        match self.endpoints.iter().any(|endpoint| endpoint.tls) {
            false => AuthorityNeed::None,
            true if self.has_cluster_certificate => AuthorityNeed::Cluster,
            true => AuthorityNeed::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_replaces_the_protocol_that_it_stands_for() {
        for (overrides, urls) in [
            (&["kv"][..], "rediss://kv:6380 https://kv:8443"),
            (&["kv:443"], "rediss://kv:6380 https://kv"),
            (&["kv:16380"], "rediss://kv:16380 https://kv:8443"),
            (&["http://kv:81"], "rediss://kv:6380 http://kv:81"),
            (&["https://rest", "redis://[::1]"], "redis://[::1]:6379 https://rest"),
        ] {
            let endpoints = RegionEndpoints {
                redis: "rediss://n:6380".parse().ok(),
                http: "https://n:8443".parse().ok(),
            };
            let mut addresses = ClientAddresses { endpoints, ..ClientAddresses::default() };
            addresses.apply(&overrides.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>());
            assert_eq!(
                addresses.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(" "),
                urls
            );
        }
    }
}

//! The regions of a cluster, with their public endpoints and the round trips between them.
//!
//! The doc comments of the JSON types and their fields become descriptions in the OpenAPI document.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::admin::StatusResponse;
use meridian_rt::net::Pool;
use meridian_topology::{ClusterMap, Endpoint, EndpointProtocol, NodeId, NodeInfo, Region, RegionEndpoints};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    AdminError, ClusterClient, NodeClient,
    json_body::{self, invalid},
};

/// How long a node may take to report its status. A dead node delays a listing by this much.
const NODE_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The round-trip times that the nodes have measured to each other.
#[derive(Debug, Default)]
pub struct RoundTrips(pub BTreeMap<(NodeId, NodeId), Duration>);

/// The status of one node; `None` if it does not answer.
pub(crate) async fn node_status(pool: &Pool, node: &NodeInfo) -> Option<StatusResponse> {
    NodeClient::new(&node.address, pool).ok()?.status(NODE_STATUS_TIMEOUT).await.ok()
}

impl RoundTrips {
    /// Asks all nodes. One that does not answer contributes no times.
    #[meridian_rt::boxed]
    pub async fn measured(pool: &Pool, map: &ClusterMap) -> RoundTrips {
        RoundTrips::of(&crate::status::StatusPoll::of(map.clone(), pool).await.statuses)
    }

    /// The times in the statuses of nodes.
    pub fn of(statuses: &crate::status::NodeStatuses) -> RoundTrips {
        let times = statuses.iter().flat_map(|(node, status)| {
            let times = status.iter().flat_map(|status| &status.round_trips);
            times.map(|one| ((*node, NodeId(one.node)), Duration::from_micros(one.micros)))
        });
        RoundTrips(times.collect())
    }

    /// The shortest measured round-trip time between nodes of two regions, or zero within one region.
    pub fn between(&self, map: &ClusterMap, one: &Region, other: &Region) -> Option<Duration> {
        if one == other {
            return Some(Duration::ZERO);
        }
        let region = |node: &NodeId| map.nodes.get(node).map(|node| &node.region);
        let is_pair = |(a, b): &(NodeId, NodeId)| {
            let pair = (region(a), region(b));
            pair == (Some(one), Some(other)) || pair == (Some(other), Some(one))
        };
        self.0.iter().filter(|(pair, _)| is_pair(pair)).map(|(_, time)| *time).min()
    }
}

/// A region.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Region")]
pub struct RegionDescription {
    /// The name of the region.
    pub name: String,
    /// The number of its nodes.
    pub nodes: usize,
    /// Its public endpoints.
    pub endpoints: EndpointsDescription,
    /// The round trip to each other region in milliseconds. It is null if no nodes of the two share a shard and answer.
    pub round_trips_ms: BTreeMap<String, Option<u64>>,
}

/// The public endpoints of a region. One that is not set is null.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Endpoints")]
pub struct EndpointsDescription {
    /// The region. It is null for a database without a home, in a cluster without public endpoints.
    pub region: Option<String>,
    /// The endpoint for Redis clients.
    pub redis: Option<EndpointDescription>,
    /// The endpoint for HTTP clients.
    pub http: Option<EndpointDescription>,
}

/// The address at which clients connect.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Endpoint")]
pub struct EndpointDescription {
    /// The URL, without credentials.
    pub url: String,
    scheme: &'static str,
    host: String,
    port: u16,
}

impl From<&Endpoint> for EndpointDescription {
    fn from(endpoint: &Endpoint) -> EndpointDescription {
        let host = endpoint.host.to_string().trim_matches(['[', ']']).to_owned();
        EndpointDescription {
            url: endpoint.to_string(),
            scheme: endpoint.scheme(),
            host,
            port: endpoint.port,
        }
    }
}

impl EndpointsDescription {
    /// Describes the public endpoints of a region.
    pub fn of(map: &ClusterMap, region: Option<&Region>) -> EndpointsDescription {
        let RegionEndpoints { redis, http } =
            region.and_then(|region| map.endpoints.get(region)).cloned().unwrap_or_default();
        EndpointsDescription {
            region: region.map(Region::to_string),
            redis: redis.as_ref().map(Into::into),
            http: http.as_ref().map(Into::into),
        }
    }
}

/// The public endpoints of a region. One that is left out is removed.
#[derive(Debug, serde::Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewEndpoints {
    /// A `redis://` or `rediss://` URL.
    redis: Option<String>,
    /// An `http://` or `https://` URL.
    http: Option<String>,
}

impl NewEndpoints {
    /// Parses the body of a request.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a field is unknown, or its URL is malformed or for the other protocol.
    pub fn parse(body: &[u8]) -> Result<RegionEndpoints, AdminError> {
        let urls: NewEndpoints = json_body::parse(body)?;
        let parse = |field: &str, url: Option<String>, protocol| match url.map(|url| url.parse::<Endpoint>())
        {
            Some(Ok(endpoint)) if endpoint.protocol != protocol => {
                Err(invalid(format!("`{field}`: the URL is for other clients")))
            }
            parsed => parsed.transpose().map_err(|error| invalid(format!("`{field}`: {error}"))),
        };
        Ok(RegionEndpoints {
            redis: parse("redis", urls.redis, EndpointProtocol::Redis)?,
            http: parse("http", urls.http, EndpointProtocol::Http)?,
        })
    }
}

/// All regions that have a node or an endpoint.
pub fn all_regions(map: &ClusterMap) -> BTreeSet<&Region> {
    map.nodes.values().map(|node| &node.region).chain(map.endpoints.keys()).collect()
}

impl ClusterClient {
    /// Describes all regions.
    ///
    /// # Errors
    /// As [`ClusterClient::map`].
    #[meridian_rt::boxed]
    pub async fn regions(&self) -> Result<Vec<RegionDescription>, AdminError> {
        let map = self.map().await?;
        let regions = all_regions(&map);
        let times = RoundTrips::measured(&self.pool, &map).await;
        let millis = |time: Duration| (time.as_secs_f64() * 1000.0).round() as u64;
        let describe = |region: &Region| RegionDescription {
            name: region.to_string(),
            nodes: map.nodes.values().filter(|node| node.region == *region).count(),
            endpoints: EndpointsDescription::of(&map, Some(region)),
            round_trips_ms: (regions.iter().filter(|other| **other != region))
                .map(|other| (other.to_string(), times.between(&map, region, other).map(millis)))
                .collect(),
        };
        Ok(regions.iter().copied().map(describe).collect())
    }
}

//! Estimates the latency, the fault tolerance and the cost of a database's placement.
//!
//! The doc comments of the JSON types and their fields become descriptions in the OpenAPI document.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::admin::{PredictPlacementRequest, ShardLayout};
use meridian_rt::net::Pool;
use meridian_topology::{
    ClusterMap, Database, Durability, Money, NodeId, Placement, Region, ReplicaRole, ShardId,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    AdminError, ClusterClient, findings::named, regions::RoundTrips, spec::DatabaseSpec,
    splits::SplitDescription, status::StatusPoll, usage::Amount,
};

/// The estimated latency of a write apart from the network: syncs on two disks, and processing.
const WRITE_OVERHEAD: Duration = Duration::from_millis(1);
const CRASH_LOSS: &str = "a crash may lose the writes of the last 100 ms";
const HOURS_PER_MONTH: u64 = 730;

/// The consequences of a placement.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Explanation {
    /// The nodes of each shard.
    pub shards: Vec<ShardPlacement>,
    /// The expected latencies for the clients in each region, as the worst case over the shards.
    pub latency: Vec<RegionLatency>,
    /// The effects of losing any one node, and each region.
    pub failures: Vec<FailureEffect>,
    /// The replicas and the traffic between regions.
    pub cost: PlacementCost,
    /// The measured traffic of an existing database in this month. Absent if it is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<MeasuredTraffic>,
    /// With the parameter `spread`, the effect of that many shards on each present one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub splits: Option<Vec<SplitDescription>>,
}

/// The bytes that a database has received, and those that it has sent between regions.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MeasuredTraffic {
    /// Bytes of its clients' commands.
    pub input_bytes: u64,
    /// Bytes between regions, after compression.
    pub region_bytes: u64,
}

impl ClusterClient {
    /// The traffic of a database in this month. `None` if the cluster cannot tell it now.
    #[meridian_rt::boxed]
    pub async fn measured_traffic(&self, id: meridian_topology::DatabaseId) -> Option<MeasuredTraffic> {
        let query = crate::usage::UsageQuery { id: Some(id), ..Default::default() };
        let report = self
            .usage(&query)
            .await
            .inspect_err(|error| tracing::debug!(%error, "no usage to explain"))
            .ok()?;
        let total = &report.databases.first()?.total;
        Some(MeasuredTraffic { input_bytes: total.input_bytes, region_bytes: total.region_bytes })
    }
}

/// The nodes that hold the replicas of a shard.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ShardPlacement {
    /// The id of the shard.
    pub shard: u32,
    /// Its leader.
    pub leader: Option<u64>,
    /// Its voters.
    pub voters: Vec<u64>,
    /// Its read replicas.
    pub readers: Vec<u64>,
}

/// Latencies in milliseconds. One is null if a round trip that it depends on has not been measured.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RegionLatency {
    /// The region of the clients.
    pub region: String,
    /// A write.
    pub write_ms: Option<f64>,
    /// A read from the leader.
    pub read_ms: Option<f64>,
    /// A read from the nearest replica.
    pub follower_read_ms: Option<f64>,
}

/// The effect of a failure.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FailureEffect {
    /// `any one node`, `region NAME`, or with the durability `memory` also `a majority of voters`.
    pub loss: String,
    /// The database stays available.
    pub available: bool,
    /// The effect in words.
    pub effect: String,
}

/// The cost of a placement, as the worst case over the shards.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PlacementCost {
    /// The number of replicas, each of which takes memory and disk space.
    pub copies: u64,
    /// The replicas outside the leader's region. Every written byte goes to each of them.
    pub remote_copies: u64,
    /// The currency of the price list. Without one, this and the following fields are null.
    pub currency: Option<String>,
    /// The memory and storage of all replicas of a GB of data, per month.
    pub per_gb_stored: Option<Amount>,
    /// The traffic between regions that a GB of writes causes, if it cannot be compressed.
    pub per_gb_written: Option<Amount>,
}

/// The current layout of a database's shards.
pub fn current_layout(map: &ClusterMap, database: &Database) -> Vec<ShardLayout> {
    let shards =
        database.slots.shards().into_iter().filter_map(|shard| Some((shard, map.shards.get(&shard)?)));
    let layouts = shards.map(|(shard, info)| ShardLayout {
        shard: shard.0,
        in_memory: info.guaranteed_durability() == Durability::Memory,
        leader: info.leader_hint.map(|node| node.0),
        voters: info.voters().map(|node| node.0).collect(),
        readers: info
            .replicas
            .iter()
            .filter(|(_, role)| **role != ReplicaRole::Voter)
            .map(|(node, _)| node.0)
            .collect(),
    });
    layouts.collect()
}

/// The layout of a database's shards, with the distances between their nodes.
#[derive(Clone, Copy, Debug)]
pub struct PlacementModel<'a> {
    /// The nodes and the prices.
    pub map: &'a ClusterMap,
    /// The measured round trips.
    pub distances: &'a RoundTrips,
    /// The actual or predicted shards.
    pub shards: &'a [ShardLayout],
}

impl<'a> PlacementModel<'a> {
    fn region(&self, node: u64) -> Option<&'a Region> {
        self.map.nodes.get(&NodeId(node)).map(|node| &node.region)
    }

    fn distance(&self, from: &Region, node: u64) -> Option<Duration> {
        self.distances.between(self.map, from, self.region(node)?)
    }

    fn worst(&self, time: impl Fn(&ShardLayout) -> Option<Duration>) -> Option<Duration> {
        self.shards.iter().map(time).collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// How long the leader waits for a quorum of the voters.
    fn quorum_round_trip(&self, shard: &ShardLayout) -> Option<Duration> {
        let home = self.region(shard.leader?)?;
        let others = shard.voters.iter().filter(|node| Some(**node) != shard.leader);
        let mut times: Vec<Duration> = others.filter_map(|node| self.distance(home, *node)).collect();
        times.sort_unstable();
        (shard.voters.len() / 2).checked_sub(1).map_or(Some(Duration::ZERO), |last| times.get(last).copied())
    }

    /// The latency of a write for the clients in a region.
    pub fn write(&self, clients: &Region) -> Option<Duration> {
        self.worst(|shard| {
            let overhead = if shard.in_memory { WRITE_OVERHEAD / 2 } else { WRITE_OVERHEAD };
            Some(self.distance(clients, shard.leader?)? + self.quorum_round_trip(shard)? + overhead)
        })
    }

    /// The latency of a read from the leader.
    pub fn read(&self, clients: &Region) -> Option<Duration> {
        self.worst(|shard| self.distance(clients, shard.leader?))
    }

    /// The latency of a read from the nearest replica.
    pub fn follower_read(&self, clients: &Region) -> Option<Duration> {
        self.worst(|shard| {
            shard.voters.iter().chain(&shard.readers).filter_map(|node| self.distance(clients, *node)).min()
        })
    }

    /// Whether every shard has its leader in a region, or with `any_copy` any replica.
    pub fn is_in(&self, region: &Region, any_copy: bool) -> bool {
        self.shards.iter().all(|shard| {
            let copies: Vec<_> =
                if any_copy { shard.voters.iter().chain(&shard.readers).collect() } else { Vec::new() };
            let copies = copies.into_iter();
            shard.leader.iter().chain(copies).any(|node| self.region(*node) == Some(region))
        })
    }

    pub fn cost(&self) -> PlacementCost {
        let most = |counts: fn(Option<&Region>, Option<&Region>) -> bool| {
            let count = |shard: &ShardLayout| {
                let home = shard.leader.and_then(|leader| self.region(leader));
                shard
                    .voters
                    .iter()
                    .chain(&shard.readers)
                    .filter(|node| counts(home, self.region(**node)))
                    .count()
            };
            self.shards.iter().map(count).max().unwrap_or(0) as u64
        };
        let copies = most(|_, _| true);
        let remote_copies = most(|home, region| home != region);
        let prices = self.map.prices.as_ref();
        let times = |price: u64, count: u64| Amount(Money(price.saturating_mul(count)));
        PlacementCost {
            copies,
            remote_copies,
            currency: prices.map(|prices| prices.currency.clone()),
            per_gb_stored: prices.map(|prices| {
                times(
                    prices.memory_gb_hour.0.saturating_add(prices.storage_gb_hour.0),
                    copies * HOURS_PER_MONTH,
                )
            }),
            per_gb_written: prices.map(|prices| times(prices.region_gb.0, remote_copies)),
        }
    }

    /// The effect of losing the nodes of a region, or without one the worst single node, besides the `failed` nodes.
    pub fn failure(&self, region: Option<&Region>, failed: &[u64]) -> FailureEffect {
        let is_lost =
            |node: &&u64| failed.contains(node) || region.is_some() && self.region(**node) == region;
        let has_quorum = |shard: &ShardLayout| {
            let lost = shard.voters.iter().filter(is_lost).count() + usize::from(region.is_none());
            shard.voters.len().saturating_sub(lost) > shard.voters.len() / 2
        };
        let available = self.shards.iter().all(has_quorum);
        let mut effect = if !available && self.is_in_memory() {
            format!("unavailable until it returns; {CRASH_LOSS}")
        } else if !available {
            "unavailable until it returns; no data is lost".to_owned()
        } else if self
            .shards
            .iter()
            .flat_map(|shard| &shard.leader)
            .any(|node| region.is_none() || is_lost(&node))
        {
            let successors = self.shards.iter().flat_map(|shard| &shard.voters).filter(|node| !is_lost(node));
            let regions: BTreeSet<&str> =
                successors.filter_map(|node| Some(&*self.region(*node)?.0)).collect();
            format!("available after a failover, with the leader in {}", Vec::from_iter(regions).join(" or "))
        } else if self.shards.iter().flat_map(|shard| &shard.readers).any(|node| is_lost(&node)) {
            "available; reads from that region go to the home region".to_owned()
        } else {
            "available".to_owned()
        };
        if !failed.is_empty() {
            effect += &format!("; no working replica on {} now", named("node", failed));
        }
        let loss = region.map_or_else(|| "any one node".to_owned(), |region| format!("region {region}"));
        FailureEffect { loss, available, effect }
    }

    fn is_in_memory(&self) -> bool {
        self.shards.iter().any(|shard| shard.in_memory)
    }

    /// All estimates, without the `failed` voters.
    fn explain(&self, failed: &[u64]) -> Explanation {
        let millis = |time: Option<Duration>| time.map(|time| time.as_micros() as f64 / 1e3);
        let latency = self.map.regions().into_iter().map(|region| RegionLatency {
            region: region.to_string(),
            write_ms: millis(self.write(region)),
            read_ms: millis(self.read(region)),
            follower_read_ms: millis(self.follower_read(region)),
        });
        let regions: BTreeSet<&Region> = self.map.nodes.values().map(|node| &node.region).collect();
        let shards = self.shards.iter().cloned();
        Explanation {
            shards: shards
                .map(|ShardLayout { shard, leader, voters, readers, .. }| ShardPlacement {
                    shard,
                    leader,
                    voters,
                    readers,
                })
                .collect(),
            latency: latency.collect(),
            failures: [None]
                .into_iter()
                .chain(regions.into_iter().map(Some))
                .map(|lost| self.failure(lost, failed))
                .chain(self.is_in_memory().then(|| FailureEffect {
                    loss: "a majority of voters".to_owned(),
                    available: false,
                    effect: format!("unavailable until they return; {CRASH_LOSS}"),
                }))
                .collect(),
            cost: self.cost(),
            splits: None,
            traffic: None,
        }
    }
}

impl Explanation {
    /// Explains a layout for the cluster as it is now: with its round trips, and without the voters that do not work.
    #[meridian_rt::boxed]
    pub async fn measured(pool: &Pool, map: &ClusterMap, shards: &[ShardLayout]) -> Explanation {
        let poll = StatusPoll::of(map.clone(), pool).await;
        let voters =
            shards.iter().flat_map(|shard| shard.voters.iter().map(|node| (*node, ShardId(shard.shard))));
        let failed =
            voters.filter(|(node, shard)| !poll.can_vote(NodeId(*node), *shard)).map(|(node, _)| node);
        let failed = Vec::from_iter(failed.collect::<BTreeSet<u64>>());
        PlacementModel { map, distances: &RoundTrips::of(&poll.statuses), shards }.explain(&failed)
    }
}

impl ClusterClient {
    /// Explains the placement of a database: the current one, or the one that it would get with `spec`.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] without `spec`, [`AdminError::Invalid`] for an impossible placement, or the cluster is
    /// unavailable.
    #[meridian_rt::boxed]
    pub async fn explain(&self, name: &str, spec: Option<&DatabaseSpec>) -> Result<Explanation, AdminError> {
        let map = self.map().await?;
        let shards = match (spec, map.database_named(name)) {
            (Some(spec), known)
                if known.is_none_or(|(_, now)| {
                    (&now.placement, now.spread) != (&spec.placement, spec.spread)
                }) =>
            {
                self.predict(name, &spec.placement, spec.spread).await?
            }
            (_, Some((_, database))) => current_layout(&map, database),
            (_, None) => return Err(AdminError::no_database(name)),
        };
        let mut explanation = Explanation::measured(&self.pool, &map, &shards).await;
        if let (None, Some((id, _))) = (spec, map.database_named(name)) {
            explanation.traffic = self.measured_traffic(id).await;
        }
        Ok(explanation)
    }

    pub async fn predict(
        &self,
        name: &str,
        placement: &Placement,
        spread: u32,
    ) -> Result<Vec<ShardLayout>, AdminError> {
        let cluster = self.cluster_id();
        let name = name.to_owned();
        let request = PredictPlacementRequest { cluster, name, placement: Some(placement.into()), spread };
        Ok(self.query(None, &request).await?.shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_voters_that_answer_survive_a_failure() {
        let survives = |voters: u64, failed: &[u64]| {
            let shards = [ShardLayout { voters: (1..=voters).collect(), ..ShardLayout::default() }];
            let model = PlacementModel {
                map: &ClusterMap::default(),
                distances: &RoundTrips::default(),
                shards: &shards,
            };
            model.failure(None, failed).available
        };
        assert_eq!([survives(3, &[]), survives(3, &[2])], [true, false]);
        assert_eq!([survives(5, &[2]), survives(5, &[2, 4])], [true, false]);
    }
}

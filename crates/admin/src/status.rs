//! The status of a cluster, gathered from its nodes. It needs no meta leader.

mod backups;
mod cache;
mod migrations;
mod model;

pub use backups::{BackupProblem, BackupStatus, DatabaseBackups, RunningBackup, ScheduleSummary};
pub use cache::NodeData;
pub use migrations::MigrationSummary;
pub use model::{
    BlockerSummary, CertificateExpiry, ClusterStatus, CrossSlotCount, NodeSummary, ReplicaHealth,
    ReplicaSummary, ShardConsistency, ShardHealth, ShardSummary,
};

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{Blocker, BreakRequest, StatusRequest, StatusResponse, blocker::Subject},
    convert::bytes_of_u128,
};
use meridian_topology::{ClusterMap, NodeId, ReplicaRole, ShardId};

use meridian_rt::net::Pool;

use crate::{AdminError, ClusterClient, NodeClient, Reviewer, map_fetch::MapDetail};

/// How long a node may take to report its status.
const NODE_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The most nodes that are asked for the status of one that does not answer.
const RELAYS_MAX: usize = 3;

/// The status that each node has reported; `None` for a node that did not answer.
pub type NodeStatuses = BTreeMap<NodeId, Option<StatusResponse>>;

/// The answers of one round of status calls.
#[derive(Clone, Debug)]
pub struct StatusPoll {
    /// The map of the first process that answered.
    pub map: ClusterMap,
    /// One entry per node of the map.
    pub statuses: NodeStatuses,
}

impl StatusPoll {
    /// Fetches the map from `seed`, or else from the first of `fallbacks` that answers, and then every node's status.
    ///
    /// # Errors
    /// The error of `seed`, if none of these processes has a map.
    #[meridian_rt::boxed]
    pub async fn run(seed: &NodeClient, fallbacks: &[String]) -> Result<StatusPoll, AdminError> {
        let mut map = fetch_map(seed).await;
        for fallback in fallbacks.iter().filter_map(|address| seed.to(address).ok()) {
            if map.is_ok() {
                break;
            }
            map = fetch_map(&fallback).await.or(map);
        }
        Ok(StatusPoll::of(map?, seed.pool()).await)
    }

    /// Fetches the status of every node of `map`.
    #[meridian_rt::boxed]
    pub async fn of(map: ClusterMap, pool: &Pool) -> StatusPoll {
        let calls = map.nodes.values().map(|node| async move {
            let status = async { NodeClient::new(&node.address, pool)?.status(NODE_STATUS_TIMEOUT).await };
            // Another process may have taken over the address.
            (node.id, status.await.ok().filter(|status| status.node == node.id.0))
        });
        let statuses = join_all(calls).await.into_iter().collect();
        StatusPoll { map, statuses }
    }

    /// Fetches the missing statuses through nodes that have answered, so that one broken link does not pass for a lost node.
    pub async fn complete_through_others(&mut self, pool: &Pool) {
        let (answering, missing): (Vec<_>, Vec<_>) =
            self.map.nodes.values().partition(|node| self.of_node(node.id.0).is_some());
        let step = answering.len().div_ceil(RELAYS_MAX).max(1);
        let routes =
            missing.iter().flat_map(|node| answering.iter().step_by(step).map(|relay| (node.id, *relay)));
        let calls = routes.map(|(node, relay)| async move {
            let request = StatusRequest { of_node: Some(node.0), omits_databases: true };
            let relay = NodeClient::new(&relay.address, pool).ok()?;
            let status = relay.call(NODE_STATUS_TIMEOUT, request).await;
            status.ok().filter(|status| status.node == node.0).map(|status| (node, Some(status)))
        });
        let relayed = join_all(calls.collect::<Vec<_>>()).await;
        self.statuses.extend(relayed.into_iter().flatten());
    }

    /// The status model. Only [`gather`] adds the blocker of a meta group without a quorum, and the breakable nodes.
    pub fn status(&self) -> ClusterStatus {
        ClusterStatus::new(&self.map, &self.statuses)
    }

    /// The status of a node, if it has answered.
    pub fn of_node(&self, node: u64) -> Option<&StatusResponse> {
        self.statuses.get(&NodeId(node))?.as_ref()
    }

    /// Whether a node can acknowledge the writes of a shard. If it has no such replica yet, whether it could.
    pub(crate) fn can_vote(&self, node: NodeId, shard: ShardId) -> bool {
        let has_replica = self.map.shards.get(&shard).is_some_and(|info| info.replicas.contains_key(&node));
        if has_replica { model::works(&self.statuses, node, shard) } else { self.of_node(node.0).is_some() }
    }

    /// The blocker of a meta group without a quorum, which has no leader that could report it.
    fn meta_blocker(&self, reviewer: Reviewer) -> Option<Blocker> {
        let answering = self.statuses.iter().filter(|(_, status)| status.is_some()).map(|(node, _)| *node);
        let answering: BTreeSet<NodeId> = answering.collect();
        let meta = Some(Subject::Shard(ShardId::META.0));
        let blocker_of = |map: &ClusterMap| {
            let blockers = reviewer(map, &answering).blockers;
            blockers.into_iter().find(|blocker| blocker.shard_is_down && blocker.subject == meta)
        };
        blocker_of(&self.map).or_else(|| {
            // A membership change that has lost its quorum halfway is not in the map.
            let replicas = self.statuses.values().flatten().flat_map(|status| &status.replicas);
            let newest =
                replicas.filter(|one| one.shard == ShardId::META.0).max_by_key(|one| one.last_index)?;
            newest.joint_voters.iter().find_map(|set| {
                let mut map = self.map.clone();
                let voters = set.voters.iter().map(|node| (NodeId(*node), ReplicaRole::Voter));
                map.shards.get_mut(&ShardId::META)?.replicas = voters.collect();
                blocker_of(&map)
            })
        })
    }

    /// The nodes on which the setting `drills` allows faults. A request without a fault only queries that setting.
    async fn breakable_nodes(&self, pool: &Pool) -> Vec<u64> {
        let is_up = |node: NodeId| self.statuses.get(&node).is_some_and(Option::is_some);
        let calls = self.map.nodes.values().filter(|node| is_up(node.id)).map(|node| async move {
            let cluster = bytes_of_u128(self.map.cluster.0);
            let request = BreakRequest { cluster, node: node.id.0, ..BreakRequest::default() };
            let client = NodeClient::new(&node.address, pool).ok()?;
            // Earlier versions lack the call, and allow no faults.
            let answer = client.call(NODE_STATUS_TIMEOUT, request).await;
            answer.ok()?.by_setting.then_some(node.id.0)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }
}

impl ClusterClient {
    /// The map of this process or of a seed. Unlike [`ClusterClient::map`], it needs no meta leader, and only the
    /// database `default` is sure to have its users.
    ///
    /// # Errors
    /// If no seed answers.
    #[meridian_rt::boxed]
    pub async fn any_map(&self) -> Result<std::sync::Arc<ClusterMap>, AdminError> {
        self.map_from(|seed| async move { fetch_map(&seed).await }).await
    }

    /// Like [`ClusterClient::any_map`], but the map may have no databases.
    ///
    /// # Errors
    /// If no seed answers.
    #[meridian_rt::boxed]
    pub async fn any_members(&self) -> Result<std::sync::Arc<ClusterMap>, AdminError> {
        self.map_from(|seed| async move { fetch_members(&seed).await }).await
    }

    /// Fetches the status of every node.
    ///
    /// # Errors
    /// As [`ClusterClient::any_map`].
    #[meridian_rt::boxed]
    pub async fn poll(&self) -> Result<StatusPoll, AdminError> {
        Ok(StatusPoll::of(ClusterMap::clone(&*self.any_map().await?), &self.pool).await)
    }

    /// The status model of a poll, with the nodes that allow drills.
    #[meridian_rt::boxed]
    pub async fn complete_status(&self, poll: &StatusPoll) -> ClusterStatus {
        ClusterStatus { breakable: poll.breakable_nodes(&self.pool).await, ..poll.status() }
    }
}

/// The complete status of the cluster, and the poll that it comes from.
///
/// # Errors
/// As [`StatusPoll::run`].
#[meridian_rt::boxed]
pub async fn gather(
    seed: &NodeClient,
    fallbacks: &[String],
    reviewer: Reviewer,
) -> Result<(ClusterStatus, StatusPoll), AdminError> {
    let poll = StatusPoll::run(seed, fallbacks).await?;
    let mut status = poll.status();
    if status.blockers.is_none() {
        status.blockers = poll.meta_blocker(reviewer).map(|blocker| vec![BlockerSummary::from(&blocker)]);
    }
    status.breakable = poll.breakable_nodes(seed.pool()).await;
    Ok((status, poll))
}

/// Explains an [`AdminError::NoLeader`] of `seed`: returns the blocker of the meta group if no quorum of it answers.
#[meridian_rt::boxed]
pub async fn meta_quorum_blocker(seed: &NodeClient, reviewer: Reviewer) -> Option<Blocker> {
    StatusPoll::run(seed, &[]).await.ok()?.meta_blocker(reviewer)
}

async fn fetch_map(node: &NodeClient) -> Result<ClusterMap, AdminError> {
    node.complete(fetch_members(node).await?, MapDetail::WithoutUsers).await
}

/// The map of a process, which may have no databases.
async fn fetch_members(node: &NodeClient) -> Result<ClusterMap, AdminError> {
    let map = node.status(NODE_STATUS_TIMEOUT).await?.map.ok_or_else(|| {
        let address = node.address();
        AdminError::NotApplied(format!(
            "the process at {address} belongs to no cluster yet: meridian init creates one"
        ))
    })?;
    ClusterMap::try_from(map).map_err(AdminError::malformed)
}

/// The settings of the cluster itself.
#[derive(Debug, serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClusterPatch {
    /// Its name, of at most 63 characters. An empty one removes it.
    pub name: String,
}

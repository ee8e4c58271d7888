//! Restores service after groups have permanently lost their quorum.
//!
//! [`Survivors::find`] and [`Survivors::assess`] change nothing. [`Survivors::recover`] continues each group from its
//! most recent surviving replica. Every step may be repeated.

mod assess;

pub use assess::{LeaderlessGroup, group_name, node_list, with_partial_transactions};

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, GoOnAloneRequest, ListReplicasRequest, ListReplicasResponse,
        MoveDatabaseRequest, SetNodeStateRequest, change_database_request::Change,
    },
    convert::bytes_of_u128,
    meta,
};
use meridian_rt::{Backoff, Retry, random};
use meridian_topology::{ClusterMap, NodeId, NodeInfo, ShardId, SlotMove};

use crate::{AdminError, NodeClient};
use assess::{SurvivingReplicas, leaderless_groups};

/// How long a surviving node may take to answer.
const SURVIVOR_CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for an answer from a node that was declared lost.
const LOST_NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a group that may still have a quorum is given to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one step of the recovery is retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The delays between two attempts.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_millis(250));

/// Why a recovery has not started or not finished.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The list of lost nodes is invalid.
    #[error("{0}")]
    InvalidLostNodes(String),
    /// All groups are recovered except this one, whose lack of a leader the lost nodes do not explain.
    #[error("the other shards are recovered, but not {0}")]
    Incomplete(LeaderlessGroup),
    /// A precondition does not hold, or a step has timed out.
    #[error("{0}")]
    Failed(String),
    /// A call to a node has failed.
    #[error(transparent)]
    Call(#[from] AdminError),
}

/// The progress of [`Survivors::recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryEvent {
    /// A group continues from one replica.
    Recovered {
        /// The group.
        shard: ShardId,
        /// The node of that replica.
        node: NodeId,
    },
    /// These drained nodes are active again, because no other node is left.
    Reactivated(Vec<NodeId>),
    /// The database of this name had slots on a shard without a surviving replica.
    KeysLost(String),
    /// The database of this name was moving from or to a recovered shard, or to one without a surviving replica.
    SlotMoveInterrupted(String),
    /// A node has these files, with keys of slots that a recovered shard no longer owns.
    KeysSaved(NodeId, Vec<String>),
}

/// The nodes that are left of a cluster.
#[derive(Debug)]
pub struct Survivors {
    /// The map of the seed. It may be stale, because the meta group may have no leader.
    pub map: ClusterMap,
    /// The nodes that the operator has declared lost.
    pub lost: BTreeSet<NodeId>,
    /// Never empty.
    clients: BTreeMap<NodeId, NodeClient>,
}

impl Survivors {
    /// Checks that all surviving nodes answer, and that the `lost` ones do not.
    ///
    /// # Errors
    /// If that is not so, `lost` names an unknown node, or no node survives.
    #[meridian_rt::boxed]
    pub async fn find(seed: &NodeClient, lost: BTreeSet<NodeId>) -> Result<Survivors, RecoveryError> {
        let map = seed.status(SURVIVOR_CALL_TIMEOUT).await?.map.ok_or_else(|| {
            RecoveryError::Failed(format!("the process at {} belongs to no cluster", seed.address()))
        })?;
        let map = ClusterMap::try_from(map).map_err(AdminError::malformed)?;
        let map = seed.complete(map, crate::map_fetch::MapDetail::Whole).await?;
        let is_known = |node: &NodeId| map.nodes.contains_key(node) || map.removed.contains(node);
        if let Some(unknown) = lost.iter().find(|node| !is_known(node)) {
            return Err(RecoveryError::InvalidLostNodes(format!("the cluster has no node {unknown}")));
        }
        let mut clients = BTreeMap::new();
        for node in map.nodes.values() {
            let client = seed.to(&node.address)?;
            if lost.contains(&node.id) || map.is_decommissioned(node.id) {
                check_lost(&client, node, &map).await?;
            } else {
                check_alive(&client, node).await?;
                clients.insert(node.id, client);
            }
        }
        if clients.is_empty() {
            return Err(RecoveryError::InvalidLostNodes("at least one node must survive".to_owned()));
        }
        Ok(Survivors { map, lost, clients })
    }

    /// The surviving nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.clients.keys()
    }

    /// The groups that have no leader and will not elect one.
    ///
    /// # Errors
    /// If a node does not answer, or the meta group has no leader for another reason than the lost nodes.
    #[meridian_rt::boxed]
    pub async fn assess(&self) -> Result<Vec<LeaderlessGroup>, RecoveryError> {
        let mut retry = Retry::within(RETRY_BACKOFF, ELECTION_TIMEOUT);
        loop {
            let groups = self.leaderless().await?;
            if groups.iter().any(|group| group.can_elect != Some(false)) && retry.next_poll().await.is_ok() {
                continue;
            }
            // The other groups can be recovered only by way of the meta group.
            return match groups.iter().find(|group| group.shard == ShardId::META && !group.is_explained()) {
                Some(meta) => Err(RecoveryError::Failed(meta.to_string())),
                None => Ok(groups),
            };
        }
    }

    /// Recovers the groups that [`Survivors::assess`] has returned, and bars the lost nodes from the cluster. Returns a group
    /// that remains without a leader for another reason.
    ///
    /// # Errors
    /// If a step times out, or `report` fails.
    pub async fn recover<E: From<RecoveryError>>(
        &self,
        groups: &[LeaderlessGroup],
        mut report: impl FnMut(RecoveryEvent) -> Result<(), E>,
    ) -> Result<Option<LeaderlessGroup>, E> {
        // The meta group comes first, because its map tells all nodes to reject the lost ones.
        if let Some(meta) = groups.iter().find(|group| group.shard == ShardId::META) {
            report(self.force_single_voter(meta).await?)?;
        }
        if let Some(reactivated) = self.declare_lost().await? {
            report(RecoveryEvent::Reactivated(reactivated))?;
        }
        let (explained, unexplained): (Vec<_>, Vec<_>) =
            groups.iter().partition(|group| group.is_explained());
        let (dead, alive): (Vec<_>, Vec<_>) = explained.into_iter().partition(|group| group.logs.is_empty());
        for name in self.give_up_moves(&alive, &dead).await? {
            report(RecoveryEvent::SlotMoveInterrupted(name))?;
        }
        for group in alive.iter().filter(|group| group.shard != ShardId::META) {
            report(self.force_single_voter(group).await?)?;
        }
        self.await_leaders(&alive).await?;
        for event in self.abandon(dead.iter().map(|group| group.shard).collect()).await? {
            report(event)?;
        }
        // A new shard may only have waited for the meta group.
        let remaining = if unexplained.is_empty() { Vec::new() } else { self.assess().await? };
        Ok(remaining.into_iter().find(|group| unexplained.iter().any(|earlier| earlier.shard == group.shard)))
    }

    fn cluster_id(&self) -> Bytes {
        bytes_of_u128(self.map.cluster.0)
    }

    async fn replicas_of(&self, client: &NodeClient) -> Result<ListReplicasResponse, AdminError> {
        let request = ListReplicasRequest { cluster: self.cluster_id() };
        client.call(SURVIVOR_CALL_TIMEOUT, request).await
    }

    /// Gives up the slot moves from the groups that are `alive`, because those close the moving slots when they recover. A move to
    /// a `dead` one ends when that is abandoned, and one to an `alive` one when that refuses it. Returns the databases whose move
    /// touches an `alive` group.
    async fn give_up_moves(
        &self,
        alive: &[&LeaderlessGroup],
        dead: &[&LeaderlessGroup],
    ) -> Result<Vec<String>, RecoveryError> {
        let has = |groups: &[&LeaderlessGroup], shard| groups.iter().any(|group| group.shard == shard);
        let is_affected =
            &|moving: &SlotMove| has(alive, moving.from) && !has(dead, moving.to) || has(alive, moving.to);
        let attempt = |client: NodeClient| async move {
            let map = client.leader_view(SURVIVOR_CALL_TIMEOUT).await?.map;
            let moving = map
                .databases
                .values()
                .filter(|one| !one.dropped && one.moving.as_ref().is_some_and(is_affected));
            let mut names = Vec::new();
            for database in moving.collect::<Vec<_>>() {
                names.push(database.name.clone());
                if !database.moving.as_ref().is_some_and(|moving| has(alive, moving.from)) {
                    continue;
                }
                let request =
                    MoveDatabaseRequest { name: database.name.clone(), give_up: true, ..Default::default() };
                client.call(SURVIVOR_CALL_TIMEOUT, request).await?;
            }
            Ok(names)
        };
        let names = self.at_any_node("a slot move cannot be cancelled", attempt).await?;
        if !names.is_empty() {
            self.await_current_map(alive).await?;
        }
        Ok(names)
    }

    /// Waits until the nodes that will continue `groups` have the meta leader's map. A source refuses the cutover of a
    /// cancelled move only once its own map says so.
    async fn await_current_map(&self, groups: &[&LeaderlessGroup]) -> Result<(), RecoveryError> {
        const STEP: &str = "the cancellation of a slot move does not reach its shards";
        let view = |client: NodeClient| async move { client.leader_members(SURVIVOR_CALL_TIMEOUT).await };
        let epoch = self.at_any_node(STEP, view).await?.map.epoch;
        let nodes: BTreeSet<NodeId> =
            groups.iter().filter_map(|group| Some(group.logs.first()?.node)).collect();
        for (node, client) in &self.clients {
            let attempt = || async {
                let map = client.status(SURVIVOR_CALL_TIMEOUT).await?.map;
                if map.is_some_and(|map| map.epoch >= epoch.0) {
                    Ok(())
                } else {
                    Err(AdminError::NotApplied(format!("node {node} has an older cluster map")))
                }
            };
            if nodes.contains(node) {
                retry_step(STEP, attempt).await?;
            }
        }
        Ok(())
    }

    /// Waits until the shards have saved and removed their keys in the slots of others.
    ///
    /// # Errors
    /// If that times out, as on a full disk.
    #[meridian_rt::boxed]
    pub async fn await_salvage(&self) -> Result<Vec<RecoveryEvent>, RecoveryError> {
        let attempt = || async {
            let mut events = Vec::new();
            for (node, client) in &self.clients {
                let held = self.replicas_of(client).await?;
                if held.is_retiring || held.replicas.iter().any(|replica| replica.has_strays) {
                    return Err(AdminError::Invalid(format!(
                        "keep node {node} running, and see its log for a full disk or a damaged file"
                    )));
                }
                let mut files = client.status(SURVIVOR_CALL_TIMEOUT).await?.salvage;
                files.retain(|file| file.contains("stray-shard-"));
                events.extend((!files.is_empty()).then_some(RecoveryEvent::KeysSaved(*node, files)));
            }
            Ok(events)
        };
        retry_step("the keys of moved slots or of a removed replica are not saved yet", attempt).await
    }

    async fn leaderless(&self) -> Result<Vec<LeaderlessGroup>, AdminError> {
        let mut replicas = SurvivingReplicas::new();
        let mut opening = BTreeMap::new();
        for (node, client) in &self.clients {
            let answer = self.replicas_of(client).await?;
            opening.extend(answer.opening.into_iter().map(|shard| (ShardId(shard), *node)));
            replicas.insert(*node, answer.replicas);
        }
        Ok(leaderless_groups(&self.map, &replicas, &opening, &self.lost))
    }

    /// Makes the replica with the most recent log the only voter of its group.
    async fn force_single_voter(&self, group: &LeaderlessGroup) -> Result<RecoveryEvent, RecoveryError> {
        let best = group.logs.first().ok_or_else(|| RecoveryError::Failed(group.to_string()))?;
        let client = self.clients.get(&best.node);
        let client = client
            .ok_or_else(|| RecoveryError::Failed(format!("node {} is not a surviving node", best.node)))?;
        let request = GoOnAloneRequest {
            cluster: self.cluster_id(),
            shard: group.shard.0,
            lost: self.lost.iter().map(|node| node.0).collect(),
            last_term: best.term,
            last_index: best.index,
        };
        let attempt = || {
            let request = request.clone();
            client.call(SURVIVOR_CALL_TIMEOUT, request)
        };
        retry_step(&format!("{} does not recover", group_name(group.shard)), attempt).await?;
        Ok(RecoveryEvent::Recovered { shard: group.shard, node: best.node })
    }

    /// Marks the lost nodes in the map. Returns the surviving nodes if the cluster has reactivated them for lack of others.
    async fn declare_lost(&self) -> Result<Option<Vec<NodeId>>, RecoveryError> {
        let lost: Vec<NodeId> =
            self.lost.iter().copied().filter(|node| !self.map.is_decommissioned(*node)).collect();
        if lost.is_empty() {
            return Ok(None);
        }
        let lost = &lost;
        let attempt = |client: NodeClient| async move {
            let map = client.leader_view(SURVIVOR_CALL_TIMEOUT).await?.map;
            // The recovered meta group may have lost the entry by which a node had joined.
            let nodes = lost.iter().filter(|node| map.nodes.contains_key(node)).map(|node| node.0).collect();
            let state = meta::NodeState::Lost.into();
            let request =
                SetNodeStateRequest { cluster: self.cluster_id(), nodes, state, authors: Vec::new() };
            client.call(SURVIVOR_CALL_TIMEOUT, request).await?;
            Ok(map)
        };
        let before = self.at_any_node("the lost nodes cannot be removed", attempt).await?;
        let survives = |node: &NodeId| !self.lost.contains(node) && !before.is_decommissioned(*node);
        let survivors: Vec<NodeId> = before.nodes.keys().copied().filter(survives).collect();
        Ok((!survivors.iter().any(|node| before.is_active(*node))).then_some(survivors))
    }

    async fn await_leaders(&self, groups: &[&LeaderlessGroup]) -> Result<(), RecoveryError> {
        let attempt = || async {
            let leaderless = self.leaderless().await?;
            if leaderless.iter().any(|group| groups.iter().any(|awaited| awaited.shard == group.shard)) {
                Err(AdminError::NoLeader("the election is in progress".to_owned()))
            } else {
                Ok(())
            }
        };
        retry_step("not every shard has a leader yet", attempt).await
    }

    /// Asks the cluster to abandon shards without a surviving replica. Returns the effects on databases.
    async fn abandon(&self, shards: BTreeSet<ShardId>) -> Result<Vec<RecoveryEvent>, RecoveryError> {
        if shards.is_empty() {
            return Ok(Vec::new());
        }
        let abandon = meta::AbandonShards { shards: shards.iter().map(|shard| shard.0).collect() };
        let id = bytes_of_u128(random::next_u128());
        let request = &ChangeDatabaseRequest {
            change: Some(Change::Abandon(abandon)),
            request: id,
            ..Default::default()
        };
        // The format may have to rise first, now that the lost nodes do not hold it back.
        let attempt =
            |client: NodeClient| async move { client.query_leader(SURVIVOR_CALL_TIMEOUT, request).await };
        self.at_any_node("the shards without a replica cannot be abandoned", attempt).await?;
        let databases = self.map.databases.values().filter(|database| !database.dropped);
        let events = databases.filter_map(|database| {
            if database.slots.shards().iter().any(|shard| shards.contains(shard)) {
                return Some(RecoveryEvent::KeysLost(database.name.clone()));
            }
            let is_cancelled =
                database.moving.as_ref().is_some_and(|slot_move| shards.contains(&slot_move.to));
            is_cancelled.then(|| RecoveryEvent::SlotMoveInterrupted(database.name.clone()))
        });
        Ok(events.collect())
    }

    /// Waits until the moves to abandoned shards have ended, because a loss cannot be accepted during a move.
    ///
    /// # Errors
    /// If a source does not reopen its slots in time.
    #[meridian_rt::boxed]
    pub async fn await_cancelled_moves(&self) -> Result<(), RecoveryError> {
        let attempt = |client: NodeClient| async move {
            let map = client.leader_view(SURVIVOR_CALL_TIMEOUT).await?.map;
            let mut moves = map.databases.values().filter_map(|database| database.moving.as_ref());
            match moves.find(|moving| map.is_abandoned(moving.to)) {
                Some(moving) => {
                    Err(AdminError::NotApplied(format!("shard {} has not reopened its slots", moving.from)))
                }
                None => Ok(()),
            }
        };
        self.at_any_node("a slot move to an abandoned shard does not end", attempt).await
    }

    /// Retries a step on the surviving nodes in turn, because any of them may not know the new meta leader yet.
    async fn at_any_node<T, F>(
        &self,
        step: &str,
        attempt: impl Fn(NodeClient) -> F,
    ) -> Result<T, RecoveryError>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let mut clients = self.clients.values().cycle();
        retry_step(step, || attempt(clients.next().expect("at least one node survives").clone())).await
    }
}

async fn check_alive(client: &NodeClient, node: &NodeInfo) -> Result<(), RecoveryError> {
    let NodeInfo { id, address, .. } = node;
    let problem = match client.status(SURVIVOR_CALL_TIMEOUT).await {
        Ok(status) if status.node == id.0 => return Ok(()),
        Ok(_) => format!("node {id} is not at its address {address}: another process is"),
        Err(error) => format!("{error}. Start node {id}, or add it to --lost"),
    };
    Err(RecoveryError::Failed(problem))
}

async fn check_lost(client: &NodeClient, node: &NodeInfo, map: &ClusterMap) -> Result<(), RecoveryError> {
    let NodeInfo { id, address, .. } = node;
    let problem = match client.status(LOST_NODE_TIMEOUT).await {
        Ok(status) if status.node == id.0 && status.cluster == bytes_of_u128(map.cluster.0) => {
            format!("node {id} is not lost, it answers at {address}. Stop it first if it must not come back")
        }
        Err(error @ AdminError::Tls(_)) => format!("cannot determine whether node {id} is lost: {error}"),
        _ => return Ok(()),
    };
    Err(RecoveryError::Failed(problem))
}

/// Retries an idempotent step after any error, for up to [`STEP_TIMEOUT`]. `step` introduces the last error.
async fn retry_step<T, F>(step: &str, attempt: impl FnMut() -> F) -> Result<T, RecoveryError>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let outcome = Retry::within(RETRY_BACKOFF, STEP_TIMEOUT).run(attempt, |_| true).await;
    outcome.map_err(|error| {
        RecoveryError::Failed(format!("{step}: {error}. Run the same command again to continue"))
    })
}

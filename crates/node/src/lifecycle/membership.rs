//! Carries out membership changes and leadership transfers on the leader of a Raft group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use meridian_admin::scaling::DecisionDescription;
use meridian_audit::{Audit, Event};
use meridian_meta::{
    control::{Leaders, Reached, StepFuture},
    plan::Members,
};
use meridian_proto::{
    admin::{AwaitEpochRequest, ChangeReplicasRequest, TransferLeaderRequest},
    convert::bytes_of_u128,
    meta::GroupRecord,
};
use meridian_raft::{Group, GroupStatus, Leadership, MembershipError, Role};
use meridian_rt::{Backoff, Retry, clock::Instant, retry::Expired};
use meridian_topology::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tonic::Status;

use crate::{
    grpc::peers::{PeerClients, within},
    health::heartbeat::record,
    lifecycle::{backfill::SpoolReplica, reconcile::LocalReplicas},
};

/// Timeout of a membership change, including the catch-up of new voters. The meta leader's driver then retries, and
/// new replicas keep their progress.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a reachability probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long new voters wait for each other, and how long one may be unresponsive before it counts as a straggler.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(5);
/// A new replica is promoted to voter once it lags by at most this many entries and has restored its state.
const PROMOTION_LAG_MAX: u64 = 256;
/// Backoff for polling a new replica's progress: initial and maximum delay.
const CATCH_UP_POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// Changes a group that this node leads to exactly these voters and learners (`readers`).
pub(crate) async fn change_voters(
    local_replicas: &Arc<LocalReplicas>,
    shard: ShardId,
    group: &Group,
    Members { voters, readers }: &Members,
) -> Result<GroupRecord, Status> {
    let node = local_replicas.node;
    let refused = |error: MembershipError| Status::unavailable(error.to_string());
    let add = async |nodes: &BTreeSet<NodeId>| {
        let status = group.status();
        let known = |node: &&NodeId| status.voters.contains(node) || status.learners.contains(node);
        for new in nodes.iter().filter(|node| !known(node)) {
            group.add_learner(*new).await.map_err(refused)?;
        }
        Ok::<(), Status>(())
    };
    let replaces_reader =
        group.status().learners.iter().any(|node| !voters.contains(node) && !readers.contains(node));
    add(voters).await?;
    caught_up(node, group, voters).await?;
    let live = live_members(node, &group.status());
    // The repair of a lost voter deletes no reachable spool, so it does not wait.
    let departing = &live - &(voters | readers);
    if !departing.is_empty()
        && let Some(replica) = SpoolReplica::of(local_replicas, shard)
    {
        replica.before_removal(&departing, voters, &live).await?;
    }
    // This also completes a change that an earlier leader left unfinished.
    let status = group.status();
    if status.changing || status.voters != *voters {
        commit_voters(node, group, voters.clone()).await?;
    }
    // Add the learners only now: some of them may have been voters until this change.
    add(readers).await?;
    if replaces_reader {
        readers_caught_up(group, readers).await;
    }
    for learner in group.status().learners {
        if !voters.contains(&learner) && !readers.contains(&learner) {
            group.remove_learner(learner).await.map_err(refused)?;
        }
    }
    tracing::info!(%shard, ?voters, ?readers, "members changed");
    // Report the committed membership; this replica's status may lag behind it.
    let numbers = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
    let voters = numbers(voters);
    let learners = numbers(readers);
    Ok(GroupRecord { voters, learners, only: true, ..record(node, shard, group) })
}

/// The leader, and the voters and learners that answer it.
fn live_members(leader: NodeId, status: &GroupStatus) -> BTreeSet<NodeId> {
    let answers = |node: &NodeId| !is_straggler(status, *node);
    status.voters.iter().chain(&status.learners).copied().filter(answers).chain([leader]).collect()
}

fn is_straggler(status: &GroupStatus, node: NodeId) -> bool {
    status.silent_for.get(&node).is_none_or(|silent| *silent >= STRAGGLER_TIMEOUT)
}

/// Serializes the membership changes of each group, and shuts out deposed meta leaders by their term: the membership
/// that such a leader wants may no longer match the map.
#[derive(Default)]
pub(crate) struct MembershipLocks {
    shards: Mutex<BTreeMap<ShardId, Arc<AsyncMutex<u64>>>>,
}

/// Held while a membership change is in progress.
pub(crate) type MembershipGuard = OwnedMutexGuard<u64>;

impl MembershipLocks {
    /// Waits for the group's previous change to finish. Fails if a meta leader of a later term has requested a change.
    pub(crate) async fn pass(&self, shard: ShardId, meta_term: u64) -> Result<MembershipGuard, Status> {
        let lock = Arc::clone(self.shards.lock().entry(shard).or_default());
        let mut latest = lock.lock_owned().await;
        if meta_term < *latest {
            return Err(Status::failed_precondition(format!("superseded by a meta leader of term {latest}")));
        }
        *latest = meta_term;
        Ok(latest)
    }
}

/// Waits until each of the `readers` has caught up or is unresponsive, so that a region keeps a replica that serves reads.
async fn readers_caught_up(group: &Group, readers: &BTreeSet<NodeId>) {
    let mut retry = Retry::forever(CATCH_UP_POLL_BACKOFF);
    let begun = Instant::now();
    loop {
        let status = group.status();
        let is_given_up =
            |node: &NodeId| begun.elapsed() >= STRAGGLER_TIMEOUT && is_straggler(&status, *node);
        if status.role != Role::Leader
            || readers.iter().all(|node| may_vote(&status, *node) || is_given_up(node))
        {
            return;
        }
        retry.wait().await;
    }
}

/// Waits until all `voters` are ready to vote. If one is unresponsive, fails, but first promotes the others where that
/// only adds voters, so that a straggler does not delay redundancy.
async fn caught_up(leader: NodeId, group: &Group, voters: &BTreeSet<NodeId>) -> Result<(), Status> {
    let mut retry = Retry::forever(CATCH_UP_POLL_BACKOFF);
    let begun = Instant::now();
    loop {
        let status = group.status();
        if status.role != Role::Leader {
            return Err(Status::unavailable("the leadership was lost"));
        }
        let (ready, late): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            voters.iter().partition(|voter| may_vote(&status, **voter));
        if late.is_empty() {
            return Ok(());
        }
        let is_silent = |node: &&NodeId| is_straggler(&status, **node);
        if let Some(silent) = late.iter().find(is_silent)
            && begun.elapsed() >= STRAGGLER_TIMEOUT
        {
            let mut new = ready.difference(&status.voters);
            let grows = ready.len() > status.voters.len() && ready.is_superset(&status.voters);
            if grows && !new.any(|node| is_silent(&node)) {
                commit_voters(leader, group, ready).await?;
            }
            return Err(unanswered(*silent));
        }
        retry.wait().await;
    }
}

/// Changes the voters once a majority of the new ones has answered a new request. The planner learns of a crash seconds
/// later, and a change without that majority can be neither finished nor rolled back.
async fn commit_voters(leader: NodeId, group: &Group, voters: BTreeSet<NodeId>) -> Result<(), Status> {
    let mut retry = Retry::within(CATCH_UP_POLL_BACKOFF, STRAGGLER_TIMEOUT);
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        let status = group.status();
        if status.role != Role::Leader {
            return Err(Status::unavailable("the leadership was lost"));
        }
        let is_silent = |node: &&NodeId| {
            **node != leader && status.silent_for.get(node).is_none_or(|silent| *silent >= waited)
        };
        let silent: Vec<&NodeId> = voters.iter().filter(is_silent).collect();
        if 2 * silent.len() < voters.len() {
            break;
        }
        let Some(first) = silent.first() else { break };
        retry.wait().await.map_err(|Expired| unanswered(**first))?;
    }
    group.change_voters(voters).await.map_err(|error| Status::unavailable(error.to_string()))
}

fn unanswered(replica: NodeId) -> Status {
    Status::unavailable(format!("the replica on node {replica} does not answer the leader"))
}

/// Whether a replica is a voter already, or is fit to become one. That takes nearly all of the log and a restored
/// state, because it may have to lead soon.
fn may_vote(status: &GroupStatus, replica: NodeId) -> bool {
    let matched = status.matched.get(&replica).copied().unwrap_or_default();
    let has_the_log = matched > 0 && matched + PROMOTION_LAG_MAX >= status.last_index;
    status.voters.contains(&replica) || has_the_log && !status.restoring.contains(&replica)
}

/// Transfers the leadership to `target`, and waits until it leads.
pub(crate) async fn transfer(shard: ShardId, group: &Group, target: NodeId) -> Result<GroupRecord, Status> {
    group.transfer(target).await.map_err(|error| Status::failed_precondition(error.to_string()))?;
    let Leadership { leader, term, .. } = *group.leadership().borrow();
    match leader {
        Some(leader) if leader == target => {
            tracing::info!(%shard, %leader, "leadership transferred");
            Ok(GroupRecord { term, ..record(target, shard, group) })
        }
        other => Err(Status::aborted(format!("{other:?} was elected instead"))),
    }
}

/// Sends the meta leader's requests to shard leaders, on this node or remote.
pub(crate) struct ShardLeaderClient {
    cluster: ClusterId,
    node: NodeId,
    peers: Arc<PeerClients>,
    audit: Audit,
    /// Set once the node hosts replicas.
    local_replicas: OnceLock<Weak<LocalReplicas>>,
}

impl ShardLeaderClient {
    pub(crate) fn new(
        cluster: ClusterId,
        node: NodeId,
        peers: Arc<PeerClients>,
        audit: Audit,
    ) -> ShardLeaderClient {
        ShardLeaderClient { cluster, node, peers, audit, local_replicas: OnceLock::new() }
    }

    /// Connects the client to this node's own replicas.
    pub(crate) fn attach(&self, local_replicas: &Arc<LocalReplicas>) {
        // Cannot fail: `Member::start` calls this only once.
        let _ = self.local_replicas.set(Arc::downgrade(local_replicas));
    }

    fn local_replicas(&self) -> Result<Arc<LocalReplicas>, String> {
        self.local_replicas.get().and_then(Weak::upgrade).ok_or_else(|| "this node is stopping".to_owned())
    }
}

fn open_group(local_replicas: &LocalReplicas, shard: ShardId) -> Result<Group, String> {
    local_replicas.group(shard).ok_or_else(|| format!("shard {shard} is not open here"))
}

fn text(status: Status) -> String {
    status.message().to_owned()
}

fn group_of(record: Option<GroupRecord>) -> Result<GroupRecord, String> {
    record.ok_or_else(|| "the response does not describe the group".to_owned())
}

impl Leaders for ShardLeaderClient {
    fn report_decision(&self, mut decision: meridian_proto::meta::ScalingDecision) {
        // Logs have no key names.
        decision.call.clear();
        let DecisionDescription { outcome, text, database, .. } = decision.into();
        tracing::info!(outcome, text, "a scaling decision");
        let event = Event {
            user: format!("node {}", self.node),
            via: "grpc",
            database: database.unwrap_or_default(),
            command: "scaling".to_owned(),
            names: vec![outcome.to_owned(), text],
            allowed: true,
            ..Event::default()
        };
        self.audit.conclude(event.ended(None));
    }

    fn change_voters(&self, term: u64, leader: NodeId, shard: ShardId, members: &Members) -> StepFuture {
        if leader == self.node {
            let local_replicas = self.local_replicas();
            let members = members.clone();
            let change = async move {
                let local_replicas = local_replicas?;
                let group = open_group(&local_replicas, shard)?;
                let _passed = local_replicas.membership_locks.pass(shard, term).await.map_err(text)?;
                change_voters(&local_replicas, shard, &group, &members).await.map_err(text)
            };
            return Box::pin(async move {
                tokio::time::timeout(MEMBERSHIP_CHANGE_TIMEOUT, change)
                    .await
                    .unwrap_or_else(|_| Err("the membership change timed out".to_owned()))
            });
        }
        let client = self.peers.node(leader);
        let request = ChangeReplicasRequest {
            shard: shard.0,
            voters: members.voters.iter().map(|node| node.0).collect(),
            readers: members.readers.iter().map(|node| node.0).collect(),
            cluster: bytes_of_u128(self.cluster.0),
            meta_term: term,
        };
        Box::pin(async move {
            let answer = within(MEMBERSHIP_CHANGE_TIMEOUT, client.map_err(text)?.change_replicas(request))
                .await
                .map_err(text)?;
            group_of(answer.group)
        })
    }

    fn move_leader(&self, leader: NodeId, shard: ShardId, target: NodeId) -> StepFuture {
        if leader == self.node {
            let local_replicas = self.local_replicas();
            return Box::pin(async move {
                let group = open_group(&*local_replicas?, shard)?;
                transfer(shard, &group, target).await.map_err(text)
            });
        }
        let client = self.peers.node(leader);
        let cluster = bytes_of_u128(self.cluster.0);
        let request = TransferLeaderRequest { shard: shard.0, target: target.0, cluster };
        Box::pin(async move {
            let answer = within(LEADER_TRANSFER_TIMEOUT, client.map_err(text)?.transfer_leader(request))
                .await
                .map_err(text)?;
            group_of(answer.group)
        })
    }

    fn reach(&self, node: NodeId) -> Reached {
        if node == self.node {
            return Box::pin(async { Ok(()) });
        }
        let address = self.peers.address(node).unwrap_or_default();
        let client = self.peers.new_connection(&address);
        let request = AwaitEpochRequest {
            cluster: bytes_of_u128(self.cluster.0),
            epoch: 0,
            timeout_ms: 0,
            ..AwaitEpochRequest::default()
        };
        Box::pin(async move {
            let wrong = |status: Status| format!("{address}: {}", status.message());
            let answer =
                within(PROBE_TIMEOUT, client.map_err(wrong)?.await_epoch(request)).await.map_err(wrong)?;
            match NodeId(answer.node) {
                found if found == node => Ok(()),
                found => Err(format!("{address} leads to node {found}")),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_votes_once_it_has_the_log_and_its_state() {
        let [voter, restoring, behind, silent, ready] = [1, 2, 3, 4, 5].map(NodeId);
        let status = GroupStatus {
            term: 1,
            leader: Some(voter),
            role: Role::Leader,
            last_index: 1000,
            committed: 1000,
            applied: 1000,
            purged: 0,
            snapshot: 0,
            log_bytes: 0,
            snapshot_bytes: 0,
            voters: [voter].into(),
            voter_sets: vec![[voter].into()],
            changing: false,
            half: BTreeSet::new(),
            learners: [restoring, behind, silent, ready].into(),
            matched: [
                (restoring, 1000),
                (behind, 999 - PROMOTION_LAG_MAX),
                (silent, 0),
                (ready, 1000 - PROMOTION_LAG_MAX),
            ]
            .into(),
            restoring: [restoring].into(),
            silent_for: BTreeMap::new(),
            lost_acked_data: false,
            doubts_tail: false,
            held_back: 0,
            failure: None,
        };
        let may_vote = [voter, restoring, behind, silent, ready].map(|replica| may_vote(&status, replica));
        assert_eq!(may_vote, [true, false, false, false, true]);
    }

    #[tokio::test]
    async fn a_meta_leader_that_was_succeeded_changes_nothing() {
        let locks = MembershipLocks::default();
        let shard = ShardId(3);
        let held = locks.pass(shard, 5).await.unwrap();
        assert!(locks.pass(ShardId(4), 1).await.is_ok());
        let waiting = tokio::time::timeout(Duration::from_millis(20), locks.pass(shard, 6));
        assert!(waiting.await.is_err(), "one change at a time");
        drop(held);
        drop(locks.pass(shard, 6).await.unwrap());
        assert!(locks.pass(shard, 5).await.is_err());
    }
}

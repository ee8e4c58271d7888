//! Sends heartbeats to the meta leader, periodically and on every change, listing the replicas that this node has open
//! and leads.
//!
//! The response carries the cluster time and the condition of the other nodes. Neither message grows with the number of
//! databases: usage and sizes go in [reports of their own](super::load_report), and the response names only the map's epoch.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_meta::control::{Control, ControlError, REPORT_INTERVAL};
use meridian_proto::{
    admin::{IndexingReplica, LoggedVoters, ReportRequest, ReportResponse, StalledMove},
    convert::bytes_of_u128,
    meta::GroupRecord,
};
use meridian_raft::{Group, GroupStatus};
use meridian_rt::Histogram;
use meridian_rt::clock::{Instant, steady_micros};
use meridian_topology::{ClusterId, Epoch, Format, NodeId, ShardId};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tonic::{Code, Response, Status};

use crate::{
    grpc::peers::{PeerClients, within},
    health::{clock::NodeClock, conditions::ConditionTracker},
    lifecycle::reconcile::LocalReplicas,
};

/// Timeout of a heartbeat RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before retrying a heartbeat that no meta leader accepted.
const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Leadership transfers avoid a replica that builds search indexes for at most this long.
const INDEXING_WAIT_MAX: Duration = Duration::from_secs(600);

/// Sends heartbeats for as long as the node runs.
pub(crate) struct HeartbeatSender {
    pub(crate) cluster: ClusterId,
    pub(crate) local_replicas: Arc<LocalReplicas>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) generation: u64,
    /// The newest format that the cluster may write.
    pub(crate) format: Format,
    pub(crate) draining: watch::Receiver<bool>,
    /// Set to the reason when this node learns that it was removed from the cluster.
    pub(crate) decommissioned: watch::Sender<Option<String>>,
    pub(crate) reported: Mutex<SentHeartbeat>,
    /// Set to the meta leader after each heartbeat that it has accepted.
    pub(crate) accepted_by: watch::Sender<Option<NodeId>>,
}

/// The figures last sent to the meta leader, from which the next heartbeat's deltas are computed.
#[derive(Debug, Default)]
pub(crate) struct SentHeartbeat {
    syncs: Histogram,
    /// Since when each replica has been building search indexes.
    indexing: BTreeMap<ShardId, Instant>,
}

impl HeartbeatSender {
    pub(crate) async fn run(mut self) {
        let mut leading = self.local_replicas.leading.subscribe();
        let mut opened = self.local_replicas.opened.subscribe();
        let mut standing = self.clock().standing();
        let mut leader = None;
        loop {
            leading.mark_unchanged();
            opened.mark_unchanged();
            self.draining.mark_unchanged();
            let wrong = standing.borrow_and_update().wrong;
            let knew_time = self.clock().ahead().is_some();
            leader = Box::pin(self.report(leader)).await;
            // Repeat quickly until the time is known: shard leaders may be waiting for it, and the cluster knows it
            // once most nodes have reported. The first response may have been delayed by connection setup, so fetch a
            // more precise second one.
            let done = leader.is_some() && knew_time;
            let pause = if done { REPORT_INTERVAL } else { HEARTBEAT_RETRY_DELAY };
            tokio::select! {
                Ok(()) = leading.changed() => {}
                Ok(()) = opened.changed() => {}
                Ok(()) = self.draining.changed() => {}
                Ok(_) = standing.wait_for(|standing| standing.wrong != wrong) => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Sends one heartbeat. Returns the meta leader that accepted it.
    async fn report(&self, last: Option<NodeId>) -> Option<NodeId> {
        let report = self.build();
        let [_, syncs] = self.local_replicas.log.times().map(|times| Histogram::sum([times]));
        let report = ReportRequest {
            sync_micros: syncs.since(&self.reported.lock().syncs).percentile(50.0),
            ..report
        };
        let mut asked = Vec::new();
        let mut answered = Vec::new();
        let mut next = self.local_leader().or(last).or_else(|| self.leader_in_map());
        // Follow leader hints; without one, try the remaining nodes in turn.
        loop {
            let Some(node) = next.filter(|node| !asked.contains(node)).or_else(|| self.any_other(&asked))
            else {
                self.local_replicas.conditions.judge(
                    &answered,
                    &self.local_replicas.current_map.map(),
                    Instant::now(),
                );
                return None;
            };
            asked.push(node);
            let sent = steady_micros();
            let report = ReportRequest { clocks: Some(self.clock().read()), ..report.clone() };
            let bytes = report.encoded_len();
            match self.send(node, report).await {
                Ok(answer) if answer.accepted => {
                    self.note_traffic(bytes + answer.encoded_len());
                    self.reported.lock().syncs = syncs;
                    self.clock().take(sent, &answer.time.unwrap_or_default());
                    self.local_replicas.current_map.note_current(Epoch(answer.epoch));
                    self.accepted_by.send_replace(Some(node));
                    self.local_replicas.shards.follow_limits(answer.maxmemory);
                    let opened_bytes_max = answer.conditions.as_ref().map_or(0, |all| all.opened_bytes_max);
                    self.local_replicas.shards.key_cache.follow_opened_max(opened_bytes_max);
                    self.note_unreachable(answer.unreachable);
                    self.note_indexing(&answer.indexing);
                    let map = self.local_replicas.current_map.map();
                    self.local_replicas.conditions.take(answer.conditions, &map, Instant::now());
                    return Some(node);
                }
                Ok(answer) => {
                    self.clock().take_from_peer(sent, answer.time.as_ref());
                    answered.push(node);
                    next = (answer.leader != 0).then_some(NodeId(answer.leader));
                }
                Err(status) if status.code() == Code::PermissionDenied => {
                    // A node that was removed from its groups and from the cluster at once has no other way to learn
                    // of it.
                    self.decommissioned.send_replace(Some(status.message().to_owned()));
                    return None;
                }
                Err(status) => {
                    tracing::debug!(%node, status = status.message(), "the heartbeat failed");
                    next = None;
                }
            }
        }
    }

    /// The shards whose replicas here should not be made leaders yet.
    fn indexing(&self) -> Vec<u32> {
        let mut shards = self.local_replicas.shards.all();
        shards.retain(|shard| shard.is_indexing());
        let mut reported = self.reported.lock();
        let before = std::mem::take(&mut reported.indexing);
        for shard in shards.iter().map(|shard| shard.id()) {
            reported.indexing.insert(shard, before.get(&shard).copied().unwrap_or_else(Instant::now));
        }
        let recent = reported.indexing.iter().filter(|(_, since)| since.elapsed() < INDEXING_WAIT_MAX);
        recent.map(|(shard, _)| shard.0).collect()
    }

    fn note_indexing(&self, replicas: &[IndexingReplica]) {
        for (shard, group) in &*self.local_replicas.groups.read() {
            let own = replicas.iter().filter(|replica| replica.shard == shard.0);
            group.set_unready(own.map(|replica| NodeId(replica.node)).collect());
        }
    }

    fn note_traffic(&self, bytes: usize) {
        self.local_replicas.heartbeat_bytes.store(bytes, Ordering::Relaxed);
    }

    fn note_unreachable(&self, unreachable: bool) {
        if self.local_replicas.unreachable.send_replace(unreachable) != unreachable && unreachable {
            tracing::warn!(
                "other nodes cannot call this one at the address that it advertises: transferring its leaderships"
            );
        }
    }

    fn clock(&self) -> &NodeClock {
        self.local_replicas.shards.clock()
    }

    fn record(&self, shard: ShardId, group: &Group) -> GroupRecord {
        let state = self.local_replicas.shards.get(shard).map(|shard| shard.durability()).unwrap_or_default();
        GroupRecord {
            durability_epoch: state.epoch.0,
            loss_term: state.loss.term,
            kept_ms: state.loss.kept_ms,
            ..record(self.local_replicas.node, shard, group)
        }
    }

    fn build(&self) -> ReportRequest {
        // Read the epoch before listing the open replicas, so that none of those listed is still to be closed for that
        // epoch's map.
        let epoch = self.local_replicas.opened.borrow().0;
        let leading = self.local_replicas.leading.borrow().clone();
        let groups = leading.keys().filter_map(|shard| Some((*shard, self.local_replicas.group(*shard)?)));
        // A replica that has stopped is not reported as open.
        let mut open = Vec::new();
        let mut stopped = Vec::new();
        let unfit = self.local_replicas.unfit.lock().clone();
        let mut lost_acked_data: Vec<u32> = unfit.iter().map(|shard| shard.0).collect();
        let map = self.local_replicas.current_map.map();
        let mut voter_sets = Vec::new();
        for (shard, group) in &*self.local_replicas.groups.read() {
            let status = group.status();
            if unfit.contains(shard) {
                continue;
            }
            // Report the voters in the log: a membership change that lost its quorum halfway never reaches the map.
            let by_map = map.shards.get(shard).map(|info| info.voters().collect());
            if status.voter_sets != by_map.as_slice() && !group.can_propose() {
                voter_sets.extend(logged_voters(*shard, &status));
            }
            // The control plane removes such a replica from its group, and places a new one.
            if status.lost_acked_data
                || self.local_replicas.shards.get(*shard).is_some_and(|shard| shard.is_to_be_rebuilt())
            {
                lost_acked_data.push(shard.0);
            } else if status.failure.is_none() {
                open.push(shard.0);
            } else {
                stopped.push(shard.0);
            }
        }
        let stalled = self.local_replicas.stalled_slot_moves.lock().clone().into_iter();
        let stall = &self.local_replicas.conditions.stall;
        ReportRequest {
            cluster: bytes_of_u128(self.cluster.0),
            node: self.local_replicas.node.0,
            generation: self.generation,
            draining: *self.draining.borrow() || self.clock().standing().borrow().wrong,
            groups: groups.map(|(shard, group)| self.record(shard, &group)).collect(),
            open,
            forgetful: lost_acked_data,
            stopped,
            logged_voters: voter_sets,
            stalled_moves: stalled
                .map(|(database, reason)| StalledMove { database: database.0, reason })
                .collect(),
            epoch,
            format: self.format.number(),
            disk_full: self.local_replicas.conditions.is_disk_full_here(),
            disk_stalled: stall.observe(self.local_replicas.log.writing_after(), Instant::now()).is_some(),
            is_compact: true,
            opened_bytes_max: self.local_replicas.shards.key_cache.own_opened_max().unwrap_or(0) as u64,
            archives: self.local_replicas.shards.archives(),
            indexing: self.indexing(),
            ..self.local_replicas.shards.figures(&map)
        }
    }

    async fn send(&self, node: NodeId, report: ReportRequest) -> Result<ReportResponse, Status> {
        if node == self.local_replicas.node {
            let control = self.local_replicas.control.borrow().clone();
            let control = control.ok_or_else(|| Status::unavailable("this node has no meta replica"))?;
            // A timeout even for the local call: the replica may still believe that it leads after it was removed from
            // the group.
            return within(
                RPC_TIMEOUT,
                answer(&control, self.clock(), &self.local_replicas.conditions, report),
            )
            .await;
        }
        let mut client = self.peers.node(node)?;
        within(RPC_TIMEOUT, client.report(report)).await
    }

    fn local_leader(&self) -> Option<NodeId> {
        let meta = self.local_replicas.group(ShardId::META)?;
        meta.leadership().borrow().leader
    }

    fn leader_in_map(&self) -> Option<NodeId> {
        self.local_replicas.current_map.map().shards.get(&ShardId::META)?.leader_hint
    }

    /// The next node to try, preferring the voters of the meta group in the local map.
    fn any_other(&self, asked: &[NodeId]) -> Option<NodeId> {
        let map = self.local_replicas.current_map.map();
        let voters = map.shards.get(&ShardId::META).into_iter().flat_map(|meta| meta.voters());
        voters.chain(map.nodes.keys().copied()).find(|node| !asked.contains(node))
    }
}

/// Handles a heartbeat on a node with a meta replica, and builds the response.
pub(crate) async fn answer(
    control: &Control,
    clock: &NodeClock,
    conditions: &ConditionTracker,
    report: ReportRequest,
) -> Result<Response<ReportResponse>, Status> {
    let unreachable = control.is_unreachable(NodeId(report.node));
    let indexing = control.indexing(&report.open);
    let leadership = *control.group().leadership().borrow();
    if leadership.ready {
        conditions.note(leadership.term, &report, Instant::now());
    }
    match control.report(clock.read(), report).await {
        Ok(time) => {
            let map = control.map().borrow().clone();
            let conditions = Some(conditions.to_wire(&map, Instant::now()));
            let time = Some(time);
            Ok(Response::new(ReportResponse {
                leader: 0,
                accepted: true,
                conditions,
                time,
                unreachable,
                epoch: map.epoch.0,
                indexing,
                maxmemory: control.maxmemory(),
            }))
        }
        Err(ControlError::NotLeader(leader)) => Ok(not_here(leader, clock)),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Builds a response that redirects the heartbeat to the meta leader.
pub(crate) fn not_here(leader: Option<NodeId>, clock: &NodeClock) -> Response<ReportResponse> {
    let leader = leader.map_or(0, |node| node.0);
    Response::new(ReportResponse { leader, time: clock.to_wire(), ..ReportResponse::default() })
}

/// The sets of voters in each of which a replica needs a quorum.
pub(super) fn logged_voters(shard: ShardId, status: &GroupStatus) -> Vec<LoggedVoters> {
    let sets = status.voter_sets.iter();
    sets.map(|voters| LoggedVoters { shard: shard.0, voters: voters.iter().map(|node| node.0).collect() })
        .collect()
}

/// Describes a group as its leader sees it. During joint consensus, a node that votes in only one of the two
/// configurations is reported as a learner. The change thus shows as unfinished, and this leader completes it if an
/// earlier one failed halfway.
pub(crate) fn record(leader: NodeId, shard: ShardId, group: &Group) -> GroupRecord {
    let status = group.status();
    GroupRecord {
        shard: shard.0,
        leader: leader.0,
        term: status.term,
        voters: status.voters.difference(&status.half).map(|node| node.0).collect(),
        learners: status.learners.union(&status.half).map(|node| node.0).collect(),
        ..GroupRecord::default()
    }
}

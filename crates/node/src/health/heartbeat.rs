//! Tells the leader of the meta group what this node leads and has open: at every change, and as a sign of life.
//!
//! The answer tells the time, and how the other nodes are. It also brings the newest map to a node that has missed it. Nobody
//! else may: a replica of meta that was voted out while its node was away hears nothing any more, not even that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_meta::control::{Control, Error, REPORT_INTERVAL};
use meridian_proto::{
    admin::{HeldDatabase, LoggedVoters, ReportRequest, ReportResponse, StalledMove},
    convert::bytes_of_u128,
    meta::{ClusterMap, GroupRecord},
};
use meridian_raft::Group;
use meridian_router::local::Replicas;
use meridian_rt::clock::{Instant, steady_micros};
use meridian_storage::Latency;
use meridian_topology::{ClusterId, Format, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Code, Response, Status};

use crate::{
    grpc::peers::{PeerClients, within},
    health::{clock::NodeClock, conditions::ConditionTracker},
    lifecycle::reconcile::LocalReplicas,
    shard::load::LoadSample,
};

/// How long the meta leader may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a report that reached nobody is sent again.
const HEARTBEAT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Sends reports, for ever.
pub(crate) struct HeartbeatSender {
    pub(crate) cluster: ClusterId,
    pub(crate) local_replicas: Arc<LocalReplicas>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) generation: u64,
    pub(crate) draining: watch::Receiver<bool>,
    /// Where it says why it has no place in the cluster any more.
    pub(crate) dismissed: watch::Sender<Option<String>>,
    pub(crate) reported: Mutex<SentHeartbeat>,
}

/// What the leader of the meta group was told.
#[derive(Debug, Default)]
pub(crate) struct SentHeartbeat {
    /// What databases hold, by database and shard.
    held: BTreeMap<(u32, u32), HeldDatabase>,
    syncs: Latency,
    busy: Option<LoadSample>,
}

impl SentHeartbeat {
    fn take(&mut self, held: BTreeMap<(u32, u32), HeldDatabase>, syncs: Latency) {
        (self.held, self.syncs) = (held, syncs);
    }

    fn news(&self, held: &[HeldDatabase]) -> Vec<HeldDatabase> {
        // The end of a dropped database is repeated until the map shows it: a late report of an earlier leader may undo it.
        let is_news =
            |one: &&HeldDatabase| one.gone || self.held.get(&(one.database, one.shard)) != Some(*one);
        held.iter().filter(is_news).copied().collect()
    }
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
            leader = self.report(leader).await;
            // Leaders may wait for the time, which the cluster knows once most nodes have reported. The first answer may have
            // been long on its way, behind the making of the connection: the next one tells better.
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

    /// Reports once. Returns who took the report.
    async fn report(&self, last: Option<NodeId>) -> Option<NodeId> {
        let report = self.build();
        let (held, syncs) = (
            self.local_replicas.shards.held(&self.local_replicas.current_map.map()),
            self.local_replicas.log.sync_latency(),
        );
        let sync = syncs.since(&self.reported.lock().syncs).quantile(0.5).unwrap_or_default();
        let report = ReportRequest {
            sync_micros: u64::try_from(sync.as_micros()).unwrap_or(u64::MAX),
            loads: self.local_replicas.shards.loads(&mut self.reported.lock().busy),
            memory_limit_bytes: self.local_replicas.shards.memory_limit(),
            ..report
        };
        let (mut asked, mut answered) = (Vec::new(), Vec::new());
        let mut next = self.local_leader().or(last).or_else(|| self.leader_in_map());
        // Whoever is asked may know who leads; otherwise ask those who might.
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
            // Another leader knows nothing yet; the last one has heard the rest.
            let news = if last == Some(node) { self.reported.lock().news(&held) } else { held.clone() };
            let report = ReportRequest { clocks: Some(self.clock().read()), held: news, ..report.clone() };
            match self.send(node, report).await {
                Ok(answer) if answer.accepted => {
                    let held = held.into_iter().map(|one| ((one.database, one.shard), one)).collect();
                    self.reported.lock().take(held, syncs);
                    self.local_replicas.shards.served().take_loads(answer.loads);
                    self.clock().take(sent, answer.time.as_ref());
                    self.take(answer.map);
                    self.local_replicas.current_map.note_fresh();
                    self.note_unreachable(answer.unreachable);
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
                    // Voted out and taken out at once, it hears of neither in another way.
                    self.dismissed.send_replace(Some(status.message().to_owned()));
                    return None;
                }
                Err(status) => {
                    tracing::debug!(%node, status = status.message(), "the report was not taken");
                    next = None;
                }
            }
        }
    }

    fn note_unreachable(&self, unreachable: bool) {
        if self.local_replicas.unreachable.send_replace(unreachable) != unreachable && unreachable {
            tracing::warn!(
                "other nodes cannot call this one at the address that it advertises: it hands over what it leads"
            );
        }
    }

    fn clock(&self) -> &NodeClock {
        self.local_replicas.shards.clock()
    }

    fn build(&self) -> ReportRequest {
        // Before what is open: nothing in that is still to be closed for this map.
        let epoch = self.local_replicas.opened.borrow().0;
        let leading = self.local_replicas.leading.borrow().clone();
        let groups = leading.keys().filter_map(|shard| Some((*shard, self.local_replicas.group(*shard)?)));
        // What has stopped is not counted on.
        let (mut open, mut stopped, unfit) =
            (Vec::new(), Vec::new(), self.local_replicas.unfit.lock().clone());
        let mut forgetful: Vec<u32> = unfit.iter().map(|shard| shard.0).collect();
        let (map, mut logged_voters) = (self.local_replicas.current_map.map(), Vec::new());
        for (shard, group) in &*self.local_replicas.groups.read() {
            let status = group.status();
            if unfit.contains(shard) {
                continue;
            }
            // A change of voters that lost its quorum half way never reaches the map.
            let by_map = map.shards.get(shard).map(|info| info.voters().collect());
            if status.voter_sets != by_map.as_slice() && !group.can_propose() {
                logged_voters.extend(status.voter_sets.iter().map(|voters| LoggedVoters {
                    shard: shard.0,
                    voters: voters.iter().map(|node| node.0).collect(),
                }));
            }
            // The control plane takes such a replica out of its group, and places a new one.
            if status.forgetful
                || self.local_replicas.shards.get(*shard).is_some_and(|shard| shard.is_to_be_rebuilt())
            {
                forgetful.push(shard.0);
            } else if status.failure.is_none() {
                open.push(shard.0);
            } else {
                stopped.push(shard.0);
            }
        }
        let stalled = self.local_replicas.stalled_moves.lock().clone().into_iter();
        ReportRequest {
            cluster: bytes_of_u128(self.cluster.0),
            node: self.local_replicas.node.0,
            generation: self.generation,
            draining: *self.draining.borrow() || self.clock().standing().borrow().wrong,
            groups: groups.map(|(shard, group)| record(self.local_replicas.node, shard, &group)).collect(),
            open,
            forgetful,
            stopped,
            logged_voters,
            stalled_moves: stalled
                .map(|(database, reason)| StalledMove { database: database.0, reason })
                .collect(),
            epoch,
            format: Format::NEWEST.0,
            disk_full: self.local_replicas.conditions.is_disk_full_here(),
            clocks: None,
            served: self.local_replicas.shards.served().all(),
            held: Vec::new(),
            sync_micros: 0,
            loads: Vec::new(),
            memory_limit_bytes: 0,
        }
    }

    async fn send(&self, node: NodeId, report: ReportRequest) -> Result<ReportResponse, Status> {
        if node == self.local_replicas.node {
            let control = self.local_replicas.control.borrow().clone();
            let control = control.ok_or_else(|| Status::unavailable("no replica of meta here"))?;
            // It may take itself for the leader though the others have voted it out since.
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

    /// Those first that have a replica of meta, as far as is known here.
    fn any_other(&self, asked: &[NodeId]) -> Option<NodeId> {
        let map = self.local_replicas.current_map.map();
        let voters = map.shards.get(&ShardId::META).into_iter().flat_map(|meta| meta.voters());
        voters.chain(map.nodes.keys().copied()).find(|node| !asked.contains(node))
    }

    fn take(&self, map: Option<ClusterMap>) {
        match map.map(meridian_topology::ClusterMap::try_from) {
            Some(Ok(map)) => self.local_replicas.current_map.offer(&map),
            Some(Err(error)) => tracing::warn!(%error, "the meta leader sent a map that cannot be read"),
            None => {}
        }
    }
}

/// Takes a report, and answers the node that sent it.
pub(crate) async fn answer(
    control: &Control,
    clock: &NodeClock,
    conditions: &ConditionTracker,
    report: ReportRequest,
) -> Result<Response<ReportResponse>, Status> {
    let (epoch, unreachable) = (report.epoch, control.is_unreachable(NodeId(report.node)));
    let leadership = *control.group().leadership().borrow();
    if leadership.ready {
        conditions.note(leadership.term, &report, Instant::now());
    }
    match control.report(clock.read(), report).await {
        Ok(time) => {
            let map = control.map().borrow().clone();
            let conditions = Some(conditions.to_wire(&map, Instant::now()));
            let loads = control.loads(true);
            let map = (map.epoch.0 > epoch).then(|| ClusterMap::from(&*map));
            let time = Some(time);
            Ok(Response::new(ReportResponse {
                leader: 0,
                accepted: true,
                map,
                conditions,
                time,
                loads,
                unreachable,
            }))
        }
        Err(Error::NotLeader(leader)) => Ok(not_here(leader, clock)),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Answers that the report is to be sent to the leader of the meta group.
pub(crate) fn not_here(leader: Option<NodeId>, clock: &NodeClock) -> Response<ReportResponse> {
    let leader = leader.map_or(0, |node| node.0);
    Response::new(ReportResponse { leader, time: clock.to_wire(), ..ReportResponse::default() })
}

/// What the leader of a group says of it. Whoever votes in a part of it only, as a change of voters was begun, counts as a
/// learner: so the change is still to be made, by this leader if an earlier one was lost over it.
pub(crate) fn record(leader: NodeId, shard: ShardId, group: &Group) -> GroupRecord {
    let status = group.status();
    GroupRecord {
        shard: shard.0,
        leader: leader.0,
        term: status.term,
        voters: status.voters.difference(&status.half).map(|node| node.0).collect(),
        learners: status.learners.union(&status.half).map(|node| node.0).collect(),
        only: false,
    }
}

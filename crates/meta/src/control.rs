//! A node's handle to the control plane: proposes meta commands, receives node reports, and runs the driver while this
//! node is the meta leader.

mod accounting;
mod journal;
mod scaling;

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_proto::{
    admin::{self, ClusterTime, IndexingReplica, NodeClocks, ReportRequest},
    convert,
    meta::{self, BeginMove, Command, GiveUpMove, GroupRecord, RecordGroups, SetNodeState, command::Kind},
};
use meridian_raft::{Group, ProposeError};
use meridian_rt::clock::{self, Instant};
use meridian_topology::{
    ChangeDatabaseError, ClusterMap, ClusterSettings, DatabaseId, Epoch, Format, NodeId, NodeState,
    Placement, ShardId, SlotRange, UpgradeIncomplete, UserChange, slot_count,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot, watch};

use crate::{
    archives::ArchiveReports,
    clocks::{ClockReadings, ClusterClock},
    driver::{self, OverdueShards},
    liveness::{LIVENESS_TIMEOUT, LiveNodes, Liveness, NodeHeartbeat, ObservedLiveness},
    loads::DatabaseLoads,
    long_work::LongMutex,
    machine::{ApplyResult, MetaStateMachine},
    plan::{self, Members, NodeRoom, Stalls},
    scale::{DatabaseFigures, LoadHistory, Periods},
    state::{AppliedMetaCommand, CommandRejection, would_change},
};

/// The interval between a node's reports while nothing changes.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The calls that the driver makes to shard leaders and other nodes. Each future resolves when the operation has
/// finished.
pub trait Leaders: Send + Sync + 'static {
    /// Changes the membership of the shard's group to exactly `members`. `term` is the term of the calling meta
    /// leader.
    fn change_voters(&self, term: u64, leader: NodeId, shard: ShardId, members: &Members) -> StepFuture;
    /// Transfers the shard's leadership to `target`.
    fn move_leader(&self, leader: NodeId, shard: ShardId, target: NodeId) -> StepFuture;
    /// Probes a node at its advertised address.
    fn reach(&self, node: NodeId) -> Reached;
    /// Writes a scaling decision of this meta leader to the node's log and audit log.
    fn report_decision(&self, decision: meta::ScalingDecision);
}

/// The result of a probe, with the reason if it failed.
pub type Reached = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// The result of a call to a shard leader: the group's new leader and members, or the reason for the failure.
pub type StepFuture = Pin<Box<dyn Future<Output = Result<GroupRecord, String>> + Send>>;

/// Why a command was not applied, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// This node is not the meta leader. Carries the leader, if known.
    #[error("this node does not lead the meta group")]
    NotLeader(Option<NodeId>),
    /// Leadership was lost while the command was in flight: it may or may not have been applied.
    #[error("the outcome of the command is unknown: it may or may not take effect")]
    Unknown,
    /// The cluster's format lacks the command.
    #[error(transparent)]
    UpgradeIncomplete(#[from] UpgradeIncomplete),
    /// A database would be placed on a shard that has no quorum.
    #[error("shard {0} has no quorum: run `meridian status` for recovery steps")]
    NoQuorum(ShardId),
    /// The data of a move do not fit on a node.
    #[error(
        "node {0} has no memory for a copy of the slots: add a node, or use `meridian db alter --spread`, which moves them in steps"
    )]
    NoRoom(NodeId),
    /// The state machine rejected the command.
    #[error(transparent)]
    Refused(#[from] CommandRejection),
}

/// Handle to the meta group's replica on this node.
#[derive(Clone)]
pub struct Control {
    pub(crate) shared: Arc<ControlContext>,
    /// The credentials on whose behalf this handle proposes.
    authors: Vec<meta::Author>,
}

pub(crate) struct ControlContext {
    pub(crate) machine: Arc<MetaStateMachine>,
    pub(crate) group: Group,
    pub(crate) liveness: Mutex<Liveness>,
    pub(crate) liveness_changed: Notify,
    pub(crate) overdue: Mutex<OverdueShards>,
    /// The last leadership transfer of each shard that this node has asked for.
    pub(crate) transfers: Mutex<BTreeMap<ShardId, plan::PlannedTransfer>>,
    clocks: Mutex<ClusterClock>,
    pub(crate) loads: LongMutex<DatabaseLoads>,
    pub(crate) archives: Mutex<ArchiveReports>,
    /// This node's startup values of the cluster's settings.
    pub(crate) own_settings: ClusterSettings,
    pub(crate) history: Mutex<LoadHistory>,
    /// The regions that need more nodes, as the scaler has last found them.
    pub(crate) shortages: Mutex<Vec<admin::NodeShortage>>,
    /// Likewise, the splits that it refuses.
    pub(crate) refused_splits: Mutex<Vec<meta::ScalingDecision>>,
}

impl Control {
    /// Creates a handle to the replica. The driver runs only while [`Control::drive`] is polled.
    pub fn new(machine: Arc<MetaStateMachine>, group: Group, own_settings: ClusterSettings) -> Control {
        let shared = ControlContext {
            machine,
            group,
            liveness: Mutex::new(Liveness::new(own_settings.replace_after())),
            liveness_changed: Notify::new(),
            overdue: Mutex::default(),
            transfers: Mutex::default(),
            clocks: Mutex::default(),
            loads: LongMutex::default(),
            archives: Mutex::default(),
            history: Mutex::new(LoadHistory::new(Periods::of(own_settings.rebalance_after()))),
            own_settings,
            shortages: Mutex::default(),
            refused_splits: Mutex::default(),
        };
        Control { shared: Arc::new(shared), authors: Vec::new() }
    }

    /// A handle whose commands take effect only while these credentials are valid, and grant nothing that outlives them.
    #[must_use]
    pub fn for_authors(self, authors: &[meta::Author]) -> Control {
        Control { authors: authors.to_vec(), ..self }
    }

    /// Runs the driver whenever this replica is the leader. Returns only if the group is closed.
    pub async fn drive(self, leaders: Arc<dyn Leaders>) {
        driver::run(&self.shared, leaders).await;
    }

    /// The meta group's replica.
    pub fn group(&self) -> &Group {
        &self.shared.group
    }

    /// Subscribes to this replica's copy of the cluster map.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.shared.machine.map()
    }

    /// The index of the last applied entry and a copy of the state. `None` right after a restore, or if `at` is another index.
    pub fn copy_of_state(&self, at: Option<u64>) -> Option<(u64, crate::state::MetaState)> {
        self.shared.machine.copy(at)
    }

    /// Proposes a command and waits until it is applied.
    ///
    /// # Errors
    /// If the command is rejected, this node is not the meta leader, or the outcome is unknown.
    pub async fn propose(&self, kind: Kind) -> Result<AppliedMetaCommand, ControlError> {
        self.shared.propose_once(kind, Bytes::new(), None, &self.authors).await
    }

    /// Processes a node's report. Returns the cluster time, after any changes of leaders and members in the report are
    /// recorded in the map. `own` holds the clock readings that this node would report itself.
    ///
    /// # Errors
    /// As [`Control::propose`].
    pub async fn report(&self, own: NodeClocks, report: ReportRequest) -> Result<ClusterTime, ControlError> {
        let received = ClockReadings::read(own);
        let leadership = *self.shared.group.leadership().borrow();
        if !leadership.ready {
            return Err(ControlError::NotLeader(leadership.leader));
        }
        // A leader that is cut off from its followers must not keep the nodes from finding its successor.
        if !self.shared.group.can_propose() {
            return Err(ControlError::NotLeader(None));
        }
        let node = NodeId(report.node);
        let nodes = self.shared.machine.map().borrow().nodes.len();
        self.shared.history.lock().note(&report, Instant::now());
        // A heartbeat must not wait for work on the loads of all databases. The next one brings the same news.
        if let Some(mut loads) = self.shared.loads.try_lock() {
            loads.note(&report, Instant::now());
        }
        let map = Arc::clone(&self.shared.machine.map().borrow());
        self.shared.archives.lock().note(&report.archives, &map, Instant::now());
        let verdict = self.shared.clocks.lock().note(leadership.term, nodes, node, report.clocks, received);
        let heartbeat = NodeHeartbeat {
            generation: report.generation,
            format: Format::from(report.format),
            stopping: report.draining && !report.disk_full && !verdict.wrong,
            disk_full: report.disk_full,
            disk_stalled: report.disk_stalled,
            wrong_clock: verdict.wrong,
            epoch: Epoch(report.epoch),
            open: report.open,
            indexing: report.indexing,
            lost_acked_data: report.forgetful,
            stopped: report.stopped,
            logged_voters: report
                .logged_voters
                .into_iter()
                .map(|one| (ShardId(one.shard), one.voters.into_iter().map(NodeId).collect()))
                .collect(),
            stalled_slot_moves: report
                .stalled_moves
                .into_iter()
                .map(|one| (DatabaseId(one.database), one.reason))
                .collect(),
        };
        let is_news = {
            let mut liveness = self.shared.liveness.lock();
            let now = Instant::now();
            // Zero means that the node has not synced since its last report, so there is no sample.
            let sync = Duration::from_micros(report.sync_micros);
            let judged = !sync.is_zero() && liveness.note_sync(node, sync, now);
            liveness.note(node, heartbeat, now) || judged
        };
        // A slot move may be waiting for these sizes.
        if is_news || !report.slot_sizes.is_empty() {
            self.shared.liveness_changed.notify_one();
        }
        self.shared.record(report.groups).await?;
        Ok(self.shared.clocks.lock().answer(verdict, received, clock::steady_micros()))
    }

    /// The replicas of these shards that are building search indexes.
    pub fn indexing(&self, shards: &[u32]) -> Vec<IndexingReplica> {
        let all = self.shared.liveness.lock().indexing();
        let wanted = all.into_iter().filter(|(_, shard)| shards.contains(&shard.0));
        wanted.map(|(node, shard)| IndexingReplica { node: node.0, shard: shard.0 }).collect()
    }

    /// The cluster's `maxmemory`, as the nodes with replicas report it.
    pub fn maxmemory(&self) -> Option<admin::Maxmemory> {
        self.shared.history.lock().memory.maxmemory(Instant::now())
    }

    /// Whether a node keeps failing the probes at its advertised address, and so must give up its leaderships.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.shared.liveness.lock().is_unreachable(node, Instant::now())
    }

    /// Creates, alters or drops a database. A retry with the same `request` id returns the original result.
    /// With `job`, the command takes effect only while that attempt is running.
    ///
    /// # Errors
    /// As [`Control::propose`], and if a node runs a version that cannot read the command.
    pub async fn change_database(
        &self,
        kind: Kind,
        request: Bytes,
        job: Option<meta::JobAttempt>,
    ) -> Result<AppliedMetaCommand, ControlError> {
        self.check_leads()?;
        if let Some(answer) = self.shared.machine.answered(&request) {
            return Ok(answer);
        }
        let map = Arc::clone(&self.shared.machine.map().borrow());
        // The driver raises an older format as soon as no move holds it back. A lost shard may hold up that move.
        if map.epoch > Epoch(0) && !matches!(kind, Kind::AcceptLoss(_) | Kind::AbandonShards(_)) {
            map.format.require_format(Format::PREVIOUS)?;
        }
        if let Kind::ChangeUsers(change) = &kind {
            let changes: Vec<UserChange> = change.changes.iter().cloned().map(Into::into).collect();
            map.check_users(DatabaseId(change.database), &changes).map_err(CommandRejection::from)?;
        }
        self.check_placement(&kind, &map)?;
        self.shared.propose_once(kind, request, job, &self.authors).await
    }

    /// Rejects placements that the state machine has to accept, because earlier versions did or because it has no
    /// liveness information.
    fn check_placement(&self, kind: &Kind, map: &ClusterMap) -> Result<(), ControlError> {
        let placement = match kind {
            Kind::CreateDatabase(create) => &create.placement,
            Kind::SetPlacement(set)
            | Kind::AlterDatabase(meta::AlterDatabase { placement: Some(set), .. }) => &set.placement,
            _ => return Ok(()),
        };
        let placement = placement.clone().map(Placement::from).unwrap_or_default();
        placement.check_consistent().map_err(|error| CommandRejection::Databases(error.into()))?;
        match kind {
            Kind::CreateDatabase(create) if create.spread == 0 => map
                .shared_shard(&placement, create.memory_bytes)
                .map_or(Ok(()), |shard| self.check_quorum(map, shard)),
            _ => Ok(()),
        }
    }

    fn check_quorum(&self, map: &ClusterMap, shard: ShardId) -> Result<(), ControlError> {
        let seen = self.shared.liveness.lock().seen(map, Instant::now());
        let voters: Vec<NodeId> = map.shards.get(&shard).into_iter().flat_map(|info| info.voters()).collect();
        let silent = voters
            .iter()
            .filter(|node| {
                seen.get(node).is_none_or(|seen| seen.unreached || seen.silent_for >= LIVENESS_TIMEOUT)
            })
            .count();
        if silent > 0 && 2 * silent >= voters.len() { Err(ControlError::NoQuorum(shard)) } else { Ok(()) }
    }

    /// Starts to move a database to another shard, online. Returns once it has started; the map shows when it
    /// ends.
    ///
    /// # Errors
    /// As [`Control::propose`], if the database cannot move there now, and if a node's version does not support
    /// slot moves.
    pub async fn move_database(&self, name: &str, to: ShardId) -> Result<AppliedMetaCommand, ControlError> {
        self.move_slots(name, to, &[]).await
    }

    /// Starts to move the slot ranges `runs`, which must all be on one shard. An empty list means all slots.
    ///
    /// # Errors
    /// As for the move of a whole database.
    pub async fn move_slots(
        &self,
        name: &str,
        to: ShardId,
        runs: &[SlotRange],
    ) -> Result<AppliedMetaCommand, ControlError> {
        let database = self.movable(name)?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        map.format.require_format(Format::PREVIOUS)?;
        self.check_quorum(&map, to)?;
        self.check_room(&map, DatabaseId(database), to, runs)?;
        // The shard is a placeholder: the state machine looks up the owner in the map.
        let runs = convert::runs_of(runs, ShardId::META);
        self.propose(Kind::BeginMove(BeginMove { database, to: to.0, runs })).await
    }

    /// Checks that a move in one step fits on all replicas of its target.
    fn check_room(
        &self,
        map: &ClusterMap,
        id: DatabaseId,
        to: ShardId,
        runs: &[SlotRange],
    ) -> Result<(), ControlError> {
        let slots = &map.databases[&id].slots;
        let from = slots.shard_of(runs.first().map(|run| run.first).unwrap_or_default());
        let Some((from, target)) = from.zip(map.shards.get(&to)) else { return Ok(()) };
        let memory = self.shared.history.lock().memory.figures(map, Instant::now());
        let present = LiveNodes { memory, ..LiveNodes::default() };
        let busy = BTreeMap::new();
        let view = present.view(map, &busy);
        let held = u64::from(slot_count(&slots.runs_of(from)).max(1));
        let moving = if runs.is_empty() { held } else { slot_count(runs).into() };
        let bytes = self.shared.loads.lock().memory_bytes(id, from).unwrap_or(0) / held * moving;
        let full =
            NodeRoom::of(&view).first_without_room((from, bytes), false, target.replicas.keys().copied());
        full.map_or(Ok(()), |node| Err(ControlError::NoRoom(node)))
    }

    /// Cancels the move of a database, unless it has already completed.
    ///
    /// # Errors
    /// As [`Control::move_database`], and if the database is not moving.
    pub async fn give_up_slot_move(&self, name: &str) -> Result<AppliedMetaCommand, ControlError> {
        let database = self.movable(name)?;
        self.propose(Kind::GiveUpMove(GiveUpMove { database })).await
    }

    /// Looks up a database's id, after checking that this node leads .
    fn movable(&self, name: &str) -> Result<u32, ControlError> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let unknown = || CommandRejection::Databases(ChangeDatabaseError::Unknown(name.to_owned()));
        Ok(map.database_named(name).ok_or_else(unknown)?.0.0)
    }

    /// Sets the desired state of nodes, for example to drain or decommission them.
    ///
    /// # Errors
    /// As [`Control::propose`], and if a node runs a version that cannot read the command.
    pub async fn set_node_state(
        &self,
        nodes: &[NodeId],
        state: NodeState,
    ) -> Result<AppliedMetaCommand, ControlError> {
        self.check_leads()?;
        let nodes = nodes.iter().map(|node| node.0).collect();
        let state = meta::NodeState::from(state).into();
        self.propose(Kind::SetNodeState(SetNodeState { nodes, state })).await
    }

    /// The liveness of every node in the map, as the meta leader sees it.
    ///
    /// # Errors
    /// If this node is not the meta leader.
    pub fn nodes(&self) -> Result<BTreeMap<NodeId, ObservedLiveness>, ControlError> {
        self.check_leads()?;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        Ok(self.shared.liveness.lock().seen(&map, Instant::now()))
    }

    /// How `map` differs from its desired state. `None` unless this node is the meta leader and has led long enough to
    /// judge liveness.
    pub fn review(&self, map: &ClusterMap) -> Option<admin::Review> {
        self.check_leads().ok().filter(|()| self.shared.group.can_propose())?;
        let now = Instant::now();
        let mut present = {
            let liveness = self.shared.liveness.lock();
            liveness.is_past_grace_period(map, now).then(|| liveness.present(map, now))?
        };
        present.memory = self.shared.history.lock().memory.figures(map, now);
        let stalls = Stalls {
            shards: self.shared.overdue.lock().stalled(now),
            moves: present.stalled_slot_moves.clone(),
        };
        let review = plan::review(&present.view(map, &BTreeMap::new()), &stalls).describe(map);
        let shortages = self.shared.shortages.lock().clone();
        Some(admin::Review { archives: self.shared.archives.lock().all(now), shortages, ..review })
    }

    fn check_leads(&self) -> Result<(), ControlError> {
        let leadership = self.shared.group.leadership();
        let leadership = leadership.borrow();
        if leadership.ready { Ok(()) } else { Err(ControlError::NotLeader(leadership.leader)) }
    }
}

impl ControlContext {
    pub(crate) async fn propose(&self, kind: Kind) -> Result<AppliedMetaCommand, ControlError> {
        self.propose_once(kind, Bytes::new(), None, &[]).await
    }

    /// Proposes a command. A non-empty `request` id makes retries idempotent.
    async fn propose_once(
        &self,
        kind: Kind,
        request: Bytes,
        job: Option<meta::JobAttempt>,
        authors: &[meta::Author],
    ) -> Result<AppliedMetaCommand, ControlError> {
        let format = self.machine.map().borrow().format;
        let takes_cluster_time = !authors.is_empty()
            || matches!(
                kind,
                Kind::SetMute(_)
                    | Kind::SetPrices(_)
                    | Kind::SetScaling(_)
                    | Kind::DecideScaling(_)
                    | Kind::CancelScaling(_)
            )
            || crate::backups::takes_cluster_time(&kind);
        let time_ms = if takes_cluster_time { self.time_ms() } else { None };
        let command = Command {
            time_ms: time_ms.unwrap_or_else(clock::wall_ms),
            kind: Some(kind),
            format: format.number(),
            request,
            job,
            authors: authors.to_vec(),
        };
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result: Result<meridian_raft::ProposalReply, ProposeError>| {
            // The proposer may have been cancelled.
            let _ = sender.send(result);
        });
        self.group.propose(command.encode_to_vec().into(), done);
        match receiver.await {
            Ok(Ok(reply)) => {
                let answer =
                    reply.downcast::<ApplyResult>().expect("meta's state machine replies with its answer");
                Ok((*answer)?)
            }
            Ok(Err(ProposeError::NotLeader { leader })) => Err(ControlError::NotLeader(leader)),
            Ok(Err(ProposeError::Unknown)) | Err(_) => Err(ControlError::Unknown),
        }
    }

    /// Proposes those group records that would change the map.
    pub(crate) async fn record(&self, mut groups: Vec<GroupRecord>) -> Result<(), ControlError> {
        let map = Arc::clone(&self.machine.map().borrow());
        for group in &mut groups {
            let planned = self.transfers.lock().get(&ShardId(group.shard)).copied();
            plan::note_former_leader(&map, group, planned);
        }
        // Skip records that name a shard or node missing from the map: it is either not applied here yet, or was
        // removed after the report.
        groups.retain(|group| {
            let mut members = group.voters.iter().chain(&group.learners);
            members.all(|node| map.nodes.contains_key(&NodeId(*node)))
                && map.shards.get(&ShardId(group.shard)).is_some_and(|info| would_change(info, group))
        });
        if groups.is_empty() {
            return Ok(());
        }
        self.propose(Kind::RecordGroups(RecordGroups { groups })).await.map(|_| ())
    }
}

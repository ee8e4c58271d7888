//! Executes the planner's steps while this replica is the meta leader.
//!
//! The driver wakes only on events: a map change, a change of liveness, a finished step or a deadline. Steps of
//! different shards run concurrently, at most one per shard. A failed step is planned again after an exponential
//! backoff. All steps are idempotent, because the next meta leader may repeat them.

mod handover;
mod slot_move_backoff;
mod stalls;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use meridian_proto::{
    convert::runs_of,
    meta::{
        AddShard, BeginMove, FoundShards, GroupRecord, PlaceReplicas, Placing, RaiseFormat, RemoveNode,
        RemoveShards, command::Kind,
    },
};
use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::{BackupChange, ClusterMap, Epoch, Format, NodeId, NodeInfo, NodeState, ShardId};
use tokio::{sync::watch, task::JoinSet};

use crate::{
    backups::{self, BackupStep},
    control::{ControlContext, ControlError, Leaders, REPORT_INTERVAL, StepFuture},
    liveness::LiveNodes,
    plan::{self, Assessment, Members, NextStep, SlotStep, Step, View},
    scale::{Periods, Scaler},
    state::{CommandRejection, would_change},
};
use handover::MetaHandover;
use slot_move_backoff::RefusedSlotMoves;
pub(crate) use stalls::OverdueShards;

/// The limit on concurrent steps; more would only wait for the same disks.
const STEPS_IN_FLIGHT_MAX: usize = 32;
/// The backoff after a failed step: initial and maximum delay.
const STEP_BACKOFF: Backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(10));
/// The delay before the driver plans again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long an unused shard is kept, so that processes with a stale map that still send commands there get a redirect.
const UNUSED_SHARD_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// After a leadership transfer, how long to wait for the new leader's report before the shard is planned again.
const LEADER_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A step that fails after running this long is assumed to have timed out while making progress.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the driver in every term in which this replica leads.
pub(crate) async fn run(shared: &ControlContext, leaders: Arc<dyn Leaders>) {
    let mut leadership = shared.group.leadership();
    let mut handover = MetaHandover::default();
    loop {
        let Ok(term) = leadership.wait_for(|leadership| leadership.ready).await.map(|now| now.term) else {
            return;
        };
        tracing::info!(term, "leading the meta group");
        shared.liveness.lock().begin_to_lead(Instant::now());
        *shared.overdue.lock() = OverdueShards::default();
        handover.begin_to_lead();
        shared.shortages.lock().clear();
        shared.refused_splits.lock().clear();
        let map = Arc::clone(&shared.machine.map().borrow());
        let scaler = Scaler::new(Periods::of(None), &map);
        drop(map);
        let driver = PlanDriver {
            shared,
            leaders: Arc::clone(&leaders),
            term,
            shards: BTreeMap::new(),
            jobs: JoinSet::new(),
            probes: JoinSet::new(),
            lost: BTreeSet::new(),
            unused: BTreeMap::new(),
            refusals: RefusedSlotMoves::default(),
            handover: &mut handover,
            scaler: (scaler, Instant::now()),
        };
        if driver.lead(&mut leadership).await.is_none() {
            return;
        }
        tracing::info!(term, "no longer leading the meta group");
    }
}

struct PlanDriver<'a> {
    shared: &'a ControlContext,
    leaders: Arc<dyn Leaders>,
    term: u64,
    /// Shards with a step in flight, just finished or in backoff.
    shards: BTreeMap<ShardId, PendingStep>,
    jobs: JoinSet<FinishedStep>,
    /// Probes of advertised addresses that are in flight.
    probes: JoinSet<(NodeId, Result<(), String>)>,
    /// Lost nodes that have already been logged.
    lost: BTreeSet<NodeId>,
    /// Shards that no database uses, and since when.
    unused: BTreeMap<ShardId, Instant>,
    refusals: RefusedSlotMoves,
    handover: &'a mut MetaHandover,
    /// With the time of its next step.
    scaler: (Scaler, Instant),
}

/// The state of a shard's running or most recent step.
struct PendingStep {
    running: bool,
    /// The target, if the step is a leadership transfer.
    moving_to: Option<NodeId>,
    /// While the step runs, its start. Afterwards, the earliest time at which the shard is planned again.
    until: Instant,
    /// `None` unless the last step has failed.
    backoff: Option<Backoff>,
    /// When and why the last attempt failed; `None` if it only timed out during a catch-up.
    error: Option<(Instant, String)>,
}

struct FinishedStep {
    shard: ShardId,
    result: Result<GroupRecord, String>,
}

impl PlanDriver<'_> {
    /// Drives until the term ends. Returns `None` if the group is closed.
    async fn lead(mut self, leadership: &mut watch::Receiver<meridian_raft::Leadership>) -> Option<()> {
        let mut map = self.shared.machine.map();
        loop {
            {
                let now = leadership.borrow_and_update();
                if !now.ready || now.term != self.term {
                    return Some(());
                }
            }
            map.mark_unchanged();
            let wake_at = match self.step().await {
                Ok(wake_at) => wake_at,
                Err(error) => {
                    tracing::info!(%error, "a step of the control plane was not recorded");
                    Some(Instant::now() + RETRY_DELAY)
                }
            };
            tokio::select! {
                changed = leadership.changed() => changed.ok()?,
                changed = map.changed() => changed.ok()?,
                () = self.shared.liveness_changed.notified() => {}
                Some(done) = self.jobs.join_next() => self.finished(done).await,
                Some(answer) = self.probes.join_next() => self.probe_finished(answer),
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Plans and starts the next steps. Returns when to plan again if no event comes first.
    async fn step(&mut self) -> Result<Option<Instant>, ControlError> {
        let now = Instant::now();
        let map = Arc::clone(&self.shared.machine.map().borrow());
        self.follow_settings(&map, now);
        self.raise_format(&map).await?;
        let mut present = self.update_liveness(&map, now);
        if map.epoch > Epoch(0) && !map.format.includes(Format::PREVIOUS) {
            // The planner knows no older format.
            return Ok(Some(now + RETRY_DELAY));
        }
        present.memory = self.shared.history.lock().memory.figures(&map, now);
        let handover = self.handover.check(self.shared, now).await;
        if !self.shared.group.can_propose() {
            // This leader is transferring leadership or has lost its quorum: it could record no outcome, and would
            // repeat the same steps.
            return Ok(Some(now + RETRY_DELAY));
        }
        self.shards.retain(|shard, pending| {
            let arrived = pending.moving_to.is_some()
                && map.shards.get(shard).is_some_and(|info| info.leader_hint == pending.moving_to);
            pending.running || (pending.until > now && !arrived) || pending.backoff.is_some()
        });
        let waits = |pending: &&PendingStep| pending.running || pending.until > now;
        let busy: BTreeMap<_, _> = self
            .shards
            .iter()
            .filter(|(_, pending)| waits(pending))
            .map(|(shard, pending)| (*shard, pending.moving_to))
            .collect();
        let view = present.view(&map, &busy);
        let assessment = plan::assess(&view);
        let error = |shard| self.shards.get(&shard)?.error.clone();
        self.shared.overdue.lock().note(&assessment, error, now);
        let steps = plan::steps(&view, &assessment);
        // The room of a new replica is reserved only in the next map, which wakes the driver.
        let places = steps.iter().any(|step| matches!(step, Step::Place { .. }));
        self.take_steps(steps).await?;
        let retry = if places { None } else { self.move_databases(&view, &assessment, now).await? };
        self.remove_drained_nodes(&map).await?;
        let removal = self.remove_shards(&map, now).await?;
        let scaling = self.scale(&view, now).await?;
        let backup = self.assign_backups(&view, now).await?;
        let job = self.assign_jobs(&view, now).await?;
        let pauses = self.shards.values().filter(|pending| !pending.running && pending.until > now);
        let others =
            [present.until, handover, retry, removal, Some(scaling), backup, job].into_iter().flatten();
        Ok(pauses.map(|pending| pending.until).chain(others).min())
    }

    async fn take_steps(&mut self, steps: Vec<Step>) -> Result<(), ControlError> {
        let mut bootstraps = Vec::new();
        let mut placings = Vec::new();
        for step in steps {
            match step {
                Step::Bootstrap { shard, voters } => {
                    bootstraps.push(Placing {
                        shard: shard.0,
                        nodes: voters.into_iter().map(|node| node.0).collect(),
                    });
                }
                Step::Place { shard, nodes } => {
                    placings.push(Placing {
                        shard: shard.0,
                        nodes: nodes.into_iter().map(|node| node.0).collect(),
                    });
                }
                Step::ChangeVoters { shard, leader, voters, readers } => {
                    let term = self.term;
                    let members = Members { voters, readers };
                    self.begin(shard, None, |leaders| leaders.change_voters(term, leader, shard, &members));
                }
                Step::MoveLeader { shard, leader, target } => {
                    let term = self
                        .shared
                        .machine
                        .map()
                        .borrow()
                        .shards
                        .get(&shard)
                        .map_or(0, |info| info.leader_term);
                    self.shared.transfers.lock().insert(shard, plan::PlannedTransfer { term, target });
                    self.begin(shard, Some(target), |leaders| leaders.move_leader(leader, shard, target));
                }
            }
        }
        if !bootstraps.is_empty() {
            tracing::info!(shards = bootstraps.len(), "bootstrapping shards");
            self.shared.propose(Kind::FoundShards(FoundShards { placings: bootstraps })).await?;
        }
        if !placings.is_empty() {
            tracing::info!(shards = placings.len(), "placing replicas");
            self.shared.propose(Kind::PlaceReplicas(PlaceReplicas { placings })).await?;
        }
        Ok(())
    }

    /// Moves databases towards their desired state: creates their shards, and moves slots to a shard once it has
    /// its replicas, because it acknowledges writes from then on. Returns when the next rejected move may be
    /// retried.
    async fn move_databases(
        &mut self,
        view: &View<'_>,
        shards: &Assessment,
        now: Instant,
    ) -> Result<Option<Instant>, ControlError> {
        let backoffs = self.refusals.backoffs(view.map, now);
        for id in view.map.possibly_unsettled().iter().filter(|id| !backoffs.contains_key(id)) {
            let kind = match plan::next_slot_move_step(view, shards, *id) {
                NextStep::Step(SlotStep::Move { to, runs }) => {
                    // The shard is a placeholder: the state machine looks up the owner in the map.
                    let runs = runs_of(&runs, ShardId::META);
                    Kind::BeginMove(BeginMove { database: id.0, to: to.0, runs })
                }
                NextStep::Step(SlotStep::AddShard) => {
                    Kind::AddShard(AddShard { database: id.0, ..AddShard::default() })
                }
                NextStep::Done | NextStep::Waiting(_) | NextStep::Blocked(_) => continue,
            };
            let takes_room = matches!(kind, Kind::BeginMove(_));
            match self.shared.propose(kind).await {
                // The next move is planned with the next map, which has this one's reservation.
                Ok(_) if takes_room => break,
                // Rejected if the database was dropped meanwhile or is already moving, or at the shard limit.
                Ok(_) | Err(ControlError::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(backoffs.into_values().min())
    }

    fn follow_settings(&mut self, map: &ClusterMap, now: Instant) {
        let settings = map.settings.over(&self.shared.own_settings);
        let periods = Periods::of(settings.rebalance_after());
        self.shared.liveness.lock().replace_after = settings.replace_after();
        self.shared.history.lock().periods = periods;
        let (scaler, due) = &mut self.scaler;
        (scaler.periods, scaler.decides) = (periods, settings.rebalance_after().is_some());
        *due = (*due).min(now + periods.step());
    }

    /// Lets the scaler take its step if that is due. Returns when the next one is.
    async fn scale(&mut self, view: &View<'_>, now: Instant) -> Result<Instant, ControlError> {
        let (scaler, due) = &mut self.scaler;
        if now >= *due {
            *due = now + scaler.periods.step();
            if let Some(decision) = self.shared.scale(scaler, view).await? {
                self.leaders.report_decision(decision);
            }
        }
        Ok(*due)
    }

    /// Releases a former destination, starts the backup job that is due, or gives up one whose node is gone. Returns when to
    /// look again.
    async fn assign_backups(&self, view: &View<'_>, now: Instant) -> Result<Option<Instant>, ControlError> {
        // A job's time names its backup and ends the archive's window, so this node's wall clock must not decide it.
        let Some(now_ms) = self.shared.time_ms() else {
            return Ok(view.map.backups.schedule.as_ref().map(|_| now + REPORT_INTERVAL));
        };
        let former = &view.map.backups.former;
        let released =
            former.iter().find(|one| self.shared.archives.lock().may_release(view.map, one, now_ms));
        let release =
            released.map(|one| BackupStep::Propose(BackupChange::Release(one.schedule.destination.clone())));
        let change = match release.or_else(|| backups::next_step(view.map, view.present, now_ms)) {
            None => return Ok(None),
            Some(BackupStep::Wait(pause)) if !former.is_empty() => {
                return Ok(Some(now + pause.min(REPORT_INTERVAL)));
            }
            Some(BackupStep::Wait(pause)) => return Ok(Some(now + pause)),
            Some(BackupStep::Propose(change)) => change,
        };
        // A new leader has not heard from the job's node yet.
        if !self.shared.liveness.lock().is_past_grace_period(view.map, now) {
            return Ok(Some(now + REPORT_INTERVAL));
        }
        // The map is about to get the node's new start. The job would fail with that, and its retry would copy all databases.
        if let BackupChange::Begin(job) = &change
            && self.shared.liveness.lock().has_restarted(job.node, job.generation)
        {
            return Ok(Some(now + REPORT_INTERVAL));
        }
        tracing::info!(?change, "changing the scheduled backup");
        // No timer is needed: the map changes.
        self.shared.propose(Kind::ChangeBackups(change.into())).await.map(|_| None)
    }

    /// Gives a requested job to a node, or takes it from one that is gone. Returns when to look again.
    async fn assign_jobs(&self, view: &View<'_>, now: Instant) -> Result<Option<Instant>, ControlError> {
        let Some(change) = crate::jobs::next_step(view.map, view.present) else { return Ok(None) };
        if !self.shared.liveness.lock().is_past_grace_period(view.map, now) {
            return Ok(Some(now + REPORT_INTERVAL));
        }
        tracing::info!(?change, "changing a requested job");
        match self.shared.propose(Kind::ChangeJob(change.into())).await {
            // No timer is needed: the map changes, or the job was cancelled meanwhile.
            Ok(_) | Err(ControlError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Removes unused shards from the map after their grace period, once their changes are archived. Returns when to
    /// look again.
    async fn remove_shards(
        &mut self,
        map: &ClusterMap,
        now: Instant,
    ) -> Result<Option<Instant>, ControlError> {
        let unused = map
            .shards
            .keys()
            .filter(|shard| **shard != ShardId::META && map.databases.count_using(**shard) == 0);
        let unused: BTreeMap<ShardId, Instant> =
            unused.map(|shard| (*shard, self.unused.get(shard).copied().unwrap_or(now))).collect();
        self.unused = unused;
        let is_over = |since: &Instant| *since + UNUSED_SHARD_GRACE_PERIOD <= now;
        let over = self.unused.iter().filter(|(_, since)| is_over(since));
        let (archived, lagging): (Vec<ShardId>, Vec<ShardId>) = over
            .map(|(shard, _)| *shard)
            .partition(|shard| self.shared.archives.lock().may_remove(map, *shard, now));
        let shards: Vec<u32> = archived.iter().map(|shard| shard.0).collect();
        if !shards.is_empty() {
            tracing::info!(?shards, "removing unused shards from the map");
            self.shared.propose(Kind::RemoveShards(RemoveShards { shards })).await?;
        }
        Ok(self
            .unused
            .values()
            .filter(|since| !is_over(since))
            .map(|since| *since + UNUSED_SHARD_GRACE_PERIOD)
            .chain(lagging.first().map(|_| now + REPORT_INTERVAL))
            .min())
    }

    /// Returns the current liveness of the nodes, starts the probes that are due, and logs nodes that were lost or
    /// came back.
    fn update_liveness(&mut self, map: &ClusterMap, now: Instant) -> LiveNodes {
        let mut liveness = self.shared.liveness.lock();
        liveness.note_members(map, now);
        for node in liveness.nodes_to_probe(map, now) {
            let reached = self.leaders.reach(node);
            self.probes.spawn(async move { (node, reached.await) });
        }
        let present = liveness.present(map, now);
        for node in present.lost.difference(&self.lost) {
            let address = map.nodes.get(node).map_or("", |node| &node.address);
            tracing::warn!(%node, address, "a node's heartbeats have timed out: its replicas are replaced on other nodes where possible");
        }
        for node in self.lost.difference(&present.lost) {
            tracing::info!(%node, "a node whose heartbeats had timed out is back, or was removed");
        }
        self.lost.clone_from(&present.lost);
        present
    }

    fn probe_finished(&self, answer: Result<(NodeId, Result<(), String>), tokio::task::JoinError>) {
        let Ok((node, reached)) = answer else { return };
        let is_news = self.shared.liveness.lock().note_reached(node, reached.is_ok());
        if let (true, Err(reason)) = (is_news, reached) {
            tracing::warn!(
                %node,
                reason,
                "a node that sends heartbeats cannot be reached at the address that it advertises: it is treated as down"
            );
        }
    }

    /// Removes leaving and lost nodes from the cluster once they hold no replicas.
    async fn remove_drained_nodes(&self, map: &ClusterMap) -> Result<(), ControlError> {
        let holds = |node: &NodeId| map.shards.values().any(|shard| shard.replicas.contains_key(node));
        let leaves = |node: &&NodeInfo| matches!(node.state, NodeState::Leaving | NodeState::Lost);
        for node in map.nodes.values().filter(leaves).map(|node| node.id).filter(|node| !holds(node)) {
            self.shared.propose(Kind::RemoveNode(RemoveNode { node: node.0 })).await?;
            tracing::info!(%node, "a node was removed from the cluster");
        }
        Ok(())
    }

    /// Raises the cluster's format to the newest one that all nodes can read. A node that reads less than the previous
    /// release cannot return without an upgrade, so it holds nothing back.
    async fn raise_format(&self, map: &ClusterMap) -> Result<(), ControlError> {
        let common = self.shared.liveness.lock().common_format(map).raised_to(Format::PREVIOUS);
        // Not during a slot move: both shards must number its changes by the same format. A move with a lost
        // shard never continues, so it does not count.
        let is_gone = |shard| {
            map.shards
                .get(&shard)
                .is_none_or(|info| info.replicas.keys().all(|node| map.is_decommissioned(*node)))
        };
        let mut moves = map.databases.exceptional().filter_map(|(_, database)| database.moving.as_ref());
        let is_moving = moves.any(|moving| !is_gone(moving.from) && !is_gone(moving.to));
        if map.format.includes(common) || map.epoch == Epoch(0) || is_moving {
            return Ok(());
        }
        tracing::info!(from = %map.format, to = %common, "all nodes read a newer format");
        let raise = RaiseFormat { format: common.number(), epoch: map.epoch.0 };
        match self.shared.propose(Kind::RaiseFormat(raise)).await {
            // The map change wakes the driver, which decides again.
            Ok(_) | Err(ControlError::Refused(CommandRejection::MapChanged)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn begin(
        &mut self,
        shard: ShardId,
        moving_to: Option<NodeId>,
        ask: impl FnOnce(&dyn Leaders) -> StepFuture,
    ) {
        if self.jobs.len() >= STEPS_IN_FLIGHT_MAX {
            return;
        }
        let step = ask(&*self.leaders);
        let (backoff, error) =
            self.shards.remove(&shard).map_or((None, None), |pending| (pending.backoff, pending.error));
        self.shards
            .insert(shard, PendingStep { running: true, moving_to, until: Instant::now(), backoff, error });
        self.jobs.spawn(async move { FinishedStep { shard, result: step.await } });
    }

    /// Records the outcome of a step, together with those of all other finished steps.
    async fn finished(&mut self, first: Result<FinishedStep, tokio::task::JoinError>) {
        let mut outcomes = Vec::new();
        let mut next = Some(first);
        while let Some(done) = next {
            match done {
                Ok(done) => outcomes.push(done),
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => {}
            }
            next = self.jobs.try_join_next();
        }
        let now = Instant::now();
        let records = outcomes.iter().filter_map(|done| done.result.clone().ok()).collect();
        let recorded = self.shared.record(records).await;
        let map = Arc::clone(&self.shared.machine.map().borrow());
        for FinishedStep { shard, result } in outcomes {
            if let Some(pending) = self.shards.get_mut(&shard) {
                pending.end(shard, result.and_then(|record| check_recorded(&map, &record, &recorded)), now);
            }
        }
    }
}

/// A step has succeeded only once the map shows its outcome: otherwise the planner plans it again, and that needs a backoff.
fn check_recorded(
    map: &ClusterMap,
    record: &GroupRecord,
    recorded: &Result<(), ControlError>,
) -> Result<(), String> {
    let info = map.shards.get(&ShardId(record.shard));
    if info.is_none_or(|info| info.leader_term <= record.term && !would_change(info, record)) {
        return Ok(());
    }
    Err(match recorded {
        Ok(()) => format!("the map does not reflect the change made by its leader in term {}", record.term),
        Err(error) => format!("the outcome of its step was not recorded: {error}"),
    })
}

impl PendingStep {
    /// Ends the step and sets when the shard may be planned again.
    fn end(&mut self, shard: ShardId, outcome: Result<(), String>, now: Instant) {
        self.running = false;
        let Err(error) = outcome else {
            (self.backoff, self.error) = (None, None);
            if self.moving_to.is_some() {
                self.until = now + LEADER_REPORT_TIMEOUT;
            }
            return;
        };
        self.moving_to = None;
        // A large replica takes several attempts to catch up.
        self.error = (now < self.until + CATCH_UP_TIMEOUT).then(|| (now, error.clone()));
        let is_first_failure = self.backoff.is_none();
        let pause = self.backoff.get_or_insert(STEP_BACKOFF).next_delay();
        self.until = now + pause;
        // Log only the first failure at info level: a step that cannot succeed is retried indefinitely.
        if is_first_failure {
            tracing::info!(%shard, error, "a control plane step failed and will be retried");
        } else {
            tracing::debug!(%shard, error, ?pause, "a control plane step failed again");
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ReplicaRole, ShardInfo};

    use super::*;

    #[test]
    fn a_step_whose_outcome_is_not_in_the_map_is_retried_with_backoff() {
        let shard = ShardId(1);
        let replicas = [(NodeId(1), ReplicaRole::Voter)].into();
        let info =
            ShardInfo { replicas, leader_hint: Some(NodeId(1)), leader_term: 5, ..ShardInfo::default() };
        let map = ClusterMap { shards: [(shard, info)].into(), ..ClusterMap::default() };
        let record =
            |term, voters| GroupRecord { shard: 1, leader: 1, term, voters, ..GroupRecord::default() };
        let now = Instant::now();
        let mut pending =
            PendingStep { running: true, moving_to: None, until: now, backoff: None, error: None };

        let refused = Err(ControlError::NotLeader(None));
        pending.end(shard, check_recorded(&map, &record(5, vec![1, 2]), &refused), now);
        let jittered = |delay: Duration| now + delay * 3 / 4..=now + delay;
        assert!(jittered(RETRY_DELAY).contains(&pending.until));
        // The map ignores an earlier term without an error.
        pending.end(shard, check_recorded(&map, &record(4, vec![1, 2]), &Ok(())), now);
        assert!(jittered(2 * RETRY_DELAY).contains(&pending.until));
        assert!(pending.error.is_some(), "it becomes a blocker if it lasts");
        // A node's report has recorded the outcome first.
        pending.end(shard, check_recorded(&map, &record(5, vec![1]), &refused), now);
        assert_eq!((pending.backoff, pending.error), (None, None));
    }
}

//! Compares while the database follows, and moves the writes to it.
//!
//! 1. Require a comparison without differences, and a lag below a second. Compare the keys that were written since.
//! 2. `pausing`: try the way back, pause the source's writes, wait until the database has them all, and compare the keys that
//!    were written last.
//! 3. `demoting`: freeze the source, wait for its last writes, and begin the way back.
//! 4. `cut-over`: open the database. Before this step, any failure gives the source back.

use std::time::{Duration, Instant};

use meridian_topology::LiveStep;
use meridian_transfer::Difference;

use super::{
    Activity, Runner,
    corrections::{correct_expiries, correct_groups},
    way_back::{MasterListener, WayBackTask, guard_of},
};
use crate::{
    ComparisonReport, CutoverOptions, DifferingKey, MigrateEvent, MigrateReporter, Outcome, WayBackKind,
    assess::way_back_obstacle,
    compare::{Comparer, Comparison, KeyPair, KeySet, Sides, compare},
    control::Caller,
    error::{MigrateError, Result},
    freeze::{AclFreeze, CutoverPlan, FrozenServers, ReplicaFreeze, SourceFreeze, UnfencedSource},
    psync::Streams,
    scan::Scanner,
    source::{PATIENCE, SentinelRisk, Source, SourceNode, StreamPoint, check_link, master_in},
    way_back::{
        WayBack,
        trial::{try_commands, try_reaching, try_writing},
    },
};

/// The default of [`CutoverOptions::pause_max`] with PSYNC.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Stands for a pause without a limit.
const UNLIMITED: Duration = Duration::from_secs(365 * 86_400);
/// The source's pause outlasts the runner's limit by this much, so that it ends by itself only if the runner dies.
const PAUSE_MARGIN: Duration = Duration::from_secs(1);
/// A switch begins once the following side has caught up within this time, and is refused after [`CATCH_UP_TIMEOUT`].
const LAG_MAX: Duration = Duration::from_secs(1);
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// A cutover relies on a comparison for this long.
const COMPARISON_LIFETIME: Duration = Duration::from_secs(3600);
/// A source that is not frozen must have had no write for this long.
const QUIET_TIME: Duration = Duration::from_millis(500);

const LISTEN_ADVICE: &str =
    "see --listen and --advertise of `meridian migrate start`, or use --way-back client";

/// One attempt to cut over.
struct Switch<'s> {
    options: CutoverOptions,
    source: Source,
    comparison: Comparison,
    /// The number of copies that the streams had made at the comparison.
    copies: u64,
    caller: &'s Caller,
    reporter: &'s MigrateReporter,
}

impl Switch<'_> {
    fn note(&self, lines: impl IntoIterator<Item = String>) {
        lines.into_iter().for_each(|line| (self.reporter)(MigrateEvent::Note(line)));
    }
}

impl Runner {
    /// Compares all keys, and keeps a clean result for a cutover. A scanned source is copied again first.
    pub(super) fn compare_followed(&mut self, caller: &Caller) -> Result<ComparisonReport> {
        let (comparison, copies) = self.compare_with_source(caller)?;
        let report = comparison.report.clone();
        self.compared = report.first_difference().is_none().then(|| (comparison, Instant::now(), copies));
        Ok(report)
    }

    fn compare_with_source(&mut self, caller: &Caller) -> Result<(Comparison, u64)> {
        let source = self.session.source()?;
        let target = self.target();
        let progress = |done, total| caller.progress(done, total);
        match &self.activity {
            Activity::Streams(streams) if streams.is_complete() => {
                let copies = streams.copies();
                // The indexes are built during the comparison. The cutover reports omissions.
                self.copy_indexes(&mut source.client()?)?;
                let mut masters = Masters::connect(&source, streams, self.session.record.token())?;
                streams.written.begin();
                masters.catch_up(Instant::now() + CATCH_UP_TIMEOUT)?;
                let mut catch_up =
                    |sides: &Sides, db, pairs: &[&KeyPair]| masters.catch_up_with(sides, db, pairs);
                let comparison = compare(&source.only_master()?, &target, &mut catch_up, &progress)?;
                check_no_copy(streams, copies).map(|()| (comparison, copies))
            }
            Activity::Scanner(scanner) if scanner.is_complete() => {
                self.copy_indexes(&mut source.client()?)?;
                let _held = scanner.hold();
                let mut copy =
                    |_: &Sides, db, pairs: &[&KeyPair]| scanner.copy(db, pairs, &|| caller.check());
                Ok((compare(&source.only_master()?, &target, &mut copy, &progress)?, 0))
            }
            _ => Err(MigrateError::failed(
                "the copy is not complete: wait until `meridian migrate status` shows following",
            )),
        }
    }

    pub(super) fn cutover(
        &mut self,
        options: CutoverOptions,
        caller: &Caller,
        reporter: &MigrateReporter,
    ) -> Result<Outcome> {
        let source = self.session.source()?;
        let (comparison, copies) = match (self.compared.take(), &self.activity) {
            // The pass during the freeze compares a scanned source.
            (_, Activity::Scanner(scanner)) if scanner.is_complete() => (Comparison::default(), 0),
            (Some((comparison, at, copies)), Activity::Streams(streams))
                if at.elapsed() < COMPARISON_LIFETIME
                    && streams.is_complete()
                    && streams.copies() == copies
                    && streams.written.is_collecting() =>
            {
                (comparison, copies)
            }
            _ => {
                // A refusal should not wait for the comparison, and the plan must have the state after it.
                self.plan(&source, options, &mut drop)?;
                self.compare_with_source(caller)?
            }
        };
        if !options.accepts_differences {
            refuse_differences(&comparison.report)?;
        }
        let (plan, listener) = self.plan(&source, options, &mut |line| reporter(MigrateEvent::Note(line)))?;
        if let SourceFreeze::Acl(freeze) = &plan.freeze {
            self.note(&freeze.instructions());
        }
        let way_back = plan.way_back;
        let mut servers = plan.freeze.connect(&source)?;
        let switch = Switch { options, source, comparison, copies, caller, reporter };
        let error = match self.switch(&switch, plan, listener, &mut servers) {
            Ok(pause) => return Ok(Outcome::CutOver { pause: Some(pause), way_back }),
            Err(error) => error,
        };
        self.session.frozen = Some(servers);
        let state = match (self.settle(reporter), self.session.record.step()) {
            (Ok(()), LiveStep::CutOver) => {
                self.session.record.await_mode()?;
                reporter(MigrateEvent::Note(format!("the cutover was delayed: {error}")));
                return Ok(Outcome::CutOver { pause: None, way_back });
            }
            (Ok(()), _) => "the source takes the writes".to_owned(),
            (Err(cause), _) => format!(
                "the source may refuse writes until `meridian migrate start` has undone this: {cause}"
            ),
        };
        Err(MigrateError::failed(format!("{error}; {state}")))
    }

    /// Chooses the freeze and the way back. Changes nothing at the source.
    fn plan(
        &mut self,
        source: &Source,
        options: CutoverOptions,
        warn: &mut dyn FnMut(String),
    ) -> Result<(CutoverPlan, Option<MasterListener>)> {
        let mut master = source.master_of(&source.servers()?[0].address)?;
        let risk = if source.is_cluster { None } else { master.sentinel_risk()? };
        if let Some(risk @ SentinelRisk::Monitored) = risk {
            return Err(MigrateError::invalid(risk));
        }
        let obstacle = match self.activity {
            Activity::Scanner(_) => Some("it is scanned"),
            _ => ReplicaFreeze::obstacle(source, &mut master)?,
        };
        let way_back =
            options.way_back.unwrap_or(obstacle.map_or(WayBackKind::Replica, |_| WayBackKind::Client));
        let refused =
            |reason: &str| MigrateError::invalid(format!("the source cannot follow that way back: {reason}"));
        match risk {
            // Without a fence, a promotion changes nothing.
            Some(risk) if options.writers_stopped && way_back != WayBackKind::Replica => {
                warn(risk.to_string())
            }
            Some(risk) => return Err(MigrateError::invalid(risk)),
            None => {}
        }
        let mut unfenced = UnfencedSource::default();
        match (way_back, obstacle) {
            (WayBackKind::Replica, Some(reason)) => return Err(refused(reason)),
            (WayBackKind::Replica, None) => {
                let runtime = &self.session.record.cluster.runtime;
                let listener = MasterListener::bind(runtime, &self.options, &master.address, None)?;
                let (freeze, masterauth) =
                    ReplicaFreeze::plan(source, &mut master, listener.listen, listener.master.clone(), warn)?;
                self.session.state.masterauth = masterauth;
                self.session.folder.save(&self.session.state)?;
                return Ok((
                    CutoverPlan { freeze: SourceFreeze::Replica(freeze), way_back, origin: None, unfenced },
                    Some(listener),
                ));
            }
            _ => {}
        }
        let freeze = if options.writers_stopped {
            check_no_blocked_writers(source, warn).map(|()| SourceFreeze::Operator)?
        } else {
            SourceFreeze::Acl(AclFreeze::plan(source, &mut master, warn)?.map_err(|refusal| {
            MigrateError::invalid(format!(
                "the source cannot be made read-only ({refusal}): stop its writers or revoke their tokens, and add --writers-stopped"
            ))
        })?)
        };
        if let (WayBackKind::Client, SourceFreeze::Operator) = (way_back, &freeze) {
            if let Some(reason) = way_back_obstacle(&mut master)? {
                return Err(refused(&format!("{reason}; --way-back none cuts over without one")));
            }
            unfenced = UnfencedSource::of(source)?;
        }
        Ok((CutoverPlan { freeze, way_back, origin: None, unfenced }, None))
    }

    /// Takes the steps of a cutover. Returns the pause.
    fn switch(
        &mut self,
        switch: &Switch<'_>,
        mut plan: CutoverPlan,
        listener: Option<MasterListener>,
        servers: &mut FrozenServers,
    ) -> Result<Duration> {
        let record = self.session.record.clone();
        let freeze = plan.freeze.clone();
        let restriction = (plan.way_back != WayBackKind::None).then_some(switch.source.version);
        if restriction.is_some() {
            record
                .cluster
                .runtime
                .block_on(Box::pin(WayBack::prepare(&record.cluster.router, record.database())))?;
        }
        if let Some(listener) = &listener {
            self.try_replica(switch, listener)?;
        }
        let mut stopper = match &self.activity {
            Activity::Streams(streams) => {
                Stopper::Streams(Box::new(StreamStopper::ready(self, streams, switch, &freeze)?))
            }
            Activity::Scanner(scanner) => Stopper::Scanner(scanner),
            Activity::Idle | Activity::WayBack(_) => {
                return Err(MigrateError::failed("the source is not followed"));
            }
        };
        let mut client = switch.source.only_master()?.client()?;
        switch.caller.check()?;
        self.session.may_open = false;
        record.change(|migration| migration.restriction = restriction)?;
        record.set_plan(LiveStep::Pausing, &plan)?;
        servers.prepare(&self.session.state)?;
        if plan.way_back == WayBackKind::Client {
            self.try_client(switch, &plan)?;
        }

        let begun = Instant::now();
        let is_scanned = matches!(stopper, Stopper::Scanner(_));
        let deadline =
            begun + switch.options.pause_max.unwrap_or(if is_scanned { UNLIMITED } else { PAUSE_MAX });
        let mut demote = |servers: &mut FrozenServers| {
            record.set_step(LiveStep::Demoting)?;
            check_deadline(deadline)?;
            servers.impose().map(|warning| switch.note(warning))
        };
        match &mut stopper {
            Stopper::Streams(stopper) => {
                plan.origin = stopper.stop_writes(servers, &mut demote, deadline)?.pop()
            }
            Stopper::Scanner(scanner) => {
                demote(servers)?;
                self.pass_during_freeze(scanner, switch, &plan, deadline)?;
            }
        }
        plan.freeze = servers.freeze();
        let mut task = None;
        if restriction.is_some() {
            let advice = &format!("the source has not connected to this machine: {LISTEN_ADVICE}");
            let begun =
                WayBackTask::begin(&self.session, &switch.source, &plan, &self.options, listener, false)?;
            let begun = task.insert(begun);
            begun.await_connected(deadline.min(Instant::now() + PATIENCE), advice)?;
        }
        // A source that has become a replica may answer only once it is connected.
        let copied = self.copy_indexes(&mut client).map(|omissions| switch.note(omissions));
        let stopped = copied.and_then(|()| stopper.stop_following(deadline));
        drop(stopper);
        let opened = stopped.and_then(|()| {
            self.session.may_open = true;
            record.set_plan(LiveStep::CutOver, &plan)
        });
        let pause = begun.elapsed();
        self.set_activity(task.map_or(Activity::Idle, Activity::WayBack));
        opened?;
        self.session.folder.remove_streams().map(|()| pause)
    }

    /// Checks that the source takes the writes of a way back as a client, and prepares its guard.
    fn try_client(&self, switch: &Switch<'_>, plan: &CutoverPlan) -> Result<()> {
        let mut client = plan.freeze.frozen_source(&switch.source, &self.session.state)?.client()?;
        try_writing(&mut client)?;
        switch.note(try_commands(&mut client, switch.source.version)?);
        // The streams show any write from here on. A scanned source's show only in the comparison after its last pass.
        if matches!(self.activity, Activity::Streams(_)) {
            prepare_guard(switch, plan, &|| switch.caller.check())?;
        }
        Ok(())
    }

    /// Checks that the source reaches the listener, and has the commands of the way back.
    fn try_replica(&self, switch: &Switch<'_>, listener: &MasterListener) -> Result<()> {
        let mut client = switch.source.only_master()?.client()?;
        let runtime = &self.session.record.cluster.runtime;
        let refusal = try_reaching(
            &mut switch.source.node(&client.entry)?,
            runtime,
            &listener.listener,
            &listener.master,
        )
        .map_err(|error| MigrateError::failed(format!("{error}: {LISTEN_ADVICE}")))?;
        switch.note(refusal.map(|refusal| {
            format!("whether the source reaches this machine shows only once it is fenced, because it refuses SET or MIGRATE: {refusal}")
        }));
        switch.note(try_commands(&mut client, switch.source.version)?);
        Ok(())
    }

    /// Makes the copy of a scanned source exact. Without a freeze, a comparison then shows whether the writers have stopped.
    fn pass_during_freeze(
        &self,
        scanner: &Scanner,
        switch: &Switch<'_>,
        plan: &CutoverPlan,
        deadline: Instant,
    ) -> Result<()> {
        let _held = scanner.hold();
        let check = || switch.caller.check().and_then(|()| check_deadline(deadline));
        let progress = |done, total| {
            switch.caller.show(done, total);
            check()
        };
        if scanner.pass(&progress, &check)? > 0 {
            return Err(still_written());
        }
        prepare_guard(switch, plan, &check)?;
        if matches!(plan.freeze, SourceFreeze::Operator) {
            // Two readings of a small source may both fall between two writes.
            std::thread::sleep(QUIET_TIME);
            let report =
                compare(&switch.source.only_master()?, &self.target(), &mut |_, _, _| Ok(()), &progress)?
                    .report;
            if let Some(difference) = report.first_difference() {
                return Err(MigrateError::failed(format!("{}: {difference}", still_written())));
            }
            if report.changing > 0 {
                return Err(still_written());
            }
        }
        Ok(())
    }
}

/// Stores the digests of the source's keys if its way back needs them. The caller must then show that no client has written.
fn prepare_guard(switch: &Switch<'_>, plan: &CutoverPlan, check: &dyn Fn() -> Result<()>) -> Result<()> {
    if plan.way_back != WayBackKind::Client || !matches!(plan.freeze, SourceFreeze::Operator) {
        return Ok(());
    }
    let mut client = switch.source.only_master()?.client()?;
    WayBack::prepare_guard(&mut client, guard_of(plan, &switch.source), check).map_err(|error| match error {
        MigrateError::Interrupted => error,
        error => MigrateError::failed(format!(
            "the way back does not work: {error}; --way-back none cuts over without one"
        )),
    })
}

/// The activity that a cutover brings to its end.
enum Stopper<'r> {
    Streams(Box<StreamStopper<'r>>),
    Scanner(&'r Scanner),
}

impl Stopper<'_> {
    /// Makes sure that the `FollowWriter` changes nothing any more, and that the cutover may still go on.
    fn stop_following(&mut self, deadline: Instant) -> Result<()> {
        match self {
            Stopper::Streams(stopper) => {
                if let Some(writes) = stopper.quiet_writes {
                    stopper.masters.catch_up(deadline)?;
                    if stopper.masters.streams.writes() != writes {
                        return Err(still_written());
                    }
                }
                stopper.masters.streams.workers.stop.raise();
                check_no_copy(stopper.masters.streams, stopper.switch.copies)?;
            }
            Stopper::Scanner(scanner) => scanner.stop()?,
        }
        check_deadline(deadline)
    }
}

/// Connections to the masters behind the streams.
struct Masters<'r> {
    streams: &'r Streams,
    nodes: Vec<SourceNode>,
    is_before_7: bool,
    /// The token with which keys are corrected.
    token: u64,
}

impl<'r> Masters<'r> {
    fn connect(source: &Source, streams: &'r Streams, token: u64) -> Result<Masters<'r>> {
        check_link(&source.client()?)?;
        let nodes =
            streams.addresses().iter().map(|address| source.master_of(address)).collect::<Result<_>>()?;
        Ok(Masters { streams, nodes, is_before_7: source.is_before_7(), token })
    }

    /// Catches up for a comparison.
    fn catch_up_with(&mut self, sides: &Sides, db: u64, pairs: &[&KeyPair]) -> Result<()> {
        if self.is_before_7 {
            correct_expiries(sides, self.token, db, pairs)?;
        }
        self.catch_up(Instant::now() + CATCH_UP_TIMEOUT).map(drop)
    }

    /// Waits until the database has every write that the masters have executed. Returns their points.
    fn catch_up(&mut self, deadline: Instant) -> Result<Vec<StreamPoint>> {
        let points = self.nodes.iter_mut().map(SourceNode::point).collect::<Result<Vec<_>>>()?;
        self.streams.await_points(&points, deadline).map(|()| points)
    }
}

/// The clients with which a cutover stops the writes of a source that is followed by PSYNC.
struct StreamStopper<'r> {
    switch: &'r Switch<'r>,
    masters: Masters<'r>,
    sides: Sides,
    /// The streams with [`Difference::GroupState`].
    drifted: KeySet,
    /// Whether all keys were known that were written until the last comparison before the pause.
    was_complete: bool,
    /// Without a freeze: the number of clients' writes, which must not grow.
    quiet_writes: Option<u64>,
}

impl<'r> StreamStopper<'r> {
    /// Connects, waits until the lag is short, and compares the keys that were written since the comparison of all.
    fn ready(
        runner: &Runner,
        streams: &'r Streams,
        switch: &'r Switch<'r>,
        freeze: &SourceFreeze,
    ) -> Result<StreamStopper<'r>> {
        let mut masters = Masters::connect(&switch.source, streams, runner.session.record.token())?;
        await_short_lag(|deadline| masters.catch_up(deadline).map(drop))?;
        let mut catch_up = |sides: &Sides, db, pairs: &[&KeyPair]| masters.catch_up_with(sides, db, pairs);
        let mut comparer =
            Comparer::open(&switch.source.only_master()?, &runner.target(), &mut catch_up, None)?;
        comparer.result.drifted.clone_from(&switch.comparison.drifted);
        let was_complete =
            comparer.written(&streams.written, &|done, total| switch.caller.progress(done, total))?;
        let Comparer { mut sides, result: Comparison { report, drifted }, .. } = comparer;
        if !switch.options.accepts_differences {
            refuse_differences(&report)?;
        }
        sides.target.patience = switch.options.pause_max.unwrap_or(PAUSE_MAX);
        let quiet_writes = matches!(freeze, SourceFreeze::Operator).then(|| streams.writes());
        if quiet_writes.is_some() {
            std::thread::sleep(QUIET_TIME);
        }
        Ok(StreamStopper { switch, masters, sides, drifted, was_complete, quiet_writes })
    }

    /// Pauses and freezes the source. Returns once the database has all its writes, with the last point of each master.
    fn stop_writes(
        &mut self,
        servers: &mut FrozenServers,
        demote: &mut dyn FnMut(&mut FrozenServers) -> Result<()>,
        deadline: Instant,
    ) -> Result<Vec<StreamPoint>> {
        let is_paused = servers.pause(deadline.saturating_duration_since(Instant::now()) + PAUSE_MARGIN)?;
        // Clients do not notice a failure during the pause, so as much as possible is done before the freeze.
        if is_paused {
            self.masters.catch_up(deadline)?;
            self.check_left_keys(deadline)?;
        }
        demote(servers)?;
        // A paused replica blocks its master's link at the first write, and cannot continue a link that breaks while blocked.
        servers.unpause()?;
        let points = self.masters.catch_up(deadline)?;
        if !is_paused {
            self.check_left_keys(deadline)?;
        }
        if self.switch.source.is_cluster {
            self.check_masters()?;
        }
        Ok(points)
    }

    /// Checks that no failover and no move of slots has led writes past the streams.
    fn check_masters(&mut self) -> Result<()> {
        let mut has_changed = self.masters.streams.watch(&self.switch.source)?.is_some();
        for node in &mut self.masters.nodes {
            has_changed |= master_in(&node.info("replication")?).is_some();
        }
        if has_changed {
            Err(MigrateError::failed("the masters or the slots of the source have changed"))
        } else {
            Ok(())
        }
    }

    /// Compares the keys that were written since the last comparison, and corrects the state that the source does not replicate.
    fn check_left_keys(&mut self, deadline: Instant) -> Result<()> {
        let Switch { options, source, .. } = self.switch;
        let token = self.masters.token;
        let (written, note) =
            self.sides.fitting_pause(&self.masters.streams.written.take(), self.was_complete)?;
        self.sides.each_difference(&written, |sides, db, differing| {
            for (pair, difference) in differing {
                match difference {
                    Difference::GroupState => drop(self.drifted.entry(db).or_default().insert(pair.name)),
                    Difference::Expiry if source.is_before_7() => {
                        correct_expiries(sides, token, db, &[&pair])?
                    }
                    _ if options.accepts_differences => {}
                    difference => {
                        return Err(MigrateError::failed(format!(
                            "the key {}",
                            DifferingKey::new(db, &pair.name, &difference)
                        )));
                    }
                }
            }
            check_deadline(deadline)
        })?;
        self.switch.note(note);
        self.masters.streams.add_claimed(&mut self.drifted);
        correct_groups(&mut self.sides, token, &self.drifted, &|| check_deadline(deadline))
    }
}

/// Calls `catch_up` until it takes less than [`LAG_MAX`].
pub(super) fn await_short_lag(mut catch_up: impl FnMut(Instant) -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let begun = Instant::now();
        catch_up(deadline)?;
        if begun.elapsed() < LAG_MAX {
            return Ok(());
        }
    }
}

pub(super) fn refuse_differences(report: &ComparisonReport) -> Result<()> {
    report.first_difference().map_or(Ok(()), |difference| {
        Err(MigrateError::failed(format!(
            "nothing was changed, because the sides differ: {difference}; see `meridian migrate compare`, or add --accept-differences"
        )))
    })
}

pub(super) fn check_deadline(deadline: Instant) -> Result<()> {
    if Instant::now() < deadline {
        Ok(())
    } else {
        Err(MigrateError::failed("the pause has reached its limit, --max-pause"))
    }
}

/// Refuses a source without a freeze at which clients wait in commands like BLPOP. The way back would serve them.
fn check_no_blocked_writers(source: &Source, warn: &mut dyn FnMut(String)) -> Result<()> {
    for server in source.only_master()?.servers()? {
        let address = &server.address;
        match source.node(address)?.count_blocked_writers()? {
            Some(0) => {}
            Some(count) => {
                return Err(MigrateError::invalid(format!(
                    "{count} clients wait at {address} in commands like BLPOP: stop them too"
                )));
            }
            None => warn(format!(
                "{address} does not show whether clients wait in commands like BLPOP: make sure that none does"
            )),
        }
    }
    Ok(())
}

fn check_no_copy(streams: &Streams, copies: u64) -> Result<()> {
    if streams.copies() == copies {
        Ok(())
    } else {
        Err(MigrateError::failed("the source has demanded a new copy meanwhile"))
    }
}

fn still_written() -> MigrateError {
    MigrateError::failed("a client still writes to the source")
}

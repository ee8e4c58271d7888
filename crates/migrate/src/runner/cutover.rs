//! Compares while the database follows, and moves the writes to it.
//!
//! 1. Require a comparison without differences, and a lag below a second.
//! 2. `pausing`: pause the source's writes, wait until the database has them all, and compare the keys that kept changing.
//! 3. `demoting`: freeze the source, wait for its last writes, and begin the way back.
//! 4. `cut-over`: open the database. Before this step, any failure gives the source back.

use std::time::{Duration, Instant};

use meridian_topology::LiveStep;

use super::{
    Activity, Runner,
    corrections::{correct_expiries, correct_groups},
    way_back::{MasterListener, WayBackTask},
};
use crate::{
    ComparisonReport, CutoverOptions, DifferingKey, MigrateEvent, MigrateReporter, Outcome, WayBackKind,
    assess::way_back_obstacle,
    compare::{Comparison, KeyPair, Sides, compare, each_page_of, key_count},
    control::Caller,
    difference::Difference,
    error::{MigrateError, Result},
    freeze::{AclFreeze, CutoverPlan, FrozenServers, ReplicaFreeze, SourceFreeze},
    psync::Streams,
    scan::Scanner,
    source::{PATIENCE, Source, SourceNode, StreamPoint, check_link, master_in},
    target::TargetKeys,
    way_back::WayBack,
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

impl Runner {
    fn target(&self) -> TargetKeys {
        TargetKeys::new(&self.session.record.cluster, self.session.record.database())
    }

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
        let token = self.session.record.token();
        let progress = |done, total| {
            caller.show(done, total);
            caller.check()
        };
        match &self.activity {
            Activity::Streams(streams) if streams.is_complete() => {
                let copies = streams.copies();
                let mut masters = Masters::connect(&source, streams)?;
                masters.catch_up(Instant::now() + CATCH_UP_TIMEOUT)?;
                let mut catch_up = |sides: &Sides, db, pairs: &[&KeyPair]| {
                    if source.is_before_7() {
                        correct_expiries(sides, token, db, pairs)?;
                    }
                    masters.catch_up(Instant::now() + CATCH_UP_TIMEOUT).map(drop)
                };
                let comparison = compare(&source, &target, &mut catch_up, &progress)?;
                check_no_copy(streams, copies).map(|()| (comparison, copies))
            }
            Activity::Scanner(scanner) if scanner.is_complete() => {
                let _held = scanner.hold();
                let mut copy =
                    |_: &Sides, db, pairs: &[&KeyPair]| scanner.copy(db, pairs, &|| caller.check());
                Ok((compare(&source, &target, &mut copy, &progress)?, 0))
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
        let (plan, listener) = self.plan(&source, options, reporter)?;
        let (comparison, copies) = match (self.compared.take(), &self.activity) {
            // The pass during the freeze compares a scanned source.
            (_, Activity::Scanner(scanner)) if scanner.is_complete() => (Comparison::default(), 0),
            (Some((comparison, at, copies)), Activity::Streams(streams))
                if at.elapsed() < COMPARISON_LIFETIME
                    && streams.is_complete()
                    && streams.copies() == copies =>
            {
                (comparison, copies)
            }
            _ => self.compare_with_source(caller)?,
        };
        if !options.accepts_differences {
            refuse_differences(&comparison.report)?;
        }
        if let SourceFreeze::Acl(freeze) = &plan.freeze {
            self.note(&freeze.instructions());
        }
        let way_back = plan.way_back;
        let switch = Switch { options, source, comparison, copies, caller, reporter };
        let error = match self.switch(&switch, plan, listener) {
            Ok(pause) => return Ok(Outcome::CutOver { pause: Some(pause), way_back }),
            Err(error) => error,
        };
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
        reporter: &MigrateReporter,
    ) -> Result<(CutoverPlan, Option<MasterListener>)> {
        let mut master = source.master_of(&source.servers()?[0].address)?;
        if master.has_sentinels()? {
            return Err(MigrateError::invalid(
                "a sentinel monitors the source, and would promote a replica: stop the sentinels, or send each SENTINEL REMOVE",
            ));
        }
        let obstacle = match self.activity {
            Activity::Scanner(_) => Some("it is scanned"),
            _ => ReplicaFreeze::obstacle(source, &mut master)?,
        };
        let way_back =
            options.way_back.unwrap_or(obstacle.map_or(WayBackKind::Replica, |_| WayBackKind::Client));
        let refused =
            |reason: &str| MigrateError::invalid(format!("the source cannot follow that way back: {reason}"));
        match (way_back, obstacle) {
            (WayBackKind::Replica, Some(reason)) => return Err(refused(reason)),
            (WayBackKind::Replica, None) => {
                let runtime = &self.session.record.cluster.runtime;
                let listener = MasterListener::bind(runtime, &self.options, &master.address, None)?;
                let (freeze, masterauth) =
                    ReplicaFreeze::plan(&mut master, listener.listen, listener.master.clone())?;
                self.session.state.masterauth = masterauth;
                self.session.folder.save(&self.session.state)?;
                return Ok((
                    CutoverPlan { freeze: SourceFreeze::Replica(freeze), way_back, origin: None },
                    Some(listener),
                ));
            }
            _ => {}
        }
        let mut warn = |line| reporter(MigrateEvent::Note(line));
        let freeze = match options.writers_stopped {
            true => SourceFreeze::Operator,
            false => SourceFreeze::Acl(AclFreeze::plan(source, &mut master, &mut warn)?.map_err(|refusal| {
                MigrateError::invalid(format!(
                    "the source cannot be made read-only ({refusal}): stop its writers or revoke their tokens, and add --writers-stopped"
                ))
            })?),
        };
        if let (WayBackKind::Client, SourceFreeze::Operator) = (way_back, &freeze)
            && let Some(reason) = way_back_obstacle(&mut master)?
        {
            return Err(refused(&format!("{reason}; --way-back none cuts over without one")));
        }
        Ok((CutoverPlan { freeze, way_back, origin: None }, None))
    }

    /// Takes the steps of a cutover. Returns the pause.
    fn switch(
        &mut self,
        switch: &Switch<'_>,
        mut plan: CutoverPlan,
        listener: Option<MasterListener>,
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
        let mut servers = freeze.connect(&switch.source)?;
        let mut stopper = match &self.activity {
            Activity::Streams(streams) => {
                Stopper::Streams(Box::new(StreamStopper::ready(self, streams, switch, &freeze)?))
            }
            Activity::Scanner(scanner) => Stopper::Scanner(scanner),
            Activity::Idle | Activity::WayBack(_) => {
                return Err(MigrateError::failed("the source is not followed"));
            }
        };
        switch.caller.check()?;
        self.session.may_open = false;
        record.change(|migration| migration.restriction = restriction)?;
        record.set_plan(LiveStep::Pausing, &plan)?;
        servers.prepare(&self.session.state)?;

        let begun = Instant::now();
        let is_scanned = matches!(stopper, Stopper::Scanner(_));
        let deadline =
            begun + switch.options.pause_max.unwrap_or(if is_scanned { UNLIMITED } else { PAUSE_MAX });
        let mut demote = |servers: &mut FrozenServers<'_>| {
            record.set_step(LiveStep::Demoting)?;
            check_deadline(deadline)?;
            servers.impose().map(|warning| {
                warning.into_iter().for_each(|line| (switch.reporter)(MigrateEvent::Note(line)))
            })
        };
        match &mut stopper {
            Stopper::Streams(stopper) => {
                plan.origin = stopper.stop_writes(&mut servers, &mut demote, deadline)?.pop()
            }
            Stopper::Scanner(scanner) => {
                demote(&mut servers)?;
                self.pass_during_freeze(scanner, switch, &freeze, deadline)?;
            }
        }
        let mut task = None;
        if restriction.is_some() {
            let advice = "the source has not connected to this machine: see --listen and --advertise of `meridian migrate start`, or use --way-back client";
            let begun =
                WayBackTask::begin(&self.session, &switch.source, &plan, &self.options, listener, false)?;
            task.insert(begun).await_connected(deadline.min(Instant::now() + PATIENCE), advice)?;
        }
        let stopped = stopper.stop_following(deadline);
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

    /// Makes the copy of a scanned source exact. Without a freeze, a comparison then shows whether the writers have stopped.
    fn pass_during_freeze(
        &self,
        scanner: &Scanner,
        switch: &Switch<'_>,
        freeze: &SourceFreeze,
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
        if matches!(freeze, SourceFreeze::Operator) {
            // Two readings of a small source may both fall between two writes.
            std::thread::sleep(QUIET_TIME);
            let report = compare(&switch.source, &self.target(), &mut |_, _, _| Ok(()), &progress)?.report;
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
}

impl<'r> Masters<'r> {
    fn connect(source: &Source, streams: &'r Streams) -> Result<Masters<'r>> {
        check_link(&source.client()?)?;
        let nodes =
            streams.addresses().iter().map(|address| source.master_of(address)).collect::<Result<_>>()?;
        Ok(Masters { streams, nodes })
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
    token: u64,
    /// Without a freeze: the number of clients' writes, which must not grow.
    quiet_writes: Option<u64>,
}

impl<'r> StreamStopper<'r> {
    /// Connects, and waits until the lag is short.
    fn ready(
        runner: &Runner,
        streams: &'r Streams,
        switch: &'r Switch<'r>,
        freeze: &SourceFreeze,
    ) -> Result<StreamStopper<'r>> {
        let mut masters = Masters::connect(&switch.source, streams)?;
        let source = if switch.source.is_cluster {
            switch.source.clone()
        } else {
            switch.source.at(&masters.nodes[0].address)
        };
        let mut sides = Sides::open(&source, runner.target())?;
        sides.target.patience = switch.options.pause_max.unwrap_or(PAUSE_MAX);
        await_short_lag(|deadline| masters.catch_up(deadline).map(drop))?;
        let quiet_writes = matches!(freeze, SourceFreeze::Operator).then(|| streams.writes());
        if quiet_writes.is_some() {
            std::thread::sleep(QUIET_TIME);
        }
        Ok(StreamStopper { switch, masters, sides, token: runner.session.record.token(), quiet_writes })
    }

    /// Pauses and freezes the source. Returns once the database has all its writes, with the last point of each master.
    fn stop_writes(
        &mut self,
        servers: &mut FrozenServers<'_>,
        demote: &mut dyn FnMut(&mut FrozenServers<'_>) -> Result<()>,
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

    /// Compares the keys that kept changing, and corrects the state that the source does not replicate.
    fn check_left_keys(&mut self, deadline: Instant) -> Result<()> {
        let Switch { comparison, options, source, reporter, .. } = self.switch;
        let mut drifted = comparison.drifted.clone();
        each_page_of(&comparison.changing, |db, names| {
            for pair in self.sides.read(db, names)? {
                match self.sides.difference(&pair.source, &pair.target) {
                    None => {}
                    Some(Difference::GroupState) => drop(drifted.entry(db).or_default().insert(pair.name)),
                    Some(Difference::Expiry) if source.is_before_7() => {
                        correct_expiries(&self.sides, self.token, db, &[&pair])?
                    }
                    Some(_) if options.accepts_differences => {}
                    Some(difference) => {
                        return Err(MigrateError::failed(format!(
                            "the key {}",
                            DifferingKey::new(db, &pair.name, &difference)
                        )));
                    }
                }
            }
            check_deadline(deadline)
        })?;
        note_uncompared(comparison, reporter);
        self.masters.streams.add_claimed(&mut drifted);
        correct_groups(&mut self.sides, self.token, &drifted, &|| check_deadline(deadline))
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

/// Says how many changing keys did not fit into the pause.
pub(super) fn note_uncompared(comparison: &Comparison, reporter: &MigrateReporter) {
    let uncompared = comparison.report.changing.saturating_sub(key_count(&comparison.changing) as u64);
    if uncompared > 0 {
        reporter(MigrateEvent::Note(format!(
            "{uncompared} keys that change all the time were not compared, because that would lengthen the pause"
        )));
    }
}

pub(super) fn check_deadline(deadline: Instant) -> Result<()> {
    if Instant::now() < deadline {
        Ok(())
    } else {
        Err(MigrateError::failed("the pause has reached its limit, --max-pause"))
    }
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

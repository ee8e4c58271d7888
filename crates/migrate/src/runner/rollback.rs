//! Compares while the source follows, and moves the writes back to it.
//!
//! 1. Compare, because the source may have missed a command or taken a client's write, and [repair](super::repair) it. Then
//!    compare the keys that were written meanwhile. Require a lag below a second.
//! 2. `draining`: make the database read-only, wait until the source has all writes, and compare the keys that are stale or
//!    were written last. Until the next step, any failure opens the database again.
//! 3. `promoting`: stop the way back, and lift the source's freeze.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use meridian_topology::LiveStep;
use meridian_transfer::Difference;

use super::{
    Activity, Runner,
    cutover::{CATCH_UP_TIMEOUT, await_short_lag, check_deadline, refuse_differences},
    repair::{Consent, Repair, RepairCounts},
};
use crate::{
    ComparisonReport, DifferingKey, MigrateEvent, MigrateReporter, Outcome, RollbackOptions, WayBackKind,
    compare::{Comparer, KeyPair, Progress, Sides, compare},
    control::Caller,
    error::{MigrateError, Result},
    freeze::BreachKind,
    source::{Source, master_in},
    way_back::{HeldWrites, WayBack, bookkeeping::stale_keys},
};

impl Runner {
    /// The way back, and the source as it is reached while it is frozen.
    fn way_back(&mut self, reporter: &MigrateReporter) -> Result<(WayBack, Source)> {
        if self.session.record.plan()?.way_back == WayBackKind::None {
            return Err(MigrateError::invalid(
                "the cutover was made without a way back, so the source does not follow",
            ));
        }
        let breaches = self.keep_way_back()?;
        let Activity::WayBack(task) = &self.activity else {
            return Err(MigrateError::failed("the way back is not running"));
        };
        let way = task.way.clone();
        let plan = self.session.record.plan()?;
        for breach in breaches {
            let error = breach.error();
            if breach.kind == BreachKind::Detached {
                return Err(MigrateError::failed(format!(
                    "{error}; if the source is still at its address and follows no other server, `meridian migrate start --resync` fences it again, and replaces its data"
                )));
            }
            reporter(MigrateEvent::Note(error.to_string()));
        }
        Ok((way, plan.way_back_source(&self.session.source()?, &self.session.state)?))
    }

    /// Returns a function that waits until the source has all writes, up to a deadline.
    fn catching_up(&self, way: &WayBack, held: Option<HeldWrites>) -> impl Fn(Instant) -> Result<()> + use<> {
        let runtime = self.session.record.cluster.runtime.clone();
        let way = way.clone();
        move |deadline| {
            let timeout = deadline.saturating_duration_since(Instant::now());
            Ok(runtime.block_on(Box::pin(way.catch_up_past(held.as_ref(), timeout)))?)
        }
    }

    pub(super) fn compare_way_back(
        &mut self,
        caller: &Caller,
        reporter: &MigrateReporter,
    ) -> Result<ComparisonReport> {
        let (way, source) = self.way_back(reporter)?;
        let until = self.catching_up(&way, None);
        let catch_up = || until(Instant::now() + CATCH_UP_TIMEOUT);
        catch_up()?;
        Ok(compare(&source, &self.target(), &mut |_, _, _| catch_up(), &|done, total| {
            caller.progress(done, total)
        })?
        .report)
    }

    /// Compares all keys, and repairs the source. Returns the clients, and the differences that are left.
    fn compare_and_repair(
        &self,
        source: &Source,
        repair: &mut Repair<'_>,
        progress: Progress<'_>,
    ) -> Result<(Sides, ComparisonReport)> {
        let catch_up = repair.catch_up;
        repair.written.begin();
        catch_up()?;
        let mut catch_up = |_: &Sides, _, _: &[&KeyPair]| catch_up();
        let mut resolve = |sides: &mut Sides, db, differing, changing: &[Vec<u8>]| {
            repair.resolve(sides, db, differing, changing)
        };
        let mut comparer = Comparer::open(source, &self.target(), &mut catch_up, Some(&mut resolve))?;
        comparer.all(source, progress)?;
        let Comparer { mut sides, result, .. } = comparer;
        if repair.can_copy && result.report.functions_differ && repair.consent != Consent::Stale {
            repair.copy_functions(&mut sides)?;
        }
        if repair.can_copy && result.report.differing == 0 {
            repair.unmark_unwritten(&mut sides)?;
        }
        Ok((sides, result.report))
    }

    /// Makes a source that is written to as a client equal to the database, after its way back has begun anew.
    pub(super) fn resync(&self, way: &WayBack, source: &Source) -> Result<()> {
        self.board.problem.set(&"--resync is comparing the source with the database");
        let written = way.written();
        let until = self.catching_up(way, None);
        let mut repair = Repair {
            consent: Consent::All,
            can_copy: true,
            way,
            written: &written,
            catch_up: &|| until(Instant::now() + CATCH_UP_TIMEOUT),
            reporter: &self.reporter,
            counts: RepairCounts::default(),
        };
        let repaired = self.compare_and_repair(source, &mut repair, &|_, _| self.stop.check());
        written.end();
        repair.summarize();
        repaired.map(|_| self.note("the source is resynchronized"))
    }

    pub(super) fn rollback(
        &mut self,
        options: RollbackOptions,
        caller: &Caller,
        reporter: &MigrateReporter,
    ) -> Result<Outcome> {
        let (way, source) = self.way_back(reporter)?;
        let written = way.written();
        let held = HeldWrites::new(options.accepts_differences, Arc::clone(reporter));
        let until = self.catching_up(&way, Some(held));
        let mut repair = Repair {
            consent: if options.accepts_differences { Consent::Named } else { Consent::Stale },
            can_copy: self.session.record.plan()?.way_back == WayBackKind::Client,
            way: &way,
            written: &written,
            catch_up: &|| until(Instant::now() + CATCH_UP_TIMEOUT),
            reporter,
            counts: RepairCounts::default(),
        };
        way.suspend_stale_count(true);
        let drained = self.drain(&way, &until, &source, &mut repair, options, caller);
        // After a drain that succeeds, the way back is stopped.
        way.suspend_stale_count(matches!(drained, Ok((_, Ok(())))));
        written.end();
        repair.summarize();
        let record = self.session.record.clone();
        let (begun, drained) = drained?;
        let promoted = drained.and_then(|()| {
            self.set_activity(Activity::Idle);
            record.set_step(LiveStep::Promoting)
        });
        let settled = self.settle(reporter);
        let pause: Duration = begun.elapsed();
        let state = match (settled, record.step()) {
            (Ok(()), LiveStep::RolledBack) => return Ok(Outcome::RolledBack { pause: Some(pause) }),
            (Ok(()), _) => "meridian takes the writes".to_owned(),
            (Err(cause), _) => format!(
                "possibly neither side takes writes, and `meridian migrate start` keeps trying: {cause}"
            ),
        };
        Err(MigrateError::failed(promoted.err().map_or(state.clone(), |error| format!("{error}; {state}"))))
    }

    /// Makes the source equal to the database. Unless it fails before the pause, it returns the beginning of that, and the
    /// outcome of the step `draining`.
    fn drain(
        &self,
        way: &WayBack,
        until: &dyn Fn(Instant) -> Result<()>,
        source: &Source,
        repair: &mut Repair<'_>,
        options: RollbackOptions,
        caller: &Caller,
    ) -> Result<(Instant, Result<()>)> {
        let progress = |done, total| caller.progress(done, total);
        let refuse = |report| if options.accepts_differences { Ok(()) } else { refuse_differences(&report) };
        let Repair { catch_up, written, reporter, .. } = *repair;
        catch_up()?;
        let losses = way.losses();
        let (mut sides, report) = self.compare_and_repair(source, repair, &progress)?;
        refuse(report)?;
        self.report_lost_indexes(&mut sides.source, reporter);
        await_short_lag(until)?;
        let mut catch_up = |_: &Sides, _, _: &[&KeyPair]| catch_up();
        let mut resolve = |sides: &mut Sides, db, differing, changing: &[Vec<u8>]| {
            repair.resolve(sides, db, differing, changing)
        };
        let mut comparer = Comparer::open(source, &self.target(), &mut catch_up, Some(&mut resolve))?;
        let was_complete = comparer.written(written, &progress)?;
        refuse(comparer.result.report)?;
        sides.target.patience = options.pause_max;
        if repair.can_copy {
            check_masters(source, &sides)?;
        }
        caller.check()?;

        let begun = Instant::now();
        let deadline = begun + options.pause_max;
        let drained = self.session.record.set_step(LiveStep::Draining).and_then(|()| {
            until(deadline)?;
            let (mut keys, note) = sides.fitting_pause(&written.take(), was_complete)?;
            for line in note.into_iter() {
                reporter(MigrateEvent::Note(line));
            }
            if repair.can_copy {
                stale_keys(&mut sides.source)?
                    .into_iter()
                    .for_each(|(db, names)| keys.entry(db).or_default().extend(names));
            }
            sides.each_difference(&keys, |sides, db, mut differing| {
                differing.retain(|(_, difference)| *difference != Difference::GroupState);
                if let Some((pair, difference)) = repair.copy(sides, db, differing)?.1.first() {
                    return Err(MigrateError::failed(format!(
                        "the key {}",
                        DifferingKey::new(db, &pair.name, difference)
                    )));
                }
                check_deadline(deadline)
            })?;
            if way.losses() != losses {
                let line = "the source has missed writes since the comparison began".to_owned();
                if !options.accepts_differences {
                    return Err(MigrateError::failed(line));
                }
                reporter(MigrateEvent::Note(line));
            }
            Ok(())
        });
        Ok((begun, drained))
    }
}

/// Fails if the source has had a failover since the comparison began. The last step could then not be completed.
fn check_masters(source: &Source, sides: &Sides) -> Result<()> {
    for address in sides.source.masters() {
        if let Some(master) = master_in(&source.node(&address)?.info("replication")?) {
            return Err(MigrateError::failed(format!(
                "nothing was changed, because {address} is a replica of {master} now"
            )));
        }
    }
    Ok(())
}

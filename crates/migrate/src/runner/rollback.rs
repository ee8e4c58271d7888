//! Compares while the source follows, and moves the writes back to it.
//!
//! 1. Compare, because a replica passes over a command that it cannot execute. Require a lag below a second.
//! 2. `draining`: make the database read-only, wait until the source has all writes, and compare the keys that kept changing.
//!    Until the next step, any failure opens the database again.
//! 3. `promoting`: stop the way back, and lift the source's freeze.

use std::time::{Duration, Instant};

use meridian_client::RoutedRequest;
use meridian_resp::Value;
use meridian_topology::LiveStep;
use meridian_transfer::server::replace_keys;

use super::{
    Activity, Runner,
    cutover::{CATCH_UP_TIMEOUT, await_short_lag, check_deadline, note_uncompared, refuse_differences},
};
use crate::{
    DifferingKey, MigrateReporter, Outcome, RollbackOptions, WayBackKind,
    compare::{Comparison, Sides, compare, each_page_of},
    control::Caller,
    difference::Difference,
    error::{MigrateError, Result},
    source::Source,
    target::TargetKeys,
    way_back::WayBack,
};

impl Runner {
    /// The way back, and the source as it is reached while it is frozen.
    fn way_back(&mut self) -> Result<(WayBack, Source)> {
        let plan = self.session.record.plan()?;
        if plan.way_back == WayBackKind::None {
            return Err(MigrateError::invalid(
                "the cutover was made without a way back, so the source does not follow",
            ));
        }
        self.keep_way_back()?;
        let Activity::WayBack(task) = &self.activity else {
            return Err(MigrateError::failed("the way back is not running"));
        };
        Ok((task.way.clone(), plan.freeze.frozen_source(&self.session.source()?, &self.session.state)?))
    }

    fn catch_up(&self, way: &WayBack, deadline: Instant) -> Result<()> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        Ok(self.session.record.cluster.runtime.block_on(Box::pin(way.catch_up(timeout)))?)
    }

    pub(super) fn compare_way_back(&mut self, caller: &Caller) -> Result<Comparison> {
        let (way, source) = self.way_back()?;
        let target = TargetKeys::new(&self.session.record.cluster, self.session.record.database());
        let catch_up = || self.catch_up(&way, Instant::now() + CATCH_UP_TIMEOUT);
        catch_up()?;
        compare(&source, &target, &mut |_, _, _| catch_up(), &|done, total| {
            caller.show(done, total);
            caller.check()
        })
    }

    pub(super) fn rollback(
        &mut self,
        options: RollbackOptions,
        caller: &Caller,
        reporter: &MigrateReporter,
    ) -> Result<Outcome> {
        let mut comparison = self.compare_way_back(caller)?;
        let record = self.session.record.clone();
        // A source that is written to as a client expires keys by its own clock. Such keys can be copied to it again.
        let repairs = record.plan()?.way_back == WayBackKind::Client;
        if !(options.accepts_differences || repairs && comparison.is_repairable()) {
            refuse_differences(&comparison.report)?;
        }
        note_uncompared(&comparison, reporter);
        for (db, names) in std::mem::take(&mut comparison.differing).into_iter().filter(|_| repairs) {
            comparison.changing.entry(db).or_default().extend(names);
        }
        let (way, source) = self.way_back()?;
        let mut sides = Sides::open(&source, TargetKeys::new(&record.cluster, record.database()))?;
        sides.target.patience = options.pause_max;
        await_short_lag(|deadline| self.catch_up(&way, deadline))?;
        caller.check()?;

        let begun = Instant::now();
        let deadline = begun + options.pause_max;
        let drained = record.set_step(LiveStep::Draining).and_then(|()| {
            record
                .cluster
                .runtime
                .block_on(Box::pin(way.drain(deadline.saturating_duration_since(Instant::now()))))?;
            each_page_of(&comparison.changing, |db, names| {
                check_keys(&mut sides, db, names, repairs, options.accepts_differences)?;
                check_deadline(deadline)
            })?;
            drop(way);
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
        Err(MigrateError::failed(drained.err().map_or(state.clone(), |error| format!("{error}; {state}"))))
    }
}

/// Compares keys while neither side takes writes. If `repairs`, those that differ are copied to the source.
fn check_keys(
    sides: &mut Sides,
    db: u64,
    names: &[&[u8]],
    repairs: bool,
    accepts_differences: bool,
) -> Result<()> {
    let mut values = Vec::new();
    let mut deletions = Vec::new();
    for pair in sides.read(db, names)? {
        match (sides.difference(&pair.source, &pair.target), pair.target) {
            (None | Some(Difference::GroupState), _) => {}
            (_, Ok(Some(key))) if repairs => values.push(key),
            (_, Ok(None)) if repairs => deletions.push(RoutedRequest::keyed(&[b"DEL", &pair.name])),
            _ if accepts_differences => {}
            (Some(difference), _) => {
                return Err(MigrateError::failed(format!(
                    "the key {}",
                    DifferingKey::new(db, &pair.name, &difference)
                )));
            }
        }
    }
    replace_keys(&mut sides.source, db, &values)?;
    match sides.source.run(db, &deletions)?.into_iter().find(|reply| matches!(reply.value, Value::Error(_))) {
        Some(reply) => Err(sides.source.failed(reply.value.as_str().unwrap_or_default())),
        None => Ok(()),
    }
}

//! Takes copies of the database: exports as backups make them, and restores to points in time.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

use meridian_backup::{BackupError, keys_at};
use meridian_rt::{Backoff, Retry, clock::wall_ms, retry::Expired};
use meridian_testkit::{ListCommand, ListTransaction, TransactionOutcome};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{MOVED, Run, TENANT};
use crate::{
    control::{
        operator::POLL_INTERVAL,
        restores::{
            faults::pause,
            verify::{RESTORABLE, export_items},
        },
    },
    draw::Draw,
    invariants::{
        Violation,
        whole_copies::{DataCopy, INVARIANT},
    },
    workload::lists,
    world::{World, now},
};

/// The milliseconds of a run that are restored at its end.
const RESTORED_TIMES: usize = 12;
/// Several of the longest intervals of the archive.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A copy that awaits the end of the history.
struct Taken {
    kind: &'static str,
    /// It stands for one of these times of the simulation, in microseconds.
    times: RangeInclusive<u64>,
    data: DataCopy,
}

impl Taken {
    fn violation(&self, fault: &str) -> Violation {
        Violation::new(INVARIANT, format!("one of the {} at {:?}: {fault}", self.kind, self.times))
    }
}

/// The copies of a run.
pub(super) struct Copies<'r> {
    run: &'r Run,
    clients: &'r World,
    taken: Mutex<Vec<Taken>>,
}

impl<'r> Copies<'r> {
    pub(super) fn new(run: &'r Run, clients: &'r World) -> Copies<'r> {
        Copies { run, clients, taken: Mutex::default() }
    }

    /// Judges the accounts of a copy, and keeps it for [`Copies::judge`].
    pub(super) fn add(
        &self,
        kind: &'static str,
        times: RangeInclusive<u64>,
        data: DataCopy,
    ) -> Result<(), Violation> {
        let taken = Taken { kind, times, data };
        taken.data.judge_bank().map_err(|fault| taken.violation(&fault))?;
        self.taken.lock().push(taken);
        Ok(())
    }

    /// Exports the database now and then, and restores the end of its archive as that grows.
    pub(super) async fn keep_taking(&self) -> Violation {
        tokio::select! {
            violation = self.repeat(2000, async || self.export().await.map(drop)) => violation,
            violation = self.repeat(500, async || self.restore_latest().await) => violation,
        }
    }

    async fn repeat(&self, pause_ms: u64, take: impl AsyncFn() -> Result<(), Violation>) -> Violation {
        let mut draw = Draw::new(self.run.world.scenario.seed, pause_ms);
        loop {
            pause(&mut draw, pause_ms, 2 * pause_ms).await;
            if let Err(violation) = take().await {
                return violation;
            }
        }
    }

    /// The export is also a read of all lists in the history. `None` if a fault has prevented it.
    async fn export(&self) -> Result<Option<DataCopy>, Violation> {
        let called = now();
        let items = export_items(self.run, TENANT).await;
        self.run.world.note(format!("export: {:?}", items.as_ref().map(Vec::len)));
        let Ok(items) = items else { return Ok(None) };
        let data = DataCopy::of(items)?;
        let mut history = self.clients.lists.lock();
        let keys: BTreeSet<&str> = history.iter().flat_map(|one| &one.commands).map(lists::key).collect();
        let read = |key: &str| ListCommand::Read {
            key: key.to_owned(),
            elements: data.lists.get(key).cloned().unwrap_or_default(),
        };
        let commands = keys.into_iter().map(read).collect();
        history.push(ListTransaction { called, outcome: TransactionOutcome::Committed(now()), commands });
        self.add("exports", called..=now(), data.clone()).map(|()| Some(data))
    }

    /// Retries an export until it succeeds.
    pub(super) async fn last_export(&self) -> Result<DataCopy, Violation> {
        loop {
            match self.export().await? {
                Some(data) => return Ok(data),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// The inner error is that of a time that cannot be restored.
    async fn restore(&self, time_ms: u64) -> Result<Result<(), BackupError>, Violation> {
        let simulated = |unix_ms: u64| (unix_ms * 1000 + now()).saturating_sub(wall_ms() * 1000);
        let slack_ms = self.run.shared.plan.slack_ms();
        let times = simulated(time_ms - slack_ms)..=simulated(time_ms + slack_ms);
        match keys_at(&self.run.shared.store(), MOVED, time_ms).await {
            Ok(items) => self.add("restores", times, DataCopy::of(items)?).map(Ok),
            Err(error @ BackupError::Unrestorable { .. }) => Ok(Err(error)),
            Err(error) => Err(Violation::new(RESTORABLE, error.to_string())),
        }
    }

    async fn must_restore(&self, time_ms: u64) -> Result<(), Violation> {
        self.restore(time_ms).await?.map_err(|error| Violation::new(RESTORABLE, error.to_string()))
    }

    async fn restore_latest(&self) -> Result<(), Violation> {
        match self.restore(wall_ms() + self.run.shared.plan.slack_ms()).await? {
            Err(BackupError::Unrestorable { earlier_ms: Some(time_ms), .. }) => {
                self.must_restore(time_ms).await
            }
            _ => Ok(()),
        }
    }

    /// Waits until the archive has the later of two Unix times, and restores some between them.
    pub(super) async fn restore_between(&self, first_ms: u64, last_ms: u64) -> Result<(), Violation> {
        while let Err(error) = self.restore(last_ms).await? {
            self.run.world.note(error.to_string());
            sleep(2 * POLL_INTERVAL).await;
        }
        let mut draw = Draw::new(self.run.world.scenario.seed, 49);
        // A backup after a slot move restores the later time without the source shard, whose last upload may be pending.
        let mut retry = Retry::within(Backoff::fixed(2 * POLL_INTERVAL), UPLOAD_TIMEOUT);
        for _ in 0..RESTORED_TIMES {
            let time_ms = draw.between(first_ms, last_ms);
            while let Err(error) = self.restore(time_ms).await? {
                retry.next_poll().await.map_err(|Expired| Violation::new(RESTORABLE, error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Judges the lists of all copies, and returns their numbers for people.
    pub(super) fn judge(&self, last: &DataCopy) -> Result<String, Violation> {
        let history = self.clients.lists.lock();
        let mut counts = BTreeMap::<&str, usize>::new();
        for taken in &*self.taken.lock() {
            taken.data.judge_lists(&taken.times, &history, last).map_err(|fault| taken.violation(&fault))?;
            *counts.entry(taken.kind).or_default() += 1;
        }
        let committed =
            history.iter().filter(|one| matches!(one.outcome, TransactionOutcome::Committed(_))).count();
        let counts: Vec<String> = counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        Ok(format!("{committed} of {} list transactions, {}", history.len(), counts.join(", ")))
    }
}

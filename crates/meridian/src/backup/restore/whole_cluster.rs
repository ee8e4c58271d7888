//! Restores every database of a lost cluster to its latest time.
//!
//! A small database mostly waits for the bucket and the meta group, so several are restored at once, and are reported in
//! their order. One whose keys exceed its share of the replay's memory is restored alone.

use std::time::Duration;

use futures_util::{
    FutureExt, StreamExt,
    future::{LocalBoxFuture, Shared},
    stream,
};
use meridian_backup::{
    BackupError, BackupIndex, ClusterCopies, PointFinder, PointInTime, REPLAY_MEMORY_BYTES, RestorePoint,
    StoredBackup, format_time,
};
use tokio::{sync::RwLock, time::sleep};

use super::{
    report::RestoreReport,
    steps::{Obstacle, RestoreRun},
};
use crate::{
    backup::{interruptible, source::Source},
    failure::Failure,
    output,
};

/// How many small databases are restored at once.
const DATABASES_IN_FLIGHT: usize = 16;
/// After an interruption, the archive is still read for this long. Without its end, the command that finishes the restore
/// of a database has no fixed time, and may bring back a dropped one.
const FIND_GRACE: Duration = Duration::from_secs(5);

/// The restore of one of the cluster's databases.
struct DatabaseRun<'r> {
    run: RestoreRun<'r>,
    finder: &'r PointFinder<'r>,
    /// Small databases share it.
    turn: &'r RwLock<()>,
    /// Ends [`FIND_GRACE`] after an interruption.
    grace: Shared<LocalBoxFuture<'r, ()>>,
}

impl RestoreRun<'_> {
    /// Restores the endpoints and prices, and each database. A database that fails does not stop the others.
    pub(super) async fn restore_cluster(&mut self) -> Result<(), Failure> {
        let RestoreRun { arguments, source, progress, stop, throttle, connection, .. } = *self;
        let Source { store, backup, .. } = source;
        if backup.is_some() {
            return Err(Failure::usage(
                "--at latest takes the name of a backup only for one database: name it with --db",
            ));
        }
        let finder = PointFinder::new(store, interruptible(stop, async { Ok(store.list().await?) }).await?);
        let ClusterCopies { saved, mut databases } =
            BackupIndex::of(store, finder.listed().to_vec(), arguments.cluster.as_deref())?.cluster()?;
        let cluster = &self.connect().await?.cluster;
        if let Some(saved) = saved {
            let restored = interruptible(stop, async { Ok(saved.restore(cluster).await?) }).await?;
            self.report.cluster(&restored)?;
        } else {
            output::note("cluster: not restored: endpoints and prices: the backup does not have them");
        }
        let turn = RwLock::new(());
        let grace = stop.cancelled().then(|()| sleep(FIND_GRACE)).boxed_local().shared();
        // `default` gets the settings of the whole cluster only while there is no other database.
        let others = databases.split_off(databases.len().min(1));
        for group in [databases, others] {
            let restores = stream::iter(group).map(|(name, copies)| {
                let report = RestoreReport::held(arguments.json);
                let run = RestoreRun {
                    arguments,
                    source,
                    progress,
                    stop,
                    throttle,
                    report,
                    connection,
                    obstacle: None,
                };
                Box::pin(
                    DatabaseRun { run, finder: &finder, turn: &turn, grace: grace.clone() }
                        .restore(name, copies),
                )
            });
            let mut reports = restores.buffered(DATABASES_IN_FLIGHT);
            while let Some(report) = reports.next().await {
                progress.clear();
                self.report.append(report);
            }
        }
        output::note("cluster: not restored: the backup schedule, and the tokens of administrators");
        Ok(())
    }
}

impl DatabaseRun<'_> {
    async fn restore(
        mut self,
        name: String,
        copies: Result<Vec<StoredBackup>, BackupError>,
    ) -> RestoreReport {
        let restored = match copies {
            Ok(copies) => self.restore_latest(&name, &copies).await,
            Err(error) => Err(error.into()),
        };
        if let Err(failure) = restored {
            self.run.report.failed(&name, Failure::running(format!("{name}: {failure}")));
        }
        self.run.report
    }

    /// Restores the newest data of a database, unless the archive ends with its drop. `copies` are the newest first.
    async fn restore_latest(&mut self, name: &str, copies: &[StoredBackup]) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { destination, .. }, .. } = self.run;
        let is_base = |copy: &&StoredBackup| copy.manifest.databases[0].is_archived();
        let mut refusal = None;
        for copy in copies.iter().take_while(is_base) {
            let found = tokio::select! {
                biased;
                found = self.finder.find(name, PointInTime::Latest, Some(&copy.name)) => found,
                () = self.grace.clone() => Err(BackupError::Interrupted),
            };
            match found {
                Ok(point) if point.ends_with_drop() => {
                    let time = format_time(point.time_ms());
                    output::note(&format!("{name} was dropped at {time}, and is restored only with --db"));
                    return Ok(());
                }
                Ok(point) => match self.attempt(point.base().clone(), Some(point)).await {
                    Err(failure) if self.run.obstacle == Some(Obstacle::Damage) => {
                        refusal = refusal.or(Some(failure))
                    }
                    restored => return restored,
                },
                // The copy's file is damaged, and the archive may lead from an older one to the same end.
                Err(error @ BackupError::Invalid(_)) => refusal = refusal.or(Some(error.into())),
                Err(error) => {
                    let (point, purpose) = match error {
                        BackupError::Unrestorable { earlier_ms, .. } => {
                            (earlier_ms.map(PointInTime::At), "to restore what there is")
                        }
                        _ => (
                            Some(PointInTime::Latest),
                            "`meridian backup events` shows whether it was dropped; if not",
                        ),
                    };
                    let command =
                        arguments.command([destination, &copy.name, name], point, &arguments.options());
                    return Err(Failure::from(error).with_advice(&format!("{purpose}, run: {command}")));
                }
            }
        }
        match refusal {
            Some(failure) => Err(failure),
            None => self.attempt(copies[0].clone(), None).await,
        }
    }

    /// Restores the only database of a copy. An error before the first write names the command that tries it again.
    async fn attempt(&mut self, copy: StoredBackup, point: Option<RestorePoint>) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { destination, .. }, .. } = self.run;
        let name = &copy.manifest.databases[0].name;
        let fixed = point.as_ref().and_then(RestorePoint::replayed_until_ms).map(PointInTime::At);
        let command = arguments.command([destination, &copy.name, name], fixed, &arguments.options());
        self.run.obstacle = None;
        let restored = Box::pin(self.attempt_in_turn(&copy, point)).await;
        let advice = match self.run.obstacle {
            Some(Obstacle::Keys) => {
                format!("unless an earlier run has restored it, add --missing or --replace to: {command}")
            }
            _ => format!("to try again, run: {command}"),
        };
        restored.map_err(|failure| failure.with_advice(&advice))
    }

    async fn attempt_in_turn(
        &mut self,
        copy: &StoredBackup,
        mut point: Option<RestorePoint>,
    ) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { store, .. }, stop, .. } = self.run;
        let share_bytes =
            arguments.memory.map_or(REPLAY_MEMORY_BYTES, |memory| memory.0) / DATABASES_IN_FLIGHT as u64;
        let shared = self.turn.read().await;
        let is_small = interruptible(stop, async {
            Ok(match &mut point {
                // Loading ahead ignores the rate.
                _ if arguments.rate.is_some() => false,
                Some(point) => point.load_within(store, share_bytes).await,
                None => copy.manifest.databases[0].bytes <= share_bytes,
            })
        });
        let shared = is_small.await?.then_some(shared);
        let _alone = if shared.is_none() { Some(self.turn.write().await) } else { None };
        Box::pin(self.run.attempt(std::slice::from_ref(copy), point)).await?
    }
}

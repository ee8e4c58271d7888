//! Restores every database of a lost cluster to its latest time.
//!
//! A small database mostly waits for the bucket and the meta group, so several are restored at once, and are reported in
//! their order. One whose keys exceed its share of the replay's memory is restored alone.

use futures_util::{StreamExt, stream};
use meridian_backup::{
    BackupError, ClusterContents, KnownDatabase, PointFinder, PointInTime, RestoreOptions, RestorePoint,
    StoredBackup, format_time,
};
use meridian_transfer::replay_memory_bytes;
use tokio::sync::RwLock;

use super::{
    report::RestoreReport,
    steps::{Choice, RestoreRun},
};
use crate::{
    backup::{interruptible, source::Source},
    failure::Failure,
    output,
};

/// How many small databases are restored at once.
const DATABASES_IN_FLIGHT: usize = 16;

/// The restore of one of the cluster's databases.
struct DatabaseRun<'r> {
    run: RestoreRun<'r>,
    finder: &'r PointFinder<'r>,
    options: &'r RestoreOptions,
    /// Small databases share it.
    turn: &'r RwLock<()>,
}

impl RestoreRun<'_> {
    /// Restores the endpoints and prices, and each database. A database that fails does not stop the others.
    pub(super) async fn restore_cluster(&mut self, finder: &PointFinder<'_>) -> Result<(), Failure> {
        let RestoreRun { arguments, source, progress, stop, throttle, connection, reservations, .. } = *self;
        if source.backup.is_some() {
            return Err(Failure::usage(
                "--at latest takes the name of a backup only for one database: name it with --db",
            ));
        }
        let contents = async { Ok(finder.contents(arguments.cluster.as_deref()).await?) };
        let ClusterContents { cluster: id, saved, mut databases, .. } =
            interruptible(stop, Box::pin(contents)).await?;
        let options = &arguments.options(source, &id, 0);
        self.restore_settings(&id, saved.as_ref()).await?;
        databases.retain(|database| {
            database.dropped_ms.inspect(|time_ms| note_drop(&database.name, *time_ms)).is_none()
        });
        let names: Vec<&str> = databases.iter().map(|database| database.name.as_str()).collect();
        let skipped = self.skip_restored(options, &names).await?;
        databases.retain(|database| !skipped.contains(&database.name));
        let turn = &RwLock::new(());
        // `default` may be large, and the others are placed around it.
        let others = databases.split_off(databases.len().min(1));
        for group in [databases, others] {
            let restores = stream::iter(group).map(|database| {
                let report = RestoreReport::held(arguments.json);
                let run = RestoreRun {
                    arguments,
                    source,
                    progress,
                    stop,
                    throttle,
                    report,
                    connection,
                    reservations,
                    is_damaged: false,
                    request: None,
                };
                Box::pin(DatabaseRun { run, finder, options, turn }.restore(database))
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

fn note_drop(name: &str, time_ms: u64) {
    output::note(&format!("{name} was dropped at {}, and is restored only with --db", format_time(time_ms)));
}

impl DatabaseRun<'_> {
    async fn restore(mut self, database: KnownDatabase) -> RestoreReport {
        let name = database.name.clone();
        if let Err(failure) = self.restore_latest(database).await {
            let failure = Failure::running(format!("{name}: {failure}"));
            if self.run.stop.is_cancelled() {
                self.run.report.unfinished(&name, failure)
            } else {
                self.run.report.failed(&name, failure)
            }
        }
        self.run.report
    }

    /// Restores the newest data of a database, unless the archive ends with its drop.
    async fn restore_latest(&mut self, mut database: KnownDatabase) -> Result<(), Failure> {
        let finder = self.finder;
        let stop = self.run.stop;
        let name = database.name.clone();
        let copies = match std::mem::replace(&mut database.copies, Ok(Vec::new())) {
            Ok(copies) => copies,
            Err(error) => vec![
                interruptible(stop, async { Ok(finder.creation_of(&database).await?) })
                    .await?
                    .ok_or(error)?,
            ],
        };
        let is_base = |copy: &&StoredBackup| copy.manifest.databases[0].is_archived();
        let mut refusal = None;
        for copy in copies.iter().take_while(is_base) {
            let found = async { Ok(finder.find(&name, PointInTime::Latest, Some(&copy.name)).await) };
            match interruptible(stop, found).await? {
                Ok(point) if point.ends_with_drop() => {
                    note_drop(&name, point.time_ms());
                    return Ok(());
                }
                Ok(point) => match Box::pin(self.attempt(point.base().clone(), point.beyond_base())).await {
                    Err(failure) if self.run.is_damaged => refusal = refusal.or(Some(failure)),
                    restored => return restored,
                },
                // The copy's file is damaged, and the archive may lead from an older one to the same end.
                Err(error @ BackupError::Invalid(_)) => refusal = refusal.or(Some(error.into())),
                Err(error @ BackupError::Unrestorable { earlier_ms, .. }) => {
                    let at = earlier_ms
                        .map(|time_ms| format!(" --at {}", format_time(time_ms)))
                        .unwrap_or_default();
                    let advice = format!("to restore what there is, use: {} --db {name}{at}", copy.name);
                    return Err(Failure::from(error).with_advice(&advice));
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(failure) = refusal {
            return Err(failure);
        }
        if copies[0].manifest.databases[0].creation.is_some() {
            output::note(&format!(
                "warning: {name} has neither a backup nor an archive of its keys, and is restored empty"
            ));
        }
        Box::pin(self.attempt(copies[0].clone(), None)).await
    }

    /// Restores the only database of a copy, once it has its turn.
    async fn attempt(&mut self, copy: StoredBackup, mut point: Option<RestorePoint>) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { store, .. }, stop, .. } = self.run;
        let share_bytes =
            arguments.memory.map_or_else(replay_memory_bytes, |memory| memory.0) / DATABASES_IN_FLIGHT as u64;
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
        self.run.is_damaged = false;
        let source_ms =
            point.as_ref().map_or_else(|| copy.manifest.databases[0].log_time_ms(), RestorePoint::time_ms);
        let options = &RestoreOptions { source_ms, ..self.options.clone() };
        let choice = Choice { backups: &[copy], point, finder: self.finder, options };
        Box::pin(self.run.attempt(choice)).await?
    }
}

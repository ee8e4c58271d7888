//! Restores every database of a lost cluster to its latest time.
//!
//! A small database mostly waits for the bucket and the meta group, so several are restored at once. They share the
//! memory of the replay, and are reported in their order.

use futures_util::{StreamExt, stream};
use meridian_backup::{
    BackupError, BackupIndex, ClusterCopies, PointFinder, PointInTime, RestorePoint, StoredBackup,
    format_time,
};
use tokio::sync::Semaphore;

use super::{report::RestoreReport, steps::RestoreRun};
use crate::{
    backup::{interruptible, source::Source},
    failure::Failure,
    output,
};

/// The parts of the replay's memory. A database takes at least one while it is restored.
const SHARES: u32 = 16;
/// A database is given this much memory for each stored byte, so that it rarely needs more passes than it would alone.
const MEMORY_PER_STORED_BYTE: u64 = 4;

/// The restore of one of the cluster's databases.
struct DatabaseRun<'r> {
    run: RestoreRun<'r>,
    finder: &'r PointFinder<'r>,
    shares: &'r Semaphore,
    /// The memory of all shares, in bytes.
    memory_bytes: u64,
}

impl RestoreRun<'_> {
    /// Restores the endpoints and prices, and each database. A database that fails does not stop the others.
    pub(super) async fn restore_cluster(&mut self) -> Result<(), Failure> {
        let RestoreRun { arguments, source, progress, stop, connection, memory_bytes, .. } = *self;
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
        let shares = Semaphore::new(SHARES as usize);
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
                    report,
                    connection,
                    memory_bytes,
                    found_damage: false,
                };
                Box::pin(
                    DatabaseRun { run, finder: &finder, shares: &shares, memory_bytes }.restore(name, copies),
                )
            });
            let mut reports = restores.buffered(SHARES as usize);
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
        let RestoreRun { arguments, source: Source { destination, .. }, stop, .. } = self.run;
        let is_base = |copy: &&StoredBackup| copy.manifest.databases[0].is_archived();
        let mut refusal = None;
        for copy in copies.iter().take_while(is_base) {
            let find = self.finder.find(name, PointInTime::Latest, Some(&copy.name));
            match stop.run_until_cancelled(find).await.unwrap_or(Err(BackupError::Interrupted)) {
                Ok(point) if point.ends_with_drop() => {
                    let time = format_time(point.time_ms());
                    output::note(&format!("{name} was dropped at {time}, and is restored only with --db"));
                    return Ok(());
                }
                Ok(point) => match self.attempt(point.base().clone(), Some(point)).await {
                    Err(failure) if self.run.found_damage => refusal = refusal.or(Some(failure)),
                    restored => return restored,
                },
                // The copy's file is damaged, and the archive may lead from an older one to the same end.
                Err(error @ BackupError::Invalid(_)) => refusal = refusal.or(Some(error.into())),
                Err(error) => {
                    let point = match error {
                        BackupError::Unrestorable { earlier_ms, .. } => earlier_ms.map(PointInTime::At),
                        _ => Some(PointInTime::Latest),
                    };
                    let command =
                        arguments.command([destination, &copy.name, name], point, &arguments.options());
                    return Err(Failure::from(error)
                        .with_advice(&format!("to restore what there is, run: {command}")));
                }
            }
        }
        match refusal {
            Some(failure) => Err(failure),
            None => self.attempt(copies[0].clone(), None).await,
        }
    }

    /// Restores the only database of a copy, once it has its memory. An error before the first write names the command
    /// that tries it again.
    async fn attempt(&mut self, copy: StoredBackup, point: Option<RestorePoint>) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { destination, .. }, .. } = self.run;
        let saved = &copy.manifest.databases[0];
        let fixed = point.as_ref().and_then(RestorePoint::replayed_until_ms).map(PointInTime::At);
        let command = arguments.command([destination, &copy.name, &saved.name], fixed, &arguments.options());
        let stored_bytes = point.as_ref().map_or(saved.bytes, RestorePoint::stored_bytes);
        // Each database would get the whole rate.
        let shares =
            if arguments.rate.is_some() { SHARES } else { shares_for(stored_bytes, self.memory_bytes) };
        let _held = self.shares.acquire_many(shares).await.map_err(Failure::running)?;
        self.run.memory_bytes = self.memory_bytes / u64::from(SHARES) * u64::from(shares);
        self.run.found_damage = false;
        let restored = Box::pin(self.run.attempt(std::slice::from_ref(&copy), point)).await;
        let restored = restored.unwrap_or_else(|pruned| Err(pruned.into()));
        restored.map_err(|failure| failure.with_advice(&format!("to try again, run: {command}")))
    }
}

fn shares_for(stored_bytes: u64, memory_bytes: u64) -> u32 {
    let wanted =
        stored_bytes.saturating_mul(MEMORY_PER_STORED_BYTE).div_ceil(memory_bytes / u64::from(SHARES));
    wanted.clamp(1, SHARES.into()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_database_is_restored_alone() {
        let shares =
            [0, 16 << 20, (16 << 20) + 1, 256 << 20, u64::MAX].map(|bytes| shares_for(bytes, 1 << 30));
        assert_eq!(shares, [1, 1, 2, SHARES, SHARES]);
    }
}

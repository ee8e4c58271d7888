//! The steps of `meridian backup restore`: chooses the copies, keeps pruning away from them, checks, asks and restores.

use std::{collections::BTreeSet, path::Path, time::Duration};

use futures_util::future::LocalBoxFuture;
use meridian_admin::ClusterClient;
use meridian_backup::{
    BackupError, BackupStore, ByteThrottle, KeySource, NodeBytes, PointFinder, PointInTime, Reservations,
    Restore, RestoreOptions, RestorePoint, RestoreTask, SavedCluster, StoredBackup, Wanted, end_restore,
    format_time, restored_earlier, while_protected,
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::AdminRole;
use serde_json::json;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use super::{
    RestoreArguments,
    report::{Origin, RestoreReport},
};
use crate::{
    backup::{cluster::ClusterConnection, export::write_whole, interruptible, source::Source},
    failure::Failure,
    output,
    progress::ProgressDisplay,
};

/// How often a choice is made again because pruning has taken its backup or its segments.
pub(super) const PRUNED_RETRIES: u32 = 2;
pub(super) const PRUNED_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));

/// One run of the command, or its part for one database of a whole cluster.
pub(super) struct RestoreRun<'r> {
    pub(super) arguments: &'r RestoreArguments,
    pub(super) source: &'r Source,
    pub(super) progress: &'r ProgressDisplay,
    pub(super) stop: &'r CancellationToken,
    /// One for all databases of the command.
    pub(super) throttle: &'r ByteThrottle,
    pub(super) report: RestoreReport,
    /// Opened when it is first needed.
    pub(super) connection: &'r OnceCell<ClusterConnection>,
    pub(super) reservations: &'r Reservations,
    /// The last checks have found a file or a segment damaged.
    pub(super) is_damaged: bool,
    /// The command's request in the marks of its databases, once that is known.
    pub(super) request: Option<u64>,
}

/// The data that an attempt restores.
pub(super) struct Choice<'c> {
    /// With a `point`, only its base.
    pub(super) backups: &'c [StoredBackup],
    pub(super) point: Option<RestorePoint>,
    pub(super) finder: &'c PointFinder<'c>,
    pub(super) options: &'c RestoreOptions,
}

/// The outcome of work on protected backups. The outer error says that they were pruned, and nothing has begun.
type Protected = Result<Result<(), Failure>, BackupError>;

/// Runs `work` while pruning keeps away from all of these backups.
fn protected<'p>(
    store: &'p BackupStore,
    backups: &'p [StoredBackup],
    work: LocalBoxFuture<'p, Protected>,
) -> LocalBoxFuture<'p, Protected> {
    backups
        .iter()
        .fold(work, |work, backup| Box::pin(async move { while_protected(store, backup, work).await? }))
}

/// The result of an attempt, or `None` if it is to be repeated with a new choice.
pub(super) async fn unless_pruned(outcome: Protected, retry: &mut Retry) -> Option<Result<(), Failure>> {
    match outcome {
        Ok(result) => Some(result),
        Err(error) if retry.wait().await.is_ok() => {
            output::note(&format!("{error}; choosing again"));
            None
        }
        Err(error) => Some(Err(error.into())),
    }
}

impl<'r> RestoreRun<'r> {
    /// Reports and returns the databases that an earlier run of this command has restored. See [`restored_earlier`].
    pub(super) async fn skip_restored(
        &mut self,
        options: &RestoreOptions,
        names: &[&str],
    ) -> Result<BTreeSet<String>, Failure> {
        if self.arguments.to_file.is_some() {
            return Ok(BTreeSet::new());
        }
        let cluster = &self.connect().await?.cluster;
        self.request = Some(options.request);
        let map = interruptible(self.stop, async { Ok(cluster.admin.map().await?) }).await?;
        let skipped = restored_earlier(&map, options, names);
        let skipped = skipped.into_iter().map(str::to_owned).collect();
        self.report.skipped(&skipped).map(|()| skipped)
    }

    /// Ends the command in the cluster map if all its databases are restored, and prints the rest of the report.
    pub(super) async fn end(self) -> Result<(), Failure> {
        let request = if !self.report.has_failures() { self.request } else { None };
        // With an exit code of 1, a repetition might overwrite the databases if the change was applied after all.
        if let Some((connection, request)) = self.connection.get().zip(request)
            && let Err(error) = end_restore(&connection.cluster, request).await
        {
            output::note(&format!("warning: the next run of this command may skip these databases: {error}"));
        }
        self.report.finish()
    }

    /// Lists the backups anew.
    pub(super) async fn finder(&self) -> Result<PointFinder<'r>, Failure> {
        let store = &self.source.store;
        interruptible(self.stop, async { Ok(PointFinder::new(store, store.list().await?)) }).await
    }

    /// Restores the endpoints, prices and settings of the cluster with this id.
    pub(super) async fn restore_settings(
        &mut self,
        id: &str,
        saved: Option<&SavedCluster>,
    ) -> Result<(), Failure> {
        let Some(saved) = saved else {
            output::note("cluster: not restored: endpoints and prices: the backup does not have them");
            return Ok(());
        };
        let cluster = &self.connect().await?.cluster;
        let restored = interruptible(self.stop, async { Ok(saved.restore(cluster).await?) }).await?;
        self.report.cluster(&restored, cluster.router.map().cluster.to_string() == id)
    }

    /// Restores one database to a point in time, by default the latest.
    pub(super) async fn restore_point(&mut self, name: &str) -> Result<(), Failure> {
        let mut retry = Retry::times(PRUNED_BACKOFF, PRUNED_RETRIES);
        loop {
            let (base, point) = interruptible(self.stop, Box::pin(self.find_point(name))).await?;
            let saved = &base.manifest.databases[0];
            let source_ms = point.as_ref().map_or_else(|| saved.log_time_ms(), RestorePoint::time_ms);
            let options = self.arguments.options(self.source, &base.manifest.cluster, source_ms);
            if !self.skip_restored(&options, &[options.name_of(saved)]).await?.is_empty() {
                return Ok(());
            }
            let finder = &self.finder().await?;
            let outcome = self.attempt(Choice { backups: &[base], point, finder, options: &options }).await;
            if let Some(result) = unless_pruned(outcome, &mut retry).await {
                return result;
            }
        }
    }

    /// Finds the backup and the segments that lead to the command's point in time.
    async fn find_point(&self, database: &str) -> Result<(StoredBackup, Option<RestorePoint>), Failure> {
        let RestoreRun { arguments, source: Source { store, backup, .. }, .. } = *self;
        let point = arguments.point();
        let mut admin = None;
        if point.is_none_or(|point| point == PointInTime::Latest) && arguments.to_file.is_none() {
            let reach = arguments.source.target.run(async |seed| {
                let admin = ClusterClient::from(seed.clone());
                admin.map().await?;
                Ok(admin)
            });
            admin = Some(Box::pin(reach).await?);
        }
        let cluster = arguments.cluster.as_deref();
        let wanted = Wanted { database, point, backup: backup.as_deref(), cluster };
        Ok(wanted.find(store, admin.as_ref()).await?)
    }

    /// Prints the choice, protects it, and restores it.
    pub(super) async fn attempt(&mut self, mut choice: Choice<'_>) -> Protected {
        let RestoreRun { arguments, source: Source { store, .. }, stop, .. } = *self;
        let backups = choice.backups;
        if let Err(failure) = self.announce(backups, choice.point.as_ref()) {
            return Ok(Err(failure));
        }
        if let Some((point, memory)) = choice.point.as_mut().zip(arguments.memory) {
            point.limit_memory(memory.0);
        }
        let work: LocalBoxFuture<'_, Protected> = Box::pin(async {
            if let Some(point) = &choice.point {
                let Some(checked) = stop.run_until_cancelled(point.check_not_pruned(store)).await else {
                    return Ok(Err(BackupError::Interrupted.into()));
                };
                checked?;
            }
            Ok(match &arguments.to_file {
                Some(to) => {
                    interruptible(stop, Box::pin(self.write_file(&backups[0], choice.point, to))).await
                }
                None => Box::pin(self.write_cluster(choice)).await,
            })
        });
        protected(store, backups, work).await
    }

    fn announce(&mut self, backups: &[StoredBackup], point: Option<&RestorePoint>) -> Result<(), Failure> {
        for StoredBackup { name, manifest } in backups {
            let names =
                manifest.databases.iter().map(|saved| saved.name.as_str()).collect::<Vec<_>>().join(" ");
            let rest = match (point.map(|point| format_time(point.time_ms())), self.arguments.before) {
                (Some(time), Some(event)) => format!(" and the archive up to {event} at {time}"),
                (Some(time), None) => format!(" and the archive up to {time}"),
                (None, _) if backups.len() > 1 => {
                    format!(", made by meridian {}, for {names}", manifest.meridian)
                }
                (None, _) => format!(", made by meridian {}", manifest.meridian),
            };
            self.report.say(&match manifest.databases.first().and_then(|saved| saved.creation.as_ref()) {
                Some(_) if point.is_none() => format!("using the creation of {names} at {}", manifest.begun),
                Some(_) => format!("using the creation of {names} at {}{rest}", manifest.begun),
                None => format!("using the backup {name}{rest}"),
            })?;
        }
        Ok(())
    }

    async fn write_file(
        &mut self,
        backup: &StoredBackup,
        mut point: Option<RestorePoint>,
        to: &Path,
    ) -> Result<(), Failure> {
        let saved = &backup.manifest.databases[0];
        let pattern = self.arguments.pattern();
        let mut throttle = self.throttle.clone();
        let origin = Origin { backup: &backup.name, time_ms: point.as_ref().map(RestorePoint::time_ms) };
        let mut source = KeySource {
            store: &self.source.store,
            backup: &backup.name,
            saved,
            point: point.as_mut(),
            pattern: pattern.as_deref(),
            throttle: &mut throttle,
        };
        let keys = write_whole(to, |mut out| async move { source.write_file(&mut out).await }).await?;
        self.progress.clear();
        let line = format!("{}: {keys} keys written to {}", saved.name, to.display());
        self.report.add(
            origin,
            &line,
            json!({ "name": saved.name, "keys": keys, "file": to.to_string_lossy() }),
        )
    }

    /// Checks all databases, and then restores them. A failure after the checks goes into the report.
    async fn write_cluster(&mut self, choice: Choice<'_>) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { store, .. }, progress, stop, reservations, .. } = *self;
        let Choice { backups, mut point, finder, options } = choice;
        let connection = self.connect().await?;
        let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
        let names: Vec<&str> = saved.map(|saved| options.name_of(saved)).collect();
        interruptible(stop, Box::pin(connection.wait_serving(&names, true))).await?;
        let time_ms = point.as_ref().map(RestorePoint::time_ms);
        let mut planned = Vec::new();
        let mut planned_bytes = NodeBytes::new();
        for backup in backups {
            let mut restore = Restore {
                store,
                backup,
                point: point.take(),
                finder,
                cluster: &connection.cluster,
                audit_node: connection.node.clone(),
                throttle: self.throttle.clone(),
                reservations,
            };
            let tasks =
                interruptible(stop, async { Ok(restore.plan(options, &mut planned_bytes).await) }).await?;
            self.is_damaged = tasks.as_ref().is_err_and(BackupError::is_damage);
            planned.push((restore, tasks?));
        }
        progress.clear();
        let emptied = planned.iter().flat_map(|(_, tasks)| tasks).find_map(RestoreTask::empties);
        if let Some(name) = emptied {
            interruptible(stop, confirm_rewind(name, arguments)).await?;
        }
        // A relative time is another one in the next run. So is the latest, which only a database that stays open must keep.
        let keeps_latest =
            options.is_latest && (arguments.missing || arguments.replace) && arguments.databases.len() == 1;
        if let Some(time_ms) = time_ms
            && (keeps_latest || matches!(arguments.at, Some(PointInTime::At(_))))
        {
            self.report.fix_time(time_ms);
        }
        for (restore, tasks) in &mut planned {
            let backup = restore.backup.name.as_str();
            for task in &*tasks {
                if let Some(node) = stop.run_until_cancelled(connection.live_node()).await {
                    restore.audit_node = node;
                }
                let restored = if stop.is_cancelled() {
                    Err(BackupError::Interrupted)
                } else {
                    restore.run(task, stop).await
                };
                progress.clear();
                match restored {
                    Ok(restored) => self.report.restored(Origin { backup, time_ms }, &restored)?,
                    Err(error @ BackupError::PartlyRestored { .. }) => {
                        self.report.unfinished(task.saved_name(), error.into())
                    }
                    Err(error @ (BackupError::Admin(_) | BackupError::Interrupted)) => {
                        self.report.unfinished(
                            task.saved_name(),
                            Failure::running(format!("{}: {error}", task.saved_name())),
                        );
                    }
                    Err(error) => self.report.failed(task.saved_name(), error.into()),
                }
            }
        }
        Ok(())
    }

    pub(super) async fn connect(&self) -> Result<&'r ClusterConnection, Failure> {
        let open = || Box::pin(ClusterConnection::open(&self.arguments.source.target, AdminRole::Admin));
        interruptible(self.stop, self.connection.get_or_try_init(open)).await
    }
}

async fn confirm_rewind(name: &str, arguments: &RestoreArguments) -> Result<(), Failure> {
    let effect = format!(
        "the rewind deletes all keys of {name} in the cluster at {}, and its clients get LOADING until it is restored",
        arguments.source.target.resolve()?.addresses.join(", ")
    );
    arguments.consent.confirm_async(effect).await
}

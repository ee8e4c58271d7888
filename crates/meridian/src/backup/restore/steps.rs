//! The steps of `meridian backup restore`: chooses the copies, keeps pruning away from them, checks, asks and restores.

use std::{path::Path, time::Duration};

use futures_util::future::LocalBoxFuture;
use meridian_admin::ClusterClient;
use meridian_backup::{
    BackupError, BackupStore, ByteThrottle, KeySource, PointInTime, Restore, RestorePoint, RestoreTask,
    StoredBackup, choose_backups, format_time, while_protected,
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
const PRUNED_RETRIES: u32 = 2;
const PRUNED_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));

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
    /// Why the last checks have failed, if that decides how to go on.
    pub(super) obstacle: Option<Obstacle>,
}

/// A reason for which the checks before a restore fail every time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A file or a segment is damaged.
    Damage,
    /// The database has keys.
    Keys,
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
async fn unless_pruned(outcome: Protected, retry: &mut Retry) -> Option<Result<(), Failure>> {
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
    /// Restores databases as their backups have them. All are checked before the first is written.
    pub(super) async fn restore_copies(&mut self) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { store, backup, .. }, stop, .. } = *self;
        let mut retry = Retry::times(PRUNED_BACKOFF, PRUNED_RETRIES);
        loop {
            let chosen =
                choose_backups(store, backup.as_deref(), arguments.cluster.as_deref(), &arguments.databases);
            let backups = interruptible(stop, async { Ok(chosen.await?) }).await?;
            if let Some(result) = unless_pruned(self.attempt(&backups, None).await, &mut retry).await {
                return result;
            }
        }
    }

    /// Restores one database to a point in time.
    pub(super) async fn restore_point(&mut self, name: &str, wanted: PointInTime) -> Result<(), Failure> {
        let mut retry = Retry::times(PRUNED_BACKOFF, PRUNED_RETRIES);
        loop {
            let point = interruptible(self.stop, Box::pin(self.find_point(name, wanted))).await?;
            let outcome = self.attempt(&[point.base().clone()], Some(point)).await;
            if let Some(result) = unless_pruned(outcome, &mut retry).await {
                return result;
            }
        }
    }

    /// Finds the backup and the segments that lead to a point in time.
    async fn find_point(&self, name: &str, wanted: PointInTime) -> Result<RestorePoint, Failure> {
        let RestoreRun { arguments, source: Source { store, backup, .. }, .. } = *self;
        let mut admin = None;
        if wanted == PointInTime::Latest && arguments.to_file.is_none() {
            let reach = arguments.source.target.run(async |seed| {
                let admin = ClusterClient::from(seed.clone());
                admin.map().await?;
                Ok(admin)
            });
            admin = Some(Box::pin(reach).await?);
        }
        let cluster = arguments.cluster.as_deref();
        Ok(RestorePoint::find_settled(store, name, wanted, backup.as_deref(), cluster, admin.as_ref())
            .await?)
    }

    /// Prints the choice, protects it, and restores it. With a `point`, `backups` is only its base.
    pub(super) async fn attempt(
        &mut self,
        backups: &[StoredBackup],
        mut point: Option<RestorePoint>,
    ) -> Protected {
        let RestoreRun { arguments, source: Source { store, .. }, stop, .. } = *self;
        if let Err(failure) = self.announce(backups, point.as_ref()) {
            return Ok(Err(failure));
        }
        if let Some((point, memory)) = point.as_mut().zip(arguments.memory) {
            point.limit_memory(memory.0);
        }
        let work: LocalBoxFuture<'_, Protected> = Box::pin(async {
            if let Some(point) = &point {
                let Some(checked) = stop.run_until_cancelled(point.check_not_pruned(store)).await else {
                    return Ok(Err(BackupError::Interrupted.into()));
                };
                checked?;
            }
            Ok(match &arguments.to_file {
                Some(to) => interruptible(stop, Box::pin(self.write_file(&backups[0], point, to))).await,
                None => Box::pin(self.write_cluster(backups, point)).await,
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
            self.report.say(&format!("using the backup {name}{rest}"))?;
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
        let pattern = self.arguments.options().pattern;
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
    async fn write_cluster(
        &mut self,
        backups: &[StoredBackup],
        mut point: Option<RestorePoint>,
    ) -> Result<(), Failure> {
        let RestoreRun { arguments, source: Source { store, destination, .. }, progress, stop, .. } = *self;
        let options = arguments.options();
        let connection = self.connect().await?;
        let saved = backups.iter().flat_map(|backup| &backup.manifest.databases);
        let names: Vec<&str> = saved.map(|saved| options.name_of(saved)).collect();
        interruptible(stop, Box::pin(connection.wait_serving(&names, true))).await?;
        let time_ms = point.as_ref().map(RestorePoint::time_ms);
        let fixed = match arguments.point() {
            Some(PointInTime::Latest) => {
                point.as_ref().and_then(RestorePoint::replayed_until_ms).map(PointInTime::At)
            }
            fixed => fixed,
        };
        let mut planned = Vec::new();
        for backup in backups {
            let cluster = &connection.cluster;
            let audit_node = connection.node.clone();
            let throttle = self.throttle.clone();
            let mut restore = Restore { store, backup, point: point.take(), cluster, audit_node, throttle };
            let tasks = interruptible(stop, async { Ok(Box::pin(restore.plan(&options)).await) }).await?;
            self.obstacle = match tasks {
                Err(BackupError::NothingRestored(_)) => Some(Obstacle::Damage),
                Err(BackupError::NotEmpty { .. }) => Some(Obstacle::Keys),
                _ => None,
            };
            planned.push((restore, tasks?));
        }
        progress.clear();
        for name in planned.iter().flat_map(|(_, tasks)| tasks).filter_map(RestoreTask::empties) {
            interruptible(stop, confirm_rewind(name, arguments)).await?;
        }
        for (restore, tasks) in &mut planned {
            let backup = restore.backup.name.as_str();
            for task in &*tasks {
                if let Some(node) = stop.run_until_cancelled(connection.live_node()).await {
                    restore.audit_node = node;
                }
                let (error, options, closed) = match stop.is_cancelled() {
                    true => {
                        (format!("{}: interrupted before it began", task.saved_name()), options.clone(), None)
                    }
                    false => match Box::pin(restore.run(task, stop)).await {
                        Ok(restored) => {
                            progress.clear();
                            self.report.restored(Origin { backup, time_ms }, &restored)?;
                            continue;
                        }
                        Err(error @ (BackupError::NotEmpty { .. } | BackupError::Overtaken { .. })) => {
                            self.report.failed(task.saved_name(), error.into());
                            continue;
                        }
                        Err(error @ BackupError::Admin(_)) => {
                            (format!("{}: {error}", task.saved_name()), options.clone(), None)
                        }
                        Err(error) => (error.to_string(), task.options_to_finish(&options), task.uncounted()),
                    },
                };
                let command = arguments.command([destination, backup, task.saved_name()], fixed, &options);
                let open = closed.map(|name| arguments.open_command(name) + " && ").unwrap_or_default();
                self.report.failed(
                    task.saved_name(),
                    Failure::running(format!("{error}. To finish it, run: {open}{command}")),
                );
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
    if arguments.yes {
        return Ok(());
    }
    let address = arguments.source.target.resolve()?.addresses.join(", ");
    output::note(&format!(
        "the rewind deletes all keys of {name} in the cluster at {address}, and its clients get LOADING until it is restored"
    ));
    // On a thread, so that a signal still ends the command.
    tokio::task::spawn_blocking(output::confirm).await.map_err(Failure::running)?
}

//! Attaches the code that makes scheduled backups and writes the archive. The binary supplies it, so that this crate needs no client of S3.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::BoxFuture;
use meridian_admin::ClusterClient;
use meridian_engine::ArchiveSink;
use meridian_proto::admin::{
    BrowseBackupsRequest, BrowseBackupsResponse, ProbeBackupsRequest, ProbeBackupsResponse,
};
use meridian_rt::{Backoff, Retry, net::Pool};
use meridian_topology::{
    BackupChange, BackupJob, BackupOutcome, BackupSchedule, ClusterMap, DatabaseChange, ShardId,
};
use tokio_util::sync::CancellationToken;

use super::Member;
use crate::archiver;

pub(super) const REPORT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// Runs a job that the map assigns. If the job is given up, the token is cancelled and the future dropped.
pub type BackupRunner = Box<
    dyn Fn(Arc<ClusterMap>, BackupJob, CancellationToken) -> BoxFuture<'static, BackupOutcome> + Send + Sync,
>;

/// Serves the call `ProbeBackups`. The error is the message for the administrator.
pub type BackupProbe = Box<
    dyn Fn(ProbeBackupsRequest) -> BoxFuture<'static, Result<ProbeBackupsResponse, String>> + Send + Sync,
>;

/// Serves the call `BrowseBackups` from the given destination. The error is the message for the administrator.
pub type BackupBrowser = Box<
    dyn Fn(String, BrowseBackupsRequest) -> BoxFuture<'static, Result<BrowseBackupsResponse, String>>
        + Send
        + Sync,
>;

/// A node's counters for the archive, since the process started.
#[derive(Clone, Copy, Debug)]
pub struct SpoolUsage {
    /// The current size of the spool.
    pub bytes: u64,
    /// The bytes that the spool has dropped at its limit.
    pub dropped_bytes: u64,
    /// The gaps in the archive that this node has reported.
    pub gaps: u64,
}

impl Member {
    /// Uploads the changes of this node's replicas to `sink` whenever the schedule has an archive, until the member
    /// stops. `interval` is [`ARCHIVE_INTERVAL`](crate::ARCHIVE_INTERVAL) except in tests. Call it once.
    pub fn attach_archive(self: &Arc<Member>, sink: Arc<dyn ArchiveSink>, interval: Duration) {
        self.tasks.spawn("archiver", archiver::run(Arc::clone(self), sink, interval));
    }

    /// The counters for the archive.
    pub fn spool_usage(&self) -> SpoolUsage {
        let spool = &self.local_replicas.spool;
        let gaps = self.archive_gaps.load(Ordering::Relaxed);
        SpoolUsage { bytes: spool.bytes(), dropped_bytes: spool.dropped_bytes(), gaps }
    }

    /// Serves probes with `probe`, and runs this node's jobs with `runner` until the member stops. Only the first call
    /// has an effect.
    pub fn attach_backups(self: &Arc<Member>, probe: BackupProbe, runner: BackupRunner) {
        if self.backup_probe.set(probe).is_ok() {
            self.tasks.spawn("backups", Arc::clone(self).run_backup_jobs(runner));
        }
    }

    /// Serves the lists of backups and flushes with `browser`. Only the first call has an effect.
    pub fn attach_backup_browser(&self, browser: BackupBrowser) {
        self.backup_browser.get_or_init(|| browser);
    }

    /// Runs `watch` while this node leads the meta group, anew for every schedule. To end it, its token is cancelled and
    /// its future dropped. Call it once.
    pub fn attach_destination_watch(
        self: &Arc<Member>,
        watch: impl Fn(BackupSchedule, CancellationToken) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        let id = self.id;
        let watched = move |map: &ClusterMap| {
            let leads = map.shards.get(&ShardId::META).is_some_and(|meta| meta.leader_hint == Some(id));
            if leads { map.backups.schedule.clone() } else { None }
        };
        let mut maps = self.map();
        self.tasks.spawn("destination watch", async move {
            loop {
                let current = watched(&maps.borrow_and_update());
                let stop = CancellationToken::new();
                let _stop_on_drop = stop.clone().drop_guard();
                let run = async {
                    let Some(schedule) = &current else { return std::future::pending().await };
                    let mut retry = Retry::forever(REPORT_BACKOFF);
                    // It ends by itself only after a failure, which it has logged.
                    loop {
                        watch(schedule.clone(), stop.clone()).await;
                        retry.wait().await;
                    }
                };
                let changed = async { maps.wait_for(|map| watched(map) != current).await.is_ok() };
                tokio::select! {
                    is_open = changed => if !is_open { return },
                    () = run => {}
                }
            }
        });
    }

    /// The backup job that `map` assigns to this start of this node.
    fn backup_job(&self, map: &ClusterMap) -> Option<BackupJob> {
        // The map's generation can be later than the member's: `init` records its own time for the first node.
        map.backups.running.filter(|job| job.node == self.id && job.generation >= self.generation)
    }

    async fn run_backup_jobs(self: Arc<Member>, runner: BackupRunner) {
        let mut maps = self.map();
        loop {
            let map = Arc::clone(&maps.borrow_and_update());
            let Some(job) = self.backup_job(&map) else {
                match maps.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            };
            // The job ends when the map no longer has it: its outcome is recorded, or the meta leader has given it up.
            let stop = CancellationToken::new();
            let _stop_on_drop = stop.clone().drop_guard();
            let ended = async { maps.wait_for(|map| self.backup_job(map) != Some(job)).await.is_ok() };
            tokio::select! {
                is_open = ended => if !is_open { return },
                () = async { self.report_backup(runner(map, job, stop).await).await } => {}
            }
        }
    }

    /// Never returns, so that the job is not run again before the map shows its outcome.
    async fn report_backup(&self, mut outcome: BackupOutcome) {
        outcome.shorten();
        let job = outcome.job;
        let admin = ClusterClient::from_map(self.map(), Pool::new(self.dialer.clone()));
        let change = DatabaseChange::Backups(BackupChange::End(outcome));
        let mut retry = Retry::forever(REPORT_BACKOFF);
        while let Err(error) = admin.change_database(change.clone()).await {
            tracing::warn!(job, %error, "the outcome of a backup is not recorded yet");
            retry.wait().await;
        }
        std::future::pending().await
    }
}

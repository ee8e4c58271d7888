//! A node's part in backups: runs the scheduled and the requested jobs that the cluster map assigns to it, serves probes,
//! uploads the archive, and watches the destination.
//!
//! Each job and probe gets its own thread and runtime, and a job its own router, as `meridian backup create` has. Hashing,
//! encryption and a destination that hangs therefore never occupy a thread that serves clients.

mod browse;

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use futures_util::{FutureExt, future::join};
use meridian_admin::{ClusterClient, schedule::PROBE_TIMEOUT};
use meridian_backup::{
    ArchiveWriter, BackupCluster, BackupError, BackupEvent, BackupReporter, BackupStore, run_attempt,
    run_job, watch_destination,
};
use meridian_node::{ARCHIVE_INTERVAL, Member};
use meridian_proto::admin::{ProbeBackupsRequest, ProbeBackupsResponse, ProbeStep};
use meridian_router::{Router, RouterOptions};
use meridian_rt::{
    Backoff, Retry,
    net::{Dialer, Pool},
};
use meridian_security::key_source::load_backup_keys;
use meridian_storage::ScratchTree;
use meridian_topology::{
    AttemptEnd, BackupJob, BackupOutcome, BackupResult, BackupSchedule, ClusterMap, Feature, Job, JobWork,
    NodeId,
};
use tokio::{
    runtime::Builder,
    sync::{oneshot, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Any failure of a job or a probe. Only its text is reported, to the cluster.
type JobError = Box<dyn Error + Send + Sync>;

/// How long the router retries a command across failovers.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a request to S3 is retried in a probe, and in a job. A job that fails is repeated as a whole.
const PROBE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const JOB_RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The archiver repeats an upload itself, and reports the error meanwhile.
const ARCHIVE_RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the meta leader checks whether it has got a backup key, and tries to give that to the schedule.
const KEY_INTERVAL: Duration = Duration::from_secs(1);
const ADOPTION_BACKOFF: Backoff = Backoff::new(KEY_INTERVAL, Duration::from_secs(300));

/// The folder of a data directory for the temporary trees of replays. That for temporary files may be in memory.
const SCRATCH_FOLDER: &str = "scratch";

/// Lets a node with this data directory take part in scheduled backups until it stops.
pub fn attach(member: &Arc<Member>, dialer: Dialer, data: &Path) {
    let scratch = data.join(SCRATCH_FOLDER);
    let left_in = scratch.clone();
    drop(spawn_blocking(move || ScratchTree::sweep(&left_in)));
    let worker =
        Worker { node: member.id, maps: member.map(), dialer, member: Arc::downgrade(member), scratch };
    let watcher = worker.clone();
    member.attach_destination_watch(move |schedule, stop| watcher.clone().watch(schedule, stop).boxed());
    let runner = worker.clone();
    member.attach_jobs(Box::new(move |job, stop| runner.clone().attempt(job, stop).boxed()));
    let archiver = worker.clone();
    let writer = ArchiveWriter::new(move |schedule| {
        let keys = if schedule.key.is_some() { load_backup_keys(&archiver.key_file()) } else { Ok(None) };
        let keys = keys.map_err(|error| BackupError::Invalid(error.to_string()))?;
        let store =
            BackupStore::open(&schedule.destination, ARCHIVE_RETRY_TIMEOUT, BackupReporter::new(|_| ()))?;
        Ok(store.with_keys(keys).expecting(schedule.marker))
    });
    member.attach_archive(Arc::new(writer), ARCHIVE_INTERVAL);
    let prober = worker.clone();
    let probe = move |request| {
        let key_file = prober.key_file();
        on_own_thread(Priority::Lowest, async move || probe(&request, &key_file).await).boxed()
    };
    let run = move |map, job, stop| worker.clone().run(map, job, stop).boxed();
    member.attach_backups(Box::new(probe), Box::new(run));
    member.attach_backup_browser(browse::browser());
}

async fn probe(request: &ProbeBackupsRequest, key_file: &Path) -> Result<ProbeBackupsResponse, JobError> {
    let no_key = || JobError::from("--encrypt needs the setting backup_key_file");
    let keys = request.encrypt.then(|| load_backup_keys(key_file)?.ok_or_else(no_key)).transpose()?;
    // A missing folder is not created for this step: its file system may not be mounted.
    let is_missing = || request.destination.starts_with('/') && !Path::new(&request.destination).exists();
    if request.step() == ProbeStep::FindMarker && is_missing() {
        return Ok(ProbeBackupsResponse { lacks_marker: true, ..ProbeBackupsResponse::default() });
    }
    let store =
        BackupStore::open_or_create(&request.destination, Vec::new(), PROBE_RETRY_TIMEOUT, reporter())?;
    let probed = timeout(PROBE_TIMEOUT, meridian_backup::probe(&store, request)).await;
    let response = probed.map_err(|_| format!("{} does not answer", request.destination))??;
    Ok(ProbeBackupsResponse { key: keys.map(|keys| keys.current().to_string()), ..response })
}

#[derive(Clone)]
struct Worker {
    node: NodeId,
    maps: watch::Receiver<Arc<ClusterMap>>,
    dialer: Dialer,
    member: Weak<Member>,
    scratch: PathBuf,
}

impl Worker {
    /// The file with the backup keys, which is read for every job. Empty if there is none.
    fn key_file(&self) -> PathBuf {
        self.member.upgrade().map(|member| member.settings().backup_key_file()).unwrap_or_default()
    }

    async fn run(self, map: Arc<ClusterMap>, job: BackupJob, stop: CancellationToken) -> BackupOutcome {
        tracing::info!(job = job.number, "making a scheduled backup");
        let worker = self;
        let assigning = Arc::clone(&map);
        let outcome =
            on_own_thread(Priority::Lowest, async move || worker.back_up(&assigning, job, &stop).await).await;
        let failed =
            |error| BackupOutcome { job: job.number, error: Some(error), ..BackupOutcome::default() };
        let mut outcome = outcome.unwrap_or_else(failed);
        log(&map, &outcome);
        // The nodes take turns, and the cause may lie with one of them.
        let errors = outcome.databases.values_mut().filter_map(|result| match result {
            BackupResult::Tested(_) => None,
            BackupResult::CopyFailed(error) | BackupResult::TestFailed(error) => Some(error),
        });
        errors.chain(&mut outcome.error).for_each(|error| *error = format!("node {}: {error}", job.node));
        outcome
    }

    async fn back_up(
        self,
        map: &ClusterMap,
        job: BackupJob,
        stop: &CancellationToken,
    ) -> Result<BackupOutcome, JobError> {
        let schedule = map.backups.schedule.as_ref().ok_or("no backups are scheduled")?;
        let keys = if schedule.key.is_some() { load_backup_keys(&self.key_file())? } else { None };
        // A missing folder is not created: its file system may not be mounted.
        let store = BackupStore::open(&schedule.destination, JOB_RETRY_TIMEOUT, reporter())?;
        let store = store
            .with_keys(keys)
            .expecting(schedule.marker)
            .with_scratch(self.scratch.clone())
            .in_background();
        Ok(Box::pin(run_job(&store, &self.cluster(), map, job, stop)).await)
    }

    fn cluster(self) -> BackupCluster {
        let options =
            RouterOptions { map: self.maps, local: None, dialer: self.dialer, deadline: COMMAND_TIMEOUT };
        let router = Router::new(options);
        BackupCluster { admin: router.admin(), router }
    }

    /// Runs an attempt of a requested job.
    async fn attempt(self, job: Job, stop: CancellationToken) -> AttemptEnd {
        let id = job.id;
        let node = self.node;
        tracing::info!(job = %id, attempt = job.attempts, "running a requested job");
        let work = async move || {
            let store = self.store_of(&job)?;
            Ok(run_attempt(store, &self.cluster(), &job, &stop).await)
        };
        // An operator waits for this job, and on a busy machine the lowest priority gets almost no time.
        let end = match on_own_thread(Priority::Usual, work).await.unwrap_or_else(AttemptEnd::Retry) {
            AttemptEnd::Retry(error) => AttemptEnd::Retry(format!("node {node}: {error}")),
            end => end,
        };
        tracing::info!(job = %id, ?end, "an attempt of a requested job has ended");
        end
    }

    fn store_of(&self, job: &Job) -> Result<BackupStore, JobError> {
        let destination = &job.request.destination;
        let schedule = self.maps.borrow().backups.schedule.clone();
        let schedule =
            schedule.filter(|one| one.destination.trim_end_matches('/') == destination.trim_end_matches('/'));
        // The schedule's folder is not created again: its file system may not be mounted.
        let store = match (&job.request.work, &schedule) {
            (JobWork::Backup { .. }, None) => {
                BackupStore::open_or_create(destination, Vec::new(), JOB_RETRY_TIMEOUT, reporter())?
            }
            _ => BackupStore::open(destination, JOB_RETRY_TIMEOUT, reporter())?,
        };
        let store = store
            .with_scratch(self.scratch.clone())
            .expecting(schedule.as_ref().and_then(|schedule| schedule.marker));
        let JobWork::Backup { encrypt, .. } = job.request.work else {
            return Ok(store.with_keys(load_backup_keys(&self.key_file())?));
        };
        if !encrypt {
            return Ok(store);
        }
        let keys =
            load_backup_keys(&self.key_file())?.ok_or("`encrypt` needs the setting backup_key_file")?;
        Ok(store.with_keys(Some(keys)))
    }

    /// Watches the schedule's destination until `stop` is cancelled.
    async fn watch(self, schedule: BackupSchedule, stop: CancellationToken) {
        let destination = schedule.destination.clone();
        let open = move || {
            let destination = destination.clone();
            let open =
                move || BackupStore::open(&destination, PROBE_RETRY_TIMEOUT, BackupReporter::new(|_| ()));
            async move { spawn_blocking(open).await? }.boxed()
        };
        let watched = on_own_thread(Priority::Lowest, async move || {
            let admin = ClusterClient::from_map(self.maps.clone(), Pool::new(self.dialer.clone()));
            let watch =
                watch_destination(self.node, schedule, self.maps.clone(), admin.clone(), Box::new(open));
            stop.run_until_cancelled(join(watch, Box::pin(self.adopt_key(&admin)))).await;
            Ok(())
        });
        if let Err(error) = watched.await {
            tracing::warn!(error, "the destination of backups is not being watched");
        }
    }

    /// Encrypts a schedule that has not declined it, once this node has a backup key.
    async fn adopt_key(&self, admin: &ClusterClient) {
        let mut retry = Retry::forever(ADOPTION_BACKOFF);
        loop {
            let map = Arc::clone(&self.maps.borrow());
            let awaits_key = map.format.has(Feature::DeclinedEncryption)
                && map.backups.schedule.as_ref().is_some_and(|one| one.key.is_none() && !one.declines_key);
            if awaits_key && !self.key_file().as_os_str().is_empty() {
                let Err(error) = admin.encrypt_schedule(&map).await else { return };
                tracing::warn!(%error, "this node has a backup key, but scheduled backups are not encrypted yet");
                retry.wait().await;
            }
            sleep(KEY_INTERVAL).await;
        }
    }
}

fn log(map: &ClusterMap, BackupOutcome { job, databases, error, .. }: &BackupOutcome) {
    let mut good = 0;
    for (id, result) in databases {
        let database = map.databases.get(id).map_or("", |database| &database.name);
        match result {
            BackupResult::Tested(tested) => {
                good += 1;
                if let Some(error) = &tested.archive_error {
                    tracing::warn!(job, database, error, "the archive has failed its test");
                }
            }
            BackupResult::CopyFailed(error) => {
                tracing::warn!(job, database, error, "a database was not backed up")
            }
            BackupResult::TestFailed(error) => {
                tracing::warn!(job, database, error, "a backup has failed its restore test")
            }
        }
    }
    match error {
        Some(error) => tracing::warn!(job, good, error, "a scheduled backup has failed"),
        None => tracing::info!(job, good, "a scheduled backup has ended"),
    }
}

fn reporter() -> BackupReporter {
    BackupReporter::new(|event| {
        if let BackupEvent::Note(note) = event {
            tracing::info!("backup: {note}");
        }
    })
}

/// The priority of the blocking threads of a job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    Usual,
    Lowest,
}

/// Runs `work` in a new single-threaded runtime. Dropping the future does not cancel it.
async fn on_own_thread<T: Send + 'static>(
    priority: Priority,
    work: impl AsyncFnOnce() -> Result<T, JobError> + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        let runtime = Builder::new_current_thread()
            .thread_name("backup")
            .on_thread_start(move || {
                if priority == Priority::Lowest {
                    lower_priority()
                }
            })
            .enable_all()
            .build();
        let outcome = runtime.map_err(JobError::from).and_then(|runtime| {
            let outcome = runtime.block_on(work());
            runtime.shutdown_background();
            outcome
        });
        // Without a receiver, the job was given up and its outcome is not wanted.
        drop(sender.send(outcome));
    };
    thread::Builder::new()
        .name("backup".to_owned())
        .spawn(run)
        .map_err(|error| format!("no thread: {error}"))?;
    let outcome =
        receiver.await.map_err(|_| "the backup's thread has panicked; see the node's log".to_owned())?;
    // The response of an object store may have several lines.
    outcome.map_err(|error| error.to_string().split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Lets clients go before the blocking threads, which parse and test a backup. The runtime's own thread keeps its priority,
/// because shards pause their writes until it has answered them.
fn lower_priority() {
    // Only on Linux does the call apply to one thread.
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::setpriority_process(None, 19)
    {
        tracing::debug!(%error, "the restore test runs at the usual priority");
    }
}

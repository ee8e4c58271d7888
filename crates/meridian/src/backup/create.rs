//! `meridian backup create`: backs up all or selected databases of a running cluster.

use meridian_backup::{BackupCluster, BackupError, BackupReporter, BackupStore, select_databases};
use meridian_topology::{AdminRole, JobOutcome, JobRequest, JobWork};
use tokio_util::sync::CancellationToken;

use super::{
    KeyArguments, RETRY_TIMEOUT, StoreArguments, cluster::ClusterConnection, interruptible,
    list::manifest_json, secrets, throttle,
};
use crate::{
    cluster::target::ClusterTarget,
    config::ByteSize,
    failure::Failure,
    output::{self, size},
    progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(super) struct BackupCreateArguments {
    #[command(flatten)]
    store: StoreArguments,
    /// Back up only this database. Can be repeated
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Limit the transfer rate to this size per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteSize>,
    /// Fail without --backup-key-file. A backup is encrypted whenever this command or the nodes have a backup key
    #[arg(long)]
    encrypt: bool,
    /// Do not encrypt the backup
    #[arg(long, conflicts_with = "encrypt")]
    no_encrypt: bool,
    #[command(flatten)]
    key: KeyArguments,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    arguments: &BackupCreateArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let StoreArguments { destination, retry_timeout } = &arguments.store;
    let keys = secrets::master_keys(&arguments.key, &arguments.target)?;
    if arguments.encrypt && keys.is_none() {
        return Err(Failure::usage("--encrypt needs --backup-key-file"));
    }
    let has_key = keys.is_some();
    let variables = secrets::variables(destination, &arguments.target)?;
    let store = BackupStore::open_or_create(
        destination,
        variables,
        retry_timeout.unwrap_or(RETRY_TIMEOUT),
        reporter,
    )?
    .with_keys(keys);
    let (connection, databases, encrypt) = interruptible(
        stop,
        Box::pin(async {
            let connection = ClusterConnection::open(&arguments.target, AdminRole::Backup).await?;
            let databases = connection.databases().await?;
            let databases =
                select_databases(databases, &arguments.databases, |listed| &listed.database.name)?;
            let names: Vec<&str> = databases.iter().map(|listed| listed.database.name.as_str()).collect();
            Box::pin(connection.wait_serving(&names, false)).await?;
            let BackupCluster { admin, router } = &connection.cluster;
            let encrypt = if arguments.no_encrypt {
                Some(false)
            } else {
                (has_key || admin.has_backup_key(&router.map()).await?).then_some(true)
            };
            Ok((connection, databases, encrypt))
        }),
    )
    .await?;
    let router = &connection.cluster.router;
    let throttle = throttle(arguments.rate);
    let backup = match meridian_backup::create(&store, router, &databases, encrypt, throttle, stop).await {
        Err(error @ BackupError::LacksKey(_)) if !arguments.encrypt => {
            output::note(&format!("{error}, so a node makes the backup"));
            let advice = "give --backup-key-file, or --no-encrypt for a backup in plain text";
            let name = Box::pin(by_job(arguments, &connection, stop))
                .await
                .map_err(|failure| failure.with_advice(advice))?;
            store.find(Some(&name)).await?
        }
        created => created?,
    };
    progress.clear();
    let name = &backup.name;
    let manifest = &backup.manifest;
    if arguments.json {
        return output::print(&format!("{}\n", manifest_json(name, manifest)));
    }
    let databases = match manifest.databases.len() {
        1 => "1 database".to_owned(),
        count => format!("{count} databases"),
    };
    output::print(&format!("{name}: {databases}, {} keys, {}\n", manifest.keys(), size(manifest.bytes())))
}

/// Has the cluster make an encrypted backup in the schedule's destination, as the API does. Returns its name.
async fn by_job(
    arguments: &BackupCreateArguments,
    connection: &ClusterConnection,
    stop: &CancellationToken,
) -> Result<String, Failure> {
    let BackupCluster { admin, router } = &connection.cluster;
    let unscheduled = || Failure::running("the schedule was removed meanwhile");
    let destination = router.map().backups.schedule.as_ref().ok_or_else(unscheduled)?.destination.clone();
    let work = JobWork::Backup { databases: arguments.databases.clone(), encrypt: true };
    let id = admin
        .request_job(JobRequest { destination, rate: arguments.rate.map_or(0, |rate| rate.0), work })
        .await?
        .id;
    let mut maps = router.map_changes();
    let has_ended = async { drop(maps.wait_for(|map| map.job(id).is_none_or(|job| !job.is_active())).await) };
    if stop.run_until_cancelled(has_ended).await.is_none() {
        admin.cancel_job(id).await?;
        return Err(BackupError::Interrupted.into());
    }
    let job = admin.job(id).await?;
    match (job.end, job.report.backup) {
        (Some((JobOutcome::Done, _)), Some(name)) => Ok(name),
        _ => Err(Failure::running(format!(
            "the job {id}: {}",
            job.error.as_deref().unwrap_or("it was cancelled")
        ))),
    }
}

//! `meridian backup create`: backs up all or selected databases of a running cluster.

use meridian_backup::{BackupReporter, BackupStore, select_databases};
use meridian_topology::AdminRole;
use tokio_util::sync::CancellationToken;

use super::{
    KeyArguments, RETRY_TIMEOUT, StoreArguments, cluster::ClusterConnection, interruptible,
    list::manifest_json, throttle,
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
    /// Encrypt the backup with the first key of --backup-key-file
    #[arg(long)]
    encrypt: bool,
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
    let keys = arguments.key.load()?;
    match (arguments.encrypt, &keys) {
        (true, None) => return Err(Failure::usage("--encrypt needs --backup-key-file")),
        (false, Some(_)) => output::note("warning: without --encrypt, the backup is not encrypted"),
        _ => {}
    }
    let store = BackupStore::open_or_create(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT), reporter)?
        .with_keys(keys);
    let (connection, databases) = interruptible(
        stop,
        Box::pin(async {
            let connection = ClusterConnection::open(&arguments.target, AdminRole::Backup).await?;
            let databases = connection.databases().await?;
            let databases =
                select_databases(databases, &arguments.databases, |listed| &listed.database.name)?;
            let names: Vec<&str> = databases.iter().map(|listed| listed.database.name.as_str()).collect();
            Box::pin(connection.wait_serving(&names, false)).await?;
            Ok((connection, databases))
        }),
    )
    .await?;
    let router = &connection.cluster.router;
    let throttle = throttle(arguments.rate);
    let backup =
        Box::pin(meridian_backup::create(&store, router, &databases, arguments.encrypt, throttle, stop))
            .await?;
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

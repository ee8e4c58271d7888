//! `meridian backup create`.

use meridian_router::RdbStream;
use meridian_topology::{AdminRole, ListedDatabase};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    Place, RETRY_TIMEOUT,
    cluster::{Cluster, chosen},
    manifest::{Manifest, Saved, SavedUser, name_of, now},
    pace::Pace,
    store::{CLEANUP_TIMEOUT, Store, reason},
    unless,
    upload::Upload,
};
use crate::{
    admin::Target,
    config::Size,
    failure::Failure,
    output::{self, size},
    progress::Progress,
};

/// How often a database is copied from its beginning, because a leader was lost.
const TRIES: u32 = 5;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Back up this database only. Can be given several times
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Maximum speed per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &Arguments, stop: &CancellationToken) -> Result<(), Failure> {
    let Place { destination, retry_timeout } = &arguments.place;
    let store = Store::open_or_make(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT))?;
    let (cluster, databases) = unless(stop, async {
        let cluster = Cluster::reach(&arguments.target, AdminRole::Backup).await?;
        let databases = cluster.databases().await?;
        let databases = chosen(databases, &arguments.databases, |listed| &listed.database.name)?;
        let names: Vec<&String> = databases.iter().map(|listed| &listed.database.name).collect();
        Box::pin(cluster.wait_serving(&names, false)).await?;
        Ok((cluster, databases))
    })
    .await?;
    let mut manifest = Manifest::begin(cluster.id.clone());
    let backup = name_of(&manifest.begun);
    unless(stop, store.begin(&backup)).await?;
    let mut copying =
        Copying { store: &store, cluster: &cluster, backup: &backup, pace: Pace::new(arguments.rate), stop };
    let made = async {
        let count = databases.len();
        for (at, listed) in databases.iter().enumerate() {
            let place = format!("{} ({} of {count})", listed.database.name, at + 1);
            manifest.databases.push(copying.database(listed, &place).await?);
        }
        manifest.ended = now();
        unless(stop, store.complete(&backup, &manifest)).await
    };
    if let Err(failure) = made.await {
        return Err(match store.remove(&backup).await {
            Ok(()) => failure,
            Err(left) => failure.with_advice(&format!("what was written could not be removed: {left}")),
        });
    }
    if arguments.json {
        return output::print(&format!("{}\n", manifest.shown(&backup)));
    }
    let (keys, bytes) = manifest.total();
    let databases = match manifest.databases.len() {
        1 => "1 database".to_owned(),
        count => format!("{count} databases"),
    };
    output::print(&format!("{backup}: {databases}, {keys} keys, {}\n", size(bytes)))
}

/// What is the same for all databases of a backup.
struct Copying<'c> {
    store: &'c Store,
    cluster: &'c Cluster,
    backup: &'c str,
    pace: Pace,
    stop: &'c CancellationToken,
}

/// Why there is no copy.
enum Trouble {
    /// A shard has lost its leader meanwhile.
    Again(String),
    Failed(Failure),
}

impl Copying<'_> {
    /// Copies a database into a file.
    async fn database(&mut self, listed: &ListedDatabase, place: &str) -> Result<Saved, Failure> {
        let progress = Progress::new();
        let mut tries = 1;
        loop {
            match self.attempt(listed, place).await {
                Ok(saved) => return Ok(saved),
                Err(Trouble::Again(why)) if tries < TRIES => {
                    progress.note(&format!("{place}: {why}; it is copied again"));
                    tries += 1;
                }
                Err(Trouble::Again(why)) => return Err(Failure::running(format!("{place}: {why}"))),
                Err(Trouble::Failed(failure)) => return Err(failure),
            }
        }
    }

    async fn attempt(&mut self, listed: &ListedDatabase, place: &str) -> Result<Saved, Trouble> {
        let name = &listed.database.name;
        let file = format!("{name}.rdb");
        let failed = |error| Trouble::Failed(self.store.failed(&format!("{}/{file}", self.backup), &error));
        // The snapshot is smaller than what it needs in memory.
        let mut upload = self.store.create(self.backup, &file, listed.memory_bytes);
        let (router, pace, mut progress) = (&self.cluster.router, &mut self.pace, Progress::new());
        let again = |error: meridian_router::DatabaseExportError| Trouble::Again(error.to_string());
        let copied = self.stop.run_until_cancelled(async {
            let mut snapshot = RdbStream::begin(router, listed.id).await.map_err(again)?;
            let taken = now();
            while let Some(piece) = snapshot.next().await.map_err(again)? {
                pace.wait(piece.len()).await;
                upload.write(piece).await.map_err(failed)?;
                let (keys, bytes) = (snapshot.keys, upload.bytes);
                progress.show(|| {
                    let part = 100 * keys.min(listed.keys) / listed.keys.max(1);
                    format!("{place}: {part} %, {}", size(bytes))
                });
            }
            let keys = snapshot.keys;
            // The shards need not keep overwritten values while the last parts are sent.
            drop(snapshot);
            Ok((taken, keys, upload.finish().await.map_err(failed)?))
        });
        let copied = copied.await.unwrap_or_else(|| Err(Trouble::Failed(Failure::running("interrupted"))));
        let (taken, keys, sha256) = match copied {
            Ok(copied) => copied,
            Err(trouble) => {
                abort(upload, &file).await;
                return Err(trouble);
            }
        };
        let bytes = upload.bytes;
        let mut settings = meridian_http::shown(listed);
        if let Some(settings) = settings.as_object_mut() {
            settings.remove("usage");
        }
        let users = SavedUser::of(&listed.database);
        Ok(Saved { name: name.clone(), taken, file, keys, bytes, sha256, settings, users })
    }
}

/// Aborts an upload. A failure to do so is only noted: the error that led here is the one to report.
async fn abort(upload: Upload, file: &str) {
    let why = match timeout(CLEANUP_TIMEOUT, upload.abort()).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => reason(&error),
        Err(_) => "timed out".to_owned(),
    };
    output::note(&format!(
        "the upload of {file} could not be aborted, and its parts may take storage: {why}"
    ));
}

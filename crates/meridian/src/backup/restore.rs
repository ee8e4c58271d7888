//! `meridian backup restore`: restores the databases of a backup, or one database to a point in time, into a running
//! cluster or a file.

use std::{
    ffi::OsString,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    time::Duration,
};

use meridian_admin::ClusterClient;
use meridian_backup::{
    BackupReporter, BackupStore, EventId, ExistingKeys, KeySource, PointInTime, Restore, RestoreCounts,
    RestoreOptions, RestorePoint, RestoredDatabase, RestoredUsers, StoredBackup, format_time, parse_time,
    select_databases, while_protected,
};
use meridian_command::quotes::printable;
use meridian_rt::{Backoff, Retry};
use meridian_topology::AdminRole;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{
    KeyArguments, StoreArguments,
    cluster::ClusterConnection,
    export::{check_output, write_whole},
    interruptible, throttle,
};
use crate::{
    cluster::target::ClusterTarget, config::ByteSize, failure::Failure, output, progress::ProgressDisplay,
};

/// How long `--at latest` waits for the last changes of a dropped database, and how often it looks for them.
const DROP_TIMEOUT: Duration = Duration::from_secs(60);
const DROP_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("point").args(["at", "before"]).requires("databases"))]
#[command(group = clap::ArgGroup::new("action").args(["replace", "missing", "rewind", "to_file"]))]
pub(super) struct RestoreArguments {
    #[command(flatten)]
    store: StoreArguments,
    /// Name of the backup, as shown by `meridian backup list` [default: the latest finished backup; with --at or
    /// --before, the latest one before that point]
    backup: Option<String>,
    /// Restore only this database. Can be repeated
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Restore the database as it was at this time, such as 2026-12-25T09:00:00Z, or at the `latest` archived time
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<PointInTime>,
    /// Restore the database as it was just before this event of `meridian backup events`
    #[arg(long, value_name = "EVENT")]
    before: Option<EventId>,
    /// Restore only the keys that match this pattern of SCAN, and no functions
    #[arg(long = "match", value_name = "PATTERN", conflicts_with = "rewind")]
    pattern: Option<OsString>,
    /// Write the database selected by --db to an RDB file. Needs no cluster
    #[arg(long, value_name = "FILE", value_parser = crate::config::path, requires = "databases")]
    #[arg(conflicts_with_all = ["renamed", "users", "unchecked"])]
    to_file: Option<PathBuf>,
    /// Restore the database selected by --db under a different name
    #[arg(long = "as", value_name = "NAME", requires = "databases")]
    renamed: Option<String>,
    /// Allow restoring into non-empty databases. Keys in the backup overwrite existing keys of the same name; other
    /// keys are kept
    #[arg(long)]
    replace: bool,
    /// Add only the keys that do not exist now, while clients keep using the database
    #[arg(long)]
    missing: bool,
    /// Delete all keys and functions of the database selected by --db, and restore it. It answers LOADING until this
    /// command has succeeded
    #[arg(long, requires = "databases", conflicts_with = "unchecked")]
    rewind: bool,
    /// Also restore the backup's users into an existing database. Tokens revoked since the backup become valid again
    #[arg(long, conflicts_with = "renamed")]
    users: bool,
    /// Start writing without verifying the backup first, which halves the time. A damaged file is then partially
    /// restored
    #[arg(long)]
    unchecked: bool,
    /// Limit the transfer rate to this size per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteSize>,
    /// Memory for the keys of a point in time. A larger database is replayed in several passes [default: 1GB]
    #[arg(long, value_name = "SIZE", requires = "point", value_parser = memory)]
    memory: Option<ByteSize>,
    #[command(flatten)]
    key: KeyArguments,
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl RestoreArguments {
    fn point(&self) -> Option<PointInTime> {
        self.at.or(self.before.map(PointInTime::Before))
    }

    fn options(&self) -> RestoreOptions {
        let existing = match self {
            RestoreArguments { replace: true, .. } => ExistingKeys::Replace,
            RestoreArguments { missing: true, .. } => ExistingKeys::Keep,
            RestoreArguments { rewind: true, .. } => ExistingKeys::Rewind,
            _ => ExistingKeys::Refuse,
        };
        let pattern = self.pattern.as_ref().map(|pattern| pattern.as_bytes().to_vec());
        RestoreOptions {
            rename_to: self.renamed.clone(),
            existing,
            pattern,
            users: self.users,
            unchecked: self.unchecked,
        }
    }

    /// Prints a line that is not part of the JSON.
    fn say(&self, line: &str) -> Result<(), Failure> {
        if self.json {
            output::note(line);
            return Ok(());
        }
        output::print(&(printable(line.as_bytes()) + "\n"))
    }
}

fn point_in_time(text: &str) -> Result<PointInTime, String> {
    match text {
        "latest" => Ok(PointInTime::Latest),
        text => parse_time(text).map(PointInTime::At).map_err(|error| error.to_string()),
    }
}

fn memory(text: &str) -> Result<ByteSize, String> {
    Some(text.parse::<ByteSize>()?)
        .filter(|size| size.0 >= 1 << 20)
        .ok_or_else(|| "the minimum is 1MB".to_owned())
}

pub(super) async fn run(
    arguments: &RestoreArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let for_one = [
        ("--as", arguments.renamed.is_some()),
        ("--at", arguments.at.is_some()),
        ("--before", arguments.before.is_some()),
        ("--to-file", arguments.to_file.is_some()),
        ("--rewind", arguments.rewind),
    ];
    if let Some((flag, _)) = for_one.iter().find(|(_, is_set)| *is_set && arguments.databases.len() != 1) {
        return Err(Failure::usage(format!("{flag} takes one database: name it with --db")));
    }
    // Repeating an interrupted rewind would restore the database as that rewind has left it.
    if arguments.rewind && arguments.at == Some(PointInTime::Latest) {
        return Err(Failure::usage("--rewind needs a fixed point: give --at a time, or use --before"));
    }
    arguments.to_file.iter().try_for_each(|to| check_output("--to-file", to))?;
    let store = arguments.store.open(&arguments.key, reporter)?;
    let (backup, point) = match arguments.point() {
        Some(wanted) => {
            let point = interruptible(stop, Box::pin(find_point(arguments, &store, wanted))).await?;
            (point.base().clone(), Some(point))
        }
        None => (interruptible(stop, find(arguments, &store)).await?, None),
    };
    let work = Box::pin(async {
        if let Some(point) = &point {
            interruptible(stop, async { Ok(point.check_not_pruned(&store).await?) }).await?;
        }
        match &arguments.to_file {
            Some(to) => {
                interruptible(stop, Box::pin(write_file(arguments, &store, &backup, point, to, progress)))
                    .await
            }
            None => Box::pin(restore(arguments, &store, &backup, point, progress, stop)).await,
        }
    });
    while_protected(&store, &backup, work).await?
}

async fn write_file(
    arguments: &RestoreArguments,
    store: &BackupStore,
    backup: &StoredBackup,
    mut point: Option<RestorePoint>,
    to: &Path,
    progress: &ProgressDisplay,
) -> Result<(), Failure> {
    let saved = &backup.manifest.databases[0];
    let pattern = arguments.options().pattern;
    let mut throttle = throttle(arguments.rate);
    let mut summary = summary_json(backup, point.as_ref());
    let mut source = KeySource {
        store,
        backup: &backup.name,
        saved,
        point: point.as_mut(),
        pattern: pattern.as_deref(),
        throttle: &mut throttle,
    };
    let keys = write_whole(to, |mut out| async move { source.write_file(&mut out).await }).await?;
    progress.clear();
    if arguments.json {
        summary["databases"] = json!([{ "name": saved.name, "keys": keys, "file": to.to_string_lossy() }]);
        return output::print(&format!("{summary}\n"));
    }
    arguments.say(&format!("{}: {keys} keys written to {}", saved.name, to.display()))
}

async fn restore(
    arguments: &RestoreArguments,
    store: &BackupStore,
    backup: &StoredBackup,
    point: Option<RestorePoint>,
    progress: &ProgressDisplay,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let options = arguments.options();
    let mut summary = summary_json(backup, point.as_ref());
    let connection = interruptible(stop, async {
        let connection = ClusterConnection::open(&arguments.target, AdminRole::Admin).await?;
        let names: Vec<&str> = backup.manifest.databases.iter().map(|saved| options.name_of(saved)).collect();
        Box::pin(connection.wait_serving(&names, true)).await?;
        Ok(connection)
    })
    .await?;
    let mut restore = Restore {
        store,
        backup,
        point,
        cluster: &connection.cluster,
        audit_node: &connection.node,
        throttle: throttle(arguments.rate),
    };
    let tasks = interruptible(stop, async { Ok(Box::pin(restore.plan(&options)).await?) }).await?;
    let mut databases = Vec::new();
    for task in &tasks {
        let restored = Box::pin(restore.run(task, stop)).await?;
        progress.clear();
        if !arguments.json {
            output::print(&text(&restored))?;
        }
        databases.push(restored_json(&restored));
    }
    if arguments.json {
        summary["databases"] = databases.into();
        return output::print(&format!("{summary}\n"));
    }
    Ok(())
}

/// Finds the backup and the segments that lead to a point in time, and prints them.
async fn find_point(
    arguments: &RestoreArguments,
    store: &BackupStore,
    wanted: PointInTime,
) -> Result<RestorePoint, Failure> {
    let name = &arguments.databases[0];
    let mut retry = Retry::within(DROP_POLL_BACKOFF, DROP_TIMEOUT);
    let mut point = loop {
        // The map is read first: a dropped database leaves it only once the archive has its last changes.
        let mut map = None;
        if wanted == PointInTime::Latest && arguments.to_file.is_none() {
            let read = arguments.target.run(async |seed| Ok(ClusterClient::from(seed.clone()).map().await?));
            map = Some(Box::pin(read).await?);
        }
        let point = RestorePoint::find(store, name, wanted, arguments.backup.as_deref()).await?;
        if !map.is_some_and(|map| point.awaits_drop(&map)) {
            break point;
        }
        if retry.next_poll().await.is_err() {
            return Err(Failure::running(format!(
                "the last changes of the dropped database are not archived yet: see `meridian backup status`, or do \
                 without them with --at {}",
                format_time(point.time_ms())
            )));
        }
    };
    if let Some(memory) = arguments.memory {
        point.limit_memory(memory.0);
    }
    let base = &point.base().name;
    let time = format_time(point.time_ms());
    let end = match wanted {
        PointInTime::Before(event) => format!("{event} at {time}"),
        PointInTime::At(_) | PointInTime::Latest => time,
    };
    arguments.say(&format!("using the backup {base} and the archive up to {end}"))?;
    Ok(point)
}

/// Finds the backup, prints its name, and narrows its manifest to the databases selected by `--db`.
async fn find(arguments: &RestoreArguments, store: &BackupStore) -> Result<StoredBackup, Failure> {
    let found = store.find(arguments.backup.as_deref()).await?;
    found.check_has(&arguments.databases)?;
    let StoredBackup { name, mut manifest } = found;
    arguments.say(&format!("using the backup {name}, made by meridian {}", manifest.meridian))?;
    manifest.databases = select_databases(manifest.databases, &arguments.databases, |saved| &saved.name)?;
    for saved in
        manifest.databases.iter().filter(|saved| manifest.scheduled_ms.is_some() && saved.test_ms.is_none())
    {
        output::note(&format!("warning: this copy of {} has not passed its restore test", saved.name));
    }
    Ok(StoredBackup { name, manifest })
}

fn text(restored: &RestoredDatabase) -> String {
    let RestoreCounts { keys, expired, kept, libraries } = restored.counts;
    let RestoredUsers { added, left_out, unchanged, withheld } = &restored.users;
    let created = if restored.created { "created, " } else { "" };
    let mut text = format!("{}: {created}{keys} keys", restored.name);
    let counts = [
        (libraries, "function libraries"),
        (added.len() as u64, "users"),
        (kept, "existing keys were kept"),
        (expired, "keys had expired"),
    ];
    for (count, label) in counts.into_iter().filter(|(count, _)| *count > 0) {
        text += &format!(", {count} {label}");
    }
    let others: Vec<&str> =
        left_out.iter().filter(|name| !unchanged.contains(name)).map(String::as_str).collect();
    if !others.is_empty() {
        text +=
            &format!("; different users with these names already exist and were kept: {}", others.join(" "));
    }
    if !added.is_empty() {
        text += &format!("; users added: {}", added.join(" "));
    }
    if !withheld.is_empty() {
        text += &format!(
            "; users not added, as they may have been revoked (--users adds them, except with --as): {}",
            withheld.join(" ")
        );
    }
    printable(text.as_bytes()) + "\n"
}

fn summary_json(backup: &StoredBackup, point: Option<&RestorePoint>) -> Value {
    let mut summary = json!({ "backup": backup.name });
    if let Some(point) = point {
        summary["time"] = format_time(point.time_ms()).into();
    }
    summary
}

fn restored_json(restored: &RestoredDatabase) -> Value {
    let RestoredDatabase { name, created, counts, users } = restored;
    json!({
        "name": name,
        "created": created,
        "keys": counts.keys,
        "expired": counts.expired,
        "kept": counts.kept,
        "libraries": counts.libraries,
        "users": users.added,
        "users_left_out": users.left_out,
        "users_unchanged": users.unchanged,
        "users_withheld": users.withheld,
    })
}

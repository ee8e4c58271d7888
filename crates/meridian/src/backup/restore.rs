//! `meridian backup restore`: restores all or selected databases of a backup into a running cluster.

use meridian_backup::{
    BackupReporter, BackupStore, Restore, RestoreCounts, RestoreOptions, RestoredDatabase, RestoredUsers,
    StoredBackup, select_databases,
};
use meridian_command::quotes::printable;
use meridian_topology::AdminRole;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{RETRY_TIMEOUT, StoreArguments, cluster::ClusterConnection, interruptible, throttle};
use crate::{
    cluster::target::ClusterTarget, config::ByteSize, failure::Failure, output, progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(super) struct RestoreArguments {
    #[command(flatten)]
    store: StoreArguments,
    /// Name of the backup, as shown by `meridian backup list` [default: the latest finished backup]
    backup: Option<String>,
    /// Restore only this database. Can be repeated
    #[arg(long = "db", value_name = "NAME")]
    databases: Vec<String>,
    /// Restore the database selected by --db under a different name
    #[arg(long = "as", value_name = "NAME", requires = "databases")]
    renamed: Option<String>,
    /// Allow restoring into non-empty databases. Keys in the backup overwrite existing keys of the same name; other
    /// keys are kept
    #[arg(long)]
    replace: bool,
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
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    arguments: &RestoreArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    if arguments.renamed.is_some() && arguments.databases.len() != 1 {
        return Err(Failure::usage("--as takes one database: name it with --db"));
    }
    let StoreArguments { destination, retry_timeout } = &arguments.store;
    let store = BackupStore::open(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT), reporter)?;
    let RestoreArguments { replace, users, unchecked, .. } = *arguments;
    let options = RestoreOptions { rename_to: arguments.renamed.clone(), replace, users, unchecked };
    let backup = interruptible(stop, find(arguments, &store)).await?;
    let connection = interruptible(stop, async {
        let connection = ClusterConnection::open(&arguments.target, AdminRole::Admin).await?;
        let names: Vec<&str> = backup.manifest.databases.iter().map(|saved| options.name_of(saved)).collect();
        Box::pin(connection.wait_serving(&names, true)).await?;
        Ok(connection)
    })
    .await?;
    let mut restore = Restore {
        store: &store,
        backup: &backup,
        cluster: &connection.cluster,
        audit_node: &connection.node,
        throttle: throttle(arguments.rate),
    };
    let tasks = interruptible(stop, async { Ok(Box::pin(restore.plan(&options)).await?) }).await?;
    let mut databases = Vec::new();
    for task in &tasks {
        let restored = restore.run(task, stop).await?;
        progress.clear();
        if !arguments.json {
            output::print(&text(&restored))?;
        }
        databases.push(restored_json(&restored));
    }
    if arguments.json {
        return output::print(&format!("{}\n", json!({ "backup": backup.name, "databases": databases })));
    }
    Ok(())
}

/// Finds the backup, prints its name, and narrows its manifest to the databases selected by `--db`.
async fn find(arguments: &RestoreArguments, store: &BackupStore) -> Result<StoredBackup, Failure> {
    let StoredBackup { name, mut manifest } = store.find(arguments.backup.as_deref()).await?;
    let line = format!("using the backup {name}, made by meridian {}", manifest.meridian);
    match arguments.json {
        true => output::note(&line),
        false => output::print(&(printable(line.as_bytes()) + "\n"))?,
    }
    manifest.databases = select_databases(manifest.databases, &arguments.databases, |saved| &saved.name)?;
    Ok(StoredBackup { name, manifest })
}

fn text(restored: &RestoredDatabase) -> String {
    let RestoreCounts { keys, expired, libraries } = restored.counts;
    let RestoredUsers { added, left_out, unchanged, withheld } = &restored.users;
    let created = if restored.created { "created, " } else { "" };
    let mut text = format!("{}: {created}{keys} keys", restored.name);
    let counts =
        [(libraries, "function libraries"), (added.len() as u64, "users"), (expired, "keys had expired")];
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

fn restored_json(restored: &RestoredDatabase) -> Value {
    let RestoredDatabase { name, created, counts, users } = restored;
    json!({
        "name": name,
        "created": created,
        "keys": counts.keys,
        "expired": counts.expired,
        "libraries": counts.libraries,
        "users": users.added,
        "users_left_out": users.left_out,
        "users_unchanged": users.unchanged,
        "users_withheld": users.withheld,
    })
}

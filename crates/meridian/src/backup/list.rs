//! `meridian backup list`: prints the backups at a location and their state.

use std::time::Duration;

use meridian_backup::{BackupReporter, BackupState, BackupStore, ListedBackup, Manifest, SavedDatabase};
use serde_json::{Value, json};

use super::source::SourceArguments;
use crate::{
    failure::Failure,
    output::{self, size},
};

/// The default of `--retry-timeout`. It is short because a user is waiting for the list and a failure loses no work.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub(super) struct BackupListArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &BackupListArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let destination = &arguments.source.destination().await?;
    let retry_timeout = arguments.source.retry_timeout;
    let listed = BackupStore::open_with(
        destination,
        super::secrets::variables(destination, &arguments.source.target)?,
        retry_timeout.unwrap_or(RETRY_TIMEOUT),
        reporter,
    )?
    .list()
    .await?;
    if arguments.json {
        return output::print(&format!("{}\n", listed.iter().map(listed_json).collect::<Value>()));
    }
    if listed.is_empty() {
        return output::print("no backups\n");
    }
    let mut table = output::table(["BACKUP", "STATE", "KEYS", "SIZE", "DATABASES"]);
    for ListedBackup { name, state } in listed {
        let unknown = || "-".to_owned();
        let row = match state {
            BackupState::Complete(manifest) => {
                let keys = manifest.keys();
                let bytes = manifest.bytes();
                let names: Vec<&str> = manifest.databases.iter().map(|saved| saved.name.as_str()).collect();
                let mut names = names.join(" ");
                if !manifest.missing.is_empty() && !manifest.extra {
                    names += &format!("; missing: {}", manifest.missing.join(" "));
                }
                let diverged = manifest.databases.iter().filter(|saved| saved.diverged);
                let diverged: Vec<&str> = diverged.map(|saved| saved.name.as_str()).collect();
                if !diverged.is_empty() {
                    names += &format!("; diverged: {}", diverged.join(" "));
                }
                [manifest.state_name().to_owned(), keys.to_string(), size(bytes), names]
            }
            BackupState::Damaged(_, reason) => {
                ["damaged".to_owned(), unknown(), unknown(), reason.to_string()]
            }
            BackupState::Unreadable(reason) => ["unreadable".to_owned(), unknown(), unknown(), reason],
            BackupState::Incomplete => ["incomplete".to_owned(), unknown(), unknown(), unknown()],
        };
        table.push_record([name].into_iter().chain(row));
    }
    output::print(&output::columns(table))
}

fn listed_json(listed: &ListedBackup) -> Value {
    match &listed.state {
        BackupState::Complete(manifest) => manifest_json(&listed.name, manifest),
        BackupState::Damaged(manifest, reason) => {
            let mut object = manifest_json(&listed.name, manifest);
            object["state"] = json!("damaged");
            object["error"] = json!(reason.to_string());
            object
        }
        BackupState::Unreadable(reason) => {
            json!({ "backup": listed.name, "state": "unreadable", "error": reason })
        }
        BackupState::Incomplete => json!({ "backup": listed.name, "state": "incomplete" }),
    }
}

/// Renders a complete backup as JSON. Omits settings, and omits users because they include password hashes.
pub(super) fn manifest_json(backup: &str, manifest: &Manifest) -> Value {
    let databases = manifest.databases.iter().map(|saved| {
        let SavedDatabase { name, taken, keys, bytes, sha256, encryption, test_ms, .. } = saved;
        json!({
            "name": name, "taken": taken, "keys": keys, "bytes": bytes, "sha256": sha256,
            "encrypted": encryption.is_some(), "test_ms": test_ms, "diverged": saved.diverged,
        })
    });
    json!({
        "backup": backup,
        "state": manifest.state_name(),
        "scheduled": manifest.scheduled_ms.is_some(),
        "missing": manifest.missing,
        "begun": manifest.begun,
        "ended": manifest.ended,
        "cluster": manifest.cluster,
        "meridian": manifest.meridian,
        "keys": manifest.keys(),
        "bytes": manifest.bytes(),
        "databases": databases.collect::<Vec<Value>>(),
    })
}

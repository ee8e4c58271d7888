//! `meridian backup verify`: reads every byte of a backup and reports damaged databases.

use meridian_backup::{BackupReporter, Manifest, SavedDatabase, StoredBackup};
use serde_json::{Value, json};

use super::{
    KeyArguments,
    source::{Source, SourceArguments},
    throttle,
};
use crate::{
    config::ByteSize,
    failure::Failure,
    output::{self, size},
    progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(super) struct VerifyArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Name of the backup, as shown by `meridian backup list` [default: the latest finished backup]
    backup: Option<String>,
    /// Limit the transfer rate to this size per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteSize>,
    #[command(flatten)]
    key: KeyArguments,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    arguments: &VerifyArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
) -> Result<(), Failure> {
    let Source { store, backup, .. } =
        arguments.source.open(arguments.backup.as_deref(), &arguments.key, reporter).await?;
    let stored = store.find(backup.as_deref()).await?;
    let damage = meridian_backup::verify(&store, &stored, &mut throttle(arguments.rate)).await?;
    progress.clear();
    let has_all = stored.check_has(&[]);
    let StoredBackup { name: backup, manifest } = stored;
    let damaged = damage.iter().filter(|why| why.is_some()).count();
    let rows = manifest.databases.iter().zip(&damage);
    if arguments.json {
        let rows = rows.map(|(SavedDatabase { name, keys, bytes, .. }, why)| {
            json!({ "name": name, "keys": keys, "bytes": bytes, "error": why })
        });
        let databases: Vec<Value> = rows.collect();
        let object =
            json!({ "backup": backup, "whole": damaged == 0 && has_all.is_ok(), "databases": databases });
        output::print(&format!("{object}\n"))?;
    } else {
        output::print(&text(&backup, &manifest, &damage))?;
    }
    match damaged {
        0 => Ok(has_all?),
        _ => Err(Failure::running(format!("the backup {backup} is damaged"))),
    }
}

fn text(backup: &str, manifest: &Manifest, damage: &[Option<String>]) -> String {
    let mut table = output::table(["DATABASE", "KEYS", "SIZE", "STATE"]);
    for (SavedDatabase { name, keys, bytes, .. }, why) in manifest.databases.iter().zip(damage) {
        let state = why.as_ref().map_or_else(|| "ok".to_owned(), |why| format!("damaged: {why}"));
        table.push_record([name.clone(), keys.to_string(), size(*bytes), state]);
    }
    format!("{backup}, made by meridian {}\n\n{}", manifest.meridian, output::columns(table))
}

//! `meridian backup verify`: reads every byte of a backup and reports damaged databases.

use meridian_backup::{BackupReporter, BackupStore, Manifest, SavedDatabase, StoredBackup};
use serde_json::{Value, json};
use tabled::builder::Builder;

use super::{RETRY_TIMEOUT, StoreArguments, throttle};
use crate::{
    config::ByteSize,
    failure::Failure,
    output::{self, size},
    progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(super) struct VerifyArguments {
    #[command(flatten)]
    store: StoreArguments,
    /// Name of the backup, as shown by `meridian backup list` [default: the latest finished backup]
    backup: Option<String>,
    /// Limit the transfer rate to this size per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<ByteSize>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(
    arguments: &VerifyArguments,
    reporter: BackupReporter,
    progress: &ProgressDisplay,
) -> Result<(), Failure> {
    let StoreArguments { destination, retry_timeout } = &arguments.store;
    let store = BackupStore::open(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT), reporter)?;
    let stored = store.find(arguments.backup.as_deref()).await?;
    let damage = meridian_backup::verify(&store, &stored, &mut throttle(arguments.rate)).await?;
    progress.clear();
    let StoredBackup { name: backup, manifest } = stored;
    let damaged = damage.iter().filter(|why| why.is_some()).count();
    let rows = manifest.databases.iter().zip(&damage);
    if arguments.json {
        let rows = rows.map(|(SavedDatabase { name, keys, bytes, .. }, why)| {
            json!({ "name": name, "keys": keys, "bytes": bytes, "error": why })
        });
        let databases: Vec<Value> = rows.collect();
        let object = json!({ "backup": backup, "whole": damaged == 0, "databases": databases });
        output::print(&format!("{object}\n"))?;
    } else {
        output::print(&text(&backup, &manifest, &damage))?;
    }
    match damaged {
        0 => Ok(()),
        _ => Err(Failure::running(format!("the backup {backup} is damaged"))),
    }
}

fn text(backup: &str, manifest: &Manifest, damage: &[Option<String>]) -> String {
    let mut table = Builder::default();
    table.push_record(["DATABASE", "KEYS", "SIZE", "STATE"]);
    for (SavedDatabase { name, keys, bytes, .. }, why) in manifest.databases.iter().zip(damage) {
        let state = why.as_ref().map_or_else(|| "ok".to_owned(), |why| format!("damaged: {why}"));
        table.push_record([name.clone(), keys.to_string(), size(*bytes), state]);
    }
    format!("{backup}, made by meridian {}\n\n{}", manifest.meridian, output::columns(table))
}

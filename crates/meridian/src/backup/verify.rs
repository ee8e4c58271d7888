//! `meridian backup verify`: reads every byte of a backup.

use serde_json::{Value, json};
use tabled::builder::Builder;

use super::{
    Place, RETRY_TIMEOUT,
    manifest::{Manifest, Saved},
    pace::Pace,
    read::{Trouble, read},
    store::Store,
};
use crate::{
    config::Size,
    failure::Failure,
    output::{self, size},
    progress::Progress,
};

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Name of the backup, as `meridian backup list` shows it [default: the newest that was finished]
    backup: Option<String>,
    /// Maximum speed per second, such as 50MB
    #[arg(long, value_name = "SIZE")]
    rate: Option<Size>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Place { destination, retry_timeout } = &arguments.place;
    let store = Store::open(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT))?;
    let (backup, manifest) = store.find(arguments.backup.as_deref()).await?;
    let checked = check(&store, &backup, &manifest.databases, &mut Pace::new(arguments.rate)).await?;
    let damaged = checked.iter().filter(|why| why.is_some()).count();
    let rows = manifest.databases.iter().zip(&checked);
    if arguments.json {
        let rows = rows.map(|(Saved { name, keys, bytes, .. }, why)| {
            json!({ "name": name, "keys": keys, "bytes": bytes, "error": why })
        });
        let databases: Vec<Value> = rows.collect();
        let shown = json!({ "backup": backup, "whole": damaged == 0, "databases": databases });
        output::print(&format!("{shown}\n"))?;
    } else {
        output::print(&text(&backup, &manifest, &checked))?;
    }
    match damaged {
        0 => Ok(()),
        _ => Err(Failure::running(format!("the backup {backup} is damaged"))),
    }
}

fn text(backup: &str, manifest: &Manifest, checked: &[Option<String>]) -> String {
    let mut table = Builder::default();
    table.push_record(["DATABASE", "KEYS", "SIZE", "STATE"]);
    for (Saved { name, keys, bytes, .. }, why) in manifest.databases.iter().zip(checked) {
        let state = why.as_ref().map_or_else(|| "ok".to_owned(), |why| format!("damaged: {why}"));
        table.push_record([name.clone(), keys.to_string(), size(*bytes), state]);
    }
    format!("{backup}, made by meridian {}\n\n{}", manifest.meridian, output::columns(table))
}

/// Reads these databases of a backup. Of each that is damaged, says why.
///
/// # Errors
/// If one cannot be read now.
pub(super) async fn check(
    store: &Store,
    backup: &str,
    databases: &[Saved],
    pace: &mut Pace,
) -> Result<Vec<Option<String>>, Failure> {
    let (mut checked, mut progress, mut done) = (Vec::new(), Progress::new(), 0);
    let all: u64 = databases.iter().map(|saved| saved.keys).sum();
    for saved in databases {
        let read = read((store, backup, saved), pace, true, async |items| {
            done += items.len() as u64;
            progress.show(|| format!("checking {}: {} %", saved.name, 100 * done.min(all) / all.max(1)));
            Ok(())
        });
        checked.push(match read.await {
            Ok(()) => None,
            Err(Trouble::Damaged(why)) => Some(why),
            Err(Trouble::Failed(failure)) => return Err(failure),
        });
    }
    Ok(checked)
}

//! `meridian backup list`.

use std::time::Duration;

use serde_json::{Value, json};
use tabled::builder::Builder;

use super::{
    Place,
    store::{Found, State, Store},
};
use crate::{
    failure::Failure,
    output::{self, size},
};

/// The default of `--retry-timeout`: somebody waits for a list, and no work is lost if it fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    place: Place,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Place { destination, retry_timeout } = &arguments.place;
    let found = Store::open(destination, retry_timeout.unwrap_or(RETRY_TIMEOUT))?.list().await?;
    if arguments.json {
        return output::print(&format!("{}\n", found.iter().map(shown).collect::<Value>()));
    }
    if found.is_empty() {
        return output::print("no backups\n");
    }
    let mut table = Builder::default();
    table.push_record(["BACKUP", "STATE", "KEYS", "SIZE", "DATABASES"]);
    for Found { name, state } in found {
        let unknown = || "-".to_owned();
        let row = match state {
            State::Complete(manifest) => {
                let (keys, bytes) = manifest.total();
                let names: Vec<&str> = manifest.databases.iter().map(|saved| saved.name.as_str()).collect();
                ["complete".to_owned(), keys.to_string(), size(bytes), names.join(" ")]
            }
            State::Damaged(_, why) => ["damaged".to_owned(), unknown(), unknown(), why],
            State::Unreadable(why) => ["unreadable".to_owned(), unknown(), unknown(), why],
            State::Incomplete => ["incomplete".to_owned(), unknown(), unknown(), unknown()],
        };
        table.push_record([name].into_iter().chain(row));
    }
    output::print(&output::columns(table))
}

fn shown(found: &Found) -> Value {
    match &found.state {
        State::Complete(manifest) => manifest.shown(&found.name),
        State::Damaged(manifest, why) => {
            let mut shown = manifest.shown(&found.name);
            shown["state"] = json!("damaged");
            shown["error"] = json!(why);
            shown
        }
        State::Unreadable(why) => json!({ "backup": found.name, "state": "unreadable", "error": why }),
        State::Incomplete => json!({ "backup": found.name, "state": "incomplete" }),
    }
}

//! `meridian backup events`: prints the flushes, swaps and drops in an archive.

use meridian_backup::{BackupReporter, DatabaseEvent, format_time, list_events};
use meridian_rt::clock::wall_ms;
use serde_json::{Value, json};

use super::{KeyArguments, source::SourceArguments};
use crate::{config::DurationSetting, failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct EventsArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// List only the events of the databases that have had this name
    #[arg(long = "db", value_name = "NAME")]
    database: Option<String>,
    /// List only the events of this recent period, such as 2h, which reads less of the archive
    #[arg(long, value_name = "DURATION")]
    since: Option<DurationSetting>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: &EventsArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let store = arguments.source.open(None, &KeyArguments { backup_key_file: None }, reporter).await?.store;
    let period_ms = arguments.since.and_then(|since| u64::try_from(since.0.as_millis()).ok());
    let since_ms = wall_ms().saturating_sub(period_ms.unwrap_or(u64::MAX));
    let events = list_events(&store, arguments.database.as_deref(), since_ms).await?;
    if arguments.json {
        return output::print(&format!("{}\n", events.iter().map(event_json).collect::<Value>()));
    }
    if events.is_empty() {
        return output::print("no events; the last 15 seconds may not be archived yet\n");
    }
    let mut table = output::table(["EVENT", "TIME", "DATABASE", "WHAT", "KEYS BEFORE"]);
    for event in events {
        let (name, db_indexes) = event.words();
        let what = db_indexes.iter().fold(name.to_uppercase(), |what, db_index| format!("{what} {db_index}"));
        let keys = event.keys.map_or_else(|| "-".to_owned(), |keys| keys.to_string());
        table.push_record([event.id().to_string(), format_time(event.time_ms), event.database, what, keys]);
    }
    output::print(&output::columns(table))
}

fn event_json(event: &DatabaseEvent) -> Value {
    let (what, db_indexes) = event.words();
    json!({
        "event": event.id().to_string(),
        "time": format_time(event.time_ms),
        "cluster": event.cluster,
        "database": event.database,
        "what": what,
        "numbered_databases": db_indexes,
        "keys_before": event.keys,
    })
}

//! `meridian slowlog`: shows the slow commands of all processes.

use meridian_admin::{ClusterClient, activity::ActivityRange};
use meridian_rt::clock::rfc3339;

use crate::{cluster::target::ClusterTarget, config::count, failure::Failure, output, process};

/// A command is cut off after this many characters in the table.
const COMMAND_CHARS_MAX: usize = 80;

#[derive(Debug, clap::Args)]
pub(crate) struct SlowLogArguments {
    /// Show only this database
    #[arg(long, value_name = "NAME")]
    db: Option<String>,
    /// Number of entries: the longest executions first, then the newest
    #[arg(long, value_name = "COUNT", default_value = "50", value_parser = count::<usize>)]
    count: usize,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(arguments: &SlowLogArguments) -> Result<(), Failure> {
    process::run_client(async {
        let cluster = ClusterClient::from(arguments.target.connect().await?);
        let mut activity = cluster.activity(arguments.db.as_deref(), ActivityRange::Minutes, true).await?;
        activity.slow_log.truncate(arguments.count);
        for node in &activity.missing {
            output::note(&format!(
                "{node} does not answer, or runs an earlier version: the commands of its clients are missing"
            ));
        }
        if arguments.json {
            return output::print_json(&activity.slow_log);
        }
        let mut table =
            output::table(["TIME", "WAITED", "EXECUTED", "DATABASE", "PROCESS", "CLIENT", "COMMAND"]);
        for entry in activity.slow_log {
            table.push_record([
                rfc3339(entry.time_ms / 1000 * 1_000_000).replace(".000000", ""),
                format!("{:.1} ms", entry.duration_us as f64 / 1e3),
                entry
                    .execution_us
                    .map_or_else(|| "-".to_owned(), |micros| format!("{:.1} ms", micros as f64 / 1e3)),
                entry.database,
                entry.process,
                if entry.client.is_empty() { "-".to_owned() } else { entry.client },
                entry.command.join(" ").chars().take(COMMAND_CHARS_MAX).collect(),
            ]);
        }
        output::print(&output::columns(table))
    })
}

//! `meridian scaling`: sets how far the cluster balances itself, and shows its decisions.

use meridian_admin::{ClusterClient, credentials::format_time};
use meridian_command::quotes::printable;
use meridian_topology::{DatabaseChange, ScalingMode};

use crate::{cluster::target::ClusterTarget, config::count, failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct ScalingArguments {
    #[command(subcommand)]
    verb: ScalingVerb,
}

#[derive(Debug, clap::Subcommand)]
enum ScalingVerb {
    /// Set how far the cluster acts by itself on load and memory
    Set(SetArguments),
    /// Show the mode, and the decisions with their reasons
    Log(LogArguments),
}

#[derive(Debug, clap::Args)]
struct SetArguments {
    /// basic: balance by numbers. advise: also log the decisions of `on`. on: balance by load and memory. paused: keep the
    /// placement of `on`, and decide nothing
    mode: ScalingMode,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Debug, clap::Args)]
struct LogArguments {
    /// Show only the decisions about this database
    #[arg(long, value_name = "NAME")]
    db: Option<String>,
    /// Number of decisions, up to the newest
    #[arg(long, value_name = "COUNT", default_value = "50", value_parser = count::<u32>)]
    count: u32,
    /// Show only the decisions before this one
    #[arg(long, value_name = "DECISION", value_parser = count::<u64>)]
    before: Option<u64>,
    /// Print JSON, newest first
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(arguments: &ScalingArguments) -> Result<(), Failure> {
    process::run_client(async {
        match &arguments.verb {
            ScalingVerb::Set(SetArguments { mode, target }) => {
                target.change(DatabaseChange::Scaling(*mode)).await?;
                output::print("changed\n")
            }
            ScalingVerb::Log(arguments) => log(arguments).await,
        }
    })
}

async fn log(arguments: &LogArguments) -> Result<(), Failure> {
    let admin = ClusterClient::from(arguments.target.connect().await?);
    let report = admin.scaling(arguments.count, arguments.before, arguments.db.clone(), true).await?;
    if arguments.json {
        return output::print_json(&report);
    }
    let mode = format!("mode: {}\n", report.mode);
    if report.decisions.is_empty() {
        return output::print(&format!("{mode}no decisions\n"));
    }
    let mut table = output::table(["DECISION", "TIME", "OUTCOME", "DESCRIPTION"]);
    for decision in report.decisions.into_iter().rev() {
        let text = printable(decision.text.as_bytes());
        table.push_record([
            decision.id.to_string(),
            format_time(decision.time_ms),
            decision.outcome.to_owned(),
            text,
        ]);
    }
    output::print(&format!("{mode}\n{}", output::columns(table)))
}

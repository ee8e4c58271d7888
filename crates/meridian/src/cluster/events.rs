//! `meridian events`: shows the history of the cluster.

use meridian_admin::{ClusterClient, credentials::format_time, events::EventQuery};
use meridian_command::quotes::printable;
use meridian_topology::ShardId;

use crate::{cluster::target::ClusterTarget, config::count, failure::Failure, output, process};

#[derive(Debug, clap::Args)]
pub(crate) struct EventsArguments {
    /// Show only the events of this database
    #[arg(long, value_name = "NAME")]
    db: Option<String>,
    /// Show only the events of this node
    #[arg(long, value_name = "NODE", value_parser = count::<u64>)]
    node: Option<u64>,
    /// Number of events, up to the newest
    #[arg(long, value_name = "COUNT", default_value = "50", value_parser = count::<u32>)]
    count: u32,
    /// Show only the events before this one
    #[arg(long, value_name = "EVENT", value_parser = count::<u64>)]
    before: Option<u64>,
    /// Print JSON, newest first
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub(crate) fn run(arguments: &EventsArguments) -> Result<(), Failure> {
    process::run_client(async {
        let query = EventQuery {
            limit: arguments.count,
            before: arguments.before,
            database: arguments.db.clone(),
            node: arguments.node,
        };
        let admin = ClusterClient::from(arguments.target.connect().await?);
        let (events, poll) = tokio::try_join!(admin.events(query), admin.poll())?;
        if poll.status().leader(ShardId::META).is_none() {
            output::note("warning: the meta group has no leader, so the latest events may be missing");
        }
        if arguments.json {
            return output::print_json(&events);
        }
        let mut table = output::table(["EVENT", "TIME", "KIND", "DESCRIPTION"]);
        for event in events.into_iter().rev() {
            table.push_record([
                event.id.to_string(),
                format_time(event.time_ms),
                event.kind,
                printable(event.text.as_bytes()),
            ]);
        }
        output::print(&output::columns(table))
    })
}

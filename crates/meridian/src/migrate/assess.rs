//! `meridian migrate assess`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_migrate::{Assessment, WayBackKind, assess};
use tabled::builder::Builder;

use super::{SourceArguments, reporter, with_cluster};
use crate::{
    db::write_latencies,
    failure::Failure,
    output::{self, size},
    progress::ProgressDisplay,
};

#[derive(Debug, clap::Args)]
pub(super) struct AssessArguments {
    #[command(flatten)]
    source: SourceArguments,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
struct Report {
    #[serde(flatten)]
    assessment: Assessment,
    /// The estimated latency of a write for the clients in each region.
    write_latency_ms: BTreeMap<String, Option<u64>>,
}

pub(super) fn run(AssessArguments { source, json }: &AssessArguments) -> Result<(), Failure> {
    let display = Arc::new(ProgressDisplay::new());
    let report = with_cluster(&source.target, |cluster, connection| {
        let assessment =
            assess(cluster, &source.access()?, &source.database, source.scan, &reporter(&display))?;
        let latencies =
            cluster.runtime.block_on(Box::pin(write_latencies(&connection.node, &source.database)))?;
        let latencies = latencies.into_iter().map(|(region, time)| (region, super::millis(time)));
        Ok(Report { assessment, write_latency_ms: latencies.collect() })
    })?;
    display.clear();
    let as_json = || serde_json::to_string(&report).map(|json| json + "\n").map_err(Failure::running);
    output::print(&if *json { as_json()? } else { text(&report) })?;
    if report.assessment.obstacles.iter().any(|obstacle| obstacle.blocks) {
        Err(Failure::running("the migration cannot succeed until its problems are solved"))
    } else {
        Ok(())
    }
}

fn text(Report { assessment, write_latency_ms }: &Report) -> String {
    let Assessment { server, masters, keys, bytes, writes_per_second, needed_bytes, method, freeze, .. } =
        assessment;
    let masters = if *masters > 1 { format!(", {masters} masters") } else { String::new() };
    let rate = writes_per_second.map(|rate| format!(", {rate} writes/s")).unwrap_or_default();
    let latencies = write_latency_ms.iter().map(|(region, ms)| match ms {
        Some(ms) => format!("{ms} ms from {region}"),
        None => format!("an unknown time from {region}"),
    });
    let method = match assessment.pause_ms.zip(assessment.commands_per_pass) {
        Some((ms, commands)) => format!(
            "scanning, with about {commands} commands a pass; writes pause for about {}",
            output::age(Duration::from_secs(ms.div_ceil(1000).max(1)))
        ),
        None if method == "cluster" => {
            "PSYNC from every master; writes pause for a few round trips".to_owned()
        }
        None => "PSYNC; writes pause for a few round trips".to_owned(),
    };
    let freeze = match *freeze {
        "replica" => "the source becomes a read-only replica",
        "acl" => "the users of the source lose their writing commands",
        _ => "you stop the writers",
    };
    let way_back = match assessment.way_back {
        WayBackKind::Replica => "as a replica",
        WayBackKind::Client => "as a client",
        WayBackKind::None => "none",
    };
    let mut table = Builder::default();
    for (name, value) in [
        ("source", format!("{server}{masters}, {keys} keys, {}{rate}", size(*bytes))),
        ("memory", format!("about {} for each replica of the database", size(*needed_bytes))),
        ("latency", format!("a write will take about {}", latencies.collect::<Vec<_>>().join(", "))),
        ("method", method),
        ("cutover", format!("{freeze}; way back: {way_back}")),
    ] {
        table.push_record([name, &value]);
    }
    for obstacle in &assessment.obstacles {
        table.push_record([if obstacle.blocks { "problem" } else { "warning" }, &obstacle.text]);
    }
    output::columns(table)
}

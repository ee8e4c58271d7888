//! `meridian check`: compares the replicas of each shard, and can rebuild those that differ from a chosen replica.

mod report;

use meridian_admin::{
    consistency::{self, RepairEvent},
    status::StatusPoll,
};
use meridian_proto::{consistency::CheckRequest, convert::bytes_of_u128};
use meridian_topology::{NodeId, ShardId};

use crate::{cluster::target::ClusterTarget, failure::Failure, output, process};
use report::{CheckOutcome, ShardReport};

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 if the replicas are equal, 1 if they differ, 2 if they were not compared."
)]
pub(crate) struct CheckArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Check only this shard: its number, or `meta`
    #[arg(long, value_name = "N", value_parser = parse_shard)]
    shard: Option<ShardId>,
    /// List the keys that differ
    #[arg(long)]
    keys: bool,
    /// Rebuild the replicas that differ from the replica on the --from node, and wait until they are rebuilt
    #[arg(long, requires = "from")]
    repair: bool,
    /// Node that has the correct data, by its number in `meridian status`
    #[arg(long, value_name = "NODE", requires = "repair", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_shard(text: &str) -> Result<ShardId, String> {
    match text {
        "meta" => Ok(ShardId::META),
        number => number.parse().map(ShardId).map_err(|_| "write the number of a shard, or meta".to_owned()),
    }
}

/// Runs the check, and fails unless the replicas of every checked shard are equal.
pub(crate) fn run(arguments: &CheckArguments) -> Result<(), Failure> {
    // Exit code 1 is reserved for diverged replicas, so every other failure is mapped to exit code 2.
    let reports = process::run_client(check_all(arguments)).map_err(Failure::usage)?;
    let with = |outcome| {
        let names: Vec<&str> =
            reports.iter().filter(|report| report.outcome == outcome).map(|report| &*report.name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(shards) = with(CheckOutcome::Different) {
        return Err(Failure::running(format!("replicas differ: shard {shards}")));
    }
    with(CheckOutcome::NotCompared)
        .map_or(Ok(()), |shards| Err(Failure::usage(format!("not compared: shard {shards}"))))
}

async fn check_all(arguments: &CheckArguments) -> Result<Vec<ShardReport>, Failure> {
    let seed = arguments.target.connect().await?;
    let map = StatusPoll::run(&seed, &[]).await?.map;
    if let Some(shard) = arguments.shard.filter(|shard| !map.shards.contains_key(shard)) {
        return Err(Failure::usage(format!("there is no shard {shard}")));
    }
    if let Some(node) = arguments.from.filter(|node| !map.nodes.contains_key(&NodeId(*node))) {
        return Err(Failure::usage(format!("there is no node {node}")));
    }
    let mut reports = Vec::new();
    for shard in map.shards.keys().copied().filter(|shard| arguments.shard.is_none_or(|only| only == *shard))
    {
        let request = CheckRequest {
            cluster: bytes_of_u128(map.cluster.0),
            shard: shard.0,
            keys: arguments.keys,
            repair_from: 0,
        };
        let mut report = ShardReport::new(&map, shard, consistency::compare(&seed, &request).await?);
        if let Some(from) = arguments.from
            && report.outcome == CheckOutcome::Different
        {
            if !arguments.json {
                output::print(&report.to_text())?;
            }
            let note = |event| match event {
                RepairEvent::Rebuilding => {
                    output::note(&format!("rebuilding replicas from the one on node {from}"))
                }
                RepairEvent::Stopped(reason) => output::note(&reason),
            };
            let comparison = consistency::repair(&seed, &map, &request, NodeId(from), note).await?;
            report = ShardReport::new(&map, shard, comparison);
        }
        if !arguments.json {
            output::print(&report.to_text())?;
        }
        reports.push(report);
    }
    if arguments.json {
        let json = serde_json::json!({ "shards": reports });
        output::print(&format!("{json}\n"))?;
    }
    Ok(reports)
}

//! `meridian check`: compares the replicas of shards, and has those rebuilt that differ from a chosen one.

mod report;

use std::time::Duration;

use meridian_proto::{
    consistency::{CheckRequest, CheckResponse, consistency_client::ConsistencyClient},
    convert::bytes_of_u128,
};
use meridian_rt::{clock::Instant, net::Dialer};
use meridian_topology::{ClusterMap, NodeId, ShardId};
use tonic::Code;

use crate::{
    admin::Target,
    failure::Failure,
    output, process,
    status::{View, ask_all},
};
use report::{Outcome, ShardReport};

/// How long a shard may be without a leader before it counts as not compared.
const FAILOVER: Duration = Duration::from_secs(5);
/// Pause between two looks at the cluster.
const PAUSE: Duration = Duration::from_millis(250);
/// How long the meta group may take to replace one replica.
const META_REBUILD: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 if the replicas are equal, 1 if they differ, 2 if they were not compared."
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    target: Target,
    /// Only this shard: its number, or `meta`
    #[arg(long, value_name = "N", value_parser = parse_shard)]
    shard: Option<ShardId>,
    /// Name the keys that differ
    #[arg(long)]
    keys: bool,
    /// Rebuild the replicas that differ from the one on the node of --from, and wait for that
    #[arg(long, requires = "from")]
    repair: bool,
    /// The node whose data is right: its number in `meridian status`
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

/// Checks, and fails unless all replicas are equal.
pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // Exit code 1 says that replicas differ: no other failure may have it.
    let reports = process::run_client(check_all(arguments)).map_err(Failure::usage)?;
    let with = |outcome| {
        let names: Vec<&str> =
            reports.iter().filter(|report| report.outcome == outcome).map(|report| &*report.name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(shards) = with(Outcome::Different) {
        return Err(Failure::running(format!("replicas differ: shard {shards}")));
    }
    with(Outcome::NotCompared)
        .map_or(Ok(()), |shards| Err(Failure::usage(format!("not compared: shard {shards}"))))
}

async fn check_all(arguments: &Arguments) -> Result<Vec<ShardReport>, Failure> {
    let cluster =
        Cluster { address: arguments.target.address.clone(), dialer: arguments.target.access.dialer()? };
    let (map, _) = cluster.look().await?;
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
        let mut report = ShardReport::new(&map, shard, cluster.ask(request.clone()).await?);
        if let Some(from) = arguments.from.filter(|_| report.outcome == Outcome::Different) {
            if !arguments.json {
                output::print(&report.to_text())?;
            }
            report = cluster.repair(&map, request, from).await?;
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

struct Cluster {
    address: String,
    dialer: Dialer,
}

impl Cluster {
    async fn look(&self) -> Result<(ClusterMap, View), Failure> {
        let (map, statuses) = ask_all(std::slice::from_ref(&self.address), &self.dialer).await?;
        let view = View::new(&map, &statuses);
        Ok((map, view))
    }

    /// The answer of the shard's leader, or why there is none.
    async fn ask(&self, request: CheckRequest) -> Result<Result<CheckResponse, String>, Failure> {
        let mut give_up_at = None;
        loop {
            let (map, view) = self.look().await?;
            let mut reason = "it has no leader".to_owned();
            if let Some(leader) =
                view.leader(ShardId(request.shard)).and_then(|leader| map.nodes.get(&leader))
            {
                let channel = self.dialer.channel(&leader.address).map_err(Failure::usage)?;
                match ConsistencyClient::new(channel).check(request.clone()).await {
                    Ok(response) => return Ok(Ok(response.into_inner())),
                    Err(status) => match status.code() {
                        Code::Unauthenticated => return Err(process::failed(&leader.address, &status)),
                        Code::Unimplemented => {
                            return Ok(Err("its leader runs an earlier version".to_owned()));
                        }
                        Code::FailedPrecondition => return Ok(Err(status.message().to_owned())),
                        _ => status.message().clone_into(&mut reason),
                    },
                }
            }
            if Instant::now() >= *give_up_at.get_or_insert_with(|| Instant::now() + FAILOVER) {
                return Ok(Err(reason));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Has the replicas rebuilt that differ from the one on `from`, and checks again.
    async fn repair(
        &self,
        map: &ClusterMap,
        request: CheckRequest,
        from: u64,
    ) -> Result<ShardReport, Failure> {
        let shard = ShardId(request.shard);
        // The meta group takes one step for each request.
        let steps = if shard == ShardId::META { map.shards[&shard].replicas.len() } else { 1 };
        for _ in 0..steps {
            match self.ask(CheckRequest { repair_from: from, keys: false, ..request.clone() }).await? {
                Ok(response) if response.repairing => {
                    output::note(&format!("rebuilding replicas from the one on node {from}"))
                }
                Ok(_) => break,
                Err(reason) => {
                    output::note(&reason);
                    break;
                }
            }
            let began = Instant::now();
            loop {
                tokio::time::sleep(PAUSE).await;
                let (_, view) = self.look().await?;
                let is_early = shard == ShardId::META && began.elapsed() < META_REBUILD;
                if view.is_settled(shard) && !is_early {
                    break;
                }
            }
        }
        Ok(ShardReport::new(map, shard, self.ask(request).await?))
    }
}

//! `meridian db explain`: shows a database's placement, and the latency, fault tolerance and cost that result from it.

use std::time::Duration;

use meridian_admin::{
    ClusterClient, NodeClient,
    explain::{Explanation, PlacementCost, PlacementModel, current_layout},
    regions::RoundTrips,
    spec::DatabaseSpec,
};
use meridian_meta::plan;
use meridian_proto::admin::ShardLayout;
use meridian_topology::{ClusterMap, NodeId};
use tabled::builder::Builder;

use super::show;
use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT},
    failure::Failure,
    output::{self, columns},
};

#[derive(Debug, clap::Args)]
pub(super) struct ExplainArguments {
    /// Name of the database
    name: String,
    /// Instead, sample its commands for some seconds, and say whether this many shards would make it faster
    #[arg(long, value_name = "COUNT")]
    spread: Option<u32>,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

pub(super) async fn run(seed: &NodeClient, arguments: &ExplainArguments) -> Result<(), Failure> {
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    let Some((id, database)) = map.database_named(&arguments.name) else {
        // `find` fails with an error that lists the existing databases.
        return super::find(seed, &arguments.name).await.map(|_| ());
    };
    if let Some(spread) = arguments.spread {
        let splits = ClusterClient::from(seed.clone()).forecast_splits(&arguments.name, spread, true).await?;
        return splits
            .iter()
            .try_for_each(|split| output::print(&format!("shard {}: {}\n", split.shard, split.text)));
    }
    print(seed, &arguments.name, &show::place(&map, database), &map, &current_layout(&map, database)).await?;
    let traffic = ClusterClient::from(seed.clone()).measured_traffic(id).await;
    traffic.filter(|traffic| traffic.region_bytes > 0).map_or(Ok(()), |traffic| {
        let [sent, received] = [traffic.region_bytes, traffic.input_bytes].map(output::size);
        output::print(&format!(
            "\nThis month, {sent} have crossed between regions, for {received} of commands.\n"
        ))
    })
}

/// Estimates the latency of a write to a database for the clients in each region, as the worst case over its shards.
pub(crate) async fn write_latencies(
    seed: &NodeClient,
    name: &str,
) -> Result<Vec<(String, Option<Duration>)>, Failure> {
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    let distances = RoundTrips::measured(seed.pool(), &map).await;
    let shards =
        map.database_named(name).map(|(_, database)| current_layout(&map, database)).unwrap_or_default();
    let model = PlacementModel { map: &map, distances: &distances, shards: &shards };
    Ok(map.regions().into_iter().map(|clients| (clients.to_string(), model.write(clients))).collect())
}

/// Prints the explanation for a database with `spec`, without changing the cluster.
pub(super) async fn dry_run(seed: &NodeClient, name: &str, spec: &DatabaseSpec) -> Result<(), Failure> {
    let leader_view = seed.leader_view(RPC_TIMEOUT).await?;
    let placement = &spec.placement;
    let present = leader_view.present();
    let map = leader_view.map;
    let shards = plan::predict(&map, &present, name, placement, spec.spread).map_err(Failure::running)?;
    let place = match shards.len() {
        1 => placement.to_string(),
        count => format!("{placement}; spread over {count} shards"),
    };
    print(seed, name, &place, &map, &shards).await
}

async fn print(
    seed: &NodeClient,
    name: &str,
    place: &str,
    map: &ClusterMap,
    shards: &[ShardLayout],
) -> Result<(), Failure> {
    let explanation = Explanation::measured(seed.pool(), map, shards).await;
    output::print(&format!("database {name}: {place}\n\n{}", text(map, explanation)))
}

fn text(map: &ClusterMap, Explanation { shards, latency, failures, cost, .. }: Explanation) -> String {
    let node = |node: &u64| match map.nodes.get(&NodeId(*node)) {
        Some(info) => format!("{node} ({}/{})", info.region, info.zone),
        None => node.to_string(),
    };
    let all = |nodes: &[u64]| nodes.iter().map(node).collect::<Vec<_>>().join(", ");
    let mut replicas = output::table(["SHARD", "LEADER", "VOTERS", "READ ONLY"]);
    for shard in shards {
        let leader = shard.leader.as_ref().map_or_else(|| "none".to_owned(), node);
        replicas.push_record([shard.shard.to_string(), leader, all(&shard.voters), all(&shard.readers)]);
    }
    let time = |millis: Option<f64>| match millis {
        Some(..1.0) => "< 1 ms".to_owned(),
        Some(millis) => format!("{} ms", millis.floor()),
        None => "not known".to_owned(),
    };
    let mut times = output::table(["CLIENTS IN", "WRITE", "READ", "FOLLOWER READ"]);
    for one in latency {
        times.push_record([one.region, time(one.write_ms), time(one.read_ms), time(one.follower_read_ms)]);
    }
    let mut losses = output::table(["LOSS OF", "EFFECT"]);
    for failure in failures.into_iter() {
        losses.push_record([failure.loss, failure.effect]);
    }
    [replicas, times, losses, costs(&cost)].map(columns).join("\n")
}

fn costs(cost: &PlacementCost) -> Builder {
    let price = |amount: Option<meridian_admin::usage::Amount>, period: &str| match (amount, &cost.currency) {
        (Some(amount), Some(currency)) => format!(", {} {currency}{period}", amount.0),
        _ => String::new(),
    };
    let stored = price(cost.per_gb_stored, " per month");
    let written = price(cost.per_gb_written, "");
    let mut table = output::table(["1 GB", "COSTS"]);
    table.push_record([
        "stored".to_owned(),
        format!("{0} GB of memory and of disk in {0} replicas{stored}", cost.copies),
    ]);
    table.push_record([
        "written".to_owned(),
        format!("{} GB of traffic between regions{written}, before compression", cost.remote_copies),
    ]);
    table
}

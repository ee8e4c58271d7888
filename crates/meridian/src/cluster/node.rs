//! `meridian node`: lists, drains and decommissions nodes.

use meridian_admin::{
    ClusterClient, LeaderView, NodeClient, NodeLiveness, convergence::ChangeScope, recovery::group_name,
};
use meridian_meta::plan;
use meridian_topology::{ClusterMap, NodeId, NodeState, ShardId};
use serde::Serialize;

use crate::{
    cluster::{
        target::{ClusterTarget, RPC_TIMEOUT},
        wait::until_converged,
    },
    consent::Consent,
    failure::Failure,
    output, process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArguments {
    #[command(subcommand)]
    verb: NodeVerb,
}

#[derive(Debug, clap::Subcommand)]
enum NodeVerb {
    /// List all nodes with their state
    List(NodeListArguments),
    /// Move all replicas off nodes, but keep the nodes in the cluster
    Drain(NodesArguments),
    /// Permanently remove nodes from the cluster, whether running or dead. Their data is first copied to other nodes
    Remove(NodesArguments),
}

#[derive(Debug, clap::Args)]
struct NodeListArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct NodesArguments {
    /// Node numbers, as shown by `meridian node list`
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<u64>,
    #[command(flatten)]
    target: ClusterTarget,
    /// Cancel the drain or removal, so that the nodes can hold replicas again
    #[arg(long)]
    undo: bool,
    /// Return immediately instead of waiting for completion
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) fn run(arguments: &NodeArguments) -> Result<(), Failure> {
    process::run_client(async {
        match &arguments.verb {
            NodeVerb::List(arguments) => arguments.target.run(async |seed| list(seed, arguments).await).await,
            NodeVerb::Drain(arguments) => {
                arguments.target.run(async |seed| change(seed, arguments, NodeState::Drained).await).await
            }
            NodeVerb::Remove(arguments) => {
                arguments.target.run(async |seed| change(seed, arguments, NodeState::Leaving).await).await
            }
        }
    })
}

/// One row of `meridian node list`.
#[derive(Debug, Serialize)]
struct NodeRow {
    id: u64,
    region: String,
    zone: String,
    address: String,
    version: String,
    state: String,
    /// The number of replicas on the node, including that of the meta group.
    replicas: usize,
}

async fn list(seed: &NodeClient, arguments: &NodeListArguments) -> Result<(), Failure> {
    let LeaderView { map, seen, .. } = seed.leader_members(RPC_TIMEOUT).await?;
    let rows = map.nodes.values().map(|node| NodeRow {
        id: node.id.0,
        region: node.region.to_string(),
        zone: node.zone.to_string(),
        address: node.address.clone(),
        version: node.version.clone(),
        state: state(node.state, seen.iter().find(|seen| seen.node == node.id), held(&map, node.id)),
        replicas: held(&map, node.id),
    });
    let rows: Vec<NodeRow> = rows.collect();
    if arguments.json {
        return output::print_json(&rows);
    }
    let mut table = output::table(["NODE", "REGION", "ZONE", "ADDRESS", "VERSION", "REPLICAS", "STATE"]);
    for row in rows {
        let id = row.id.to_string();
        let replicas = row.replicas.to_string();
        table.push_record([id, row.region, row.zone, row.address, row.version, replicas, row.state]);
    }
    output::print(&output::columns(table))
}

/// Counts the replicas on a node.
fn held(map: &ClusterMap, node: NodeId) -> usize {
    map.shards.values().filter(|shard| shard.replicas.contains_key(&node)).count()
}

fn state(wanted: NodeState, seen: Option<&NodeLiveness>, replicas: usize) -> String {
    let is = match seen {
        Some(seen) if seen.unreached => "unreachable at its address".to_owned(),
        Some(seen) if seen.silent_for.is_zero() => "up".to_owned(),
        Some(seen) => {
            let silent = format!("silent for {} s", seen.silent_for.as_secs());
            match (seen.lost, replicas) {
                (true, 0) => silent + ", replaced",
                (true, _) => silent + ", to be replaced as soon as there is a node for its data",
                (false, _) => silent,
            }
        }
        None => "unknown".to_owned(),
    };
    match wanted {
        NodeState::Active => is,
        NodeState::Drained => format!("drained, {is}"),
        NodeState::Leaving => format!("being removed, {is}"),
        NodeState::Lost => "declared lost".to_owned(),
    }
}

async fn change(seed: &NodeClient, arguments: &NodesArguments, wanted: NodeState) -> Result<(), Failure> {
    let state = if arguments.undo { NodeState::Active } else { wanted };
    if !arguments.undo {
        confirm(arguments, wanted, &seed.leader_view(RPC_TIMEOUT).await?.map)?;
    }
    let epoch = ClusterClient::from(seed.clone()).set_node_state(&arguments.nodes, state).await?;
    if arguments.undo || arguments.no_wait {
        Ok(())
    } else {
        await_drain(seed, &arguments.nodes, wanted, epoch).await
    }
}

/// Removes nodes permanently, and waits until others have their replicas.
pub(super) async fn remove(seed: &NodeClient, nodes: &[u64]) -> Result<(), Failure> {
    let epoch = ClusterClient::from(seed.clone()).set_node_state(nodes, NodeState::Leaving).await?;
    await_drain(seed, nodes, NodeState::Leaving, epoch).await
}

async fn await_drain(seed: &NodeClient, nodes: &[u64], wanted: NodeState, epoch: u64) -> Result<(), Failure> {
    let mut reported = None;
    let done = until_converged(seed, "the change is recorded, but", None, |map, _| {
        let mut known = map.nodes.values().filter(|node| nodes.contains(&node.id.0));
        if let Some(node) = known.find(|node| node.state == NodeState::Active && map.epoch.0 > epoch) {
            return Err(Failure::running(format!("another command has made node {} active again", node.id)));
        }
        let Some(shards) = left(map, nodes, wanted) else {
            return Ok((ChangeScope::default(), true));
        };
        if reported.as_ref() != Some(&shards) {
            output::print(&progress(&shards))?;
        }
        Ok((ChangeScope { shards: reported.insert(shards).iter().copied().collect(), database: None }, false))
    });
    done.await?;
    output::print(if wanted == NodeState::Leaving { "removed\n" } else { "drained\n" })
}

/// Prints the affected nodes and any resulting loss of redundancy. Asks if there is such a loss.
fn confirm(arguments: &NodesArguments, wanted: NodeState, map: &ClusterMap) -> Result<(), Failure> {
    let verb = if wanted == NodeState::Leaving { "removing" } else { "draining" };
    for node in map.nodes.values().filter(|node| arguments.nodes.contains(&node.id.0)) {
        output::note(&format!("{verb} node {} at {}", node.id, node.address));
    }
    let Some(loss) = plan::loss_by_drain(map, &arguments.nodes) else { return Ok(()) };
    arguments.consent.confirm(&loss)
}

/// Returns the shards that still have replicas on these nodes, or `None` once the drain or removal is complete.
fn left(map: &ClusterMap, nodes: &[u64], wanted: NodeState) -> Option<Vec<ShardId>> {
    let there = |node: &u64| map.nodes.contains_key(&NodeId(*node));
    let shards =
        map.shards.iter().filter(|(_, info)| info.replicas.keys().any(|node| nodes.contains(&node.0)));
    let shards: Vec<ShardId> = shards.map(|(shard, _)| *shard).collect();
    (!shards.is_empty() || wanted == NodeState::Leaving && nodes.iter().any(there)).then_some(shards)
}

fn progress(shards: &[ShardId]) -> String {
    match shards {
        [] => "no data is left on the nodes\n".to_owned(),
        shards => {
            let names = shards.iter().copied().map(group_name);
            format!("still to move: {}\n", names.collect::<Vec<_>>().join(", "))
        }
    }
}

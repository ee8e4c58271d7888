//! `meridian recover`: restores service after the majority of the nodes was lost for good.
//!
//! First a report of what is left, which changes nothing. It ends with the line that does it: the cluster's id and the
//! numbers of the lost nodes are not typed by accident. Everything may be repeated.

mod assess;

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use meridian_meta::plan::data_loss_remedy;
use meridian_proto::{
    admin::{GoOnAloneRequest, ListReplicasRequest, SetNodeStateRequest, change_database_request::Change},
    convert::bytes_of_u128,
    meta,
};
use meridian_topology::{ClusterId, ClusterMap, Format, NodeId, ShardId};
use tokio::time::Instant;

use crate::{
    admin::Admin,
    failure::Failure,
    output::{self, shard_name as name},
    process,
    tls::Access,
};
use assess::{Held, Stopped, list, stopped};

/// How long a node may take to answer.
const ANSWER: Duration = Duration::from_secs(10);
/// How long a lost node may take to show that it is none.
const SIGN_OF_LIFE: Duration = Duration::from_secs(2);
/// A group that could have a leader and has none for so long will not have one.
const NO_LEADER: Duration = Duration::from_secs(10);
/// How long the cluster may take after a step.
const SETTLED: Duration = Duration::from_secs(60);
/// How often it is looked at.
const LOOK: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Address (`listen`) of a surviving node
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    address: String,
    #[command(flatten)]
    access: Access,
    /// Numbers of the lost nodes, as `meridian node list` shows them. They can never come back with their data
    #[arg(long, value_name = "NODE", value_delimiter = ',', required = true)]
    lost: Vec<u64>,
    /// Carry out the recovery. Without it, the command only reports what would happen. The value is the id of the cluster,
    /// which the report names
    #[arg(long, value_name = "CLUSTER", value_parser = cluster)]
    confirm: Option<ClusterId>,
}

fn cluster(text: &str) -> Result<ClusterId, String> {
    text.parse().map_err(|error: meridian_topology::ParseClusterIdError| error.to_string())
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    process::run_client(async {
        let rest = Rest::find(arguments).await?;
        if arguments.confirm.is_some_and(|confirmed| confirmed != rest.map.cluster) {
            return Err(Failure::usage(format!("--confirm: the id of this cluster is {}", rest.map.cluster)));
        }
        let stopped = rest.stopped().await?;
        output::print(&rest.report(&stopped))?;
        if arguments.confirm.is_some() {
            return rest.go_on(&stopped).await;
        }
        output::print(&format!(
            "\nNothing was changed. To recover without the lost nodes, run:\n  {} recover --address {}{} --lost {} --confirm {}\n",
            process::program(),
            arguments.address,
            arguments.access,
            list(&rest.lost),
            rest.map.cluster
        ))
    })
}

/// The nodes that are left.
struct Rest {
    map: ClusterMap,
    lost: BTreeSet<NodeId>,
    nodes: Vec<(NodeId, Admin)>,
}

impl Rest {
    /// Makes sure that those who are left answer, and that the others do not.
    async fn find(arguments: &Arguments) -> Result<Rest, Failure> {
        let dialer = arguments.access.dialer()?;
        let asked = Admin::at(&arguments.address, &dialer)?.status(ANSWER).await?;
        let map = asked.map.ok_or_else(|| {
            Failure::running(format!("the process at {} belongs to no cluster", arguments.address))
        })?;
        let map = ClusterMap::try_from(map).map_err(Failure::running)?;
        let lost: BTreeSet<NodeId> = arguments.lost.iter().map(|node| NodeId(*node)).collect();
        if let Some(unknown) =
            lost.iter().find(|node| !map.nodes.contains_key(node) && !map.removed.contains(node))
        {
            return Err(Failure::usage(format!("--lost: the cluster has no node {unknown}")));
        }
        let mut nodes = Vec::new();
        for node in map.nodes.values() {
            let admin = Admin::at(&node.address, &dialer)?;
            if !lost.contains(&node.id) && !map.is_decommissioned(node.id) {
                let status = admin.status(ANSWER).await.map_err(|error| {
                    Failure::running(format!("{error}. Start node {}, or add it to --lost", node.id))
                })?;
                if status.node != node.id.0 {
                    return Err(Failure::running(format!(
                        "node {} is not at its address {}: another process is",
                        node.id, node.address
                    )));
                }
                nodes.push((node.id, admin));
                continue;
            }
            match admin.status(SIGN_OF_LIFE).await {
                Ok(status) if status.node == node.id.0 && status.cluster == bytes_of_u128(map.cluster.0) => {
                    return Err(Failure::running(format!(
                        "node {} is not lost, it answers at {}. Stop it first if it must not come back",
                        node.id, node.address
                    )));
                }
                Err(failure) if failure.is_no_tls() => {
                    return Err(Failure::running(format!(
                        "whether node {} is lost cannot be told: {failure}",
                        node.id
                    )));
                }
                _ => {}
            }
        }
        if nodes.is_empty() {
            return Err(Failure::usage("--lost: at least one node must survive"));
        }
        Ok(Rest { map, lost, nodes })
    }

    async fn held(&self) -> Result<Held, Failure> {
        let mut held = Held::new();
        for (node, admin) in &self.nodes {
            let request = ListReplicasRequest { cluster: bytes_of_u128(self.map.cluster.0) };
            let answer = admin.call(ANSWER, |mut client| async move { client.list_replicas(request).await });
            held.insert(*node, answer.await?.replicas);
        }
        Ok(held)
    }

    /// The groups that have no leader and will have none.
    async fn stopped(&self) -> Result<Vec<Stopped>, Failure> {
        let until = Instant::now() + NO_LEADER;
        loop {
            let stopped = stopped(&self.map, &self.held().await?, &self.lost);
            if stopped.iter().any(|group| group.can_elect != Some(false)) && Instant::now() < until {
                tokio::time::sleep(LOOK).await;
                continue;
            }
            // The other groups can be recovered only by way of the meta group.
            return match stopped.iter().find(|group| group.shard == ShardId::META && !group.is_explained()) {
                Some(meta) => Err(Failure::running(meta)),
                None => Ok(stopped),
            };
        }
    }

    fn report(&self, stopped: &[Stopped]) -> String {
        let left: Vec<NodeId> = self.nodes.iter().map(|(node, _)| *node).collect();
        let mut text = format!(
            "cluster {}: lost nodes {}, surviving nodes {}\n",
            self.map.cluster,
            list(&self.lost),
            list(&left)
        );
        if stopped.is_empty() {
            text += "Every shard still has a majority. Nothing is lost.\n";
        }
        stopped.iter().for_each(|group| text += &format!("{group}.\n"));
        text
    }

    async fn go_on(&self, stopped: &[Stopped]) -> Result<(), Failure> {
        // Meta first: it tells everybody whom not to listen to any more.
        if let Some(meta) = stopped.iter().find(|group| group.shard == ShardId::META) {
            self.go_on_alone(meta).await?;
        }
        let known = self.lost.iter().filter(|node| !self.map.is_decommissioned(**node));
        let lost: Vec<u64> = known.map(|node| node.0).collect();
        let state = meta::NodeState::Lost.into();
        let request = SetNodeStateRequest { cluster: bytes_of_u128(self.map.cluster.0), nodes: lost, state };
        if !request.nodes.is_empty() {
            let before = self
                .at_any_node("the lost nodes cannot be removed", async |admin| {
                    // The recovered meta group may have lost the entry by which a node had joined.
                    let (map, mut request) = (admin.survey(ANSWER).await?.map, request.clone());
                    request.nodes.retain(|node| map.nodes.contains_key(&NodeId(*node)));
                    admin
                        .call(ANSWER, |mut client| async move { client.set_node_state(request).await })
                        .await?;
                    Ok(map)
                })
                .await?;
            let survives = |node: &&NodeId| !self.lost.contains(node) && !before.is_decommissioned(**node);
            let survivors = before.nodes.keys().filter(survives);
            if !survivors.clone().any(|node| before.is_active(*node)) {
                output::print(&format!(
                    "nodes {}: active again, because no other node is left to hold the data\n",
                    list(survivors)
                ))?;
            }
        }
        let (explained, unexplained): (Vec<&Stopped>, Vec<&Stopped>) =
            stopped.iter().partition(|group| group.is_explained());
        let (dead, alive): (Vec<&Stopped>, Vec<&Stopped>) =
            explained.into_iter().partition(|group| group.left.is_empty());
        for group in alive.iter().filter(|group| group.shard != ShardId::META) {
            self.go_on_alone(group).await?;
        }
        self.within("not every shard has a leader yet", || async {
            let without = assess::stopped(&self.map, &self.held().await?, &self.lost);
            match without.iter().any(|group| alive.iter().any(|recovered| recovered.shard == group.shard)) {
                true => Err(Failure::running("the election is under way")),
                false => Ok(()),
            }
        })
        .await?;
        self.abandon(dead.iter().map(|group| group.shard).collect()).await?;
        // A new shard may only have waited for the meta group.
        let remaining = if unexplained.is_empty() { Vec::new() } else { self.stopped().await? };
        match remaining.iter().find(|group| unexplained.iter().any(|earlier| earlier.shard == group.shard)) {
            Some(group) => Err(Failure::blocked(format!("the other shards are recovered, but not {group}"))),
            None => output::print(
                "Every surviving shard has a leader. The lost nodes are refused if they come back.\n",
            ),
        }
    }

    /// Has the cluster give up shards that have no copy left, and names the way out for their databases.
    async fn abandon(&self, shards: BTreeSet<ShardId>) -> Result<(), Failure> {
        if shards.is_empty() {
            return Ok(());
        }
        let abandon = meta::AbandonShards { shards: shards.iter().map(|shard| shard.0).collect() };
        // The format may have to rise first, now that the lost nodes do not hold it back.
        self.at_any_node("the shards without a copy cannot be abandoned", async |admin| {
            admin.send_change(Change::Abandon(abandon.clone()), Format::FIRST).await
        })
        .await?;
        for database in self.map.databases.values().filter(|database| !database.dropped) {
            let name = &database.name;
            if database.slots.shards().iter().any(|shard| shards.contains(shard)) {
                output::print(&format!(
                    "database {name}: its lost keys get errors. {}\n",
                    data_loss_remedy(name)
                ))?;
            } else if database.moving.as_ref().is_some_and(|moving| shards.contains(&moving.to)) {
                output::print(&format!(
                    "database {name}: its move is cancelled; writes that only the target had are lost\n"
                ))?;
            }
        }
        Ok(())
    }

    /// Asks one surviving node after the other: any of them may not know yet who leads the meta group.
    async fn at_any_node<T>(
        &self,
        what: &str,
        ask: impl AsyncFn(&Admin) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let turn = Cell::new(0);
        self.within(what, || ask(&self.nodes[turn.replace(turn.get() + 1) % self.nodes.len()].1)).await
    }

    async fn go_on_alone(&self, group: &Stopped) -> Result<(), Failure> {
        let Some((last_term, last_index, best)) = group.left.first() else {
            return Err(Failure::running(format!("{group}")));
        };
        let (_, admin) = self
            .nodes
            .iter()
            .find(|(node, _)| node == best)
            .ok_or_else(|| Failure::running(format!("node {best} is not a surviving node")))?;
        let request = GoOnAloneRequest {
            cluster: bytes_of_u128(self.map.cluster.0),
            shard: group.shard.0,
            lost: self.lost.iter().map(|node| node.0).collect(),
            last_term: *last_term,
            last_index: *last_index,
        };
        self.within(&format!("{} does not recover", name(group.shard)), || async {
            admin
                .call(ANSWER, |mut client| {
                    let request = request.clone();
                    async move { client.go_on_alone(request).await }
                })
                .await
        })
        .await?;
        output::print(&format!("{}: recovered on node {best}\n", name(group.shard)))
    }

    /// Tries until it works, for as long as the cluster may take.
    async fn within<T, F>(&self, what: &str, attempt: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let until = Instant::now() + SETTLED;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) if Instant::now() >= until => {
                    return Err(Failure::running(format!(
                        "{what}: {error}. Run the same command again to continue"
                    )));
                }
                Err(_) => tokio::time::sleep(LOOK).await,
            }
        }
    }
}

//! `meridian recover`: restores service after the permanent loss of a majority of the nodes.
//!
//! Without `--confirm`, it only reports the surviving state and prints the command that performs the recovery. That
//! command requires the cluster's id, so that it is not run by accident.

use meridian_admin::recovery::{
    LeaderlessGroup, RecoveryError, RecoveryEvent, Survivors, group_name, node_list,
    with_partial_transactions,
};
use meridian_meta::plan::data_loss_remedy;
use meridian_topology::{ClusterId, NodeId};

use crate::{
    backup::lost_writes::LostWrites, cluster::target::ClusterTarget, failure::Failure, output, process,
};

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Numbers of the lost nodes, as shown by `meridian node list`. They can never rejoin with their data
    #[arg(long, value_name = "NODE", value_delimiter = ',', required = true)]
    lost: Vec<u64>,
    /// Perform the recovery; without this flag, the command is a dry run. The value is the cluster's id, as shown by
    /// the dry run
    #[arg(long, value_name = "CLUSTER", value_parser = cluster)]
    confirm: Option<ClusterId>,
}

fn cluster(text: &str) -> Result<ClusterId, String> {
    text.parse().map_err(|error: meridian_topology::ParseClusterIdError| error.to_string())
}

pub(crate) fn run(arguments: &RecoverArguments) -> Result<(), Failure> {
    process::run_client(async {
        let seed = arguments.target.connect().await?;
        let survivors = Survivors::find(&seed, arguments.lost.iter().copied().map(NodeId).collect()).await?;
        let cluster = survivors.map.cluster;
        if arguments.confirm.is_some_and(|confirmed| confirmed != cluster) {
            return Err(Failure::usage(format!("--confirm: the id of this cluster is {cluster}")));
        }
        let groups = survivors.assess().await?;
        output::print(&report(&survivors, &groups))?;
        if arguments.confirm.is_some() {
            let shards = groups.iter().map(|group| group.shard).collect();
            let lost_writes = Box::pin(LostWrites::before(&seed, cluster, shards)).await;
            if let Some(meta) = groups.iter().find(|group| group.ends_the_cluster()) {
                return Err(after_salvage(&survivors, RecoveryError::Failed(meta.to_string())).await);
            } else if let Some(left) = survivors.recover(&groups, print_event).await? {
                return Err(after_salvage(&survivors, RecoveryError::Incomplete(left)).await);
            }
            output::print(
                "Every surviving shard has a leader. The lost nodes are refused if they come back.\n",
            )?;
            let advised = lost_writes.advise(&seed, &arguments.target.flags()).await;
            report_salvage(&survivors).await.and(advised)?;
            return Ok(survivors.await_cancelled_moves().await?);
        }
        output::print(&format!(
            "\nNothing was changed. To recover without the lost nodes, run:\n  {} recover{} --lost {} --confirm {cluster}\n",
            process::program(),
            arguments.target.flags(),
            node_list(&survivors.lost),
        ))
    })
}

async fn report_salvage(survivors: &Survivors) -> Result<(), Failure> {
    survivors.await_salvage().await?.into_iter().try_for_each(print_event)
}

/// Names the saved keys before the command fails, and keeps the exit code of `error`.
async fn after_salvage(survivors: &Survivors, error: RecoveryError) -> Failure {
    match report_salvage(survivors).await {
        Ok(()) => error.into(),
        Err(unsaved) => Failure::from(error).with_advice(&unsaved.to_string()),
    }
}

fn report(survivors: &Survivors, groups: &[LeaderlessGroup]) -> String {
    let mut text = format!(
        "cluster {}: lost nodes {}, surviving nodes {}\n",
        survivors.map.cluster,
        node_list(&survivors.lost),
        node_list(survivors.nodes())
    );
    if groups.is_empty() {
        text += "Every shard still has a majority. Nothing is lost.\n";
    }
    for group in groups.iter() {
        text += &format!("{group}.\n");
    }
    for name in with_partial_transactions(&survivors.map, groups) {
        text += &format!(
            "database {name}: a transaction over shards may keep its writes on one shard and lose them on another. A backup from before the loss has only whole ones.\n"
        );
    }
    text
}

fn print_event(event: RecoveryEvent) -> Result<(), Failure> {
    output::print(&match event {
        RecoveryEvent::Recovered { shard, node } => {
            format!("{}: recovered on node {node}\n", group_name(shard))
        }
        RecoveryEvent::Reactivated(nodes) => {
            format!(
                "nodes {}: active again, because no other node is left to hold the data\n",
                node_list(&nodes)
            )
        }
        RecoveryEvent::KeysLost(name) => {
            format!("database {name}: commands on its lost keys return errors. {}\n", data_loss_remedy(&name))
        }
        RecoveryEvent::SlotMoveInterrupted(name) => {
            format!(
                "database {name}: its move is cancelled, unless the slots have arrived; writes that only the lost nodes had are lost\n"
            )
        }
        RecoveryEvent::KeysSaved(node, files) => format!(
            "node {node}: has saved keys that their databases may lack. `meridian import` adds the absent ones: {}\n",
            files.join(" ").escape_debug()
        ),
    })
}

impl From<RecoveryError> for Failure {
    fn from(error: RecoveryError) -> Failure {
        match error {
            RecoveryError::InvalidLostNodes(_) => Failure::usage(format!("--lost: {error}")),
            RecoveryError::Incomplete(_) => Failure::blocked(error),
            RecoveryError::Failed(_) | RecoveryError::Call(_) => Failure::running(error),
        }
    }
}

//! `meridian status`: the cluster as its nodes see it.

mod certificates;
mod table;

use std::{
    io::IsTerminal,
    time::{Duration, Instant},
};

use meridian_admin::{
    NodeClient,
    status::{ClusterStatus, gather},
};

use crate::{
    cluster::target::{self, local_review},
    failure::Failure,
    output, process,
    security::tls::AdminAccess,
    signals,
};

/// How often `--watch` looks.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A shard whose leader was lost has another within so long, mostly: it is not called down before.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often it is looked at meanwhile.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Clears the screen of a terminal and begins at its top.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArguments {
    /// Address (`listen`) of any process of the cluster
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    address: String,
    #[command(flatten)]
    access: AdminAccess,
    /// Print JSON: one object, or with `--watch` one every second
    #[arg(long)]
    json: bool,
    /// Repeat every second
    #[arg(long)]
    watch: bool,
    /// Exit with 3 if the cluster has a blocker or reduced redundancy
    #[arg(long, conflicts_with = "watch")]
    strict: bool,
}

/// Prints the status once, or until a signal ends it.
pub(crate) fn run(arguments: &StatusArguments) -> Result<(), Failure> {
    process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        let seed = target::connect(&arguments.address, &arguments.access)?;
        let mut status = gather(&seed, &[], local_review).await?;
        if !arguments.watch {
            let status = after_failover(&seed, status).await;
            show(arguments, &status)?;
            judge(&status)?;
            let shortfall = status.shortfall().filter(|_| arguments.strict);
            return shortfall.map_or(Ok(()), |line| Err(Failure::blocked(line)));
        }
        show(arguments, &status)?;
        while stop.run_until_cancelled(tokio::time::sleep(WATCH_INTERVAL)).await.is_some() {
            let addresses = status.nodes.iter().map(|node| node.address.clone());
            let fallbacks: Vec<String> = addresses.filter(|address| *address != arguments.address).collect();
            match gather(&seed, &fallbacks, local_review).await {
                Ok(next) => {
                    status = next;
                    show(arguments, &status)?;
                }
                // Nodes may stop and start during a watch, so only the first poll has to succeed.
                Err(error) => output::complain(&error.into()),
            }
        }
        Ok(())
    })
}

/// Polls again while a shard is down, for as long as an election may take.
async fn after_failover(seed: &NodeClient, mut status: ClusterStatus) -> ClusterStatus {
    let begun = Instant::now();
    while !status.down().is_empty() && begun.elapsed() < FAILOVER_TIMEOUT {
        tokio::time::sleep(FAILOVER_POLL_INTERVAL).await;
        // If the seed has failed since, its last answer is the best available.
        let Ok(next) = gather(seed, &[], local_review).await else { break };
        status = next;
    }
    status
}

/// A cluster that does not serve everything, or whose replicas differ, is a failure, whatever was shown.
fn judge(status: &ClusterStatus) -> Result<(), Failure> {
    match status.down().as_slice() {
        [] if status.diverged().is_empty() => Ok(()),
        [] => Err(Failure::running(format!("replicas differ: shard {}", status.diverged().join(", ")))),
        [shard] => Err(Failure::running(format!("shard {shard} is down"))),
        shards => Err(Failure::running(format!("shards {} are down", shards.join(", ")))),
    }
}

fn show(arguments: &StatusArguments, status: &ClusterStatus) -> Result<(), Failure> {
    let text = if arguments.json {
        serde_json::to_string(status).map_err(Failure::running)? + "\n"
    } else {
        table::render(status)
    };
    let clear = arguments.watch && !arguments.json && std::io::stdout().is_terminal();
    output::print(&format!("{}{text}", if clear { CLEAR } else { "" }))
}

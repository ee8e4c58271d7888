//! `meridian init`: bootstraps the cluster, once, through any of its nodes.

mod machines;
mod settings;

use std::time::Duration;

use meridian_admin::{AdminError, ClusterClient, NodeClient, convergence::ChangeScope, is_connection_broken};
use meridian_proto::{
    admin::{InitRequest, InitResponse},
    convert::u128_of_bytes,
};
use meridian_rt::{Backoff, Retry, retry::Expired};
use meridian_topology::{ClusterId, ClusterMap};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    cluster::{
        profile::Profile,
        target::{ClusterTarget, SeedState},
        wait::until_converged,
    },
    config::DurationSetting,
    consent::Consent,
    failure::Failure,
    output, process,
};

/// The timeout of one request to a node.
const INIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The backoff between attempts while the nodes are starting.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_millis(250));
/// How long to wait for the running nodes to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The kinds of blockers that a node causes while it joins.
const JOINING_BLOCKERS: [&str; 3] = ["node_silent", "node_unreachable", "replica_stopped"];

#[derive(Debug, clap::Args)]
pub(crate) struct InitArguments {
    #[command(flatten)]
    target: ClusterTarget,
    /// Initial number of shards; change it later with `meridian db alter default --spread`. With more than one,
    /// commands whose keys span shards are slower
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Number of replicas per shard: 1, 3, 5 or 7. A cluster with fewer nodes keeps fewer replicas until more nodes
    /// join
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = replication)]
    replication: u32,
    /// How long to wait for nodes that are still starting
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    wait: DurationSetting,
    /// Leave out the profile's memory limit, endpoints, backups and webhook, as for a cluster that is restored next
    #[arg(long)]
    bare: bool,
    #[command(flatten)]
    consent: Consent,
}

fn replication(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5 | 7)) => Ok(count),
        _ => Err("must be 1, 3, 5 or 7, because an even number adds no fault tolerance".to_owned()),
    }
}

/// Sends the init request once the node is up, prints the cluster's id, and waits until a new cluster is usable.
pub(crate) fn run(arguments: &InitArguments) -> Result<(), Failure> {
    process::run_client(async {
        let Profile { addresses, init, .. } = arguments.target.resolve()?;
        let settings = if !arguments.bare { init.as_ref() } else { None };
        // Another cluster must not get this one's endpoints and backups.
        let is_foreign =
            |address: &&String| settings.is_some_and(|settings| !settings.nodes.contains(address));
        if let Some(address) = addresses.iter().find(is_foreign) {
            return Err(Failure::usage(format!(
                "{address} is not a node of the profile, whose settings may be for another cluster: leave out --address, or add --bare"
            )));
        }
        let seed = first_running(arguments).await?;
        let (answer, may_be_new) = send_init(&seed, arguments).await?;
        output::print(&report(&answer, settings.is_some()))?;
        if may_be_new {
            wait_until_usable(&seed, arguments, answer.nodes_up).await?;
        }
        match settings {
            Some(settings) => {
                Box::pin(settings::apply(&arguments.target, settings, arguments.wait.0, arguments.consent))
                    .await
            }
            None => Ok(()),
        }
    })
}

/// Of several nodes, waits up to `--wait` for one that answers.
async fn first_running(arguments: &InitArguments) -> Result<NodeClient, Failure> {
    let mut retry = Retry::within(RETRY_BACKOFF, arguments.wait.0);
    let mut has_noted = false;
    loop {
        let (seed, state) = arguments.target.choose().await?;
        if state > SeedState::Silent {
            return Ok(seed);
        }
        let reason =
            seed.status(INIT_TIMEOUT).await.err().map(|error| format!(": {error}")).unwrap_or_default();
        if !std::mem::replace(&mut has_noted, true) {
            output::note(&format!("waiting up to {}: no node answers{reason}", arguments.wait));
        }
        retry.wait().await.map_err(|Expired| Failure::running(format!("no node answers{reason}")))?;
    }
}

/// Sends the request, and retries it for up to `--wait` while the node or its peers are unavailable. A node
/// resumes an interrupted request, so a retry is safe.
///
/// Also returns whether the cluster may be new: the answer says so, or an attempt has ended without an answer.
async fn send_init(seed: &NodeClient, arguments: &InitArguments) -> Result<(InitResponse, bool), AdminError> {
    let mut retry = Retry::within(RETRY_BACKOFF, arguments.wait.0);
    let mut reported = None;
    let mut was_interrupted = false;
    loop {
        let request = InitRequest { shards: arguments.shards, replication: arguments.replication };
        let answer = tokio::time::timeout(INIT_TIMEOUT, seed.stub().init(request)).await;
        let (status, is_interrupted) = match answer {
            Ok(Ok(answer)) => {
                let may_be_new = !answer.get_ref().existed || was_interrupted;
                return Ok((answer.into_inner(), may_be_new));
            }
            Ok(Err(status)) => {
                let is_broken = is_connection_broken(&status);
                (status, is_broken)
            }
            Err(_) => (Status::unavailable(""), true),
        };
        was_interrupted |= is_interrupted;
        let error = AdminError::from_node(seed.address(), &status);
        if !(is_interrupted || status.code() == Code::Unavailable) || retry.is_expired() {
            return Err(error);
        }
        if reported.as_ref() != Some(&error) {
            output::note(&format!("waiting up to {}: {error}", arguments.wait));
            reported = Some(error.clone());
        }
        retry.wait().await.map_err(|Expired| error)?;
    }
}

/// Waits until the `nodes_up` running nodes have joined, every shard has its voters and a leader, and the nodes have
/// received that cluster map.
async fn wait_until_usable(
    seed: &NodeClient,
    arguments: &InitArguments,
    nodes_up: u32,
) -> Result<(), Failure> {
    const UNFINISHED: &str = "the cluster is created, but";
    let mut formed = ClusterMap::default();
    let joins_until = Instant::now() + JOIN_TIMEOUT;
    let usable =
        until_converged(seed, UNFINISHED, Some(arguments.wait.0.max(2 * JOIN_TIMEOUT)), |map, review| {
            let scope = ChangeScope { shards: map.shards.keys().copied().collect(), database: None };
            // A node that has just joined counts as silent until its first heartbeat.
            let is_joining = map.nodes.len() < nodes_up as usize
                || scope.blockers(review).any(|blocker| JOINING_BLOCKERS.contains(&&*blocker.why));
            let have_joined = !is_joining || Instant::now() >= joins_until;
            let is_done = have_joined && scope.is_settled(review);
            formed = map.clone();
            Ok((scope, is_done))
        });
    if !usable.await? {
        return Err(Failure::blocked(format!(
            "{UNFINISHED} its shards are not ready after {}: see `meridian status`",
            arguments.wait
        )));
    }
    if formed.nodes.len() < nodes_up as usize {
        let joined = formed.nodes.len();
        return Err(Failure::blocked(format!(
            "{UNFINISHED} only {joined} of the {nodes_up} running nodes have joined. Check the logs of the others; every node needs the `join` setting"
        )));
    }
    let cluster = ClusterClient::from(seed.clone());
    // A node refuses the question until it has opened its data directory as a member.
    let mut retry = Retry::within(RETRY_BACKOFF, JOIN_TIMEOUT);
    let silent = loop {
        let silent = cluster.unconfirmed(&formed, formed.epoch.0, INIT_TIMEOUT).await;
        if silent.is_empty() || retry.wait().await.is_err() {
            break silent;
        }
    };
    for process in silent.iter() {
        output::note(&format!("warning: {process} does not answer"));
    }
    Ok(())
}

/// Formats the result. Every variant starts with `cluster ID:`, because scripts parse the id from there.
fn report(answer: &InitResponse, has_settings: bool) -> String {
    let cluster = u128_of_bytes(&answer.cluster).map(ClusterId).unwrap_or_default();
    match (answer.existed, answer.shards) {
        (false, _) => format!("cluster {cluster}: created; the other nodes join automatically\n"),
        (true, _) if has_settings => format!("cluster {cluster}: already exists\n"),
        (true, 0) => format!("cluster {cluster}: already exists, nothing was changed\n"),
        (true, shards) => format!(
            "cluster {cluster}: already exists, with --shards {shards} --replication {}; nothing was changed\n",
            answer.replication
        ),
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::convert::bytes_of_u128;

    use super::*;

    #[test]
    fn the_id_is_always_at_the_same_place() {
        for (existed, shards) in [(false, 1), (true, 0), (true, 1)] {
            let cluster = bytes_of_u128(7);
            let line = report(&InitResponse { cluster, existed, shards, ..InitResponse::default() }, false);
            let id = line.strip_prefix("cluster ").and_then(|rest| rest.split_once(": ")).map(|(id, _)| id);
            assert_eq!(id.map(str::len), Some(32), "{line}");
        }
    }
}

//! `meridian init`: creates the cluster, once, through any of its nodes.

use std::time::Duration;

use meridian_proto::{
    admin::{InitRequest, InitResponse, admin_service_client::AdminServiceClient},
    convert::u128_of_bytes,
};
use meridian_router::unconfirmed;
use meridian_topology::{ClusterId, ClusterMap};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    admin::Admin,
    config::Span,
    converge::{self, Scope},
    failure::Failure,
    output, process,
    tls::Access,
};

/// How long the node may take to answer.
const ANSWER: Duration = Duration::from_secs(15);
/// How often they are asked meanwhile.
const LOOK: Duration = Duration::from_millis(250);
/// How long nodes that are up may take to join.
const JOINING: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Address (`listen`) of any node of the new cluster
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    address: String,
    #[command(flatten)]
    access: Access,
    /// Number of shards at first; `meridian db alter default --spread` changes it. With more than one, commands with keys of
    /// different shards are refused
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: u32,
    /// Number of copies of the data: 1, 3, 5 or 7. With fewer nodes there are fewer copies until more nodes join
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = replication)]
    replication: u32,
    /// How long to wait for nodes that are still starting
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    wait: Span,
}

fn replication(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ (1 | 3 | 5 | 7)) => Ok(count),
        _ => Err("it must be 1, 3, 5 or 7, as an even number survives no more failures".to_owned()),
    }
}

/// Asks the node, as soon as it runs, prints the id of the cluster, and waits until it is usable.
pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    process::run_client(async {
        let channel = arguments.access.dialer()?.channel(&arguments.address);
        let channel =
            channel.map_err(|error| Failure::usage(format!("--address {}: {error}", arguments.address)))?;
        let mut client = AdminServiceClient::new(channel);
        let until = Instant::now() + arguments.wait.0;
        let mut told = String::new();
        loop {
            let request = InitRequest { shards: arguments.shards, replication: arguments.replication };
            let answer = tokio::time::timeout(ANSWER, client.init(request)).await;
            let answer = answer.unwrap_or_else(|_| Err(Status::unavailable("")));
            let status = match answer {
                Ok(answer) => {
                    let answer = answer.into_inner();
                    output::print(&report(&answer))?;
                    return if answer.existed {
                        Ok(())
                    } else {
                        wait_until_usable(arguments, answer.nodes_up).await
                    };
                }
                Err(status) => status,
            };
            let failure = process::failed(&arguments.address, &status);
            if status.code() != Code::Unavailable || Instant::now() >= until {
                return Err(failure);
            }
            let reason = failure.to_string();
            if reason != told {
                output::note(&format!("waiting up to {}: {reason}", arguments.wait));
                told = reason;
            }
            tokio::time::sleep(LOOK).await;
        }
    })
}

/// Waits until the nodes that were up have joined, and all of them know that every shard has its voters and a leader.
async fn wait_until_usable(arguments: &Arguments, nodes_up: u32) -> Result<(), Failure> {
    const UNFINISHED: &str = "the cluster is created, but";
    let admin = Admin::at(&arguments.address, &arguments.access.dialer()?)?;
    let (mut formed, joins_until) = (ClusterMap::default(), Instant::now() + JOINING);
    let usable =
        converge::wait(&admin, (UNFINISHED, Some(arguments.wait.0.max(2 * JOINING))), |map, review| {
            let scope = Scope { shards: map.shards.keys().copied().collect(), database: None };
            let have_joined = map.nodes.len() >= nodes_up as usize || Instant::now() >= joins_until;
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
            "{UNFINISHED} only {joined} of the {nodes_up} nodes that are up have joined. Their logs say why; each needs `join`"
        )));
    }
    for process in
        unconfirmed(&formed, |node| admin.dialer().channel(&node.address).ok(), formed.epoch.0, ANSWER).await
    {
        output::note(&format!("warning: {process} does not answer"));
    }
    Ok(())
}

/// `cluster ID:` begins the line whatever has happened: scripts take the id from there.
fn report(answer: &InitResponse) -> String {
    let cluster = u128_of_bytes(&answer.cluster).map(ClusterId).unwrap_or_default();
    match (answer.existed, answer.shards) {
        (false, _) => format!("cluster {cluster}: created; the other nodes join it by themselves\n"),
        (true, 0) => format!("cluster {cluster}: exists already, nothing was changed\n"),
        (true, shards) => format!(
            "cluster {cluster}: exists already, with --shards {shards} --replication {}; nothing was changed\n",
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
            let line = report(&InitResponse { cluster, existed, shards, ..InitResponse::default() });
            let id = line.strip_prefix("cluster ").and_then(|rest| rest.split_once(": ")).map(|(id, _)| id);
            assert_eq!(id.map(str::len), Some(32), "{line}");
        }
    }
}

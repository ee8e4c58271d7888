//! `meridian status`: the cluster as its nodes see it.

mod certificates;
mod table;
mod view;

use std::{
    io::IsTerminal,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{BreakRequest, StatusRequest, StatusResponse, admin_service_client::AdminServiceClient},
    convert::bytes_of_u128,
};
use meridian_rt::net::Dialer;
use meridian_topology::ClusterMap;

use crate::{failure::Failure, output, process, signals, tls::Access};

pub(crate) use view::{Statuses, View, meta_blocker};

/// How long a node may take to answer.
const ANSWER: Duration = Duration::from_secs(2);
/// How often `--watch` looks.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A shard whose leader was lost has another within so long, mostly: it is not called down before.
const FAILOVER: Duration = Duration::from_secs(2);
/// How often it is looked at meanwhile.
const FAILOVER_LOOK: Duration = Duration::from_millis(100);
/// Clears the screen of a terminal and begins at its top.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Address (`listen`) of any process of the cluster
    #[arg(long, value_name = "HOST:PORT", default_value = process::DEFAULT_ADDRESS, env = "MERIDIAN_ADDRESS", hide_env = true)]
    address: String,
    #[command(flatten)]
    access: Access,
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
pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        let dialer = arguments.access.dialer()?;
        let mut known = vec![arguments.address.clone()];
        let mut shown = false;
        loop {
            match gather(&known, &dialer).await {
                Ok(view) if !arguments.watch => {
                    let view = after_failover(&known, &dialer, view).await;
                    show(arguments, &view)?;
                    judge(&view)?;
                    let shortfall = view.shortfall().filter(|_| arguments.strict);
                    return shortfall.map_or(Ok(()), |line| Err(Failure::blocked(line)));
                }
                Ok(view) => {
                    show(arguments, &view)?;
                    shown = true;
                    known.truncate(1);
                    known.extend(view.addresses().filter(|address| **address != arguments.address).cloned());
                }
                // Whoever watches does so while nodes stop and start: only the first look has to succeed.
                Err(failure) if shown => output::complain(&failure),
                Err(failure) => return Err(failure),
            }
            tokio::select! {
                () = tokio::time::sleep(WATCH_INTERVAL) => {}
                () = stop.cancelled() => return Ok(()),
            }
        }
    })
}

/// Looks again while a shard is down, for as long as it may take to elect a leader.
async fn after_failover(addresses: &[String], dialer: &Dialer, mut view: View) -> View {
    let begun = Instant::now();
    while !view.down().is_empty() && begun.elapsed() < FAILOVER {
        tokio::time::sleep(FAILOVER_LOOK).await;
        // Whoever has answered once and does not now is lost meanwhile: what it said is the best there is.
        let Ok(next) = gather(addresses, dialer).await else { break };
        view = next;
    }
    view
}

/// A cluster that does not serve everything, or whose replicas differ, is a failure, whatever was shown.
fn judge(view: &View) -> Result<(), Failure> {
    match view.down().as_slice() {
        [] if view.diverged().is_empty() => Ok(()),
        [] => Err(Failure::running(format!("replicas differ: shard {}", view.diverged().join(", ")))),
        [shard] => Err(Failure::running(format!("shard {shard} is down"))),
        shards => Err(Failure::running(format!("shards {} are down", shards.join(", ")))),
    }
}

fn show(arguments: &Arguments, view: &View) -> Result<(), Failure> {
    let text = if arguments.json { view.to_json()? } else { table::render(view) };
    let clear = arguments.watch && !arguments.json && std::io::stdout().is_terminal();
    output::print(&format!("{}{text}", if clear { CLEAR } else { "" }))
}

async fn gather(addresses: &[String], dialer: &Dialer) -> Result<View, Failure> {
    let (map, statuses) = ask_all(addresses, dialer).await?;
    let running = map.nodes.values().filter(|node| statuses.get(&node.id).is_some_and(Option::is_some));
    let breakable = join_all(running.map(|node| async {
        let request = BreakRequest {
            cluster: bytes_of_u128(map.cluster.0),
            node: node.id.0,
            ..BreakRequest::default()
        };
        let mut client = AdminServiceClient::new(dialer.channel(&node.address).ok()?);
        // Earlier versions do not know the question: they allow nothing.
        let answer = tokio::time::timeout(ANSWER, client.r#break(request)).await.ok()?.ok()?;
        answer.into_inner().by_setting.then_some(node.id.0)
    }));
    let breakable = breakable.await.into_iter().flatten().collect();
    Ok(View { breakable, ..View::new(&map, &statuses) })
}

/// Asks the first of the processes that answers for the map, and then every node for its replicas.
pub(crate) async fn ask_all(
    addresses: &[String],
    dialer: &Dialer,
) -> Result<(ClusterMap, Statuses), Failure> {
    let mut first = map_of(&addresses[0], dialer).await;
    for address in &addresses[1..] {
        if first.is_ok() {
            break;
        }
        first = map_of(address, dialer).await.or(first);
    }
    let map = first?;
    let others = join_all(map.nodes.values().map(|node| async {
        // A node that does not answer is shown as such.
        (node.id, ask(&node.address, dialer).await.ok().filter(|status| status.node == node.id.0))
    }));
    let statuses = others.await.into_iter().collect();
    Ok((map, statuses))
}

async fn map_of(address: &str, dialer: &Dialer) -> Result<ClusterMap, Failure> {
    let map = ask(address, dialer).await?.map.ok_or_else(|| {
        Failure::running(format!(
            "the process at {address} belongs to no cluster yet: meridian init makes one"
        ))
    })?;
    ClusterMap::try_from(map).map_err(Failure::running)
}

async fn ask(address: &str, dialer: &Dialer) -> Result<StatusResponse, Failure> {
    let channel =
        dialer.channel(address).map_err(|error| Failure::usage(format!("address {address}: {error}")))?;
    let mut client = AdminServiceClient::new(channel).max_decoding_message_size(64 << 20);
    let answer = tokio::time::timeout(ANSWER, client.status(StatusRequest {})).await;
    let answer = answer.map_err(|_| Failure::running(format!("{address} does not answer")))?;
    Ok(answer.map_err(|status| process::failed(address, &status))?.into_inner())
}

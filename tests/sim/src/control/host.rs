//! One life of a node, which ends and restarts as the real process does.

use std::{sync::Arc, time::Duration};

use meridian_node::{InitError, Keyring, LogLimits, Node, NodeOptions, Secrets, StartError};
use meridian_raft::Timing;
use meridian_rt::{
    Backoff, Retry,
    net::{Dialer, TcpListener},
};
use meridian_storage::OpenError;
use meridian_topology::{ClusterSetting, ClusterSettings, NodeId, Zone};

use super::{
    comparisons, regions,
    scenario::{Action, region},
    spilling,
    world::World,
};
use crate::{
    invariants::Violation,
    node::{key_cache, master_keys},
    scenario::node_name,
    world::{PORT, address},
};

const FOUNDER: NodeId = NodeId(1);
const REPLACE_AFTER: Duration = Duration::from_secs(3);
/// Backoff before a failed `init` or start is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Lives until the simulation ends it.
pub(super) async fn live(world: Arc<World>, host: NodeId) -> turmoil::Result {
    world.skews[&host].use_here();
    world.gates.enter(host);
    let mut options = options(&world, host);
    if world.scenario.seed >= spilling::FIRST_SEED {
        spilling::configure(world.scenario.seed, host, &mut options);
    }
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let next = match Node::start(options, listener).await {
        Ok(node) => match Box::pin(serve(&world, host, &node)).await {
            // The power goes after a graceful stop.
            next @ Action::CutPower(_) => {
                Box::pin(node.shutdown()).await;
                next
            }
            next => next,
        },
        Err(StartError::Storage(error)) if !matches!(error, OpenError::Io { .. }) => {
            let refusal = format!("host {host} refuses: {error}");
            match world.must_refuse.lock().take_if(|damaged| *damaged == host) {
                Some(_) => world.note(refusal),
                None => world.fail(Violation::new("no fault of a run makes a node refuse", refusal)),
            }
            Action::Kill(host)
        }
        // Its disk may be full.
        Err(error) => {
            world.note(format!("host {host} does not start: {error}"));
            tokio::time::sleep(RETRY_INTERVAL).await;
            Action::Start(host)
        }
    };
    world.request(next);
    std::future::pending().await
}

/// Serves until the process would end, and returns the fate of the process.
async fn serve(world: &World, host: NodeId, node: &Node) -> Action {
    let mut retry = Retry::forever(Backoff::fixed(RETRY_INTERVAL));
    while host == FOUNDER
        && !matches!(node.init(world.scenario.shards, 3).await, Ok(_) | Err(InitError::Member(_)))
    {
        retry.wait().await;
    }
    let member = node.member().await;
    world.note(format!("host {host} is node {}", member.id));
    comparisons::note_start(world, &member);
    member
        .attach_monitor(Box::new(|_, _| Box::pin(async { Err("the simulation has no webhook".to_owned()) })));
    world.members.lock().insert(host, Arc::clone(&member));
    if let Some(restores) = &world.restores {
        restores.attach(&member);
    }
    if world.scenario.seed >= super::FIRST_REGIONS_SEED {
        let is_spilling = world.scenario.seed >= spilling::FIRST_SEED;
        let deadline = if is_spilling { spilling::COMMAND_TIMEOUT } else { regions::TIMEOUT };
        tokio::spawn(regions::serve_clients(world.clients.clone(), host, Arc::clone(&member), deadline));
    }
    let mut stopping = world.stopping.subscribe();
    tokio::select! {
        _ = stopping.wait_for(|hosts| hosts.contains(&host)) => Action::CutPower(host),
        () = member.to_restart() => Action::Start(host),
        reason = member.incompatibility() => {
            world.note(format!("host {host} ends: {reason}"));
            Action::Kill(host)
        }
        task = member.failed() => {
            world.fail(Violation::new("tasks do not fail", format!("{task} on host {host}")));
            Action::Kill(host)
        }
    }
}

fn options(world: &World, host: NodeId) -> NodeOptions {
    let is_misadvertised = *world.misadvertised.lock() == Some(host);
    // A spare one is told of all machines before it: the first ones may be gone.
    let known = (1..=world.scenario.nodes.max(host.0)).map(NodeId);
    let plan = world.scenario.restores.as_ref();
    NodeOptions {
        data: "/data".into(),
        disk: world.disk(host).mount(),
        keys: Keyring::new(plan.is_some_and(|plan| plan.encrypts).then(master_keys)),
        address: if is_misadvertised { format!("{}:{}", node_name(host), PORT + 1) } else { address(host) },
        client_address: String::new(),
        region: region(host),
        zone: Zone(host.to_string().into()),
        join: known.filter(|other| *other != host).map(address).collect(),
        timing: Timing::default(),
        dialer: Dialer::direct(),
        client_tls: None,
        secrets: Secrets::default(),
        is_protected: false,
        limits: LogLimits {
            segment_bytes: 64 << 10,
            cache_bytes: 64 << 10,
            snapshot_log_bytes: 8 << 10,
            key_cache: key_cache(host),
            spool_bytes: plan.and_then(|plan| plan.spool_bytes).unwrap_or(LogLimits::default().spool_bytes),
            ..LogLimits::default()
        },
        settings: ClusterSettings::from_iter([
            (ClusterSetting::ReplaceAfter, format!("{}ms", REPLACE_AFTER.as_millis())),
            (ClusterSetting::RebalanceAfter, if plan.is_none() { "500ms" } else { "0ms" }.to_owned()),
        ]),
        surplus_delay: meridian_raft::SURPLUS_DELAY,
        audit: Default::default(),
        drills: None,
    }
}

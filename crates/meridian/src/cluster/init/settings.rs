//! Gives a cluster the settings of its profile that it lacks. Settings that it has are kept, so `init` can be repeated.

use std::{collections::BTreeSet, time::Duration};

use meridian_admin::{ClusterClient, NodeClient, schedule::ScheduleChange, status::StatusPoll};
use meridian_proto::{admin::InspectRequest, convert::bytes_of_u128};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{
    AdminRole, ClusterMap, DatabaseChange, DatabaseId, NodeState, Region, RegionEndpoints,
};

use crate::{
    backup::{cluster::ClusterConnection, status::describe},
    cluster::{
        profile::InitSettings,
        target::{ClusterTarget, RPC_TIMEOUT, apply_change, note_unconfirmed},
    },
    config::{CLIENT_TLS_PORT, HTTPS_PORT},
    failure::Failure,
    output,
    setup::with_port,
};

const JOIN_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));

/// Applies the settings, after waiting up to `wait` for their nodes.
///
/// # Errors
/// Fails if a setting could not be applied. The others are applied all the same.
pub(super) async fn apply(
    target: &ClusterTarget,
    settings: &InitSettings,
    wait: Duration,
) -> Result<(), Failure> {
    let connection = ClusterConnection::open(target, AdminRole::Admin).await?;
    let seed = &connection.node;
    let mut retry = Retry::within(JOIN_BACKOFF, wait);
    let (map, absent) = loop {
        let view = seed.leader_view(RPC_TIMEOUT).await?;
        let mut present = view.present();
        let map = view.map;
        // The meta leader counts a node as present for some seconds after it has stopped.
        let answers = StatusPoll::of(map.without_databases(), seed.pool()).await.statuses;
        present.retain(|node| answers.get(node).is_some_and(Option::is_some));
        let has_joined = |address: &&String| {
            map.nodes.values().any(|node| {
                node.address == **address && present.contains(&node.id) && !map.is_decommissioned(node.id)
            })
        };
        let absent: Vec<&str> =
            settings.nodes.iter().filter(|address| !has_joined(address)).map(String::as_str).collect();
        if absent.is_empty() || retry.wait().await.is_err() {
            break (map, absent);
        }
    };
    let outcomes = [
        ("no memory limit is set", limit_memory(&connection, &map).await),
        ("the endpoints are not set", set_endpoints(seed, &map, settings).await),
        ("no backups are scheduled", schedule_backups(seed, &map, settings.backups.as_deref()).await),
    ];
    const ADVICE: &str = "`meridian init` can be repeated";
    let failures =
        outcomes.into_iter().filter_map(|(lack, outcome)| Some(format!("{lack}: {}", outcome.err()?)));
    match (failures.collect::<Vec<_>>().join("; "), absent.join(", ")) {
        (failures, _) if !failures.is_empty() => Err(Failure::running(failures).with_advice(ADVICE)),
        (_, absent) if !absent.is_empty() => {
            Err(Failure::blocked(format!("these nodes have not joined, or are down: {absent}. Start them, or leave them out with `meridian setup --forget`")).with_advice(ADVICE))
        }
        _ => Ok(()),
    }
}

/// Sets `maxmemory` to two thirds of the smallest machine, unless the data would not fit then.
async fn limit_memory(connection: &ClusterConnection, map: &ClusterMap) -> Result<(), Failure> {
    let mut answers = Vec::new();
    let mut unanswered = None;
    for node in map.nodes.values().filter(|node| node.state == NodeState::Active) {
        let request = InspectRequest { cluster: bytes_of_u128(map.cluster.0), ..InspectRequest::default() };
        let inspect = |mut stub: meridian_admin::AdminStub| async move { stub.inspect(request).await };
        match connection.node.to(&node.address)?.call(RPC_TIMEOUT, inspect).await {
            Ok(answer) if answer.has_maxmemory => return Ok(()),
            Ok(answer) => answers.push(answer),
            Err(error) => unanswered = Some(error),
        }
    }
    unanswered.map_or(Ok(()), Err)?;
    // Without `maxmemory`, a node's limit is its machine's memory, or the maximum if that is unknown.
    let smallest = answers
        .iter()
        .map(|answer| answer.memory_limit_bytes)
        .min()
        .filter(|bytes| (1..u64::MAX).contains(bytes));
    let smallest =
        smallest.ok_or_else(|| Failure::running("no node knows its memory: use CONFIG SET maxmemory"))?;
    let limit = (smallest / 3 * 2) >> 20 << 20;
    if answers.iter().any(|answer| answer.data_bytes >= limit) {
        return Err(Failure::running(
            "the data takes two thirds of a machine already: use CONFIG SET maxmemory",
        ));
    }
    let bytes = limit.to_string();
    let written =
        meridian_backup::write_setting(&connection.cluster.router, DatabaseId::DEFAULT, "maxmemory", &bytes);
    written.await.map_err(Failure::running)?.map_or(Ok(()), |refusal| Err(Failure::running(refusal)))?;
    output::print(&format!("maxmemory: {}, two thirds of the smallest machine\n", output::size(limit)))
}

/// Gives the endpoint's name to each region that has no endpoints, or those of an earlier name.
async fn set_endpoints(seed: &NodeClient, map: &ClusterMap, settings: &InitSettings) -> Result<(), Failure> {
    let earlier =
        settings.earlier_endpoints.iter().map(|name| endpoints_of(name)).collect::<Result<Vec<_>, _>>()?;
    let endpoints = settings.endpoint.as_deref().map(endpoints_of).transpose()?.unwrap_or_default();
    let active = map.nodes.values().filter(|node| node.state == NodeState::Active);
    let regions: BTreeSet<&Region> = active.map(|node| &node.region).collect();
    for region in regions {
        let current = map.endpoints.get(region).cloned().unwrap_or_default();
        if current == endpoints {
            continue;
        }
        if current != RegionEndpoints::default() && !earlier.contains(&current) {
            output::note(&format!("{region} keeps its own endpoints: {}", urls(&current)));
            continue;
        }
        apply_change(
            seed,
            DatabaseChange::Endpoints { region: region.clone(), endpoints: endpoints.clone() },
        )
        .await?;
        output::print(&format!("endpoints of {region}: {}\n", urls(&endpoints)))?;
    }
    Ok(())
}

fn urls(endpoints: &RegionEndpoints) -> String {
    let urls: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    if urls.is_empty() { "none".to_owned() } else { urls.join(" ") }
}

fn endpoints_of(name: &str) -> Result<RegionEndpoints, Failure> {
    let endpoint = |scheme: &str, port| {
        let url = format!("{scheme}://{}", with_port(name, port));
        url.parse().map(Some).map_err(|error| Failure::usage(format!("{url}: {error}")))
    };
    Ok(RegionEndpoints { redis: endpoint("rediss", CLIENT_TLS_PORT)?, http: endpoint("https", HTTPS_PORT)? })
}

async fn schedule_backups(
    seed: &NodeClient,
    map: &ClusterMap,
    destination: Option<&str>,
) -> Result<(), Failure> {
    let Some(destination) = destination else { return Ok(()) };
    if let Some(current) = &map.backups.schedule {
        if current.destination.trim_end_matches('/') != destination.trim_end_matches('/') {
            let current = &current.destination;
            output::note(&format!(
                "backups still go to {current}; `meridian backup schedule` moves them to {destination}"
            ));
        }
        return Ok(());
    }
    let change = ScheduleChange {
        destination: Some(destination.to_owned()),
        encrypt: Some(true),
        ..ScheduleChange::default()
    };
    let cluster = ClusterClient::from(seed.clone());
    let mut plan = cluster.plan_schedule(map, &change).await?;
    plan.warnings.iter().for_each(|line| output::note(&format!("warning: {line}")));
    cluster.probe_schedule(map, &mut plan).await?;
    note_unconfirmed(&cluster.record_schedule(map, &plan).await?);
    output::print(&format!("backups: {}\n", describe(&(&plan.schedule).into())))
}

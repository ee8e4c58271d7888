//! Gives a cluster the settings of its profile that it lacks. The cluster records each value that `init` has offered, so
//! `init` can be repeated, and never brings back one that an administrator has changed or removed.

use std::{collections::BTreeSet, time::Duration};

use meridian_admin::{ClusterClient, NodeClient, schedule::ScheduleChange, spec::DatabasePatch};
use meridian_proto::{admin::InspectRequest, convert::bytes_of_u128};
use meridian_rt::net::sha256;
use meridian_topology::{
    AdminRole, ClusterMap, ClusterSettings, DatabaseChange, NodeState, Region, RegionEndpoints,
};

use super::machines::Members;
use crate::{
    backup::{cluster::ClusterConnection, status::describe},
    cluster::{
        profile::InitSettings,
        target::{ClusterTarget, RPC_TIMEOUT, apply_change, note_unconfirmed},
    },
    config::{CLIENT_TLS_PORT, HTTPS_PORT},
    consent::Consent,
    failure::Failure,
    output,
    setup::with_port,
};

/// The record of a value has so many digits of its hash, since it may be secret.
const RECORDED_DIGITS: usize = 8;

/// Applies the settings, after waiting up to `wait` for their nodes.
///
/// # Errors
/// Fails if a setting could not be applied. The others are applied all the same.
pub(super) async fn apply(
    target: &ClusterTarget,
    settings: &InitSettings,
    wait: Duration,
    consent: Consent,
) -> Result<(), Failure> {
    const ADVICE: &str = "`meridian init` can be repeated";
    let connection = &ClusterConnection::open(target, AdminRole::Admin).await?;
    let seed = &connection.node;
    let members = Members::await_all(seed, settings, wait).await?;
    let absent = members.absent(settings).join(", ");
    let map = &if absent.is_empty() {
        members.remove_replaced(seed, settings, consent).await?
    } else {
        members.map
    };
    let mut outcomes = vec![
        ("no memory limit is set", once(seed, map, "maxmemory", "", limit_memory(connection, map)).await),
        ("the endpoints are not set", set_endpoints(seed, map, settings).await),
    ];
    if let Some(home) = settings.default_home.as_ref()
        && absent.is_empty()
    {
        let set = once(seed, map, "default_home", home, set_default_home(connection, map, home));
        outcomes.push(("no default home is set", set.await));
    }
    if let Some(destination) = &settings.backups {
        let current = map.backups.schedule.as_ref().map(|schedule| &schedule.destination);
        if let Some(current) =
            current.filter(|one| one.trim_end_matches('/') != destination.trim_end_matches('/'))
        {
            output::note(&format!(
                "warning: backups go to {current}, but a restore with this profile reads {destination}. Move them with `meridian backup schedule`, or run `meridian setup --backups {current}`"
            ));
        }
        let scheduled = once(seed, map, "backups", destination, schedule_backups(seed, map, destination));
        outcomes.push(("no backups are scheduled", scheduled.await));
    }
    if let Some(url) = &settings.webhook {
        outcomes
            .push(("no webhook is set", once(seed, map, "webhook", url, set_webhook(connection, url)).await));
    }
    let failures =
        outcomes.into_iter().filter_map(|(lack, outcome)| Some(format!("{lack}: {}", outcome.err()?)));
    match failures.collect::<Vec<_>>().join("; ") {
        failures if !failures.is_empty() => Err(Failure::running(failures).with_advice(ADVICE)),
        _ if !absent.is_empty() => {
            Err(Failure::blocked(format!("these nodes have not joined, or are down: {absent}. Start them, read `journalctl --unit meridian` there, or leave them out with `meridian setup --forget`")).with_advice(ADVICE))
        }
        _ => Ok(()),
    }
}

/// Runs `offer`, unless an earlier `init` has offered the same value for this setting.
async fn once(
    seed: &NodeClient,
    map: &ClusterMap,
    setting: &str,
    value: &str,
    offer: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let name = format!("{}{setting}", ClusterSettings::INIT_PREFIX);
    let record = sha256(value.as_bytes())[..RECORDED_DIGITS].to_owned();
    if map.settings.0.get(&name) == Some(&record) {
        return Ok(());
    }
    Box::pin(offer).await?;
    apply_change(seed, DatabaseChange::Setting { name, value: Some(record) }).await?;
    Ok(())
}

/// Makes a region the default home unless the cluster has one, and moves `default` there unless somebody has configured it.
async fn set_default_home(
    ClusterConnection { cluster, node, .. }: &ClusterConnection,
    map: &ClusterMap,
    home: &str,
) -> Result<(), Failure> {
    if map.default_placement().home.is_none() {
        cluster.router.set_cluster_setting(&cluster.admin, "default_home", Some(home)).await?;
    }
    let map = node.leader_view(RPC_TIMEOUT).await?.map;
    let placement = map.default_placement();
    let first = &map.databases[&meridian_topology::DatabaseId::DEFAULT];
    if first.placement.home.is_none() && map.is_untouched(first) {
        let mut patch = DatabasePatch::default();
        patch.placement.home = Some(placement.home.as_ref().map(ToString::to_string));
        patch.placement.survive = Some(placement.survive.to_string());
        patch.placement.spread = Some(first.slots.shards().len() as u32).filter(|shards| *shards > 1);
        cluster.admin.alter_database(&first.name, &patch).await?;
        crate::db::settle(node, &first.name, "the default home is set, but").await?;
    }
    output::print(&format!("default placement: {placement}\n"))
}

async fn set_webhook(
    ClusterConnection { cluster, .. }: &ClusterConnection,
    url: &str,
) -> Result<(), Failure> {
    cluster.router.set_cluster_setting(&cluster.admin, "webhook", Some(url)).await?;
    output::print("webhook: it has accepted a test message\n")
}

/// Sets `maxmemory` to the room for data in the smallest machine, unless the data would not fit then, and `maxdata` to a third of the
/// smallest volume, if that is more.
async fn limit_memory(connection: &ClusterConnection, map: &ClusterMap) -> Result<(), Failure> {
    let mut answers = Vec::new();
    let mut unanswered = None;
    for node in map.nodes.values().filter(|node| node.state == NodeState::Active) {
        let request = InspectRequest { cluster: bytes_of_u128(map.cluster.0), ..InspectRequest::default() };
        match connection.node.to(&node.address)?.call(RPC_TIMEOUT, request).await {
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
    let smallest = smallest
        .ok_or_else(|| Failure::running("no node knows its memory: use `meridian config set maxmemory`"))?;
    let limit = meridian_rt::machine::room_for_data(smallest) >> 20 << 20;
    if answers.iter().any(|answer| answer.data_bytes >= limit) {
        return Err(Failure::running(
            "the data takes two thirds of a machine already: use `meridian config set maxmemory`",
        ));
    }
    let cluster = &connection.cluster;
    cluster.router.set_cluster_setting(&cluster.admin, "maxmemory", Some(&limit.to_string())).await?;
    output::print(&format!(
        "maxmemory: {}, two thirds of the smallest machine after 400 MB\n",
        output::size(limit)
    ))?;
    let disks = answers.iter().map(|answer| answer.cache.map_or(0, |cache| cache.disk_capacity_bytes));
    let data_limit = disks.min().unwrap_or(0) >> 20 << 20;
    if data_limit <= limit || !map.format.has(meridian_topology::Feature::Spilling) {
        return Ok(());
    }
    cluster.router.set_cluster_setting(&cluster.admin, "maxdata", Some(&data_limit.to_string())).await?;
    output::print(&format!("maxdata: {}, a third of the smallest data volume\n", output::size(data_limit)))
}

/// Gives its own name, or else the endpoint's, to each region that has no endpoints, or those of an earlier name.
async fn set_endpoints(seed: &NodeClient, map: &ClusterMap, settings: &InitSettings) -> Result<(), Failure> {
    let active = map.nodes.values().filter(|node| node.state == NodeState::Active);
    let regions: BTreeSet<&Region> = active.map(|node| &node.region).collect();
    for region in regions {
        let name = settings.region_endpoints.get(&*region.0).or(settings.endpoint.as_ref());
        let endpoints = name.map(|name| endpoints_of(name)).transpose()?.unwrap_or_default();
        let names = settings.earlier_endpoints.iter().chain(&settings.endpoint);
        let names = names.flat_map(|name| [name.clone(), format!("{region}.{name}").to_ascii_lowercase()]);
        let earlier: Vec<_> = names.filter_map(|name| endpoints_of(&name).ok()).collect();
        let current = map.endpoints.get(region).cloned().unwrap_or_default();
        let offer = async {
            if current == endpoints {
                return Ok(());
            }
            if current != RegionEndpoints::default() && !earlier.contains(&current) {
                output::note(&format!("{region} keeps its own endpoints: {}", urls(&current)));
                return Ok(());
            }
            let change = DatabaseChange::Endpoints { region: region.clone(), endpoints: endpoints.clone() };
            apply_change(seed, change).await?;
            output::print(&format!("endpoints of {region}: {}\n", urls(&endpoints)))
        };
        once(seed, map, &format!("endpoints.{region}"), &urls(&endpoints), offer).await?;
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

async fn schedule_backups(seed: &NodeClient, map: &ClusterMap, destination: &str) -> Result<(), Failure> {
    if map.backups.schedule.is_some() {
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

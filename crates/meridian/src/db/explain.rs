//! `meridian db explain`: shows a database's placement, and the latency and fault tolerance that result from it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_admin::{NodeClient, regions::RoundTrips, spec::DatabaseSpec};
use meridian_meta::plan::{self, Members};
use meridian_topology::{
    ClusterMap, Database, DatabaseId, NodeId, Placement, Region, ReplicaRole, ShardId, ShardInfo, SlotMap,
};
use tabled::builder::Builder;

use super::show;
use crate::{
    cluster::target::{ClusterTarget, RPC_TIMEOUT},
    failure::Failure,
    output::{self, columns},
};

/// The estimated latency of a write apart from the network: syncs on two disks, and processing.
const WRITE_OVERHEAD: Duration = Duration::from_millis(1);

#[derive(Debug, clap::Args)]
pub(super) struct ExplainArguments {
    /// Name of the database
    name: String,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

pub(super) async fn run(seed: &NodeClient, arguments: &ExplainArguments) -> Result<(), Failure> {
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    let Some((_, database)) = map.database_named(&arguments.name) else {
        // `find` fails with an error that lists the existing databases.
        return super::find(seed, &arguments.name).await.map(|_| ());
    };
    let shards = database.slots.shards().into_iter().filter_map(|shard| {
        let info = map.shards.get(&shard)?;
        Some((shard, ShardLayout::now(info)))
    });
    let shards: Vec<(ShardId, ShardLayout)> = shards.collect();
    let distances = RoundTrips::measured(seed.pool(), &map).await;
    output::print(&text(&arguments.name, &show::place(&map, database), &map, &shards, &distances))
}

/// Estimates the latency of a write to a database for the clients in each region, as the worst case over its shards.
pub(crate) async fn write_latencies(
    seed: &NodeClient,
    name: &str,
) -> Result<Vec<(String, Option<Duration>)>, Failure> {
    let map = seed.leader_view(RPC_TIMEOUT).await?.map;
    let distances = RoundTrips::measured(seed.pool(), &map).await;
    let shards = map.database_named(name).map(|(_, database)| database.slots.shards()).unwrap_or_default();
    let layouts: Vec<ShardLayout> =
        shards.iter().filter_map(|shard| map.shards.get(shard)).map(ShardLayout::now).collect();
    let worst = |clients: &Region| {
        let times = layouts.iter().map(|layout| write_latency(&distances, &map, layout, clients));
        (clients.to_string(), times.collect::<Option<Vec<_>>>().and_then(|times| times.into_iter().max()))
    };
    Ok(map.regions().into_iter().map(worst).collect())
}

fn write_latency(
    distances: &RoundTrips,
    map: &ClusterMap,
    layout: &ShardLayout,
    clients: &Region,
) -> Option<Duration> {
    let way = distances.between(map, clients, region(map, layout.leader?)?)?;
    Some(way + quorum_round_trip(distances, map, layout)? + WRITE_OVERHEAD)
}

/// Prints the explanation for a database with `spec`, without changing the cluster.
pub(super) async fn dry_run(seed: &NodeClient, name: &str, spec: &DatabaseSpec) -> Result<(), Failure> {
    let placement = &spec.placement;
    let leader_view = seed.leader_view(RPC_TIMEOUT).await?;
    let (present, map) = (leader_view.present(), leader_view.map);
    placement.check_consistent().and_then(|()| map.check_placement(placement)).map_err(Failure::running)?;
    let shards = planned(&map, &present, name, placement, spec.spread)?;
    let distances = RoundTrips::measured(seed.pool(), &map).await;
    let place = match shards.len() {
        1 => placement.to_string(),
        count => format!("{placement}; spread over {count} shards"),
    };
    output::print(&text(name, &place, &map, &shards, &distances))
}

/// Runs the placement planner on a copy of the map to predict the layout of a database's shards.
fn planned(
    map: &ClusterMap,
    present: &BTreeSet<NodeId>,
    name: &str,
    placement: &Placement,
    spread: u32,
) -> Result<Vec<(ShardId, ShardLayout)>, Failure> {
    let mut next = map.clone();
    let shared = (spread == 0).then(|| map.shared_shard(placement)).flatten();
    let mut shards = match (map.database_named(name), shared) {
        (Some((_, database)), _) => database.slots.shards(),
        (None, Some(shard)) => vec![shard],
        (None, None) => Vec::new(),
    };
    let wanted = if spread > 0 { spread as usize } else { shards.len().max(1) };
    shards.truncate(wanted);
    if shards.len() < wanted {
        let missing = wanted - shards.len();
        let founders = plan::with_view(map, present, |view| plan::founders(view, placement, spread.max(1)));
        let last = map.shards.keys().next_back().map_or(0, |shard| shard.0);
        for (number, founder) in (last + 1..).zip(founders.iter().cycle().take(missing)) {
            let replicas = [(*founder, ReplicaRole::Voter)].into();
            let info = ShardInfo { replicas, leader_hint: Some(*founder), ..ShardInfo::default() };
            next.shards.insert(ShardId(number), info);
            shards.push(ShardId(number));
        }
        let database = Database::new(name, SlotMap::spread(&shards));
        next.databases.insert(DatabaseId(u32::MAX), database.into());
    }
    for shard in &shards {
        next.shards.entry(*shard).and_modify(|info| info.placement = placement.clone());
    }
    let mut wanted = plan::with_view(&next, present, plan::wanted);
    let layout = shards.into_iter().map(|shard| {
        let members = wanted.remove(&shard).unwrap_or_default();
        let is_away = |node: &&NodeId| region(&next, **node) != placement.home.as_ref();
        let leader = members.voters.iter().min_by_key(is_away).copied();
        (shard, ShardLayout { members, leader })
    });
    Ok(layout.collect())
}

/// The nodes that hold a shard's replicas, and its leader.
#[derive(Clone, Debug)]
struct ShardLayout {
    members: Members,
    leader: Option<NodeId>,
}

impl ShardLayout {
    fn now(info: &ShardInfo) -> ShardLayout {
        let others = info.replicas.iter().filter(|(_, role)| **role != ReplicaRole::Voter);
        let members =
            Members { voters: info.voters().collect(), readers: others.map(|(node, _)| *node).collect() };
        ShardLayout { members, leader: info.leader_hint }
    }
}

fn region(map: &ClusterMap, node: NodeId) -> Option<&Region> {
    map.nodes.get(&node).map(|node| &node.region)
}

/// Estimates how long the leader waits for a quorum of the voters.
fn quorum_round_trip(distances: &RoundTrips, map: &ClusterMap, layout: &ShardLayout) -> Option<Duration> {
    let home = region(map, layout.leader?)?;
    let others = layout.members.voters.iter().filter(|node| Some(**node) != layout.leader);
    let mut times: Vec<Duration> = others
        .map(|node| distances.between(map, home, region(map, *node)?))
        .map(|time| time.unwrap_or(Duration::MAX))
        .collect();
    times.sort_unstable();
    match layout.members.voters.len() / 2 {
        0 => Some(Duration::ZERO),
        needed => times.get(needed - 1).copied().filter(|time| *time < Duration::MAX),
    }
}

fn text(
    name: &str,
    place: &str,
    map: &ClusterMap,
    shards: &[(ShardId, ShardLayout)],
    distances: &RoundTrips,
) -> String {
    let node = |node: &NodeId| match map.nodes.get(node) {
        Some(info) => format!("{node} ({}/{})", info.region, info.zone),
        None => node.to_string(),
    };
    let all = |nodes: &BTreeSet<NodeId>| nodes.iter().map(node).collect::<Vec<_>>().join(", ");
    let mut replicas = Builder::default();
    replicas.push_record(["SHARD", "LEADER", "VOTERS", "READ ONLY"]);
    for (shard, layout) in shards {
        let leader = layout.leader.as_ref().map_or_else(|| "none".to_owned(), node);
        replicas.push_record([
            shard.to_string(),
            leader,
            all(&layout.members.voters),
            all(&layout.members.readers),
        ]);
    }
    let mut times = Builder::default();
    times.push_record(["CLIENTS IN", "WRITE", "READ", "READ OF A COPY"]);
    for region in map.regions() {
        let [write, read, near] = expected(map, shards, distances, region);
        times.push_record([region.to_string(), write, read, near]);
    }
    let mut failures = Builder::default();
    failures.push_record(["LOSS OF", "EFFECT"]);
    for (what, lost) in losses(map) {
        failures.push_record([what, outcome(map, shards, &lost)]);
    }
    format!("database {name}: {place}\n\n{}\n{}\n{}", columns(replicas), columns(times), columns(failures))
}

/// Estimates the latency of a write, a leader read and a read from the nearest replica for clients in a region. Each
/// is the worst case over all shards.
fn expected(
    map: &ClusterMap,
    shards: &[(ShardId, ShardLayout)],
    distances: &RoundTrips,
    clients: &Region,
) -> [String; 3] {
    let way = |layout: &ShardLayout| distances.between(map, clients, region(map, layout.leader?)?);
    let write = |layout: &ShardLayout| write_latency(distances, map, layout, clients);
    let near = |layout: &ShardLayout| {
        let copies = layout.members.voters.iter().chain(&layout.members.readers);
        copies.filter_map(|node| distances.between(map, clients, region(map, *node)?)).min()
    };
    let worst = |time: &dyn Fn(&ShardLayout) -> Option<Duration>| {
        let times: Option<Vec<Duration>> = shards.iter().map(|(_, layout)| time(layout)).collect();
        match times.and_then(|times| times.into_iter().max()) {
            Some(time) if time < Duration::from_millis(1) => "< 1 ms".to_owned(),
            Some(time) => format!("{} ms", time.as_millis()),
            None => "not known".to_owned(),
        }
    };
    [worst(&write), worst(&way), worst(&near)]
}

/// Lists the failure scenarios with their lost nodes: any single node (an empty set), then each region.
fn losses(map: &ClusterMap) -> Vec<(String, BTreeSet<NodeId>)> {
    let mut regions: BTreeMap<String, BTreeSet<NodeId>> = BTreeMap::new();
    for node in map.nodes.values() {
        regions.entry(format!("region {}", node.region)).or_default().insert(node.id);
    }
    let any = ("any one node".to_owned(), BTreeSet::new());
    [any].into_iter().chain(regions).collect()
}

/// Describes the effect on a database of losing the nodes in `lost`. An empty set stands for the worst single node.
fn outcome(map: &ClusterMap, shards: &[(ShardId, ShardLayout)], lost: &BTreeSet<NodeId>) -> String {
    let goes_on = |layout: &ShardLayout| {
        let voters = &layout.members.voters;
        let left = match lost.is_empty() {
            true => voters.len().saturating_sub(1),
            false => voters.difference(lost).count(),
        };
        left > voters.len() / 2
    };
    let is_led =
        |layout: &ShardLayout| layout.leader.is_some_and(|leader| lost.is_empty() || lost.contains(&leader));
    let is_read = |layout: &ShardLayout| layout.members.readers.iter().any(|node| lost.contains(node));
    if !shards.iter().all(|(_, layout)| goes_on(layout)) {
        return "unavailable until it returns; no data is lost".to_owned();
    }
    if shards.iter().any(|(_, layout)| is_led(layout)) {
        let successors = shards.iter().flat_map(|(_, layout)| layout.members.voters.difference(lost));
        let regions: BTreeSet<&Region> = successors.filter_map(|node| region(map, *node)).collect();
        let regions: Vec<&str> = regions.iter().map(|region| &*region.0).collect();
        return format!("available after a failover, with the leader in {}", regions.join(" or "));
    }
    if shards.iter().any(|(_, layout)| is_read(layout)) {
        return "available; reads from that region go to the home region".to_owned();
    }
    "available".to_owned()
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Format, NodeInfo, NodeState, Survive, Zone};

    use super::*;

    fn map() -> (ClusterMap, BTreeSet<NodeId>) {
        let mut map = ClusterMap { replication: 3, ..ClusterMap::default() };
        for (at, region) in ["fra", "iad", "sin"].into_iter().cycle().take(9).enumerate() {
            let id = NodeId(at as u64 + 1);
            let info = NodeInfo {
                id,
                address: String::new(),
                region: Region(region.into()),
                zone: Zone(["a", "b", "c"][at / 3].into()),
                client_address: String::new(),
                version: String::new(),
                generation: 1,
                format: Format::NEWEST,
                state: NodeState::Active,
                secret: 0,
                listeners: BTreeMap::new(),
            };
            map.nodes.insert(id, info);
        }
        let present = map.nodes.keys().copied().collect();
        (map, present)
    }

    fn distances() -> RoundTrips {
        let time = |a, b, ms| ((NodeId(a), NodeId(b)), Duration::from_millis(ms));
        RoundTrips([time(1, 2, 90), time(1, 3, 160), time(2, 3, 220)].into())
    }

    fn explained(placement: Placement) -> String {
        let (map, present) = map();
        let shards = planned(&map, &present, "shop", &placement, 0).expect("there are nodes");
        text("shop", &placement.to_string(), &map, &shards, &distances())
    }

    #[test]
    fn a_home_is_fast_and_does_not_survive_itself() {
        let home = Placement { home: Some(Region("fra".into())), ..Placement::default() };
        let read = Placement { read_regions: [Region("iad".into())].into(), ..home };
        let text = explained(read);
        let line =
            |begin: &str| text.lines().find(|line| line.starts_with(begin)).unwrap_or_default().to_owned();
        let words = |begin: &str| line(begin).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words("fra"), "fra 1 ms < 1 ms < 1 ms", "{text}");
        assert_eq!(words("iad"), "iad 91 ms 90 ms < 1 ms", "{text}");
        assert!(line("region fra").contains("unavailable until it returns"), "{text}");
        assert!(line("region iad").contains("reads from that region go to the home region"), "{text}");
        assert!(line("any one node").contains("leader in fra"), "{text}");
    }

    #[test]
    fn surviving_a_region_costs_a_round_trip_to_the_nearest() {
        let home = Some(Region("fra".into()));
        let text = explained(Placement { home, survive: Survive::Region, ..Placement::default() });
        let line =
            |begin: &str| text.lines().find(|line| line.starts_with(begin)).unwrap_or_default().to_owned();
        assert!(line("fra").contains("91 ms"), "{text}");
        assert!(
            line("region fra").contains("available after a failover, with the leader in iad or sin"),
            "{text}"
        );
    }
}

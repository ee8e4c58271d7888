//! The checks of availability and redundancy. Each faulty region or node is one finding, which names its effects. A shard or
//! a blocker gets a finding of its own only if no such fault explains it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ClusterMap, ShardId};

use super::{
    Evidence, Finding,
    Severity::{self, Critical, Warning},
    links, named,
};
use meridian_admin::status::{
    BlockerSummary, ClusterStatus, NodeSummary, ReplicaHealth, ShardHealth, ShardSummary,
};

/// A node that has just started may not have sent a heartbeat yet.
const FIRST_HEARTBEAT_MS: u64 = 5000;
/// The kinds of blockers that blame a node.
const OF_NODES: [&str; 5] =
    ["node_silent", "node_unreachable", "disk_full", "disk_stalled", "replica_stopped"];

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let status = &evidence.status;
    let leader = status.leader(ShardId::META).and_then(|leader| evidence.poll.of_node(leader.0));
    let is_silent =
        |node: u64| leader.is_some_and(|leader| leader.node != node && leader.silent.contains(&node));
    let is_cut_off = |node: &NodeSummary| {
        let mut reached = evidence.poll.of_node(node.id).into_iter().flat_map(|status| &status.reached);
        is_silent(node.id)
            && node.uptime_ms > Some(FIRST_HEARTBEAT_MS)
            && reached.all(|other| is_silent(*other))
    };
    let mut findings = Vec::new();
    for group in groups(status, |node| !node.up) {
        let text = match group.nodes[..] {
            [node] => {
                format!("node {} does not answer at {} (region {})", node.id, node.address, node.region)
            }
            _ => format!("its {} do not answer", named("node", &group.ids())),
        };
        let remedy = "start the nodes that are down, or check the network; if one is lost for good, see `meridian setup --help` and `meridian node remove --help`";
        findings.push(group.finding(evidence, ["region_down", "node_down"], text, remedy));
    }
    for group in groups(status, is_cut_off) {
        let text = format!(
            "the heartbeats of {} do not reach the meta leader, although this check gets answers",
            named("node", &group.ids())
        );
        let remedy = "repair the network or the firewall between the nodes";
        findings.push(group.finding(evidence, ["region_cut_off", "node_cut_off"], text, remedy));
    }
    let cut_off: Vec<u64> = status.nodes.iter().filter(|node| is_cut_off(node)).map(|node| node.id).collect();
    findings.extend(links::down(evidence, &cut_off));
    findings.extend(status.nodes.iter().filter_map(|node| storage(evidence, node)));
    let unexplained = unexplained(evidence, &findings);
    findings.extend(unexplained);
    findings
}

/// The shards that hold data. A reshard also has empty ones, which are being set up or removed: if that is stuck, a
/// blocker says so.
pub(crate) fn in_use<'s>(
    status: &'s ClusterStatus,
    map: &'s ClusterMap,
) -> impl Iterator<Item = &'s ShardSummary> {
    let is_target = |shard: ShardId| {
        map.databases
            .exceptional()
            .any(|(_, database)| database.moving.as_ref().is_some_and(|moving| moving.to == shard))
    };
    let shards = status.shards.iter();
    shards.filter(move |shard| {
        let id = ShardId(shard.id);
        id == ShardId::META || map.databases.on(id).next().is_some() || is_target(id)
    })
}

/// A whole region, or one node.
struct NodeGroup<'s> {
    region: Option<&'s str>,
    nodes: Vec<&'s NodeSummary>,
}

/// The nodes that have a fault, by region where all nodes of one of several regions have it.
fn groups(status: &ClusterStatus, has_fault: impl Fn(&NodeSummary) -> bool) -> Vec<NodeGroup<'_>> {
    let mut regions: BTreeMap<&str, Vec<&NodeSummary>> = BTreeMap::new();
    status.nodes.iter().for_each(|node| regions.entry(&node.region).or_default().push(node));
    let has_several = regions.len() > 1;
    let mut groups = Vec::new();
    for (region, nodes) in regions {
        if has_several && nodes.iter().all(|node| has_fault(node)) {
            groups.push(NodeGroup { region: Some(region), nodes });
        } else {
            let faulty = nodes.into_iter().filter(|node| has_fault(node));
            groups.extend(faulty.map(|node| NodeGroup { region: None, nodes: vec![node] }));
        }
    }
    groups
}

impl NodeGroup<'_> {
    fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// `checks` are those for a region and for a node.
    fn finding(
        &self,
        evidence: &Evidence<'_>,
        checks: [&'static str; 2],
        text: String,
        remedy: &str,
    ) -> Finding {
        let nodes = self.ids();
        let shards = evidence.shards_on(&nodes);
        let finding = match self.region {
            Some(region) => {
                Finding::new(checks[0], Warning, format!("region {region}"), text, remedy).on(&nodes)
            }
            None => Finding::of_nodes(checks[1], Warning, &nodes, text, remedy),
        };
        with_effects(finding, &shards)
    }
}

/// Adds the effects on the shards that have lost a replica to the fault.
pub(crate) fn with_effects(mut finding: Finding, shards: &[&ShardSummary]) -> Finding {
    let (down, up): (Vec<&ShardSummary>, Vec<&ShardSummary>) =
        shards.iter().partition(|shard| shard.state == ShardHealth::Down);
    let names = |shards: &[&ShardSummary]| {
        named("shard", &shards.iter().map(|shard| &shard.name).collect::<Vec<_>>())
    };
    let unavailable: BTreeSet<&String> = down.iter().flat_map(|shard| &shard.databases).collect();
    if !down.is_empty() {
        finding.severity = Critical;
        finding.evidence += &format!("; no leader in {}", names(&down));
        finding.remedy += ". If most voters of a shard are lost for good, run `meridian recover`";
    }
    if !unavailable.is_empty() {
        finding.evidence += &format!("; unavailable: {}", named("database", &Vec::from_iter(unavailable)));
    }
    if down.iter().any(|shard| shard.id == ShardId::META.0) {
        finding.evidence += "; nothing is repaired, and no setting can be changed";
    }
    if !up.is_empty() {
        finding.evidence += &format!("; fewer replicas in {}", names(&up));
    }
    finding.affecting(shards.iter().copied())
}

/// The worst fault of a node's disk or replicas. The others follow from it.
fn storage(evidence: &Evidence<'_>, node: &NodeSummary) -> Option<Finding> {
    let nodes = [node.id];
    let mut shards = evidence.shards_on(&nodes);
    if node.disk_full {
        let is_full = |id: u64| evidence.poll.of_node(id).is_some_and(|status| status.disk_full);
        let stopped: Vec<&String> =
            shards.iter().filter(|shard| shard.needs_any_of(is_full)).map(|shard| &shard.name).collect();
        let mut text = "its disk has no room for more log".to_owned();
        if !stopped.is_empty() {
            text += &format!("; writes fail in {}", named("shard", &stopped));
        }
        let finding =
            Finding::of_nodes("disk_full", Critical, &nodes, text, "free disk space or enlarge the volume");
        return Some(finding.affecting(shards));
    }
    if let Some(waited_ms) = evidence.poll.of_node(node.id)?.disk_stalled_ms {
        let text = format!("a write has been waiting for its disk for {} s", waited_ms / 1000);
        let remedy = "repair or replace the disk, or run `meridian node drain`; the node gets no new replicas meanwhile";
        return Some(with_effects(Finding::of_nodes("disk_stalled", Warning, &nodes, text, remedy), &shards));
    }
    shards.retain(|shard| {
        shard.replicas.iter().any(|one| one.node == node.id && one.state == ReplicaHealth::Stopped)
    });
    let finding = Finding::of_nodes(
        "replica_stopped",
        Warning,
        &nodes,
        "an error has stopped replicas",
        "the node's log names the error",
    );
    (!shards.is_empty()).then(|| with_effects(finding, &shards))
}

/// Shards that have the same problem for the same reason.
struct AlikeShards<'s> {
    severity: Severity,
    text: String,
    remedy: &'s str,
    shards: Vec<&'s ShardSummary>,
}

/// The problems of shards, and the blockers, that do not follow from `faults`.
fn unexplained(evidence: &Evidence<'_>, faults: &[Finding]) -> Vec<Finding> {
    let status = &evidence.status;
    let is_explained = |shard: u32| faults.iter().any(|fault| fault.shards.contains(&shard));
    let follows = |blocker: &BlockerSummary| match blocker.why.as_str() {
        "too_few_nodes" | "data_lost" => false,
        why if OF_NODES.contains(&why) => !faults.is_empty(),
        "empty_region" | "region_loss" if faults.iter().any(|fault| fault.check.starts_with("region_")) => {
            true
        }
        _ => blocker.shard.is_some_and(is_explained),
    };
    let used: BTreeSet<u32> = in_use(status, &evidence.poll.map).map(|shard| shard.id).collect();
    let mut alike: BTreeMap<(&'static str, &str), AlikeShards<'_>> = BTreeMap::new();
    for shard in &status.shards {
        let blocker = status.blockers.iter().flatten().find(|blocker| blocker.shard == Some(shard.id));
        let own = blocker.filter(|blocker| !follows(blocker));
        let state = if used.contains(&shard.id) { shard.state } else { ShardHealth::Ok };
        let (check, severity, remedy) = match (state, own) {
            (ShardHealth::Diverged, _) => {
                ("diverged_replicas", Critical, "run `meridian check` to see the differences and repair them")
            }
            (_, None) if is_explained(shard.id) => continue,
            (ShardHealth::Down, _) => (
                "shard_down",
                Critical,
                "see the logs of the nodes with its replicas, and check the network between them",
            ),
            (_, Some(own)) if !own.only_redundancy => ("blocked", Warning, ""),
            (_, Some(_)) => ("reduced_redundancy", Warning, ""),
            (ShardHealth::Ok, None) => continue,
            (_, None) if blocker.is_some() => continue,
            (_, None) => (
                "reduced_redundancy",
                Warning,
                "`meridian status` shows the replicas; add nodes if there are too few",
            ),
        };
        let own = if state != ShardHealth::Diverged { own } else { None };
        let new = || AlikeShards {
            severity,
            text: own.map(|own| own.text.clone()).or_else(|| shard.shortfall()).unwrap_or_default(),
            remedy: own.map_or(remedy, |own| own.remedy.as_str()),
            shards: Vec::new(),
        };
        alike.entry((check, own.map_or("", |own| own.why.as_str()))).or_insert_with(new).shards.push(shard);
    }
    let of_shards = alike.into_iter().map(|((check, _), AlikeShards { severity, text, remedy, shards })| {
        let subject = named("shard", &shards.iter().map(|shard| &shard.name).collect::<Vec<_>>());
        let more = if shards.len() > 1 { "; the others likewise" } else { "" };
        Finding::new(check, severity, subject, text + more, remedy).affecting(shards)
    });
    let of_databases =
        status.blockers.iter().flatten().filter(|blocker| !follows(blocker)).filter_map(|blocker| {
            let name = blocker.database.as_ref()?;
            let finding =
                Finding::new("blocked", Warning, format!("database {name}"), &blocker.text, &blocker.remedy);
            Some(finding.affecting_database(name))
        });
    of_shards.chain(of_databases).collect()
}

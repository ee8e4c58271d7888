//! The checks of the links between nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::activity::{NodeSample, Timing};
use meridian_topology::NodeId;
use meridian_topology::units::counted;

use super::{Evidence, Finding, STEP_MS, STEPS, Severity::Warning};
use meridian_admin::status::ShardSummary;

/// A link is slow from these round-trip times.
const SLOW_IN_REGION: Duration = Duration::from_millis(20);
const SLOW_BETWEEN_REGIONS: Duration = Duration::from_millis(400);
/// A link is lossy from this many stalls or drops in a minute.
const STALLS_MIN: u64 = 8;
const DROPS_MIN: u64 = 6;
/// The others may need this long to connect to a node that has started.
const CONNECTED_MS: u64 = 10_000;

/// A link with a fault, the evidence and the remedy.
type FaultyLink<'r> = ((NodeId, NodeId), String, &'r str);

/// One finding for all faulty links if they share a node or a region. Otherwise one for each link, or for all links between
/// the same two regions.
fn by_route(evidence: &Evidence<'_>, check: &'static str, links: Vec<FaultyLink<'_>>) -> Vec<Finding> {
    let region = |node: NodeId| evidence.poll.map.nodes.get(&node).map_or("", |node| &*node.region.0);
    let ends = links.first().map_or(Vec::new(), |((from, to), ..)| vec![*from, *to]);
    let shared_node = ends.iter().find(|node| links.iter().all(|((from, to), ..)| [from, to].contains(node)));
    let leaves =
        |own: &&str| links.iter().all(|((from, to), ..)| (region(*from) == *own) != (region(*to) == *own));
    let shared_region = ends.iter().map(|node| region(*node)).find(leaves);
    let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (link, text, remedy) in &links {
        let mut regions = [region(link.0), region(link.1)];
        regions.sort_unstable();
        let route = (regions, (regions[0] == regions[1]).then_some(*link));
        routes.entry(route).or_default().push((*link, text.clone(), *remedy));
    }
    let shared =
        shared_node.map(|node| format!("node {node}")).or(shared_region.map(|name| format!("region {name}")));
    if let Some(shared) = shared
        && routes.len() > 1
    {
        return vec![finding(evidence, check, format!("network of {shared}"), &links)];
    }
    let findings = routes.into_iter().map(|(([one, other], _), links)| {
        let subject = match links[..] {
            [((from, to), ..)] => format!("link between nodes {from} and {to}"),
            _ => format!("link between regions {one} and {other}"),
        };
        finding(evidence, check, subject, &links)
    });
    findings.collect()
}

/// It has the evidence and the remedy of the first link.
fn finding(
    evidence: &Evidence<'_>,
    check: &'static str,
    subject: String,
    links: &[FaultyLink<'_>],
) -> Finding {
    let (_, text, remedy) = &links[0];
    let nodes: BTreeSet<u64> = links.iter().flat_map(|((from, to), ..)| [from.0, to.0]).collect();
    // The clients of a node need its link to a leader, whether it has a replica or not.
    let is_needed = |shard: &ShardSummary, end: NodeId| check == "link_down" && shard.leader == Some(end.0);
    let uses_link = |shard: &&ShardSummary| {
        links.iter().any(|((from, to), ..)| {
            shard.hosted_by(*from) && shard.hosted_by(*to) || is_needed(shard, *from) || is_needed(shard, *to)
        })
    };
    Finding::new(check, Warning, subject, text, *remedy)
        .on(&Vec::from_iter(nodes))
        .affecting(evidence.status.shards.iter().filter(uses_link))
}

/// The links between running nodes that carry nothing. `cut_off` are the nodes that have lost all of theirs.
pub(crate) fn down(evidence: &Evidence<'_>, cut_off: &[u64]) -> Vec<Finding> {
    let is_judged = |node: u64| {
        !cut_off.contains(&node)
            && evidence.poll.of_node(node).is_some_and(|status| status.uptime_ms > CONNECTED_MS)
    };
    let statuses = evidence.poll.statuses.values().flatten();
    let unreached = statuses.flat_map(|status| status.unreached.iter().map(|to| (status.node, *to)));
    let broken: BTreeSet<(u64, u64)> = unreached
        .filter(|(from, to)| is_judged(*from) && is_judged(*to))
        .map(|(from, to)| (from.min(to), from.max(to)))
        .collect();
    let links = broken.into_iter().map(|(one, other)| {
        let text = format!(
            "nodes {one} and {other} run, but do not reach each other: the clients of each cannot use the shards that the other leads"
        );
        ((NodeId(one), NodeId(other)), text, "repair the network or the firewall between the nodes")
    });
    by_route(evidence, "link_down", links.collect())
}

/// The `starved` nodes keep missing their timers, which also delays their messages.
pub(crate) fn slow(
    evidence: &Evidence<'_>,
    slow_disks: &BTreeSet<NodeId>,
    starved: &BTreeSet<NodeId>,
) -> Vec<Finding> {
    let mut links: BTreeMap<(NodeId, NodeId), Duration> = BTreeMap::new();
    // A node with a slow disk confirms messages late.
    for ((from, to), time) in evidence.distances.0.iter().filter(|((_, to), _)| !slow_disks.contains(to)) {
        let shortest = links.entry((*from.min(to), *from.max(to))).or_insert(*time);
        *shortest = *time.min(shortest);
    }
    let findings = links.into_iter().filter_map(|(link, time)| {
        let one = &evidence.poll.map.nodes.get(&link.0)?.region;
        let other = &evidence.poll.map.nodes.get(&link.1)?.region;
        let (limit, place, remedy) = if one == other {
            (
                SLOW_IN_REGION,
                format!("within {one}"),
                "check the network between them, and that their setting region is right",
            )
        } else {
            (
                SLOW_BETWEEN_REGIONS,
                format!("between {one} and {other}"),
                "check the route and the bandwidth between the regions",
            )
        };
        let mut text = format!("a round trip {place} takes {} ms", time.as_millis());
        if let Some(node) = [link.0, link.1].iter().find(|node| starved.contains(node)) {
            text += &format!("; node {node} is short of CPU, which may be the cause");
        }
        (time >= limit).then_some((link, text, remedy))
    });
    by_route(evidence, "slow_link", findings.collect())
}

pub(crate) fn lossy(evidence: &Evidence<'_>) -> Vec<Finding> {
    let has_restarted = |id: NodeId| {
        evidence
            .status
            .nodes
            .iter()
            .any(|node| node.id == id.0 && node.uptime_ms < Some(STEP_MS * u64::from(STEPS)))
    };
    let mut steps: BTreeMap<(NodeId, u64), &NodeSample> = BTreeMap::new();
    for (source, samples) in evidence.recent.sources.values() {
        steps.extend(
            samples
                .iter()
                .filter_map(|(start_ms, step)| Some(((NodeId(source.node), *start_ms), step.node.as_ref()?))),
        );
    }
    let mut links: BTreeMap<(NodeId, NodeId), (Option<Timing>, u64)> = BTreeMap::new();
    for ((from, start_ms), step) in steps.iter().filter(|(_, step)| step.pauses == 0) {
        for link in &step.links {
            let to = NodeId(link.node);
            // The network is to blame only while both processes ran without a pause.
            if steps.get(&(to, *start_ms)).is_some_and(|peer| peer.pauses == 0) {
                let (stalls, drops) = links.entry((to.min(*from), to.max(*from))).or_default();
                Timing::add_to(stalls, link.stalls);
                *drops += if has_restarted(*from) || has_restarted(to) { 0 } else { link.drops };
            }
        }
    }
    let findings = links.into_iter().filter_map(|(link, (stalls, drops))| {
        let Timing { count, micros } = stalls.unwrap_or_default();
        let text = format!(
            "in the last minute, {} stalled for {} ms in all, and the connection broke {}",
            counted(count, "message"),
            micros / 1000,
            counted(drops, "time")
        );
        let remedy =
            "look for packet loss between them (`ss -ti` shows retransmissions), and for a saturated network";
        (count >= STALLS_MIN || drops >= DROPS_MIN).then_some((link, text, remedy))
    });
    by_route(evidence, "lossy_link", findings.collect())
}

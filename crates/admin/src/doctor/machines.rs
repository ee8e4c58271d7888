//! The checks of the nodes' machines: disks, links, clocks and memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_proto::activity::{NodeSample, Timing};
use meridian_topology::NodeId;

use super::{
    Evidence, Finding, STEP_MS, STEPS,
    Severity::{Critical, Warning},
    size,
};
use crate::status::{NodeSummary, ShardSummary};

/// A disk is slow from this mean duration of a sync, in milliseconds.
const SLOW_SYNC_MS: f64 = 50.0;
const SLOW_SYNCS_MIN: u64 = 3;
/// A link is slow from these round-trip times.
const SLOW_IN_REGION: Duration = Duration::from_millis(20);
const SLOW_BETWEEN_REGIONS: Duration = Duration::from_millis(400);
/// A link is lossy from this many stalls or drops in a minute.
const STALLS_MIN: u64 = 8;
const DROPS_MIN: u64 = 6;
const CLOCK_OFFSET_MS_MAX: u64 = 500;
/// A disk is filling up once less than this share is free, unless that is still this many bytes.
const FREE_PERCENT_MIN: u64 = 10;
const FREE_BYTES_AMPLE: u64 = 20 << 30;
/// Memory is short from this share of the limit. A node that evicts any key is meant to be full, so it has a higher one.
const MEMORY_PERCENT_MAX: u64 = 90;
const CACHE_PERCENT_MAX: u64 = 125;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    // The steps of each node, oldest first.
    let mut nodes: BTreeMap<NodeId, Vec<&NodeSample>> = BTreeMap::new();
    for (source, steps) in evidence.recent.sources.values() {
        nodes
            .entry(NodeId(source.node))
            .or_default()
            .extend(steps.values().filter_map(|step| step.node.as_ref()));
    }
    let slow_disks: BTreeMap<NodeId, Timing> =
        nodes.iter().filter_map(|(node, steps)| Some((*node, slow_syncs(steps)?))).collect();
    let mut findings: Vec<Finding> = slow_disks
        .iter()
        .map(|(node, syncs)| {
            let mean = syncs.mean_ms().unwrap_or_default();
            let text = format!("{} syncs of its log took {mean:.0} ms on average; a write waits for the syncs of a quorum", syncs.count);
            let remedy = "put the data directory on a faster disk that nothing else uses, or run `meridian node drain`";
            Finding::of_nodes("slow_disk", Warning, &[node.0], text, remedy).affecting(evidence.shards_on(&[node.0]))
        })
        .collect();
    let is_starved =
        |steps: &[&NodeSample]| steps.iter().rev().take(3).filter(|step| step.pauses > 0).count() == 3;
    let starved = nodes.iter().filter(|(_, steps)| is_starved(steps)).map(|(node, _)| *node).collect();
    findings.extend(slow_links(evidence, &slow_disks.keys().copied().collect(), &starved));
    findings.extend(lossy_links(evidence));
    findings.extend(clocks(evidence));
    findings.extend(memory(evidence));
    findings.extend(evidence.status.nodes.iter().filter_map(low_disk));
    findings
}

/// The slow syncs among the last three steps that had any. A single slow step counts only while it is the last.
fn slow_syncs(steps: &[&NodeSample]) -> Option<Timing> {
    let last: Vec<Timing> = steps.iter().rev().filter_map(|step| step.sync).take(3).collect();
    let is_slow = |syncs: &&Timing| syncs.mean_ms() >= Some(SLOW_SYNC_MS);
    let mut sum = None;
    last.iter().filter(is_slow).for_each(|syncs| Timing::add_to(&mut sum, Some(*syncs)));
    let lasts = last.first().is_some_and(|syncs| is_slow(&syncs)) || last.iter().filter(is_slow).count() > 1;
    sum.filter(|sum| lasts && sum.count >= SLOW_SYNCS_MIN)
}

fn low_disk(node: &NodeSummary) -> Option<Finding> {
    let (free, total) = node.disk_free_bytes.zip(node.disk_total_bytes)?;
    let text = format!("{} of {} are free", size(free), size(total));
    let remedy = "free disk space or enlarge the volume: a node with a full disk stops taking writes";
    (free < (total / 100 * FREE_PERCENT_MIN).min(FREE_BYTES_AMPLE))
        .then(|| Finding::of_nodes("disk_low", Warning, &[node.id], text, remedy))
}

/// One finding for each link with a fault, or for all such links between the same two regions.
fn by_route(
    evidence: &Evidence<'_>,
    check: &'static str,
    links: Vec<((NodeId, NodeId), String, &str)>,
) -> Vec<Finding> {
    let region = |node: NodeId| evidence.poll.map.nodes.get(&node).map_or("", |node| &*node.region.0);
    let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (link, text, remedy) in links {
        let mut regions = [region(link.0), region(link.1)];
        regions.sort_unstable();
        routes
            .entry((regions, (regions[0] == regions[1]).then_some(link)))
            .or_default()
            .push((link, text, remedy));
    }
    let findings = routes.into_iter().map(|(([one, other], _), links)| {
        let ((from, to), text, remedy) = &links[0];
        let subject = match links.len() {
            1 => format!("link between nodes {from} and {to}"),
            _ => format!("link between regions {one} and {other}"),
        };
        let nodes: BTreeSet<u64> = links.iter().flat_map(|((from, to), ..)| [from.0, to.0]).collect();
        let uses_link = |shard: &&ShardSummary| {
            links.iter().any(|((from, to), ..)| shard.hosted_by(*from) && shard.hosted_by(*to))
        };
        Finding::new(check, Warning, subject, text, *remedy)
            .on(&Vec::from_iter(nodes))
            .affecting(evidence.status.shards.iter().filter(uses_link))
    });
    findings.collect()
}

/// The `starved` nodes keep missing their timers, which also delays their messages.
fn slow_links(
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
        let (limit, place, remedy) = match one == other {
            true => (
                SLOW_IN_REGION,
                format!("within {one}"),
                "check the network between them, and that their setting region is right",
            ),
            false => (
                SLOW_BETWEEN_REGIONS,
                format!("between {one} and {other}"),
                "check the route and the bandwidth between the regions",
            ),
        };
        let mut text = format!("a round trip {place} takes {} ms", time.as_millis());
        if let Some(node) = [link.0, link.1].iter().find(|node| starved.contains(node)) {
            text += &format!("; node {node} is short of CPU, which may be the cause");
        }
        (time >= limit).then_some((link, text, remedy))
    });
    by_route(evidence, "slow_link", findings.collect())
}

fn lossy_links(evidence: &Evidence<'_>) -> Vec<Finding> {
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
            "in the last minute, {count} messages stalled for {} ms in all, and the connection broke {drops} times",
            micros / 1000
        );
        let remedy = "look for packet loss between them (`ss -ti` shows retransmissions), and for a saturated network";
        (count >= STALLS_MIN || drops >= DROPS_MIN).then_some((link, text, remedy))
    });
    by_route(evidence, "lossy_link", findings.collect())
}

fn clocks(evidence: &Evidence<'_>) -> impl Iterator<Item = Finding> {
    evidence.status.nodes.iter().filter_map(|node| {
        let offset_ms = node.clock_offset_ms.filter(|offset| offset.unsigned_abs() > CLOCK_OFFSET_MS_MAX)?;
        let side = if offset_ms > 0 { "ahead of" } else { "behind" };
        let text =
            format!("its clock is {:.1} s {side} those of most nodes", offset_ms.unsigned_abs() as f64 / 1e3);
        let remedy = "synchronize the machine's clock, for example with chrony";
        Some(Finding::of_nodes("wrong_clock", Warning, &[node.id], text, remedy))
    })
}

/// All nodes that are short of memory, with the writes that `maxmemory` has refused.
pub(super) fn memory(evidence: &Evidence<'_>) -> Option<Finding> {
    let refused = evidence
        .databases()
        .filter(|(database, sample)| database.memory_limit() == 0 && sample.out_of_memory > 0);
    let refused: Vec<_> = refused.collect();
    let full = evidence.recent.answers.iter().filter_map(|(node, answer)| {
        let percent = answer.data_bytes.saturating_mul(100).checked_div(answer.memory_limit_bytes)?;
        let is_cache = answer.has_maxmemory && answer.evicts_any_key && refused.is_empty();
        (percent >= if is_cache { CACHE_PERCENT_MAX } else { MEMORY_PERCENT_MAX })
            .then_some((percent, node.0, answer))
    });
    let full: Vec<_> = full.collect();
    let (percent, _, fullest) = full.iter().max_by_key(|(percent, ..)| *percent)?;
    let nodes: Vec<u64> = full.iter().map(|(_, node, _)| *node).collect();
    let mut text = format!(
        "the replicas take {} of {} ({percent} %)",
        size(fullest.data_bytes),
        size(fullest.memory_limit_bytes)
    );
    let writes: u64 = refused.iter().map(|(_, sample)| sample.out_of_memory).sum();
    if writes > 0 {
        text += &format!("; {writes} writes got OOM in the last minute");
    }
    let severity = if writes > 0 || *percent > 100 && !fullest.has_maxmemory { Critical } else { Warning };
    let remedy = "add nodes or memory, raise maxmemory, or delete data";
    Some(
        Finding::of_nodes("memory_pressure", severity, &nodes, text, remedy)
            .affecting(evidence.shards_on(&nodes)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_until_it_has_recovered() {
        let is_slow = |steps: &[(u64, u64)]| {
            let step = |(count, millis): &(u64, u64)| NodeSample {
                sync: (*count > 0).then_some(Timing { count: *count, micros: count * millis * 1000 }),
                ..NodeSample::default()
            };
            slow_syncs(&steps.iter().map(step).collect::<Vec<_>>().iter().collect::<Vec<_>>()).is_some()
        };
        assert!(is_slow(&[(5000, 1), (4, 250), (0, 0)]), "an idle step says nothing");
        assert!(is_slow(&[(20, 250), (20, 250), (1, 1)]));
        assert!(!is_slow(&[(20, 250), (20, 250), (900, 1), (900, 1)]));
        assert!(!is_slow(&[(900, 1), (1, 400)]), "one hiccup");
    }
}

//! The checks of the nodes' machines: disks, clocks and memory.

use std::collections::BTreeMap;

use meridian_proto::{
    activity::{NodeSample, Timing},
    admin::InspectResponse,
};
use meridian_topology::NodeId;
use meridian_topology::units::counted;

use super::{
    Evidence, Finding,
    Severity::{Critical, Warning},
    faults, links, size,
};
use meridian_admin::status::{NodeSummary, ShardHealth, ShardSummary};

/// A disk is slow from this mean duration of a sync, in milliseconds.
const SLOW_SYNC_MS: f64 = 50.0;
const SLOW_SYNCS_MIN: u64 = 3;
const CLOCK_OFFSET_MS_MAX: u64 = 500;
/// A disk is filling up once less than this share is free, unless that is still this many bytes.
const FREE_PERCENT_MIN: u64 = 10;
const FREE_BYTES_AMPLE: u64 = 20 << 30;
/// Memory is short from this share of the limit. A node that evicts any key is meant to be full, so it has a higher one.
const MEMORY_PERCENT_MAX: u64 = 90;
const CACHE_PERCENT_MAX: u64 = 125;

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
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
            let shards = evidence.shards_on(&[node.0]);
            let finding = Finding::of_nodes("slow_disk", Warning, &[node.0], text, remedy);
            let is_slow = |node: u64| slow_disks.contains_key(&NodeId(node));
            let is_stopped = |shard: &&ShardSummary| shard.state == ShardHealth::Down && shard.needs_any_of(is_slow);
            let stopped: Vec<&ShardSummary> = shards.iter().copied().filter(is_stopped).collect();
            faults::with_effects(finding, &stopped).affecting(shards)
        })
        .collect();
    let is_starved =
        |steps: &[&NodeSample]| steps.iter().rev().take(3).filter(|step| step.pauses > 0).count() == 3;
    let starved = nodes.iter().filter(|(_, steps)| is_starved(steps)).map(|(node, _)| *node).collect();
    findings.extend(links::slow(evidence, &slow_disks.keys().copied().collect(), &starved));
    findings.extend(links::lossy(evidence));
    findings.extend(clocks(evidence));
    findings.extend(memory(evidence));
    findings.extend(super::cache::check(evidence));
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

/// The regions in which scaling finds no room for the replicas of a full node.
pub(crate) fn shortages(evidence: &Evidence<'_>) -> Vec<Finding> {
    let reviews = evidence.poll.statuses.values().flatten().filter_map(|status| status.review.as_ref());
    let shortages = reviews.take(1).flat_map(|review| &review.shortages);
    let finding = |shortage: &meridian_proto::admin::NodeShortage| {
        let nodes = super::named("node", &shortage.nodes);
        let text = format!(
            "the replicas take more than 80 % of the memory of {nodes}, and no other node has room for one"
        );
        let remedy = match shortage.missing {
            0 => "more nodes of that size would not help: give the largest database more shards with `meridian db alter NAME --spread auto`, or raise `maxmemory`".to_owned(),
            1 => "add a node of that size there".to_owned(),
            count => format!("add {count} nodes of that size there"),
        };
        let subject = format!("region {}", shortage.region);
        Finding::new("too_few_nodes", super::Severity::Advice, subject, text, remedy).on(&shortage.nodes)
    };
    shortages.map(finding).collect()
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

/// How much of the tighter of its limits a node has used.
#[derive(Clone, Copy)]
struct Fill {
    percent: u64,
    bytes: u64,
    limit: u64,
    /// The limit is that of all data, of which a part may lie on disk.
    is_of_disk: bool,
}

impl Fill {
    fn of(answer: &InspectResponse) -> Option<Fill> {
        let fill = |bytes: u64, limit: u64, is_of_disk: bool| {
            Some(Fill { percent: bytes.saturating_mul(100).checked_div(limit)?, bytes, limit, is_of_disk })
        };
        let of_disk = answer.cache.filter(|cache| cache.spillable_bytes > 0).and_then(|cache| {
            fill(answer.data_bytes.saturating_add(cache.spillable_bytes), cache.data_limit_bytes(), true)
        });
        let of_memory = fill(answer.data_bytes, answer.memory_limit_bytes, false);
        of_disk.into_iter().chain(of_memory).max_by_key(|fill| fill.percent)
    }
}

/// All nodes that are short of room for data, with the writes that their limits have refused.
pub(crate) fn memory(evidence: &Evidence<'_>) -> Option<Finding> {
    let writes: u64 = evidence.databases().map(|(_, sample)| sample.maxmemory_refusals).sum();
    let fills =
        evidence.recent.answers.iter().filter_map(|(node, answer)| Some((Fill::of(answer)?, node.0, answer)));
    // Refusals are reported even if data has been deleted since.
    let highest = if writes > 0 { fills.clone().map(|(fill, ..)| fill.percent).max() } else { None };
    let full = fills.filter(|(Fill { percent, is_of_disk, .. }, _, answer)| {
        let is_cache = answer.has_maxmemory && answer.evicts_any_key && writes == 0 && !is_of_disk;
        *percent >= if is_cache { CACHE_PERCENT_MAX } else { MEMORY_PERCENT_MAX } || Some(*percent) == highest
    });
    let full: Vec<_> = full.collect();
    let (Fill { percent, bytes, limit, is_of_disk }, _, fullest) =
        full.iter().max_by_key(|(fill, ..)| fill.percent)?;
    let nodes: Vec<u64> = full.iter().map(|(_, node, _)| *node).collect();
    let mut text = format!("the replicas take {} of {} ({percent} %)", size(*bytes), size(*limit));
    if writes > 0 {
        text += &format!(
            "; {} got OOM in the last minute because of {}",
            counted(writes, "write"),
            if *is_of_disk { "maxdata" } else { "maxmemory" }
        );
    }
    let severity = if writes > 0 || *percent > 100 && !fullest.has_maxmemory { Critical } else { Warning };
    let cache = fullest.cache.unwrap_or_default();
    let could_spill = fullest.has_maxmemory && cache.spillable_bytes == 0 && !fullest.evicts_any_key;
    let remedy = if *is_of_disk {
        "add nodes or disk space, raise maxdata, or delete data".to_owned()
    } else if could_spill && cache.disk_capacity_bytes > *limit {
        let megabytes = cache.disk_capacity_bytes >> 20;
        format!(
            "keep cold keys on disk with `meridian config set maxdata {megabytes}mb`, add nodes or memory, raise maxmemory, or delete data"
        )
    } else {
        "add nodes or memory, raise maxmemory, or delete data".to_owned()
    };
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

//! The checks of the nodes that keep keys on disk.

use meridian_proto::admin::KeyCache;

use super::{
    Evidence, Finding,
    Severity::{Advice, Warning},
    size,
};

/// A disk is too slow from this mean time of a read, in microseconds, over this many.
const SLOW_READ_MICROS: u64 = 2000;
const SLOW_READS_MIN: u64 = 100;
/// The shares of the time, in percent, from which waits for checkpoints and for reads are findings.
const STALLED_PERCENT: u64 = 10;
const READING_PERCENT: u64 = 20;

pub(crate) fn check(evidence: &Evidence<'_>) -> impl Iterator<Item = Finding> {
    evidence.recent.answers.iter().filter_map(|(node, answer)| {
        Some(of_node(node.0, &answer.cache?)?.affecting(evidence.shards_on(&[node.0])))
    })
}

fn of_node(node: u64, cache: &KeyCache) -> Option<Finding> {
    let percent = |micros: u64| micros.checked_div(cache.recent_ms.saturating_mul(10));
    let stalled = percent(cache.recent_stall_micros)?;
    let reading = percent(cache.recent_read_micros)?;
    let reads = cache.recent_reads;
    let mean_micros = cache.recent_read_micros / reads.max(1);
    let slow = |text: String| {
        let remedy =
            "put the data directory on a local SSD that nothing else uses, or give the node more memory";
        Some(Finding::of_nodes("store_behind", Warning, &[node], text, remedy))
    };
    if stalled >= STALLED_PERCENT {
        slow(format!("writes waited for checkpoints {stalled} % of the last minute"))
    } else if reads >= SLOW_READS_MIN && mean_micros >= SLOW_READ_MICROS {
        slow(format!("{reads} reads of keys took {:.1} ms on average", mean_micros as f64 / 1e3))
    } else if reading >= READING_PERCENT {
        let text = format!(
            "{reads} keys were read from disk in the last minute; {} are only on disk, and the cache has {}",
            size(cache.cold_bytes),
            size(cache.cache_bytes)
        );
        let remedy = "give the node more memory and raise maxmemory or its --cache, or add nodes and spread the database";
        Some(Finding::of_nodes("cache_too_small", Advice, &[node], text, remedy))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_are_blamed_on_the_disk_if_it_is_slow_and_otherwise_on_the_cache() {
        let check = |recent_reads, read_s: u64, stalled_s: u64| {
            let [recent_read_micros, recent_stall_micros] =
                [read_s, stalled_s].map(|seconds| seconds * 1_000_000);
            let cache = KeyCache {
                recent_ms: 50_000,
                recent_reads,
                recent_read_micros,
                recent_stall_micros,
                ..KeyCache::default()
            };
            of_node(1, &cache).map(|finding| finding.check)
        };
        assert_eq!(check(90_000, 9, 4), None);
        assert_eq!(check(100_000, 10, 0), Some("cache_too_small"));
        assert_eq!(check(5000, 10, 0), Some("store_behind"));
        assert_eq!(check(0, 0, 5), Some("store_behind"));
        assert_eq!(check(99, 1, 0), None);
    }
}

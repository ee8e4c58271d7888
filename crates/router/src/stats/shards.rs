//! Caches the latest statistics that other nodes have reported for the shards that they lead.
//!
//! Every node is polled once a second, and on demand. Callers do not wait for a node that has stopped responding: its
//! last report is used until it sends a new one, or until another node leads its shards. The reports also reveal new
//! leaders that no command of this process has reached yet.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::exec::ShardStatistics;
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;
use parking_lot::Mutex;

/// How long a caller waits for fresh reports from nodes that have responded in time so far.
pub(crate) const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// A node that needs this long for its fastest response is in another region.
const DISTANT: Duration = Duration::from_millis(20);
/// How often every node is polled. Less often in large clusters, see [`interval`].
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// On average, a process polls at most one node in this time.
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(50);

/// The polling interval in a cluster of `nodes` nodes.
pub(crate) fn interval(nodes: usize) -> Duration {
    POLL_INTERVAL.max(POLL_INTERVAL_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX))
}

/// The polling state and the latest report of every other node.
#[derive(Debug, Default)]
pub(crate) struct ShardStatsCache(Mutex<BTreeMap<NodeId, NodePoll>>);

#[derive(Debug)]
struct NodePoll {
    in_flight: u32,
    /// When the first request since the last response was sent.
    unanswered_since: Option<Instant>,
    /// An estimate of the node's response time when it is healthy.
    fastest: Option<Duration>,
    /// The latest report, and when the request for it was sent.
    last_report: Option<(Instant, Vec<ShardStatistics>)>,
}

/// The decision on whether to poll a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollAction {
    /// Poll the node and wait for the response.
    Ask,
    /// Poll the node without waiting, because it is slow or distant. The response serves later callers.
    AskAside,
    /// Do not poll the node: an overdue request is still in flight.
    Leave,
}

impl ShardStatsCache {
    /// Decides whether to poll a node now, and if so records the request as in flight.
    pub(crate) fn begin(&self, node: NodeId, now: Instant) -> PollAction {
        let mut nodes = self.0.lock();
        let asked = nodes.entry(node).or_insert_with(|| NodePoll {
            in_flight: 0,
            unanswered_since: None,
            fastest: None,
            last_report: None,
        });
        let late = asked.unanswered_since.is_some_and(|since| now >= since + REFRESH_TIMEOUT);
        if late && asked.in_flight > 0 {
            return PollAction::Leave;
        }
        asked.in_flight += 1;
        asked.unanswered_since.get_or_insert(now);
        let far = asked.fastest.is_some_and(|fastest| fastest >= REFRESH_TIMEOUT);
        if late || far { PollAction::AskAside } else { PollAction::Ask }
    }

    /// Records the response to a request started with [`ShardStatsCache::begin`]; `None` if the request failed.
    pub(crate) fn end(&self, node: NodeId, asked_at: Instant, last_report: Option<Vec<ShardStatistics>>) {
        let mut nodes = self.0.lock();
        let Some(asked) = nodes.get_mut(&node) else { return };
        asked.in_flight = asked.in_flight.saturating_sub(1);
        let Some(last_report) = last_report else { return };
        let took = asked_at.elapsed();
        // One slow response among fast ones says little about the distance, so the estimate at most doubles.
        asked.fastest = Some(asked.fastest.map_or(took, |fastest| took.min(fastest * 2)));
        asked.unanswered_since = None;
        if asked.last_report.as_ref().is_none_or(|(known, _)| *known <= asked_at) {
            asked.last_report = Some((asked_at, last_report));
        }
    }

    /// Whether the round trip to a node is one between regions.
    pub(crate) fn is_distant(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).and_then(|asked| asked.fastest).is_some_and(|fastest| fastest >= DISTANT)
    }

    /// Forgets the nodes for which `keep` is false.
    pub(crate) fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        self.0.lock().retain(|node, _| keep(*node));
    }

    /// Whether a node has not responded for three and a half polling intervals.
    pub(crate) fn is_lost(&self, node: NodeId, now: Instant) -> bool {
        let nodes = self.0.lock();
        // Tolerates three lost requests.
        let silence = interval(nodes.len()) * 7 / 2;
        let unanswered = nodes.get(&node).and_then(|asked| asked.unanswered_since);
        unanswered.is_some_and(|since| now >= since + silence)
    }

    /// The latest report for every shard. `own` has the current statistics of the shards that this process leads.
    pub(crate) fn shards(&self, own: Vec<ShardStatistics>, now: Instant) -> Vec<ShardStatistics> {
        let mut newest: BTreeMap<u32, (Instant, ShardStatistics)> = BTreeMap::new();
        for (at, last_report) in self.0.lock().values().filter_map(|asked| asked.last_report.as_ref()) {
            for shard in last_report {
                if newest.get(&shard.shard).is_none_or(|(known, _)| known < at) {
                    newest.insert(shard.shard, (*at, shard.clone()));
                }
            }
        }
        newest.extend(own.into_iter().map(|shard| (shard.shard, (now, shard))));
        let shards = newest.into_values().map(|(at, mut shard)| {
            let age = now.saturating_duration_since(at);
            let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            for silent in shard.followers.iter_mut().filter_map(|follower| follower.silent_ms.as_mut()) {
                *silent = silent.saturating_add(age);
            }
            shard
        });
        shards.collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::exec::FollowerStatistics;

    use super::*;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    fn shard(shard: u32, hits: u64) -> ShardStatistics {
        let follower = FollowerStatistics { silent_ms: Some(10), ..FollowerStatistics::default() };
        ShardStatistics { shard, hits, followers: vec![follower], ..ShardStatistics::default() }
    }

    async fn pass(milliseconds: u64) {
        tokio::time::advance(Duration::from_millis(milliseconds)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_node_is_polled_in_the_background() {
        let shard_stats = ShardStatsCache::default();
        let start = Instant::now();
        assert_eq!(shard_stats.begin(ONE, start), PollAction::Ask);
        assert_eq!(shard_stats.begin(ONE, start), PollAction::Ask, "what it is about to say may be too old");
        pass(100).await;
        assert_eq!(shard_stats.begin(ONE, Instant::now()), PollAction::Leave);
        shard_stats.end(ONE, start, None);
        shard_stats.end(ONE, start, None);
        let again = Instant::now();
        assert_eq!(shard_stats.begin(ONE, again), PollAction::AskAside);
        shard_stats.end(ONE, again, Some(Vec::new()));
        assert_eq!(shard_stats.begin(ONE, Instant::now()), PollAction::Ask);
        assert!(!shard_stats.is_lost(ONE, Instant::now()));
        pass(3500).await;
        assert!(shard_stats.is_lost(ONE, Instant::now()) && !shard_stats.is_lost(TWO, Instant::now()));
        shard_stats.retain(|node| node != ONE);
        assert!(!shard_stats.is_lost(ONE, Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_high_latency_node_is_polled_in_the_background() {
        let shard_stats = ShardStatsCache::default();
        for expected in [PollAction::Ask, PollAction::AskAside, PollAction::AskAside] {
            let asked = Instant::now();
            assert_eq!(shard_stats.begin(ONE, asked), expected);
            pass(150).await;
            shard_stats.end(ONE, asked, Some(Vec::new()));
        }
        let asked = Instant::now();
        shard_stats.begin(ONE, asked);
        shard_stats.end(ONE, asked, Some(Vec::new()));
        assert_eq!(shard_stats.begin(ONE, Instant::now()), PollAction::Ask);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_word_on_a_shard_counts_and_says_how_old_it_is() {
        let shard_stats = ShardStatsCache::default();
        let first = Instant::now();
        shard_stats.begin(ONE, first);
        shard_stats.end(ONE, first, Some(vec![shard(1, 1), shard(2, 1), shard(3, 1)]));
        pass(50).await;
        let second = Instant::now();
        shard_stats.begin(TWO, second);
        shard_stats.end(TWO, second, Some(vec![shard(2, 2)]));
        pass(50).await;
        let known = shard_stats.shards(vec![shard(3, 3)], Instant::now());
        let seen: Vec<_> = known.iter().map(|shard| (shard.hits, shard.followers[0].silent_ms)).collect();
        assert_eq!(seen, [(1, Some(110)), (2, Some(60)), (3, Some(10))]);
        // A response to an older request does not replace a newer report.
        shard_stats.end(TWO, first, Some(Vec::new()));
        assert_eq!(shard_stats.shards(Vec::new(), Instant::now())[1].hits, 2);
    }
}

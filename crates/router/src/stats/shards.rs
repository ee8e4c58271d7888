//! What the nodes tell of the shards that they lead, as it was last heard.
//!
//! Every node is asked once a second, and whenever somebody wants to know. Nobody waits for a node that has stopped
//! answering: what it said last counts until it says something else, or until another node leads its shards. The answers
//! also tell this process of new leaders that no command of its clients has met yet.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::exec::ShardStatistics;
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;
use parking_lot::Mutex;

/// How long somebody who wants to know waits for nodes that have answered in time so far.
pub(crate) const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// How often every node is asked. In large clusters less often, see [`interval`].
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A process asks no more than one node in this time, on average.
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(50);

/// How often every one of so many nodes is asked.
pub(crate) fn interval(nodes: usize) -> Duration {
    POLL_INTERVAL.max(POLL_INTERVAL_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX))
}

/// What was heard of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct ShardStatsCache(Mutex<BTreeMap<NodeId, NodePoll>>);

#[derive(Debug)]
struct NodePoll {
    in_flight: u32,
    /// The first question since the last answer.
    unanswered_since: Option<Instant>,
    /// How fast it answers when it is well.
    fastest: Option<Duration>,
    /// When the question was asked whose answer this is.
    last_report: Option<(Instant, Vec<ShardStatistics>)>,
}

/// What to do about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollAction {
    /// Ask it, and wait for the answer.
    Ask,
    /// Ask it; the answer is for those who come later.
    AskAside,
    /// A question is under way that it does not answer.
    Leave,
}

impl ShardStatsCache {
    /// Notes that a node is to be asked now, and says whether it is.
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

    /// Takes the answer to a question of [`ShardStatsCache::begin`]; `None` if there was none.
    pub(crate) fn end(&self, node: NodeId, asked_at: Instant, last_report: Option<Vec<ShardStatistics>>) {
        let mut nodes = self.0.lock();
        let Some(asked) = nodes.get_mut(&node) else { return };
        asked.in_flight = asked.in_flight.saturating_sub(1);
        let Some(last_report) = last_report else { return };
        let took = asked_at.elapsed();
        // A slow answer among fast ones says little of the way there.
        asked.fastest = Some(asked.fastest.map_or(took, |fastest| took.min(fastest * 2)));
        asked.unanswered_since = None;
        if asked.last_report.as_ref().is_none_or(|(known, _)| *known <= asked_at) {
            asked.last_report = Some((asked_at, last_report));
        }
    }

    /// Forgets all nodes but these.
    pub(crate) fn retain(&self, keep: impl Fn(NodeId) -> bool) {
        self.0.lock().retain(|node, _| keep(*node));
    }

    /// Whether a node has not answered for longer than it may take.
    pub(crate) fn is_lost(&self, node: NodeId, now: Instant) -> bool {
        let nodes = self.0.lock();
        // Three questions may be lost.
        let silence = interval(nodes.len()) * 7 / 2;
        let unanswered = nodes.get(&node).and_then(|asked| asked.unanswered_since);
        unanswered.is_some_and(|since| now >= since + silence)
    }

    /// What the leader of every shard said last. `own` is what this process knows at first hand.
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
    async fn nobody_waits_for_a_node_that_has_stopped_answering() {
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
    async fn nobody_waits_for_a_node_that_is_too_far_away() {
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
        // An answer that was overtaken by a later one.
        shard_stats.end(TWO, first, Some(Vec::new()));
        assert_eq!(shard_stats.shards(Vec::new(), Instant::now())[1].hits, 2);
    }
}

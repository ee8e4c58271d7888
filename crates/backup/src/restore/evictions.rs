//! Counts the keys that a memory limit evicts from a database during its restore.
//!
//! Each replica counts evictions since its own start, so two readings are comparable only within one leader's term.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use meridian_proto::exec::{KeyspaceStatistics, ShardStatistics};
use meridian_router::Router;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{Database, DatabaseId, ShardId};

use super::memory::{evicts, has_quota, makes_room};

/// How long a reading waits for a shard's leader.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a reading waits for pending evictions. Those of a busy cache never end.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const READ_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// Evictions leave a node somewhat below `maxmemory`.
const NODE_FULL_PERCENT: u64 = 90;

/// One reading of a database's eviction counters at the leaders of its shards.
#[derive(Debug)]
pub(super) struct EvictionCounters {
    slot_version: u64,
    shards: BTreeMap<ShardId, LeaderCounter>,
}

#[derive(Clone, Copy, Debug, Default)]
struct LeaderCounter {
    /// `None` from a node before format 6.
    term: Option<u64>,
    evicted: u64,
    /// Whether a limit with an eviction policy applies to the database.
    may_evict: bool,
    /// Whether that limit is exceeded, and the policy allows some key of the database to be evicted.
    is_evicting: bool,
    /// The effect of a quota that is exceeded, and applies once the database is opened.
    pending_quota: Option<QuotaEffect>,
    /// Whether the node is so near to a `maxmemory` with an eviction policy that it may have evicted keys of other databases.
    is_node_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaEffect {
    RefusesWrites,
    Evicts,
}

impl EvictionCounters {
    /// Reads the counters once the evictions that follow the last write are over.
    ///
    /// `None` if the database is gone, or one of its shards has no leader for [`READ_TIMEOUT`].
    pub(super) async fn read(router: &Router, id: DatabaseId) -> Option<EvictionCounters> {
        let mut retry = Retry::within(READ_BACKOFF, SETTLE_TIMEOUT);
        loop {
            let counters = EvictionCounters::read_now(router, id).await?;
            if !counters.is_evicting() || retry.next_poll().await.is_err() {
                return Some(counters);
            }
        }
    }

    fn is_evicting(&self) -> bool {
        self.shards.values().any(|shard| shard.is_evicting)
    }

    fn pending_quota(&self) -> Option<QuotaEffect> {
        self.shards.values().filter_map(|shard| shard.pending_quota).max()
    }

    /// Describes the effects of memory limits that the counters of the database `name` do not show.
    pub(super) fn warnings(&self, name: &str) -> Vec<String> {
        let quota = self.pending_quota().map(|effect| {
            let effect = match effect {
                QuotaEffect::RefusesWrites => "its next write gets OOM",
                QuotaEffect::Evicts => "it evicts keys once it is open",
            };
            format!(
                "warning: {name} exceeds its quota, so {effect}: `meridian db alter {name}` raises the quota"
            )
        });
        let node = self.shards.values().any(|shard| shard.is_node_full).then(|| {
            format!("warning: a node of {name} is near `maxmemory`, and may have evicted keys of any database without a quota")
        });
        let ongoing = self.is_evicting().then(|| {
            format!("warning: {name} is still over its memory limit, and evicts more keys than this restore has counted")
        });
        quota.into_iter().chain(node).chain(ongoing).collect()
    }

    async fn read_now(router: &Router, id: DatabaseId) -> Option<EvictionCounters> {
        let mut retry = Retry::within(READ_BACKOFF, READ_TIMEOUT);
        loop {
            let map = router.map();
            let database = map.databases.get(&id)?;
            let readings =
                database.slots.shards().into_iter().map(|shard| router.leader_statistics(shard, id));
            if let Some(all) = join_all(readings).await.into_iter().collect::<Option<Vec<_>>>() {
                let own = all.iter().flat_map(|shard| &shard.databases).filter(|one| one.database == id.0);
                let total_bytes = own.map(|own| own.data_bytes).sum();
                let counter = |one: &ShardStatistics| {
                    (ShardId(one.shard), LeaderCounter::new(id, database, total_bytes, one))
                };
                let shards = all.iter().map(counter).collect();
                return Some(EvictionCounters { slot_version: database.version, shards });
            }
            retry.wait().await.ok()?;
        }
    }

    /// The keys that were evicted since the `earlier` reading. `None` if a leader change or a slot move may hide some,
    /// or the first are still to come.
    pub(super) fn since(&self, earlier: &EvictionCounters) -> Option<u64> {
        if self.pending_quota() == Some(QuotaEffect::Evicts) {
            return None;
        }
        let on_shard = |(shard, now): (&ShardId, &LeaderCounter)| {
            let before =
                earlier.shards.get(shard).filter(|before| now.term.is_some() && before.term == now.term)?;
            now.evicted.checked_sub(before.evicted)
        };
        let counted: Option<u64> = self.shards.iter().map(on_shard).sum();
        let may_evict = self.shards.values().chain(earlier.shards.values()).any(|shard| shard.may_evict);
        let is_reliable =
            |keys: &u64| self.slot_version == earlier.slot_version && (*keys > 0 || !self.is_evicting());
        counted.filter(is_reliable).or((!may_evict).then_some(0))
    }
}

impl LeaderCounter {
    /// `total_bytes` is the size of the database on all its shards.
    fn new(id: DatabaseId, database: &Database, total_bytes: u64, shard: &ShardStatistics) -> LeaderCounter {
        // A shard lists a database from its first write on.
        let own = shard.databases.iter().find(|one| one.database == id.0);
        let evicted = if id == DatabaseId::DEFAULT {
            shard.evicted_keys
        } else {
            own.map_or(0, |own| own.evicted_keys)
        };
        let quota = if has_quota(id, database) { database.memory_limit_on(ShardId(shard.shard)) } else { 0 };
        let (bytes, limit, policy) = match quota {
            0 => (shard.node_data_bytes, shard.maxmemory, &*shard.maxmemory_policy),
            _ => (own.map_or(0, |own| own.data_bytes), quota, &*database.limits.eviction),
        };
        let is_waived = quota > 0 && database.never_opened;
        let may_evict = limit > 0 && evicts(policy) && !is_waived;
        let has_victims =
            |keys: &KeyspaceStatistics| keys.database == id.0 && (makes_room(policy) || keys.expiring > 0);
        let finds_victims = evicts(policy) && shard.keyspaces.iter().any(has_victims);
        let effect = if finds_victims { QuotaEffect::Evicts } else { QuotaEffect::RefusesWrites };
        let node_evicts = shard.maxmemory > 0 && evicts(&shard.maxmemory_policy);
        LeaderCounter {
            term: shard.term,
            evicted,
            may_evict,
            is_evicting: may_evict && bytes > limit && finds_victims,
            pending_quota: (is_waived && (bytes > limit || total_bytes > database.memory_limit()))
                .then_some(effect),
            is_node_full: node_evicts && shard.node_data_bytes >= shard.maxmemory / 100 * NODE_FULL_PERCENT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each shard has a term and a counter.
    fn reading(slot_version: u64, may_evict: bool, shards: [(Option<u64>, u64); 2]) -> EvictionCounters {
        let counters = shards.map(|(term, evicted)| LeaderCounter {
            term,
            evicted,
            may_evict,
            ..LeaderCounter::default()
        });
        EvictionCounters { slot_version, shards: (1..).map(ShardId).zip(counters).collect() }
    }

    #[test]
    fn evictions_are_counted_exactly_or_unknown() {
        let start = [(Some(3), 10), (Some(1), 0)];
        let before = reading(1, true, start);
        assert_eq!(reading(1, true, [(Some(3), 15), (Some(1), 2)]).since(&before), Some(7));
        assert_eq!(reading(1, true, start).since(&before), Some(0));
        assert_eq!(reading(2, true, start).since(&before), None, "a slot move");
        let failed_over = [(Some(4), 10), (Some(1), 0)];
        assert_eq!(reading(1, true, failed_over).since(&before), None);
        assert_eq!(reading(1, false, failed_over).since(&before), None, "the policy has changed");
        assert_eq!(reading(1, false, failed_over).since(&reading(1, false, start)), Some(0));
        let mut over_limit = reading(1, true, start);
        over_limit.shards.values_mut().for_each(|shard| shard.is_evicting = true);
        assert_eq!(over_limit.since(&before), None);
        assert!(over_limit.warnings("shop").concat().contains("evicts more keys"));
        assert_eq!(before.warnings("shop").concat(), "");
        let older_nodes = reading(1, true, [(None, 0); 2]);
        assert_eq!(older_nodes.since(&older_nodes), None);
    }
}

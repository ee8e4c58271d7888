//! Notes since when shards have made no progress, although a step or an event is due.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::ShardId;

use crate::plan::{Assessment, NextStep};

/// After so long without progress a shard is blocked.
const STALLED_AFTER: Duration = Duration::from_secs(20);

/// Since when each shard has waited or failed, and for what.
#[derive(Default)]
pub(crate) struct OverdueShards(BTreeMap<ShardId, (Instant, String)>);

impl OverdueShards {
    /// `error` is that of the last attempt at a step for a shard.
    pub(super) fn note(
        &mut self,
        assessment: &Assessment,
        error: impl Fn(ShardId) -> Option<String>,
        now: Instant,
    ) {
        let overdue = assessment.iter().filter_map(|(shard, next)| {
            let why = match next {
                NextStep::Step(_) => error(*shard)?,
                NextStep::Waiting(event) => format!("it waits for {event}"),
                NextStep::Done | NextStep::Blocked(_) => return None,
            };
            Some((*shard, (self.0.get(shard).map_or(now, |(since, _)| *since), why)))
        });
        self.0 = overdue.collect();
    }

    /// The shards that are blocked by now, each with the reason.
    pub(crate) fn stalled(&self, now: Instant) -> BTreeMap<ShardId, String> {
        let stalled = self.0.iter().filter(|(_, (since, _))| now >= *since + STALLED_AFTER);
        stalled.map(|(shard, (_, why))| (*shard, why.clone())).collect()
    }
}

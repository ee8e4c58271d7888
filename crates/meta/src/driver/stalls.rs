//! Tracks how long shards have made no progress although a step or an event is due.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::ShardId;

use crate::plan::{Assessment, NextStep};

/// A shard without progress for this long is reported as blocked.
const STALLED_AFTER: Duration = Duration::from_secs(20);

/// For each waiting or failing shard: since when, and why.
#[derive(Default)]
pub(crate) struct OverdueShards(BTreeMap<ShardId, (Instant, String)>);

impl OverdueShards {
    /// Updates the set from an assessment. `error` returns the error of a shard's last attempted step.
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

    /// The shards that have stalled, each with the reason.
    pub(crate) fn stalled(&self, now: Instant) -> BTreeMap<ShardId, String> {
        let stalled = self.0.iter().filter(|(_, (since, _))| now >= *since + STALLED_AFTER);
        stalled.map(|(shard, (_, why))| (*shard, why.clone())).collect()
    }
}

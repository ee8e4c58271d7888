//! Tracks how long shards have made no progress although a step or an event is due.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::ShardId;

use crate::plan::{Assessment, NextStep};

/// A shard without progress for this long is reported as blocked.
const STALLED_AFTER: Duration = Duration::from_secs(20);

/// The shards that wait, or whose last step has failed.
#[derive(Default)]
pub(crate) struct OverdueShards(BTreeMap<ShardId, Overdue>);

struct Overdue {
    since: Instant,
    /// The last failure; `None` while the shard waits. The attempt after it may be making progress, as when a large replica
    /// catches up, so only further failures lengthen a stall.
    failed_at: Option<Instant>,
    why: String,
}

impl OverdueShards {
    /// Updates the set from an assessment. `error` returns the time and the error of a shard's last attempted step.
    pub(super) fn note(
        &mut self,
        assessment: &Assessment,
        error: impl Fn(ShardId) -> Option<(Instant, String)>,
        now: Instant,
    ) {
        let overdue = assessment.iter().filter_map(|(shard, next)| {
            let (failed_at, why) = match next {
                NextStep::Step(_) => error(*shard).map(|(failed_at, why)| (Some(failed_at), why))?,
                NextStep::Waiting(event) => (None, format!("it waits for {event}")),
                NextStep::Done | NextStep::Blocked(_) => return None,
            };
            let since = self.0.get(shard).map_or(now, |known| known.since);
            Some((*shard, Overdue { since, failed_at, why }))
        });
        self.0 = overdue.collect();
    }

    /// The shards that have stalled, each with the reason.
    pub(crate) fn stalled(&self, now: Instant) -> BTreeMap<ShardId, String> {
        let stalled =
            self.0.iter().filter(|(_, one)| one.failed_at.unwrap_or(now) >= one.since + STALLED_AFTER);
        stalled.map(|(shard, one)| (*shard, one.why.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_step_after_one_failure_is_no_stall() {
        let since = Instant::now();
        let later = since + STALLED_AFTER;
        let shards = (1..).map(ShardId).zip([Some(since), Some(later), None]);
        let overdue =
            shards.map(|(shard, failed_at)| (shard, Overdue { since, failed_at, why: String::new() }));
        let stalled = OverdueShards(overdue.collect()).stalled(later);
        assert_eq!(Vec::from_iter(stalled.into_keys()), [ShardId(2), ShardId(3)]);
    }
}

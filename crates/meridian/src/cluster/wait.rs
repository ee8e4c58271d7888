//! Waits for the cluster to converge after a command, and turns the outcome into warnings and an exit code.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use meridian_admin::{
    NodeClient,
    convergence::{self, ChangeScope, Convergence, describe_blocker},
};
use meridian_proto::admin::{CopyProgress, Review};
use meridian_topology::units::size;
use meridian_topology::{ClusterMap, DatabaseId, ShardId, slot_count};

use crate::{cluster::target::local_review, failure::Failure, output};

/// The time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Runs [`convergence::wait`], and reports the copies in its scope. Returns `false` if `timeout` expired while the cluster was still making progress.
///
/// # Errors
/// Returns the error of `check`. Also fails on a persistent blocker or an unavailable meta group, with a message
/// prefixed by `unfinished`.
pub(crate) async fn until_converged(
    seed: &NodeClient,
    unfinished: &str,
    timeout: Option<Duration>,
    mut check: impl FnMut(&ClusterMap, &Review) -> Result<(ChangeScope, bool), Failure>,
) -> Result<bool, Failure> {
    let mut reported_at = Instant::now();
    let check = |map: &ClusterMap, review: &Review| {
        let (scope, is_done) = check(map, review)?;
        if !is_done && reported_at.elapsed() >= PROGRESS_INTERVAL {
            reported_at = Instant::now();
            let copies = review.copies.iter().filter(|copy| scope.shards.contains(&ShardId(copy.shard)));
            copies.filter_map(|copy| progress(map, copy)).for_each(|line| output::note(&line));
        }
        Ok::<_, Failure>((scope, is_done))
    };
    match convergence::wait(seed, local_review, timeout, check).await? {
        Convergence::Done { warnings } => {
            // One node affects many shards, so only the first blocker with each remedy is shown.
            let mut remedies = BTreeSet::new();
            for blocker in warnings.iter().filter(|blocker| remedies.insert(&blocker.remedy)) {
                output::note(&format!("warning: {}", describe_blocker(blocker)));
            }
            Ok(true)
        }
        Convergence::TimedOut => Ok(false),
        Convergence::Blocked(blocker) => {
            Err(Failure::blocked(format!("{unfinished} {}", describe_blocker(&blocker))))
        }
        Convergence::Unavailable(reason) => {
            Err(Failure::blocked(format!("{unfinished} the cluster does not report its progress: {reason}")))
        }
    }
}

fn progress(map: &ClusterMap, copy: &CopyProgress) -> Option<String> {
    let bytes = format!("{} of {}", size(copy.copied_bytes.min(copy.total_bytes)), size(copy.total_bytes));
    let Some(id) = copy.database else {
        return Some(format!("copying shard {} to node {}: {bytes}", copy.shard, copy.node));
    };
    let database = map.databases.get(&DatabaseId(id))?;
    let moving = database.moving.as_ref()?;
    Some(format!(
        "moving {} slots of {} from shard {} to shard {}, which has {}: {bytes}",
        slot_count(&moving.runs),
        database.name,
        moving.from,
        moving.to,
        slot_count(&database.slots.runs_of(moving.to))
    ))
}

//! Waits for the cluster to converge after a command, and turns the outcome into warnings and an exit code.

use std::{collections::BTreeSet, time::Duration};

use meridian_admin::{
    NodeClient,
    convergence::{self, ChangeScope, Convergence, describe_blocker},
};
use meridian_proto::admin::Review;
use meridian_topology::ClusterMap;

use crate::{cluster::target::local_review, failure::Failure, output};

/// Runs [`convergence::wait`]. Returns `false` if `timeout` expired while the cluster was still making progress.
///
/// # Errors
/// Returns the error of `check`. Also fails on a persistent blocker or an unavailable meta group, with a message
/// prefixed by `unfinished`.
pub(crate) async fn until_converged(
    seed: &NodeClient,
    unfinished: &str,
    timeout: Option<Duration>,
    check: impl FnMut(&ClusterMap, &Review) -> Result<(ChangeScope, bool), Failure>,
) -> Result<bool, Failure> {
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

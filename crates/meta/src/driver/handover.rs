//! Transfers the leadership of the meta group if its voters follow this node but cannot connect to it.
//!
//! This node's outgoing connections maintain its quorum, so no election would fix that, and only a meta leader can
//! tell a node that it is unreachable.

use std::time::Duration;

use meridian_rt::clock::Instant;

use crate::control::ControlContext;

/// A voter counts as following if it has acknowledged a message within this time.
const FOLLOWER_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a voter may follow without reporting. Long enough for one that has just started to send its first report.
const VOTER_REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// If only a minority fails to report, the fault may be on its side, so a node transfers leadership at most once in
/// this interval.
const MINORITY_HANDOVER_INTERVAL: Duration = Duration::from_secs(600);

/// Decides when to transfer the meta leadership. Kept across terms, so that the rate limit holds.
#[derive(Default)]
pub(super) struct MetaHandover {
    /// Since when some voter has followed without reporting.
    since: Option<Instant>,
    last: Option<Instant>,
}

impl MetaHandover {
    pub(super) fn begin_to_lead(&mut self) {
        self.since = None;
    }

    /// Transfers leadership if that is due. Returns when to check again.
    pub(super) async fn check(&mut self, shared: &ControlContext, now: Instant) -> Option<Instant> {
        let status = shared.group.status();
        let follow = status
            .silent_for
            .iter()
            .filter(|(node, silent)| status.voters.contains(node) && **silent < FOLLOWER_ACK_TIMEOUT);
        let mute = follow.filter(|(node, _)| !shared.liveness.lock().is_reporting(**node, now)).count();
        let is_allowed = 2 * mute > status.voters.len()
            || self.last.is_none_or(|at| now >= at + MINORITY_HANDOVER_INTERVAL);
        if mute == 0 || !is_allowed {
            self.since = None;
            return None;
        }
        let due = *self.since.get_or_insert(now) + VOTER_REPORT_TIMEOUT;
        if now < due {
            return Some(due);
        }
        let target = shared.group.transfer_target()?;
        tracing::warn!(voters = mute, %target, "voters follow this node but their reports do not reach it: handing over the meta group");
        (self.since, self.last) = (None, Some(now));
        if let Err(error) = shared.group.transfer(target).await {
            tracing::info!(%error, "the meta group was not handed over");
        }
        Some(now + VOTER_REPORT_TIMEOUT)
    }
}

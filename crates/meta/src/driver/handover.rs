//! Hands the leadership of the meta group over if its voters follow this node but cannot call it.
//!
//! Its own connections keep its quorum, so no election would end that, and only a meta leader can tell a node that it is
//! unreachable.

use std::time::Duration;

use meridian_rt::clock::Instant;

use crate::control::ControlContext;

/// A voter follows if it has answered within this time.
const FOLLOWER_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long voters may follow without a report: one that has just started reports sooner.
const VOTER_REPORT_TIMEOUT: Duration = Duration::from_secs(4);
/// If only a minority does not report, the fault may be theirs: a node hands over for them once in this time.
const MINORITY_HANDOVER_INTERVAL: Duration = Duration::from_secs(600);

/// Outlives the terms in which this node leads.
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

    /// Hands over if it is time. Returns when to look again.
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

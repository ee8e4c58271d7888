//! The check of failed logins, on all ports of all processes.

use meridian_proto::activity::Sample;

use super::{Evidence, Finding, Severity};

/// Failed logins are reported from this many in a minute. People who mistype stay below.
const FAILURES_MIN: u64 = 20;
/// The most addresses that the finding names.
const NAMED_MAX: usize = 3;

pub(crate) fn check(evidence: &Evidence<'_>) -> Option<Finding> {
    let mut sum = Sample::default();
    sum.add_failed_logins(evidence.recent.totals().into_iter().flat_map(|(_, sample)| sample.failed_logins));
    let count = sum.failed_logins.iter().fold(0_u64, |count, one| count.saturating_add(one.count));
    let named = sum.failed_logins.iter().filter(|one| !one.address.is_empty()).take(NAMED_MAX);
    let named: Vec<String> = named.map(|one| format!("{} from {}", one.count, one.address)).collect();
    let text = format!("{count} logins have failed in the last minute: {}", named.join(", "));
    let remedy = "give a program with an outdated credential a new one, and block an address that guesses; the audit log \
                  names the users";
    (count >= FAILURES_MIN).then(|| Finding::new("failed_logins", Severity::Warning, "cluster", text, remedy))
}

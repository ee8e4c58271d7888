//! The check for secrets that were copied from the manual's examples, or were meant as comments.

use meridian_rt::net::sha256;
use meridian_topology::DatabaseId;

use super::{Evidence, Finding, Severity::Critical};

/// The password in the manual's examples.
pub const EXAMPLE_PASSWORD: &str = "s3cret";
/// The cluster secret in the manual's examples.
pub const EXAMPLE_SECRET: &str = "change-this-secret";

pub(crate) fn check(Evidence { poll, .. }: &Evidence<'_>) -> Vec<Finding> {
    let statuses = || poll.statuses.values().flatten();
    let mut users =
        poll.map.databases.get(&DatabaseId::DEFAULT).into_iter().flat_map(|database| database.users.values());
    let hash = sha256(EXAMPLE_PASSWORD.as_bytes());
    // The map has a password from `CONFIG SET`. Only the processes know the setting `password`.
    let is_stored = users.any(|user| user.rules.iter().any(|rule| rule.ends_with(hash.as_bytes())));
    let is_set = statuses().flat_map(|status| &status.refused).any(|report| report.has_example_password);
    let mut findings = Vec::new();
    if statuses().any(|status| status.has_example_secret) {
        let text =
            "anybody who has read the manual and reaches a node can administer the cluster and read all data";
        let remedy = "generate a secret with `openssl rand -hex 32`, rotate to it, and remove the example from all nodes";
        findings.push(Finding::new("example_secret", Critical, "cluster secret", text, remedy));
    }
    if is_stored || is_set {
        let text =
            "anybody who has read the manual and reaches a client port can log in to the database `default`";
        let remedy = "generate a password with `openssl rand -hex 32`, and set it with CONFIG SET requirepass or ACL SETUSER";
        findings.push(Finding::new("example_secret", Critical, "password", text, remedy));
    }
    findings
}

//! Every finding of the health checks must have a cause that the test has injected.

use anyhow::{Context, Result};
use serde_json::Value as Json;

use super::{
    machines::{MACHINES, Machines},
    workloads::HOSTILE,
};

/// The checks that name a faulty node.
const ABSENCE: [&str; 2] = ["node_down", "node_cut_off"];
/// Those that hold until it has all its replicas again.
const REPAIR: [&str; 6] =
    ["link_down", "shard_down", "reduced_redundancy", "replica_behind", "index_behind", "unchecked"];
/// Those that remember its absence for a minute.
const AFTERMATH: [&str; 5] = ["high_latency", "error_rate", "lossy_link", "slow_link", "keys_locked"];
/// The hostile tenant's random commands include `AUTH`. A failed login of another tenant fails its workload. The time of a
/// log entry is charged to one database, which may be a neighbour of the hostile tenant in that entry.
const HOSTILITY: [&str; 2] = ["failed_logins", "slow_commands"];
/// The final restore closes each database while it fills it.
pub(super) const RESTORE: [&str; 1] = ["database_closed"];

fn warnings(report: &Json) -> Result<impl Iterator<Item = &Json>> {
    Ok(report["findings"].as_array().context("no findings")?.iter().filter(|one| one["severity"] != "advice"))
}

fn is_one_of(finding: &Json, checks: &[&str]) -> bool {
    checks.iter().any(|check| finding["check"] == *check)
}

/// Waits until `doctor` blames this node, and no other.
pub(super) fn until_reported(machines: &Machines, node: u64) -> Result<()> {
    machines.until("doctor", |report| {
        let blamed = warnings(report)?.filter(|one| is_one_of(one, &ABSENCE)).map(|one| &one["subject"]);
        Ok(blamed.ne([&Json::from(format!("node {node}"))]).then(|| report.to_string()))
    })
}

/// Waits until the cluster can lose another node.
pub(super) fn until_redundant(machines: &Machines) -> Result<()> {
    machines.until("status", |status| {
        Ok((status["nodes"].as_array().map(Vec::len) != Some(MACHINES)).then(|| status["nodes"].to_string()))
    })?;
    machines.until("doctor", |report| {
        Ok(warnings(report)?
            .find(|one| is_one_of(one, &ABSENCE) || is_one_of(one, &REPAIR))
            .map(Json::to_string))
    })
}

/// Waits until only the hostile tenant has warnings.
pub(super) fn until_healthy(machines: &Machines) -> Result<()> {
    machines.until("doctor", |report| {
        Ok(warnings(report)?.find(|one| one["database"] != HOSTILE).map(Json::to_string))
    })
}

/// The findings in a node's log that have no cause, and whose check is not `allowed`.
pub(super) fn unexplained<'a>(log: &'a str, allowed: &[&str]) -> impl Iterator<Item = &'a str> {
    log.lines().filter(move |line| {
        let Some((_, finding)) = line.split_once("a health check has a finding check=\"") else {
            return false;
        };
        let mut expected = ABSENCE.iter().chain(&REPAIR).chain(&AFTERMATH).chain(&HOSTILITY).chain(allowed);
        !expected.any(|check| finding.starts_with(check))
            && !finding.contains(&format!("subject=\"database {HOSTILE}\""))
            && !finding.contains("severity=advice")
    })
}

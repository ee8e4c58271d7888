//! The check for databases with an automatic spread that need a split which the cluster refuses.

use std::collections::BTreeMap;

use meridian_topology::DatabaseId;

use super::{Evidence, Finding, Severity};
use meridian_admin::{activity::ShownKey, splits};

/// One finding for each such database.
pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let refusals = evidence.recent.answers.values().flat_map(|answer| &answer.refused_splits);
    let by_database: BTreeMap<_, _> = refusals.map(|refusal| (refusal.database, refusal)).collect();
    let findings = by_database.into_iter().filter_map(|(id, refusal)| {
        let name = &evidence.poll.map.databases.get(&DatabaseId(id?))?.name;
        let remedy = format!(
            "{}. `meridian db alter {name} --spread N` overrides the refusal",
            splits::remedy(&refusal.condition)
        );
        let call =
            ShownKey { key: Some(refusal.call.clone()).filter(|call| !call.is_empty()), key_base64: None };
        // Not for the database's tenants, because the reason may describe nodes.
        let finding = Finding::new(
            "split_refused",
            Severity::Advice,
            format!("database {name}"),
            &refusal.reason,
            remedy,
        );
        Some(finding.affecting_database(name).with_key(call))
    });
    findings.collect()
}

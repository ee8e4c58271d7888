//! The checks of search indexes. Followers count too, because each may become the leader.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::admin::{IndexProblem, index_problem::Kind};
use meridian_topology::{ClusterMap, DatabaseId};

use super::{Evidence, Finding, Severity::Warning, named};
use meridian_admin::activity::ShownKey;

pub(crate) fn check(Evidence { poll, .. }: &Evidence<'_>) -> Vec<Finding> {
    let mut found = BTreeMap::new();
    for status in poll.statuses.values().flatten() {
        for problem in status.replicas.iter().flat_map(|replica| &replica.index_problems) {
            let (_, nodes) =
                found.entry((problem.database, problem.kind)).or_insert((problem, BTreeSet::new()));
            nodes.insert(status.node);
        }
    }
    found
        .into_values()
        .filter_map(|(first, nodes)| finding(&poll.map, first, &Vec::from_iter(nodes)))
        .collect()
}

fn finding(map: &ClusterMap, problem: &IndexProblem, nodes: &[u64]) -> Option<Finding> {
    let database = map.databases.get(&DatabaseId(problem.database)).filter(|one| !one.dropped)?;
    let IndexProblem { percent_built, marks, unlinked_vectors, mismatches, crashes, .. } = problem;
    let (check, state, remedy) = match problem.kind() {
        Kind::Unspecified => return None,
        Kind::Behind => (
            "index_behind",
            format!(
                "is {percent_built}% built, with {marks} changed keys to read and {unlinked_vectors} vectors to link"
            ),
            "wait before you restart another node; if it lasts, write more slowly or add cores",
        ),
        Kind::Paused => (
            "index_paused",
            format!("has run out of memory at {percent_built}% of its build"),
            "raise the memory limit of the database or the node, delete keys, or drop an index",
        ),
        Kind::Faulty => (
            "index_fault",
            format!("has had {mismatches} wrong documents and {crashes} crashes"),
            "the index repairs itself. Report this bug with the node's log; a restart of the node clears the finding",
        ),
    };
    let text = format!("on {}, an index {state}", named("node", nodes));
    // An index's name is as private as a key's.
    let name = ShownKey { key: Some(problem.name.clone()), key_base64: None };
    Some(Finding::of_database(check, Warning, &database.name, text, remedy).on(nodes).with_key(name))
}

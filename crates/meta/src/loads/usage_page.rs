//! Cuts a page out of a usage report, and sums the databases that are not on it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::{
    admin::ListUsageResponse,
    meta::{DatabaseHistory, UsagePeriod},
};
use meridian_topology::{Consumption, DatabasePage};

/// Keeps the databases of `page`. The limit counts names, so a dropped database stays beside the next owner of its name.
pub(crate) fn cut(listed: &mut ListUsageResponse, page: &DatabasePage) {
    let matches = page.matcher();
    let is_wanted = |one: &DatabaseHistory| one.name > page.after && matches(&one.name, &one.project);
    let wanted = listed.databases.iter().filter(|one| is_wanted(one));
    let names: BTreeSet<&String> = wanted.map(|one| &one.name).collect();
    let next = if page.limit > 0 { names.into_iter().nth(page.limit as usize).cloned() } else { None };
    let is_listed =
        |one: &DatabaseHistory| is_wanted(one) && next.as_ref().is_none_or(|next| one.name < *next);
    let (databases, others): (Vec<_>, Vec<_>) =
        std::mem::take(&mut listed.databases).into_iter().partition(is_listed);
    let sum_of = |is_dropped| sum(others.iter().filter(|one| one.dropped_ms.is_some() == is_dropped));
    listed.others = [false, true].into_iter().filter_map(sum_of).collect();
    (listed.databases, listed.has_more) = (databases, next.is_some());
}

fn sum<'h>(histories: impl Iterator<Item = &'h DatabaseHistory>) -> Option<DatabaseHistory> {
    let mut sum: Option<DatabaseHistory> = None;
    let mut periods: BTreeMap<u32, Consumption> = BTreeMap::new();
    for one in histories {
        let first =
            || DatabaseHistory { since_ms: one.since_ms, dropped_ms: one.dropped_ms, ..Default::default() };
        let sum = sum.get_or_insert_with(first);
        sum.since_ms = sum.since_ms.min(one.since_ms);
        sum.memory_bytes = sum.memory_bytes.saturating_add(one.memory_bytes);
        sum.storage_bytes = sum.storage_bytes.saturating_add(one.storage_bytes);
        one.periods.iter().for_each(|period| *periods.entry(period.hour).or_default() += period.into());
    }
    let periods = periods.into_iter().map(|(hour, used)| UsagePeriod::of(hour, used)).collect();
    Some(DatabaseHistory { periods, ..sum? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_every_database_once_and_keep_the_total() {
        let history = |(name, commands): (&str, u64)| DatabaseHistory {
            name: name.to_owned(),
            dropped_ms: (commands == 2).then_some(1),
            periods: vec![UsagePeriod::of(7, Consumption { commands, ..Consumption::default() })],
            ..DatabaseHistory::default()
        };
        let all = [("c", 1), ("b", 2), ("a", 4), ("b", 8), ("ab", 16)].map(history).to_vec();
        let commands = |histories: &[DatabaseHistory]| -> u64 {
            histories
                .iter()
                .flat_map(|one| &one.periods)
                .map(|period| Consumption::from(period).commands)
                .sum()
        };
        let cases = [
            ("", "", 0, 31, false),
            ("", "", 2, 20, true),
            ("", "ab", 1, 10, true),
            ("", "b", 1, 1, false),
            ("B", "", 0, 26, false),
        ];
        for (search, after, limit, on_page, has_more) in cases {
            let mut listed = ListUsageResponse { databases: all.clone(), ..ListUsageResponse::default() };
            cut(&mut listed, &DatabasePage { search: search.to_owned(), after: after.to_owned(), limit });
            let found = (commands(&listed.databases), commands(&listed.others), listed.has_more);
            assert_eq!(found, (on_page, 31 - on_page, has_more), "{search} {after} {limit}");
        }
    }
}

//! Finds the tokens that have a right only because it was the default before 0.8.

use std::collections::BTreeMap;

use meridian_admin::credentials::{Credential, TokenAccess};
use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseId};

use crate::{Evidence, Finding, Severity::Advice};

/// A finding names so many tokens.
const NAMED_MAX: usize = 10;

pub(crate) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let [administering, searching] = older_tokens(&evidence.poll.map, wall_ms());
    let kinds = [
        ("older_admin_token", administering, "administer the whole cluster", "--admin"),
        ("older_search_token", searching, "are read-only, but get the documents of all indexes", "--search"),
    ];
    let findings = kinds.into_iter().filter(|(_, names, ..)| !names.is_empty());
    let finding = |(check, names, right, option): (_, Vec<String>, _, _)| {
        let (named, rest) = names.split_at(names.len().min(NAMED_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let text = format!("these tokens {right}: {}{more}", named.join(", "));
        let remedy = format!(
            "replace them with `meridian db rotate NAME --grace 1h`, and add {option} where it is needed"
        );
        Finding::new(check, Advice, "cluster", text, remedy)
    };
    findings.map(finding).collect()
}

/// The names of the older tokens that administer the cluster, and of the read-only ones that query indexes.
fn older_tokens(map: &ClusterMap, now_ms: u64) -> [Vec<String>; 2] {
    let mut found = [Vec::new(), Vec::new()];
    // Most tokens differ only in their passwords, and judging rules is slow.
    let mut judged: BTreeMap<Vec<&[u8]>, TokenAccess> = BTreeMap::new();
    for (id, database) in map.databases.iter().filter(|(_, database)| !database.dropped) {
        for (name, user) in database.users.iter() {
            if user.token.has_explicit_rights
                || user.token.has_expired(now_ms)
                || !Credential::is_generated_name(name)
            {
                continue;
            }
            let rights =
                user.rules.iter().map(Vec::as_slice).filter(|rule| !rule.starts_with(b"#")).collect();
            let kind = match judged.entry(rights).or_insert_with(|| TokenAccess::of(&user.rules)) {
                TokenAccess::Full if *id == DatabaseId::DEFAULT => 0,
                TokenAccess::ReadAndSearch => 1,
                _ => continue,
            };
            found[kind].push(name.escape_ascii().to_string());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, ShardId, SlotMap};

    use super::*;

    #[test]
    fn only_tokens_with_an_earlier_default_are_named() {
        let mut map = ClusterMap::default();
        let mut expected = [Vec::new(), Vec::new()];
        for (id, name) in [(DatabaseId::DEFAULT, "default"), (DatabaseId(1), "shop")] {
            map.databases.insert(id, Database::new(name, SlotMap::spread(&[ShardId(1)])).into());
            for access in
                [TokenAccess::Full, TokenAccess::NoAdmin, TokenAccess::ReadOnly, TokenAccess::ReadAndSearch]
            {
                let [new, mut old] = [(); 2].map(|()| Credential::generate(name, access).change().unwrap());
                old.token.has_explicit_rights = false;
                let shown = String::from_utf8(old.name.clone()).unwrap();
                match access {
                    TokenAccess::Full if id == DatabaseId::DEFAULT => expected[0].push(shown),
                    TokenAccess::ReadAndSearch => expected[1].push(shown),
                    _ => {}
                }
                map.change_users(id, vec![new, old]).unwrap();
            }
        }
        assert_eq!(older_tokens(&map, 0), expected);
    }
}

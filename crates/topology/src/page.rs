//! Selects a page of a cluster's databases.

use crate::{ClusterMap, Database, DatabaseId};

/// A request for some of the databases. The default asks for all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabasePage {
    /// Only the databases whose name or project contains this text, in any case.
    pub search: String,
    /// Only the databases whose names follow this one.
    pub after: String,
    /// The most databases, which are then ordered by name. 0: all, in the order of their creation.
    pub limit: u32,
}

impl DatabasePage {
    /// Tells whether a name and a project match the search.
    pub fn matcher(&self) -> impl Fn(&str, &str) -> bool + use<> {
        let search = self.search.trim().to_lowercase();
        move |name, project| {
            name.contains(&search) || !project.is_empty() && project.to_lowercase().contains(&search)
        }
    }

    /// Selects from `all`, which is in the order of creation. Returns the page, the number of matches on all pages, and whether
    /// more follow.
    pub fn select<'d, T>(&self, all: impl Iterator<Item = (T, &'d Database)>) -> (Vec<T>, usize, bool) {
        let matcher = self.matcher();
        let matches = |database: &Database| matcher(&database.name, &database.limits.project);
        let mut found: Vec<(T, &Database)> =
            all.filter(|(_, database)| !database.dropped && matches(database)).collect();
        let total = found.len();
        found.retain(|(_, database)| database.name > self.after);
        let limit = self.limit as usize;
        let has_more = limit > 0 && found.len() > limit;
        if has_more {
            found.select_nth_unstable_by_key(limit, |(_, database)| &database.name);
            found.truncate(limit);
        }
        if limit > 0 {
            found.sort_unstable_by_key(|(_, database)| &database.name);
        }
        (found.into_iter().map(|(item, _)| item).collect(), total, has_more)
    }
}

impl ClusterMap {
    /// The ids of a page of the databases. See [`DatabasePage::select`].
    pub fn page(&self, page: &DatabasePage) -> (Vec<DatabaseId>, usize, bool) {
        page.select(self.databases.iter().map(|(id, database)| (*id, &**database)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardId, SlotMap};

    #[test]
    fn pages_follow_the_names_and_a_search_also_finds_projects() {
        let mut all = ["shop", "blog", "gone", "shop-test", "api"]
            .map(|name| Database::new(name, SlotMap::spread(&[ShardId(1)])));
        (all[2].dropped, all[4].limits.project) = (true, "Web Shop".to_owned());
        let select = |search: &str, after: &str, limit| {
            DatabasePage { search: search.into(), after: after.into(), limit }
                .select(all.iter().map(|one| (&*one.name, one)))
        };
        assert_eq!(select("", "", 0), (vec!["shop", "blog", "shop-test", "api"], 4, false));
        assert_eq!(select("", "", 2), (vec!["api", "blog"], 4, true));
        assert_eq!(select("", "blog", 2), (vec!["shop", "shop-test"], 4, false));
        assert_eq!(select(" SHOP", "", 2), (vec!["api", "shop"], 3, true));
    }
}

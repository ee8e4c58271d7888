//! Decides which databases a Sentinel listener shows without a login, by the setting `sentinel_public`.

use std::{collections::BTreeMap, sync::Once};

use meridian_command::ReplyError;
use meridian_topology::{ClusterMap, DatabaseId};

/// `*` stands for the oldest so many databases, because every client asks for the list in a failover.
const PUBLIC_MAX: usize = 10_000;

const BEYOND_LIMIT: ReplyError = ReplyError::new(
    "ERR sentinel_public = [\"*\"] covers only the oldest 10000 databases: log in at the Sentinel, or name newer ones in the setting",
);

/// The oldest database that `*` leaves out.
fn first_beyond_limit(map: &ClusterMap) -> Option<DatabaseId> {
    let existing = map.databases.iter().filter(|(_, database)| !database.dropped);
    let first = (map.databases.len() > PUBLIC_MAX).then(|| existing.map(|(id, _)| *id).nth(PUBLIC_MAX))??;
    // A library that reads the list gets no error to show.
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| tracing::warn!("Sentinel clients are refused: {}", BEYOND_LIMIT.text()));
    Some(first)
}

/// The public databases by name.
pub(super) fn list(setting: &[String], map: &ClusterMap) -> BTreeMap<String, DatabaseId> {
    let named = setting.iter().filter_map(|name| map.database_named(name));
    let mut public: BTreeMap<_, _> = named.map(|(id, database)| (database.name.clone(), id)).collect();
    if setting.iter().any(|name| name == "*") {
        let end = first_beyond_limit(map);
        let covered = map.databases.iter().take_while(|(id, _)| Some(**id) != end);
        let existing = covered.filter(|(_, database)| !database.dropped);
        public.extend(existing.map(|(id, database)| (database.name.clone(), *id)));
    }
    public
}

/// The public database of this name.
///
/// # Errors
/// Fails for a database that `*` leaves out.
pub(super) fn find(
    setting: &[String],
    map: &ClusterMap,
    name: &str,
) -> Result<Option<DatabaseId>, ReplyError> {
    let Some((id, _)) = map.database_named(name) else { return Ok(None) };
    let has = |word: &str| setting.iter().any(|public| public == word);
    if !has(name) && has("*") && first_beyond_limit(map).is_some_and(|first| id >= first) {
        return Err(BEYOND_LIMIT);
    }
    Ok((has(name) || has("*")).then_some(id))
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, ShardId, SlotMap};

    use super::*;

    #[test]
    fn a_database_beyond_the_limit_is_refused_unless_the_setting_names_it() {
        let mut map = ClusterMap::default();
        for id in 0..PUBLIC_MAX as u32 + 3 {
            let database = Database::new(&format!("d{id}"), SlotMap::spread(&[ShardId(1)]));
            map.databases.insert(DatabaseId(id), Database { dropped: id == 5, ..database }.into());
        }
        let setting = ["*".to_owned(), "d10002".to_owned()];
        let listed = list(&setting, &map);
        assert_eq!(listed.len(), PUBLIC_MAX + 1);
        for name in ["d0", "d10000", "d10002"] {
            assert_eq!(find(&setting, &map, name), Ok(Some(listed[name])));
        }
        assert_eq!(find(&setting, &map, "d10001"), Err(BEYOND_LIMIT));
        assert_eq!([find(&setting, &map, "d5"), find(&setting[1..], &map, "d10001")], [Ok(None), Ok(None)]);
    }
}

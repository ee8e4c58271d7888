//! Databases: named keyspaces with users and limits of their own.

use std::collections::BTreeMap;

use crate::{
    AllowList, ClusterMap, DatabaseId, Format, SlotMigration, Placement, PlacementError, ReadLevel, ShardId, SlotMap,
    User,
};

/// Since this format a cluster may have more databases than the first.
pub const DATABASES: Format = Format(3);

/// A named keyspace. Whoever uses one sees nothing of the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// Its name; `default` for [`DatabaseId::DEFAULT`].
    pub name: String,
    /// Which shard owns which slot.
    pub slots: SlotMap,
    /// The users that somebody has made or changed, by name.
    pub users: BTreeMap<Vec<u8>, User>,
    /// What its users may use up together.
    pub limits: Limits,
    /// How its users read unless they say so themselves.
    pub reads: ReadLevel,
    /// It is gone for its users, and its shards free what it held. Then it leaves the map.
    pub dropped: bool,
    /// Grows by one with every move that is over. The first is 1.
    pub version: u64,
    /// The versions in which shards have last taken over or handed on slots; nothing where that is the newest.
    pub changed: BTreeMap<ShardId, u64>,
    /// The move that is under way.
    pub moving: Option<SlotMigration>,
    /// The shard that is made for it alone, where it or some of its slots go once that has all of its replicas.
    pub next: Option<ShardId>,
    /// Where it is to live.
    pub placement: Placement,
    /// How many shards it has for itself, with its slots spread over them; 0: it shares one with others.
    pub spread: u32,
    /// Grows with every change of limits, reads, placement or spread. Since format 5, as the next two.
    pub revision: u64,
    /// Why the last move was refused, while it is retried.
    pub refusal: Option<String>,
    /// Shards that serve their slots at a version by a decision of the meta group, because another shard was abandoned.
    pub reopened: BTreeMap<ShardId, u64>,
}

impl Database {
    /// Whether a database can have this name.
    ///
    /// # Errors
    /// [`ChangeDatabaseError::Name`] if not.
    pub fn check_name(name: &str) -> Result<(), ChangeDatabaseError> {
        if is_name(name) { Ok(()) } else { Err(ChangeDatabaseError::Name(name.to_owned())) }
    }

    /// A database without users or limits.
    pub fn new(name: &str, slots: SlotMap) -> Database {
        Database {
            name: name.to_owned(),
            slots,
            users: BTreeMap::new(),
            limits: Limits::default(),
            reads: ReadLevel::default(),
            dropped: false,
            version: 1,
            changed: BTreeMap::new(),
            moving: None,
            next: None,
            placement: Placement::default(),
            spread: 0,
            revision: 0,
            refusal: None,
            reopened: BTreeMap::new(),
        }
    }
}

/// What the users of a database may use up together, over all processes. 0 is no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of data, counted once and not for every replica.
    pub memory_bytes: u64,
    /// Which keys go when that is used up: a value of `maxmemory-policy`. Empty: none, and writes are refused.
    pub eviction: String,
    /// Connections at a time.
    pub connections: u64,
    /// Commands per second.
    pub commands_per_second: u64,
    /// Commands that may come at once after a pause. 0: as many as in a second.
    pub burst: u64,
    /// Bytes of one command.
    pub request_bytes: u64,
    /// Commands on one day, in UTC.
    pub commands_per_day: u64,
    /// Where its clients may be. Since format 5.
    pub allowed: AllowList,
}

/// Why databases were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeDatabaseError {
    /// There is one of that name.
    #[error("there is a database \"{0}\" already")]
    Exists(String),
    /// There is none.
    #[error("there is no database \"{0}\"")]
    Unknown(String),
    /// Where the cluster's first data is, and most settings.
    #[error("the database \"default\" cannot be dropped: FLUSHALL empties it")]
    Default,
    /// Not a name.
    #[error(
        "{0:?} is no name for a database: it has 1 to 63 of the characters a to z, 0 to 9, - and _, and begins with a letter"
    )]
    Name(String),
    /// Another database has a user of this name.
    #[error("there is a user \"{0}\" already: names of users are unique in the cluster")]
    UserExists(String),
    /// It has another revision than the change was made for.
    #[error("the database \"{0}\" was changed by somebody else meanwhile")]
    Changed(String),
    /// It cannot live there.
    #[error(transparent)]
    Placement(#[from] PlacementError),
}

impl ClusterMap {
    /// Whether a database can be made that has these users.
    ///
    /// # Errors
    /// If there is one of that name, or a user of another has the name of one of its own.
    pub fn check_new_database<'n>(
        &self,
        name: &str,
        mut users: impl Iterator<Item = &'n Vec<u8>>,
    ) -> Result<(), ChangeDatabaseError> {
        Database::check_name(name)?;
        if self.database_named(name).is_some() {
            return Err(ChangeDatabaseError::Exists(name.to_owned()));
        }
        match users.find(|user| self.database_of_user(user).is_some()) {
            Some(taken) => Err(ChangeDatabaseError::UserExists(String::from_utf8_lossy(taken).into_owned())),
            None => Ok(()),
        }
    }

    /// Changes the limits of a database.
    ///
    /// # Errors
    /// If there is no such database.
    pub fn set_limits(&mut self, name: &str, limits: Limits) -> Result<DatabaseId, ChangeDatabaseError> {
        let (id, _) =
            self.database_named(name).ok_or_else(|| ChangeDatabaseError::Unknown(name.to_owned()))?;
        self.databases.entry(id).and_modify(|database| database.limits = limits);
        Ok(id)
    }

    /// Takes a database from its users. It stays in the map until its shards have freed what it held.
    ///
    /// # Errors
    /// If there is no such database, or it is the first one.
    pub fn drop_database(&mut self, name: &str) -> Result<DatabaseId, ChangeDatabaseError> {
        let (id, _) =
            self.database_named(name).ok_or_else(|| ChangeDatabaseError::Unknown(name.to_owned()))?;
        if id == DatabaseId::DEFAULT {
            return Err(ChangeDatabaseError::Default);
        }
        self.databases.entry(id).and_modify(|database| {
            database.dropped = true;
            database.users.clear();
            database.next = None;
            // Where it is now it is freed.
            database.moving.iter_mut().for_each(|under_way| under_way.given_up = true);
        });
        Ok(id)
    }
}

fn is_name(name: &str) -> bool {
    let is_part =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    name.len() <= 63
        && name.as_bytes().first().is_some_and(u8::is_ascii_lowercase)
        && name.bytes().all(is_part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardInfo;

    fn map(shards: u32) -> ClusterMap {
        let shards: Vec<ShardId> = (1..=shards).map(ShardId).collect();
        let first = Database::new("default", SlotMap::spread(&shards));
        let infos = [ShardId::META].into_iter().chain(shards).map(|shard| (shard, ShardInfo::default()));
        ClusterMap {
            shards: infos.collect(),
            databases: [(DatabaseId::DEFAULT, first.into())].into(),
            ..ClusterMap::default()
        }
    }

    fn user(name: &str) -> BTreeMap<Vec<u8>, User> {
        [(name.as_bytes().to_vec(), User::default())].into()
    }

    fn create(map: &mut ClusterMap, id: u32, name: &str, owner: &str) -> Result<(), ChangeDatabaseError> {
        let users = user(owner);
        map.check_new_database(name, users.keys())?;
        let shard = map.shared_shard(&Placement::default()).expect("there is one");
        let database = Database { users, ..Database::new(name, SlotMap::spread(&[shard])) };
        map.databases.insert(DatabaseId(id), database.into());
        Ok(())
    }

    #[test]
    fn databases_are_spread_over_the_shards_and_each_is_on_one() {
        let mut map = map(2);
        for (n, name) in ["a", "b", "c"].into_iter().enumerate() {
            create(&mut map, u32::try_from(n).expect("small") + 1, name, name).expect("new");
        }
        let shards = |name| map.database_named(name).expect("there").1.slots.shards();
        assert_eq!(
            [shards("a"), shards("b"), shards("c")],
            [[1], [2], [1]].map(|one| one.map(ShardId).to_vec())
        );
        assert_eq!(map.database_of_user(b"b"), Some(DatabaseId(2)));
    }

    #[test]
    fn names_of_databases_and_users_are_unique_until_they_are_dropped() {
        let mut map = map(1);
        create(&mut map, 1, "shop", "shop").expect("new");
        assert_eq!(create(&mut map, 2, "shop", "x"), Err(ChangeDatabaseError::Exists("shop".into())));
        assert_eq!(create(&mut map, 2, "other", "shop"), Err(ChangeDatabaseError::UserExists("shop".into())));
        assert_eq!(map.drop_database("shop"), Ok(DatabaseId(1)));
        assert_eq!(map.drop_database("shop"), Err(ChangeDatabaseError::Unknown("shop".into())));
        assert_eq!(map.drop_database("default"), Err(ChangeDatabaseError::Default));
        create(&mut map, 2, "shop", "shop").expect("the name is free");
        assert!(map.databases[&DatabaseId(1)].dropped && !map.databases[&DatabaseId(2)].dropped);
    }

    #[test]
    fn a_name_can_stand_in_a_url() {
        for name in ["a", "shop-2_b"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", "Shop", "2shop", "a b", "a.b", "ä", &"a".repeat(64)] {
            assert!(!is_name(name), "{name}");
        }
    }
}

//! Defines databases: named keyspaces with their own users and limits.

use std::collections::BTreeMap;

use crate::{
    AllowList, AutoSpread, ClusterMap, CrossShard, DATABASES_MAX, DatabaseId, DatabaseScaling, Fence, Format,
    LiveMigration, LiveMigrationError, Money, Placement, PlacementError, ReadLevel, ShardId, SlotMap,
    SlotMove, UserTable,
};

/// A named keyspace, isolated from all other databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// Its name; `default` for [`DatabaseId::DEFAULT`].
    pub name: String,
    /// A random number that identifies it in backups: its id may be used again after a recovery or a rollback of the
    /// disks. 0 for `default`, and for a database without one.
    pub uid: u64,
    /// Which shard owns which slot.
    pub slots: SlotMap,
    /// The users that were created or changed, by name.
    pub users: UserTable,
    /// The quotas that all its users share.
    pub limits: Limits,
    /// The read level that applies unless the user or the connection sets another.
    pub reads: ReadLevel,
    /// The database is inaccessible, and its shards are freeing its data. Then it is removed from the map.
    pub dropped: bool,
    /// The users that it had when it was dropped, for the archive.
    pub last_users: Option<UserTable>,
    /// The slot version. Starts at 1 and grows by one whenever a move ends.
    pub version: u64,
    /// For each shard, the slot version at which it last gained or lost slots. A missing entry means the current
    /// version.
    pub changed: BTreeMap<ShardId, u64>,
    /// Set while the replicas keep the database's changes for feeds.
    pub recording: Option<crate::Recording>,
    /// The slot move in progress, if any.
    pub moving: Option<SlotMove>,
    /// A new shard that is being set up exclusively for this database. All or some slots move there once it has all
    /// its replicas.
    pub next: Option<ShardId>,
    /// Where the database's replicas should be.
    pub placement: Placement,
    /// The number of exclusive shards that its slots are spread over; 0: it shares a shard with other databases.
    pub spread: u32,
    /// Grows with every change of limits, read level, placement or spread. Like the next two fields.
    pub revision: u64,
    /// Why the last slot move was rejected, while it is being retried.
    pub refusal: Option<String>,
    /// Shards that the meta group has ordered to serve their slots, each with the slot version, because another shard
    /// was abandoned.
    pub reopened: BTreeMap<ShardId, u64>,
    /// The mode that its shards should enforce.
    pub fence: Fence,
    /// A restore has created it, and it has not been open yet. Its memory limits are not enforced until then, because a
    /// backup may exceed the limits that were saved with it.
    pub never_opened: bool,
    /// The restore that has set its fence.
    pub restore: Option<crate::RestoreMark>,
    /// Its migration from a Redis, from the start until it is finished.
    pub live: Option<Box<LiveMigration>>,
    /// The state of its automatic spread.
    pub scaling: DatabaseScaling,
}

impl Database {
    /// Whether it is on several shards, or is to be. A move from one shard to another does not count.
    pub fn is_spread(&self) -> bool {
        self.spread > 1 || self.slots.shards().len() > 1
    }

    /// Whether it has transactions over shards in a cluster of this format.
    pub fn has_transactions(&self, format: Format) -> bool {
        self.is_spread() && self.limits.cross_shard.in_format(format).has_transactions()
    }

    /// Checks that a database name is valid.
    ///
    /// # Errors
    /// [`ChangeDatabaseError::Name`] if it is not.
    pub fn check_name(name: &str) -> Result<(), ChangeDatabaseError> {
        if is_name(name) { Ok(()) } else { Err(ChangeDatabaseError::Name(name.to_owned())) }
    }

    /// A database without users or limits.
    pub fn new(name: &str, slots: SlotMap) -> Database {
        Database {
            name: name.to_owned(),
            uid: 0,
            slots,
            users: UserTable::default(),
            limits: Limits::default(),
            reads: ReadLevel::default(),
            dropped: false,
            last_users: None,
            version: 1,
            changed: BTreeMap::new(),
            recording: None,
            moving: None,
            next: None,
            placement: Placement::default(),
            spread: 0,
            revision: 0,
            refusal: None,
            reopened: BTreeMap::new(),
            fence: Fence::default(),
            never_opened: false,
            restore: None,
            live: None,
            scaling: DatabaseScaling::default(),
        }
    }
}

/// The quotas of a database, shared by all its users across all processes. 0 means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of data on each shard, counted for one replica. Reports use [`Database::memory_limit`].
    pub memory_bytes: u64,
    /// Bytes of data on all shards together.
    pub total_memory_bytes: u64,
    /// The eviction policy at the memory limit, a value of `maxmemory-policy`. Empty: no eviction, and writes are
    /// rejected.
    pub eviction: String,
    /// Concurrent connections.
    pub connections: u64,
    /// Commands per second.
    pub commands_per_second: u64,
    /// The burst size of the rate limit, in commands. 0: the same as `commands_per_second`.
    pub burst: u64,
    /// Maximum size of one command in bytes.
    pub request_bytes: u64,
    /// Commands per UTC day.
    pub commands_per_day: u64,
    /// The addresses that clients may connect from.
    pub allowed: AllowList,
    /// The recovery point objective: the archive's lag, or without one the age of the last good backup. Like the next
    /// field.
    pub rpo_seconds: u64,
    /// The recovery time objective: the time that the restore test may take.
    pub rto_seconds: u64,
    /// The database's changes are left out of the archive.
    pub is_unarchived: bool,
    /// The label by which lists and usage are grouped; empty for none. Like the following fields.
    pub project: String,
    /// The cost per calendar month from which the database raises an alert.
    pub budget: Money,
    /// The rate limit once the budget is spent, in commands per second.
    pub budget_throttle: u64,
    /// The treatment of commands over several shards.
    pub cross_shard: CrossShard,
    /// If set, the cluster changes [`Database::spread`] within these bounds.
    pub auto_spread: Option<AutoSpread>,
    /// Units of work for one command, script or transaction, in place of `command-max-work` and `script-max-instructions`.
    /// With 0, those settings apply.
    pub max_work: u64,
}

impl Limits {
    /// The lowest [`Limits::max_work`], which is also the lowest `command-max-work`.
    pub const MAX_WORK_MIN: u64 = 1_000_000;

    /// Checks the bounds of [`Limits::max_work`].
    ///
    /// # Errors
    /// A message for the administrator, if the value is out of bounds.
    pub fn check_max_work(&self) -> Result<(), &'static str> {
        if self.max_work == 0 || (Limits::MAX_WORK_MIN..=i64::MAX.cast_unsigned()).contains(&self.max_work) {
            return Ok(());
        }
        Err(
            "the work limit must be between 1000000 and 9223372036854775807 units, or 0 for the cluster's settings",
        )
    }

    /// Whether there is a budget, and this month's cost has reached it.
    pub fn is_over_budget(&self, month_cost: Money) -> bool {
        self.budget > Money(0) && month_cost >= self.budget
    }
}

/// Why a change of a database was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeDatabaseError {
    /// A database of this name already exists.
    #[error("there is a database \"{0}\" already")]
    Exists(String),
    /// No database has this name.
    #[error("there is no database \"{0}\"")]
    Unknown(String),
    /// The default database cannot be dropped: it holds the cluster's initial data and most settings.
    #[error("the database \"default\" cannot be dropped: FLUSHALL empties it")]
    Default,
    /// The database name is invalid.
    #[error(
        "{0:?} is not a valid database name: use 1 to 63 of the characters a to z, 0 to 9, - and _, beginning with a letter"
    )]
    Name(String),
    /// Another database has a user of this name.
    #[error("there is a user \"{0}\" already: names of users are unique in the cluster")]
    UserExists(String),
    /// The cluster has [`DATABASES_MAX`] databases.
    #[error(
        "the cluster has {DATABASES_MAX} databases, which is its limit: drop some, or use another cluster"
    )]
    TooMany,
    /// The users of all databases are at their size limit.
    #[error("{}", crate::ChangeUsersError::ClusterFull)]
    TooManyUsers,
    /// The database's revision differs from the one that the change was based on.
    #[error("the database \"{0}\" was changed concurrently")]
    Changed(String),
    /// The placement is not possible.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The change of a live migration is invalid, or a live migration prevents the change.
    #[error(transparent)]
    Live(#[from] LiveMigrationError),
}

impl ClusterMap {
    /// Checks that a database with this name and these users can be created.
    ///
    /// # Errors Fails if the name is invalid or taken, or another database has a user with one of these names. Also at the
    /// cluster's limits.
    pub fn check_new_database<'n>(
        &self,
        name: &str,
        mut users: impl Iterator<Item = &'n Vec<u8>>,
    ) -> Result<(), ChangeDatabaseError> {
        Database::check_name(name)?;
        if self.database_named(name).is_some() {
            return Err(ChangeDatabaseError::Exists(name.to_owned()));
        }
        self.check_room_for_databases(1)?;
        if self.is_full_of_users() {
            return Err(ChangeDatabaseError::TooManyUsers);
        }
        match users.find(|user| self.database_of_user(user).is_some()) {
            Some(taken) => Err(ChangeDatabaseError::UserExists(String::from_utf8_lossy(taken).into_owned())),
            None => Ok(()),
        }
    }

    /// Checks that `count` further databases can be created.
    ///
    /// # Errors
    /// Fails if they would exceed [`DATABASES_MAX`].
    pub fn check_room_for_databases(&self, count: usize) -> Result<(), ChangeDatabaseError> {
        let is_limited = count > 0 && self.format.has(crate::Feature::Scaling);
        // `default` does not count.
        if is_limited && self.databases.count_existing() + count > DATABASES_MAX + 1 {
            return Err(ChangeDatabaseError::TooMany);
        }
        Ok(())
    }

    /// Changes the limits of a database.
    ///
    /// # Errors
    /// If there is no such database.
    pub fn set_limits(&mut self, name: &str, limits: Limits) -> Result<DatabaseId, ChangeDatabaseError> {
        let (id, _) =
            self.database_named(name).ok_or_else(|| ChangeDatabaseError::Unknown(name.to_owned()))?;
        self.databases.update(id, |database| database.limits = limits);
        Ok(id)
    }

    /// Marks a database as dropped and removes its users. It stays in the map until its shards have freed its data.
    ///
    /// # Errors
    /// Fails if there is no such database, or it is the default one.
    pub fn drop_database(&mut self, name: &str) -> Result<DatabaseId, ChangeDatabaseError> {
        let (id, _) =
            self.database_named(name).ok_or_else(|| ChangeDatabaseError::Unknown(name.to_owned()))?;
        if id == DatabaseId::DEFAULT {
            return Err(ChangeDatabaseError::Default);
        }
        let users = self.lasting_users(id, &self.databases[&id]);
        let last_users = self.format.has(crate::Feature::Revocations).then_some(users);
        self.databases.update(id, |database| {
            database.dropped = true;
            database.last_users = last_users;
            database.users = UserTable::default();
            database.next = None;
            database.live = None;
            // Abort any slot move: the data is freed on the shard that has it now.
            database.moving.iter_mut().for_each(|in_flight| in_flight.given_up = true);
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
    use crate::{ShardInfo, User};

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

    fn user(name: &str) -> UserTable {
        [(name.as_bytes().to_vec(), User::default())].into()
    }

    fn create(map: &mut ClusterMap, id: u32, name: &str, owner: &str) -> Result<(), ChangeDatabaseError> {
        let users = user(owner);
        map.check_new_database(name, users.keys())?;
        let shard = map.shared_shard(&Placement::default(), 0).expect("there is one");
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

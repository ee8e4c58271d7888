//! Defines a database's mode, and the fence that orders its changes.

use std::fmt;

use crate::{ChangeDatabaseError, ClusterMap, DatabaseId, RestoreMark};

/// Determines which commands of clients a database executes. The numbers appear in logs and snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "kebab-case")]
pub enum DatabaseMode {
    /// Clients read and write.
    #[default]
    Open = 0,
    /// A restore replaces the data. Clients get `LOADING`, and exports are refused.
    Loading = 1,
    /// A live migration copies a Redis. Clients read, and their writes get `READONLY`. Only the source's deletions
    /// remove keys: nothing expires or is evicted, and reads hide the data that is due.
    Following = 2,
    /// Clients read, and their writes get `READONLY`. Keys expire, and none is evicted.
    ReadOnly = 3,
}

impl DatabaseMode {
    /// The mode with this number, if this version knows it.
    pub fn from_number(number: u8) -> Option<DatabaseMode> {
        use DatabaseMode as M;
        [M::Open, M::Loading, M::Following, M::ReadOnly].into_iter().find(|mode| *mode as u8 == number)
    }
}

/// The software of a server outside the cluster, which determines the commands and values that it accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerVersion {
    /// Whether `version` is one of Valkey, and not of Redis.
    pub is_valkey: bool,
    /// The major and the minor version.
    pub version: [u8; 2],
    /// Whether it has the JSON commands.
    pub has_json: bool,
    /// Whether it has the Bloom filters of RedisBloom.
    pub has_bloom: bool,
}

impl fmt::Display for ServerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor] = self.version;
        write!(f, "{} {major}.{minor}", if self.is_valkey { "Valkey" } else { "Redis" })
    }
}

/// A database's mode, with the fencing token of the change that set it. The cluster map has the desired fence, and
/// each shard of the database has the one that it enforces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    /// The mode.
    pub mode: DatabaseMode,
    /// Grows with every change; 0 before the first. Only a writer with this token passes the fence.
    pub token: u64,
    /// In an open database: writes that this server lacks are refused, because it must be able to take over.
    pub restriction: Option<ServerVersion>,
    /// While a restore into an open database is unfinished: the token with which it began. Otherwise 0. The shards
    /// remember the keys that it has written until this changes.
    pub run: u64,
}

impl Fence {
    /// A fence without a restriction or a run.
    pub fn new(mode: DatabaseMode, token: u64) -> Fence {
        Fence { mode, token, restriction: None, run: 0 }
    }

    /// Whether clients may not even read.
    pub fn is_closed(self) -> bool {
        self.mode == DatabaseMode::Loading
    }

    /// Whether clients may read and write.
    pub fn is_open(self) -> bool {
        self.mode == DatabaseMode::Open
    }
}

impl ClusterMap {
    /// Replaces the fence and the mark of a database, whose token must still be `seen`.
    ///
    /// # Errors
    /// If the database is dropped, has another token or has a live migration, or if the new token is not higher.
    pub fn set_fence(
        &mut self,
        id: DatabaseId,
        seen: u64,
        fence: Fence,
        restore: Option<RestoreMark>,
    ) -> Result<(), ChangeDatabaseError> {
        let database = self.databases.get(&id).filter(|database| !database.dropped);
        let database = database.ok_or_else(|| ChangeDatabaseError::Unknown(id.to_string()))?;
        database.check_no_live_migration()?;
        if database.fence.token != seen || fence.token <= seen {
            return Err(ChangeDatabaseError::Changed(database.name.clone()));
        }
        self.databases.update(id, |database| {
            database.fence = fence;
            database.restore = restore;
            database.never_opened &= fence.is_closed();
        });
        Ok(())
    }
}

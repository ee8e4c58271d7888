//! Defines a database's mode, and the fence that orders its changes.

use std::fmt;

use crate::{ChangeDatabaseError, ClusterMap, DatabaseId};

/// Determines which commands of clients a database executes. The numbers appear in logs and snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DatabaseMode {
    /// Clients read and write.
    #[default]
    Open = 0,
    /// A restore replaces the data. Clients get `LOADING`, and exports are refused.
    Loading = 1,
}

impl DatabaseMode {
    /// The mode with this number, if this version knows it.
    pub fn from_number(number: u8) -> Option<DatabaseMode> {
        [DatabaseMode::Open, DatabaseMode::Loading].into_iter().find(|mode| *mode as u8 == number)
    }
}

impl fmt::Display for DatabaseMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DatabaseMode::Open => "open",
            DatabaseMode::Loading => "loading",
        })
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
}

impl Fence {
    /// Whether clients may read and write.
    pub fn is_open(self) -> bool {
        self.mode == DatabaseMode::Open
    }
}

impl ClusterMap {
    /// Replaces the fence of a database, whose token must still be `seen`.
    ///
    /// # Errors
    /// If the database is dropped or has another token, or if the new token is not higher.
    pub fn set_fence(&mut self, id: DatabaseId, seen: u64, fence: Fence) -> Result<(), ChangeDatabaseError> {
        let database = self.databases.get(&id).filter(|database| !database.dropped);
        let database = database.ok_or_else(|| ChangeDatabaseError::Unknown(id.to_string()))?;
        if database.fence.token != seen || fence.token <= seen {
            return Err(ChangeDatabaseError::Changed(database.name.clone()));
        }
        self.databases.entry(id).and_modify(|database| database.fence = fence);
        Ok(())
    }
}

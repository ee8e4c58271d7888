//! Defines the checks that an administrator has muted for a time.

use crate::{ClusterMap, DatabaseId};

const MUTES_MAX: usize = 256;
const SECONDS_MAX: u64 = 366 * 86_400;
const CHECK_BYTES_MAX: usize = 63;
const REASON_CHARS_MAX: usize = 200;

/// A check whose findings are not reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mute {
    /// The name of the check.
    pub check: String,
    /// Only the findings about this database are muted.
    pub database: Option<DatabaseId>,
    /// The end, in Unix milliseconds.
    pub until_ms: u64,
    /// The administrator's note.
    pub reason: String,
}

/// Mutes a check, or replaces or ends its mute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MuteChange {
    /// The name of the check.
    pub check: String,
    /// The name of a database.
    pub database: Option<String>,
    /// The duration; 0 ends the mute.
    pub seconds: u64,
    /// The administrator's note.
    pub reason: String,
}

/// Why a [`MuteChange`] was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MuteError {
    /// No database has this name.
    #[error("there is no database \"{0}\"")]
    Database(String),
    /// There is no such mute to end.
    #[error("this check is not muted")]
    NotMuted,
    /// A field is out of range.
    #[error(
        "a mute lasts at most 366 days, and its reason has at most {REASON_CHARS_MAX} characters and no control characters"
    )]
    Invalid,
    /// The limit is reached.
    #[error("a cluster has at most {MUTES_MAX} mutes")]
    TooMany,
}

impl ClusterMap {
    /// Applies a change at the Unix time `now_ms`, and forgets the mutes that have ended.
    ///
    /// # Errors
    /// If the change is rejected. The map is then unchanged.
    pub fn change_mute(&mut self, change: MuteChange, now_ms: u64) -> Result<(), MuteError> {
        let MuteChange { check, database, seconds, reason } = change;
        let is_note = reason.chars().count() <= REASON_CHARS_MAX && !reason.contains(char::is_control);
        if seconds > SECONDS_MAX || check.len() > CHECK_BYTES_MAX || !is_note {
            return Err(MuteError::Invalid);
        }
        let id = |name: String| self.database_named(&name).map(|(id, _)| id).ok_or(MuteError::Database(name));
        let database = database.map(id).transpose()?;
        let (same, mut others): (Vec<Mute>, Vec<Mute>) =
            self.mutes_at(now_ms).cloned().partition(|mute| mute.check == check && mute.database == database);
        match seconds {
            0 if same.is_empty() => return Err(MuteError::NotMuted),
            0 => {}
            _ if others.len() >= MUTES_MAX => return Err(MuteError::TooMany),
            _ => {
                others.push(Mute { check, database, until_ms: now_ms.saturating_add(seconds * 1000), reason })
            }
        }
        self.mutes = others;
        Ok(())
    }

    /// The mutes that are in force at a Unix time.
    pub fn mutes_at(&self, now_ms: u64) -> impl Iterator<Item = &Mute> {
        let exists = |id: DatabaseId| self.databases.get(&id).is_some_and(|database| !database.dropped);
        self.mutes.iter().filter(move |mute| mute.until_ms > now_ms && mute.database.is_none_or(exists))
    }
}

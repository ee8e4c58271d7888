//! Defines read levels: the consistency that a read requires.

use std::{str::FromStr, time::Duration};

use crate::{ChangeDatabaseError, ClusterMap, DatabaseId};

/// The consistency that a read requires. All levels but `Linearizable` allow a nearby replica to answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum ReadLevel {
    /// The read sees every write that any client completed before it.
    #[default]
    Linearizable,
    /// The read is no older than the client's own earlier reads and writes.
    Session,
    /// Bounded staleness: the read sees every write that completed at least `age_ms` ago.
    #[display("bounded={age_ms}ms")]
    Bounded {
        /// The maximum staleness in milliseconds.
        age_ms: u32,
    },
    /// The read may see any past state.
    Eventual,
}

impl ReadLevel {
    /// The maximum staleness, if the level bounds it.
    pub fn max_age(self) -> Option<Duration> {
        match self {
            ReadLevel::Linearizable => Some(Duration::ZERO),
            ReadLevel::Bounded { age_ms } => Some(Duration::from_millis(age_ms.into())),
            ReadLevel::Session | ReadLevel::Eventual => None,
        }
    }
}

/// The text is not a valid read level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{0}\" is not a read level: write linearizable, session, eventual, or bounded with an age, like bounded=500ms"
)]
pub struct ParseReadLevelError(String);

impl FromStr for ReadLevel {
    type Err = ParseReadLevelError;

    fn from_str(text: &str) -> Result<ReadLevel, ParseReadLevelError> {
        let word = text.trim().to_ascii_lowercase();
        let bounded = |age: &str| {
            let (number, unit) = match age.strip_suffix("ms") {
                Some(number) => (number, 1),
                None => (age.strip_suffix('s')?, 1000),
            };
            let age_ms = number.parse::<u32>().ok()?.checked_mul(unit)?;
            Some(ReadLevel::Bounded { age_ms })
        };
        match word.as_str() {
            "linearizable" => Some(ReadLevel::Linearizable),
            "session" => Some(ReadLevel::Session),
            "eventual" => Some(ReadLevel::Eventual),
            other => other.strip_prefix("bounded=").and_then(bounded),
        }
        .ok_or_else(|| ParseReadLevelError(text.to_owned()))
    }
}

impl ClusterMap {
    /// Sets the default read level of a database.
    ///
    /// # Errors
    /// Fails if there is no such database.
    pub fn set_reads(&mut self, name: &str, reads: ReadLevel) -> Result<DatabaseId, ChangeDatabaseError> {
        let found = self.database_named(name).map(|(id, _)| id);
        let id = found.ok_or_else(|| ChangeDatabaseError::Unknown(name.to_owned()))?;
        self.databases.update(id, |database| database.reads = reads);
        Ok(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_read_as_it_is_written() {
        use ReadLevel::{Bounded, Eventual, Linearizable, Session};
        for level in [Linearizable, Session, Eventual, Bounded { age_ms: 0 }, Bounded { age_ms: 1500 }] {
            assert_eq!(level.to_string().parse(), Ok(level));
        }
        assert_eq!("Bounded=5s".parse(), Ok(Bounded { age_ms: 5000 }));
        for wrong in ["", "strong", "bounded", "bounded=", "bounded=5", "bounded=-1ms", "bounded=5000000s"] {
            assert!(wrong.parse::<ReadLevel>().is_err(), "{wrong}");
        }
    }
}

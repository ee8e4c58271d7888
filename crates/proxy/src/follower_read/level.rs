//! How a client reads: how new that has to be, and what it has seen so far.
//!
//! A level is chosen for one request, by the connection, for the user, or for the database, in this order. All but `linearizable` let a
//! replica near this process answer. What keeps `session` true are the client's [`SessionPositions`].

use std::{sync::Arc, time::Duration};

use meridian_command::{Access, EngineCommand, Group, Route};
use meridian_router::local::ReadBound;
use meridian_topology::{ReadLevel, ShardId};
use parking_lot::Mutex;

use crate::follower_read::session_token::SessionPositions;

/// What a client has seen, shared with the replies that are on their way to it.
pub(crate) type SharedPositions = Arc<Mutex<SessionPositions>>;

/// Whether any replica would give the same answer as the leader, if it was as new.
pub(crate) fn is_follower_readable(command: EngineCommand) -> bool {
    let spec = command.spec();
    spec.access == Access::Read
        && !spec.is_write()
        && spec.group != Group::Scripting
        && spec.route != Route::Script
        // When a key was last used only the leader knows.
        && !matches!(command, EngineCommand::ObjectIdletime | EngineCommand::ObjectFreq)
}

/// What a connection has chosen.
#[derive(Debug, Default)]
pub(crate) struct SessionReads {
    /// `None`: what is said of the user or the database.
    chosen: Option<ReadLevel>,
    /// There since the client could read anything but the newest, or be asked how far it has seen the shards.
    seen: Option<SharedPositions>,
}

impl SessionReads {
    /// The level of the next command, where others say `default`.
    pub(crate) fn level(&self, default: ReadLevel) -> ReadLevel {
        self.chosen.unwrap_or(default)
    }

    /// Chooses a level, or that of the database.
    pub(crate) fn choose(&mut self, level: Option<ReadLevel>) {
        self.chosen = level;
    }

    /// What the client has seen, if that is noted.
    pub(crate) fn seen(&self) -> Option<&SharedPositions> {
        self.seen.as_ref()
    }

    /// From now on it is noted. What was noted is forgotten.
    pub(crate) fn begin(&mut self) -> &SharedPositions {
        self.seen.insert(SharedPositions::default())
    }

    /// Begins as a new connection does.
    pub(crate) fn forget(&mut self) {
        *self = SessionReads::default();
    }
}

/// What the reads of one part ask of a replica, all together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadRequirement {
    /// Only the leader will do.
    newest: bool,
    /// Nothing older than what the client has seen.
    pub(super) session: bool,
    pub(super) max_age: Option<Duration>,
}

impl ReadRequirement {
    /// Adds a command of that level.
    pub(crate) fn add(&mut self, level: ReadLevel) {
        match level {
            ReadLevel::Linearizable => self.newest = true,
            ReadLevel::Session => self.session = true,
            ReadLevel::Bounded { .. } => {
                self.max_age = self.max_age.into_iter().chain(level.max_age()).min();
            }
            ReadLevel::Eventual => {}
        }
    }

    /// Whether a replica may answer.
    pub(crate) fn allows_follower(&self) -> bool {
        !self.newest
    }

    /// Whether any state will do, however old.
    pub(crate) fn is_eventual(&self) -> bool {
        *self == ReadRequirement::default()
    }

    /// How new a replica of the shard has to be. `None`: the leader has to answer.
    pub(crate) fn of(&self, shard: ShardId, slot_version: u64, seen: &SharedPositions) -> Option<ReadBound> {
        let index = if self.session { seen.lock().of(shard)? } else { 0 };
        self.allows_follower().then_some(ReadBound { index, max_age: self.max_age, slot_version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_travel_together_get_what_each_of_them_asks_for() {
        let (seen, shard) = (SharedPositions::default(), ShardId(1));
        seen.lock().advance(shard, 7);
        let mut demand = ReadRequirement::default();
        let wanted = |demand: &ReadRequirement| demand.of(shard, 1, &seen);
        demand.add(ReadLevel::Eventual);
        assert_eq!(wanted(&demand), Some(ReadBound { slot_version: 1, ..ReadBound::default() }));
        demand.add(ReadLevel::Bounded { age_ms: 500 });
        demand.add(ReadLevel::Bounded { age_ms: 900 });
        demand.add(ReadLevel::Session);
        let max_age = Some(Duration::from_millis(500));
        assert_eq!(wanted(&demand), Some(ReadBound { index: 7, max_age, slot_version: 1 }));
        demand.add(ReadLevel::Linearizable);
        assert_eq!(wanted(&demand), None);
    }
}

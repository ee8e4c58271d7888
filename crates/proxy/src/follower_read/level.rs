//! Tracks a connection's read level and derives how fresh a replica must be to answer its reads.
//!
//! The level comes from the request, the connection, the user or the database, in this order of precedence. All levels
//! but `linearizable` allow a nearby replica to answer. The guarantee of `session` rests on the client's
//! [`SessionPositions`].

use std::{sync::Arc, time::Duration};

use meridian_command::{Access, EngineCommand, Group, Route};
use meridian_router::local::ReadBound;
use meridian_topology::{ReadLevel, ShardId};
use parking_lot::Mutex;

use crate::follower_read::session_token::SessionPositions;

/// A client's session positions, shared between its connection and its in-flight replies.
pub(crate) type SharedPositions = Arc<Mutex<SessionPositions>>;

/// Whether an up-to-date follower would give the same reply as the leader.
pub(crate) fn is_follower_readable(command: EngineCommand) -> bool {
    let spec = command.spec();
    spec.access == Access::Read
        && !spec.is_write()
        && (spec.group != Group::Scripting || spec.route == Route::Script)
        // Only the leader knows a key's last access time and access frequency.
        && !matches!(command, EngineCommand::ObjectIdletime | EngineCommand::ObjectFreq)
}

/// The read level and session positions of one connection.
#[derive(Debug, Default)]
pub(crate) struct SessionReads {
    /// `None`: the level of the user or the database applies.
    chosen: Option<ReadLevel>,
    /// Set once the client can use a level other than `linearizable`, or its session token can be requested.
    seen: Option<SharedPositions>,
}

impl SessionReads {
    /// The level of the next command: the connection's choice, or else `default`.
    pub(crate) fn level(&self, default: ReadLevel) -> ReadLevel {
        self.chosen.unwrap_or(default)
    }

    /// Sets the connection's level. `None` returns to that of the user or the database.
    pub(crate) fn choose(&mut self, level: Option<ReadLevel>) {
        self.chosen = level;
    }

    /// The client's session positions, if they are being recorded.
    pub(crate) fn seen(&self) -> Option<&SharedPositions> {
        self.seen.as_ref()
    }

    /// Starts recording session positions, discarding any earlier ones.
    pub(crate) fn begin(&mut self) -> &SharedPositions {
        self.seen.insert(SharedPositions::default())
    }

    /// Resets to the state of a new connection.
    pub(crate) fn forget(&mut self) {
        *self = SessionReads::default();
    }
}

/// The combined freshness requirement of the reads that a batch sends to one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadRequirement {
    /// Only the leader may answer.
    newest: bool,
    /// The replica must have reached the client's session position.
    pub(super) session: bool,
    pub(super) max_age: Option<Duration>,
}

impl ReadRequirement {
    /// Tightens the requirement to cover a command of this level.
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

    /// Whether the leader answers if the client's position is unknown.
    pub(crate) fn covers_session(&self) -> bool {
        self.newest || self.session
    }

    /// Whether any staleness is acceptable.
    pub(crate) fn is_eventual(&self) -> bool {
        *self == ReadRequirement::default()
    }

    /// How fresh a replica of the shard must be. `None`: the leader has to answer.
    pub(crate) fn of(&self, shard: ShardId, slot_version: u64, seen: &SharedPositions) -> Option<ReadBound> {
        let index = if self.session { seen.lock().of(shard)? } else { 0 };
        self.allows_follower().then_some(ReadBound { index, max_age: self.max_age, slot_version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_gets_the_strictest_read_level_of_its_commands() {
        let seen = SharedPositions::default();
        let shard = ShardId(1);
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

//! Aligns a recovered shard with the cluster map, whose slot moves its log may lack.

use meridian_topology::{Database, ShardId, SlotRange, are_all_slots};

use super::{HostingState, Ownership};

/// One shard's slots of a database, according to the cluster map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotAssignment {
    /// May be empty.
    pub runs: Vec<SlotRange>,
    /// The slot version since which the shard has them.
    pub version: u64,
    /// The version of the database's last move that has ended.
    pub settled: u64,
}

impl SlotAssignment {
    /// The slots that the map gives to `shard`.
    pub fn of(database: &Database, shard: ShardId) -> SlotAssignment {
        SlotAssignment {
            runs: database.slots.runs_of(shard),
            version: database.version_on(shard),
            settled: database.version,
        }
    }
}

impl Ownership {
    /// Whether the log lacks a step of a move that has ended. `has_keys` tells a former owner from a shard that never was one.
    pub(crate) fn is_behind(&self, assigned: &SlotAssignment, has_keys: bool) -> bool {
        match &self.standing {
            _ if self.last > assigned.settled => false,
            HostingState::Moving(change_log) | HostingState::Closed(change_log) => {
                change_log.to.version <= assigned.settled
            }
            HostingState::Importing(importing) => importing.version <= assigned.settled,
            _ if !assigned.runs.is_empty() => self.changed.max(1) < assigned.version,
            _ => {
                self.is_served() && (has_keys || !self.is_pristine()) && !are_all_slots(&self.settled_away())
            }
        }
    }

    /// The state of a shard that serves exactly the assigned slots. Its keys in other slots are strays.
    pub(crate) fn assigned(assigned: &SlotAssignment) -> Ownership {
        Ownership { last: assigned.settled, ..Ownership::arrived(assigned.version, &assigned.runs) }
    }
}

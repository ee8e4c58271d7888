//! Identifies the history that a log index belongs to.
//!
//! After a rollback of the disks, a log has other entries at indexes that the archive has already. Every leader begins
//! its term with an entry that the engine does not see, so histories part only where the engine's indexes skip. Each
//! skip therefore begins a *branch*, whose id is a hash of the previous id and of the next entry's random seed. Two logs
//! with the same id at an index are equal up to that index.

use meridian_topology::DatabaseId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{AppliedEntry, put_numbers};
use crate::snapshot::{CorruptSnapshot, Input, put_varint};

/// Consecutive log entries of one leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The log index of its first entry. It ends before the next branch.
    pub first: u64,
    /// Random, and never 0.
    pub id: u64,
}

/// A restore has closed a database, or has opened it again. In between, the database has only a part of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceMark {
    /// The database.
    pub database: DatabaseId,
    /// The log index of the entry.
    pub index: u64,
    /// The time of the entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The token of the fence, which orders the marks of all shards.
    pub token: u64,
    /// Whether the database is closed from here on.
    pub is_closed: bool,
}

/// The branches and fence marks of the entries that are not archived yet, in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The first one has the last archived entry, unless that precedes format 6.
    pub branches: Vec<Branch>,
    /// The marks of recorded databases.
    pub fences: Vec<FenceMark>,
}

impl Lineage {
    /// The id of the branch that has an entry; 0 if the entry precedes them all.
    pub fn branch_at(&self, index: u64) -> u64 {
        self.branches.iter().rfind(|branch| branch.first <= index).map_or(0, |branch| branch.id)
    }

    /// The part that a segment of the entries `first` to `last` needs: it includes the branch that they continue.
    #[must_use]
    pub fn of_entries(&self, first: u64, last: u64) -> Lineage {
        let mut part = self.clone();
        part.forget(first.saturating_sub(1));
        part.branches.retain(|branch| branch.first <= last);
        part.fences.retain(|mark| mark.index <= last);
        part
    }

    /// The number of branches and marks.
    pub fn len(&self) -> usize {
        self.branches.len() + self.fences.len()
    }

    /// Whether the shard has no archive, or no lineage yet.
    pub fn is_empty(&self) -> bool {
        self.branches.is_empty()
    }

    pub(super) fn begin_branch(&mut self, entry: &AppliedEntry) {
        let bytes = [entry.first, entry.index, entry.time_ms, entry.seed].map(u64::to_le_bytes);
        let hash = xxh3_64_with_seed(bytes.as_flattened(), self.branch_at(entry.first));
        // JSON readers keep 53 bits of a number.
        self.branches.push(Branch { first: entry.first, id: (hash >> 11).max(1) });
    }

    /// Removes everything about the entries up to `archived`, except the branch of that one.
    pub(super) fn forget(&mut self, archived: u64) {
        let begun = self.branches.partition_point(|branch| branch.first <= archived);
        self.branches.drain(..begun.saturating_sub(1));
        self.fences.retain(|mark| mark.index > archived);
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.branches.len() as u64);
        put_numbers(out, self.branches.iter().flat_map(|branch| [branch.first, branch.id]));
        put_varint(out, self.fences.len() as u64);
        for &FenceMark { database, index, time_ms, token, is_closed } in &self.fences {
            put_numbers(out, [database.0.into(), index, time_ms, token, is_closed.into()]);
        }
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Lineage, CorruptSnapshot> {
        let mut lineage = Lineage::default();
        for _ in 0..input.varint()? {
            lineage.branches.push(Branch { first: input.varint()?, id: input.varint()? });
        }
        for _ in 0..input.varint()? {
            lineage.fences.push(FenceMark {
                database: DatabaseId(input.varint()?.try_into().map_err(|_| CorruptSnapshot::Malformed)?),
                index: input.varint()?,
                time_ms: input.varint()?,
                token: input.varint()?,
                is_closed: input.varint()? != 0,
            });
        }
        Ok(lineage)
    }
}

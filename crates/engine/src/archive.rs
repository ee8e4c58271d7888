//! Holds a shard's part of the continuous archive: which databases it records, and how far the records are uploaded.
//!
//! The state is replicated, so all replicas record the same databases from the same entry on, and a new leader knows where
//! to go on. A shard records every database but those that are named, so a database that is created here or moves here is
//! recorded from its first write.

mod lineage;
mod run;

use std::collections::BTreeSet;

use meridian_topology::{DatabaseId, Feature, Fence, Format};

use crate::snapshot::{CorruptSnapshot, Input, put_varint};
pub use lineage::{Branch, FenceMark, Lineage};
pub use run::{ArchiveSink, ArchiveTarget, ChangeRun, SinkFuture};

/// A shard whose [`Lineage`] outgrows this, because nothing is uploaded, begins a new timeline.
const LINEAGE_LENGTH_MAX: usize = 8192;

/// The entry that the engine has just applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedEntry {
    /// The log index after the engine's previous entry.
    pub(crate) first: u64,
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) seed: u64,
    pub(crate) format: Format,
}

/// The databases that a shard records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveScope {
    /// The [generation](meridian_topology::Backups::archive_generation) of the archive; 0 if nothing is recorded.
    pub generation: u64,
    /// The databases that are not recorded.
    pub unrecorded: BTreeSet<DatabaseId>,
    /// Those among them that have been dropped from this shard.
    pub dropped: BTreeSet<DatabaseId>,
}

/// The replicated state of a shard's archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveState {
    /// The databases that are recorded after the entry `scope_index`.
    pub scope: ArchiveScope,
    /// The epoch of the cluster map that the scope follows.
    pub epoch: u64,
    /// The log index of the entry that has last changed the scope or the timeline.
    pub scope_index: u64,
    /// Identifies one unbroken history of the log. It grows with every change of generation but a handover, and with every
    /// recovery, by a random step. 0 if the shard has never had an archive.
    pub timeline: u64,
    /// The log index up to which the timeline is uploaded, or recorded as a gap.
    pub archived: u64,
    /// The shard's time as of that entry, in Unix milliseconds.
    pub archived_ms: u64,
    /// The leader lacks records up to this index, and asks the other replicas to upload them.
    pub missing: u64,
    /// A recovery has begun the timeline, and no full backup has been requested for it yet.
    pub needs_base: bool,
    /// The history that the entries from `archived` on belong to.
    pub lineage: Lineage,
    /// The highest id of a database that an entry has had commands for, also without an archive.
    pub newest_database: DatabaseId,
    /// No entry up to `archived` has commands for a database with a higher id. Ids grow with every new database, so this shows
    /// that such a one was still empty, whatever the clocks say.
    pub newest_archived_database: DatabaseId,
}

/// The argument of the internal command `ARCHIVE`. Every order may be repeated, or arrive late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArchiveOrder {
    /// Sets the scope, unless it follows a later map already.
    Configure {
        /// The epoch of the cluster map.
        epoch: u64,
        /// The scope that this map asks for.
        scope: ArchiveScope,
    },
    /// Like `Configure`, but a new generation [continues](meridian_topology::Backups::continues) the timeline.
    HandOver {
        /// The epoch of the cluster map.
        epoch: u64,
        /// The scope that this map asks for.
        scope: ArchiveScope,
    },
    /// Begins a new timeline, because a recovery or a rollback of the disks may have taken back committed entries.
    Recover {
        /// The epoch of the cluster map, which is above the timelines that the lost replicas may have begun.
        epoch: u64,
    },
    /// Sets [`ArchiveState::missing`].
    Missing {
        /// The order is ignored in any other timeline.
        timeline: u64,
        /// The last log index that the leader lacks.
        index: u64,
    },
    /// Advances [`ArchiveState::archived`].
    Archived {
        /// The order is ignored in any other timeline.
        timeline: u64,
        /// The last log index that is uploaded.
        index: u64,
        /// The shard's time as of that entry, in Unix milliseconds.
        time_ms: u64,
    },
}

impl ArchiveState {
    /// Whether the shard records changes.
    pub fn is_on(&self) -> bool {
        self.scope.generation != 0
    }

    /// The timeline in which the next change of a database is recorded; 0 if it is not recorded.
    pub fn timeline_of(&self, database: DatabaseId) -> u64 {
        if self.is_on() && !self.scope.unrecorded.contains(&database) { self.timeline } else { 0 }
    }

    /// Whether an entry begins a [`Branch`].
    #[inline]
    pub(crate) fn branches_at(&self, entry: &AppliedEntry) -> bool {
        self.is_on()
            && if self.lineage.is_empty() {
                entry.format.has(Feature::Lineage)
            } else {
                entry.first != entry.index
            }
    }

    /// Ends an entry that has these orders, and has closed or opened these databases.
    pub(crate) fn end_entry(
        &mut self,
        entry: &AppliedEntry,
        orders: Vec<ArchiveOrder>,
        fences: Vec<(DatabaseId, Fence)>,
    ) {
        for order in orders.into_iter() {
            self.obey(order, entry);
        }
        if !self.is_on() {
            self.lineage = Lineage::default();
        } else if self.branches_at(entry) {
            self.lineage.begin_branch(entry);
        }
        let AppliedEntry { index, time_ms, .. } = *entry;
        for (database, fence) in fences {
            if !self.lineage.is_empty() && self.timeline_of(database) != 0 {
                let mark =
                    FenceMark { database, index, time_ms, token: fence.token, is_closed: fence.is_closed() };
                self.lineage.fences.push(mark);
            }
        }
        if self.lineage.len() > LINEAGE_LENGTH_MAX {
            self.obey(ArchiveOrder::Recover { epoch: 0 }, entry);
        }
        self.lineage.forget(self.archived);
    }

    fn obey(&mut self, order: ArchiveOrder, entry: &AppliedEntry) {
        let entry_index = entry.index;
        let continues = matches!(order, ArchiveOrder::HandOver { .. }) && self.is_on();
        match order {
            ArchiveOrder::Configure { epoch, scope } | ArchiveOrder::HandOver { epoch, scope }
                if epoch >= self.epoch && scope != self.scope =>
            {
                if scope.generation != self.scope.generation && !continues || self.timeline == 0 {
                    self.begin_timeline(scope.generation, entry);
                }
                (self.scope, self.epoch, self.scope_index) = (scope, epoch, entry_index);
            }
            ArchiveOrder::Recover { epoch } => {
                self.begin_timeline(epoch, entry);
                self.needs_base = true;
            }
            _ if !self.is_on() => {}
            ArchiveOrder::Missing { timeline, index } if timeline == self.timeline && index < entry_index => {
                self.missing = self.missing.max(index);
            }
            ArchiveOrder::Archived { timeline, index, time_ms }
                if timeline == self.timeline && self.archived < index && index < entry_index =>
            {
                (self.archived, self.archived_ms, self.needs_base) = (index, time_ms, false);
                self.newest_archived_database = self.newest_database;
            }
            _ => {}
        }
    }

    fn begin_timeline(&mut self, timeline_min: u64, entry: &AppliedEntry) {
        let AppliedEntry { index, time_ms, seed, format, .. } = *entry;
        // A lost history may have counted to the same number.
        let step = if format.has(Feature::Lineage) { seed >> 32 } else { 0 };
        self.timeline = timeline_min.max(self.timeline.saturating_add(1)).saturating_add(step);
        (self.scope_index, self.archived, self.archived_ms, self.missing) = (index, index, time_ms, 0);
        self.newest_archived_database = self.newest_database;
    }

    /// Whether [`ArchiveState::encode_newest`] has anything to write.
    pub(crate) fn has_newest(&self) -> bool {
        self.newest_database != DatabaseId::DEFAULT
    }

    pub(crate) fn encode_newest(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.newest_database, self.newest_archived_database].map(|id| id.0.into()));
    }

    pub(crate) fn decode_newest(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        (self.newest_database, self.newest_archived_database) = (database(input)?, database(input)?);
        Ok(())
    }

    /// Leaves out the lineage and the newest databases, which are items of their own in a snapshot.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.scope.encode(out);
        put_numbers(out, [self.epoch, self.scope_index, self.timeline, self.archived, self.archived_ms]);
        put_numbers(out, [self.missing, self.needs_base.into()]);
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<ArchiveState, CorruptSnapshot> {
        Ok(ArchiveState {
            scope: ArchiveScope::decode(input)?,
            epoch: input.varint()?,
            scope_index: input.varint()?,
            timeline: input.varint()?,
            archived: input.varint()?,
            archived_ms: input.varint()?,
            missing: input.varint()?,
            needs_base: input.varint()? != 0,
            ..ArchiveState::default()
        })
    }
}

impl ArchiveScope {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.generation);
        put_databases(out, &self.unrecorded);
        put_databases(out, &self.dropped);
    }

    fn decode(input: &mut Input<'_>) -> Result<ArchiveScope, CorruptSnapshot> {
        Ok(ArchiveScope {
            generation: input.varint()?,
            unrecorded: databases(input)?,
            dropped: databases(input)?,
        })
    }
}

impl ArchiveOrder {
    /// Encodes the order as the argument of `ARCHIVE`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match *self {
            ArchiveOrder::Configure { epoch, ref scope } => {
                put_numbers(&mut out, [1, epoch]);
                scope.encode(&mut out);
            }
            ArchiveOrder::HandOver { epoch, ref scope } => {
                put_numbers(&mut out, [5, epoch]);
                scope.encode(&mut out);
            }
            ArchiveOrder::Recover { epoch } => put_numbers(&mut out, [2, epoch]),
            ArchiveOrder::Missing { timeline, index } => put_numbers(&mut out, [3, timeline, index]),
            ArchiveOrder::Archived { timeline, index, time_ms } => {
                put_numbers(&mut out, [4, timeline, index, time_ms]);
            }
        }
        out
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<ArchiveOrder, CorruptSnapshot> {
        Ok(match input.varint()? {
            1 => ArchiveOrder::Configure { epoch: input.varint()?, scope: ArchiveScope::decode(input)? },
            2 => ArchiveOrder::Recover { epoch: input.varint()? },
            3 => ArchiveOrder::Missing { timeline: input.varint()?, index: input.varint()? },
            4 => ArchiveOrder::Archived {
                timeline: input.varint()?,
                index: input.varint()?,
                time_ms: input.varint()?,
            },
            5 => ArchiveOrder::HandOver { epoch: input.varint()?, scope: ArchiveScope::decode(input)? },
            _ => return Err(CorruptSnapshot::Malformed),
        })
    }
}

fn put_numbers(out: &mut Vec<u8>, numbers: impl IntoIterator<Item = u64>) {
    numbers.into_iter().for_each(|number| put_varint(out, number));
}

fn put_databases(out: &mut Vec<u8>, databases: &BTreeSet<DatabaseId>) {
    put_varint(out, databases.len() as u64);
    put_numbers(out, databases.iter().map(|database| database.0.into()));
}

fn database(input: &mut Input<'_>) -> Result<DatabaseId, CorruptSnapshot> {
    u32::try_from(input.varint()?).map(DatabaseId).map_err(|_| CorruptSnapshot::Malformed)
}

fn databases(input: &mut Input<'_>) -> Result<BTreeSet<DatabaseId>, CorruptSnapshot> {
    (0..input.varint()?).map(|_| database(input)).collect()
}

#[cfg(test)]
mod tests;

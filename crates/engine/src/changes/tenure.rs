//! Tracks, during a replay or a feed, which shard's records count for each slot.
//!
//! A slot's records are those of the shard that the backup copied it from, up to the mark *closed*, then those of the
//! shard with the mark *opened* of the same slot version, and so on.

use meridian_topology::{ShardId, Slot, SlotRange, SlotRuns, are_valid_ranges, other_slots};

use crate::{
    slot_move::{put_runs, runs},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// The position in one shard's log at which a backup copied slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayBase {
    /// The shard.
    pub shard: ShardId,
    /// The log index of the last entry that the backup contains.
    pub index: u64,
    /// The slot version with which the copy was planned.
    pub slot_version: u64,
    /// The slots that the shard served.
    pub slots: Vec<SlotRange>,
}

/// The period in which one shard serves a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Tenure {
    shard: ShardId,
    /// The shard's entries up to this index are in the backup.
    after_index: u64,
    /// The slot version of the backup, or of the last mark.
    version: u64,
    is_closed: bool,
}

/// A record's place in the log of its shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) shard: ShardId,
    pub(super) index: u64,
}

impl Tenure {
    fn includes(&self, source: Source) -> bool {
        self.shard == source.shard && source.index > self.after_index && !self.is_closed
    }
}

/// A shard has a record for a slot that it does not serve, so a mark is missing.
#[derive(Clone, Copy, Debug)]
pub(super) struct NotServed;

/// The current tenure of every slot that is replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tenures(SlotRuns<Tenure>);

impl Tenures {
    /// Returns `None` unless exactly one base has each of the `wanted` slots.
    pub(super) fn new(wanted: &[SlotRange], bases: &[ReplayBase]) -> Option<Tenures> {
        let mut tenures = Tenures(SlotRuns::default());
        for ReplayBase { shard, index, slot_version, slots } in bases {
            if tenures.within(slots).next().is_some() {
                return None;
            }
            let tenure =
                Tenure { shard: *shard, after_index: *index, version: *slot_version, is_closed: false };
            tenures.0.set(slots, &tenure);
            tenures.0.clear(&other_slots(wanted));
        }
        let covered: Vec<SlotRange> = tenures.0.iter().map(|(run, _)| run).collect();
        (other_slots(&covered) == other_slots(wanted)).then_some(tenures)
    }

    /// The replayed parts of `slots`, each with its tenure.
    fn within<'a>(&'a self, slots: &'a [SlotRange]) -> impl Iterator<Item = (SlotRange, Tenure)> + 'a {
        self.0.iter().flat_map(move |(run, tenure)| {
            slots.iter().filter(move |other| other.overlaps(&run)).map(move |other| {
                (SlotRange { first: run.first.max(other.first), last: run.last.min(other.last) }, *tenure)
            })
        })
    }

    pub(super) fn is_wanted(&self, slot: Slot) -> bool {
        self.0.get(slot).is_some()
    }

    /// Whether to apply a record for a key in this slot, written at this slot version.
    pub(super) fn admits(&self, source: Source, slot: Slot, slot_version: u64) -> Result<bool, NotServed> {
        let Some(tenure) = self.0.get(slot) else { return Ok(false) };
        let is_in_backup = slot_version < tenure.version
            || tenure.shard == source.shard && source.index <= tenure.after_index;
        match tenure.includes(source) {
            false if !is_in_backup => Err(NotServed),
            includes => Ok(includes),
        }
    }

    /// Whether to apply a record of functions or of the catalog. Every shard has a copy, and the first slot's shard counts.
    pub(super) fn admits_functions(&self, source: Source) -> bool {
        self.0.iter().next().is_some_and(|(_, tenure)| tenure.includes(source))
    }

    /// The parts of `slots` to which a flush or swap applies, and whether these are all replayed slots.
    pub(super) fn served(&self, source: Source, slots: &[SlotRange]) -> (Vec<SlotRange>, bool) {
        let served = self.within(slots).filter(|(_, tenure)| tenure.includes(source));
        let served: Vec<SlotRange> = served.map(|(run, _)| run).collect();
        let is_all = self.within(&other_slots(&served)).next().is_none();
        (served, is_all)
    }

    pub(super) fn close(
        &mut self,
        source: Source,
        version: u64,
        slots: &[SlotRange],
    ) -> Result<(), NotServed> {
        let closed: Vec<_> = self.within(slots).filter(|(_, tenure)| tenure.version < version).collect();
        for (run, tenure) in closed {
            if !tenure.includes(source) {
                return Err(NotServed);
            }
            self.0.set(&[run], &Tenure { version, is_closed: true, ..tenure });
        }
        Ok(())
    }

    /// Hands slots to a shard. Returns false, and changes nothing, if some of them are not closed yet.
    pub(super) fn open(&mut self, shard: ShardId, version: u64, slots: &[SlotRange]) -> bool {
        if self.within(slots).any(|(_, tenure)| tenure.version < version) {
            return false;
        }
        let closed = self.within(slots).filter(|(_, tenure)| tenure.is_closed && tenure.version == version);
        let closed: Vec<SlotRange> = closed.map(|(run, _)| run).collect();
        self.0.set(&closed, &Tenure { shard, after_index: 0, version, is_closed: false });
        true
    }

    /// Whether a shard serves any slot.
    pub(super) fn has_slots(&self, shard: ShardId) -> bool {
        self.0.iter().any(|(_, tenure)| tenure.shard == shard && !tenure.is_closed)
    }

    /// The lowest version at which slots were closed and have not been opened since.
    pub(super) fn closed_version(&self) -> Option<u64> {
        self.0.iter().filter(|(_, tenure)| tenure.is_closed).map(|(_, tenure)| tenure.version).min()
    }

    /// The lowest version among these slots.
    pub(super) fn version_min(&self, slots: &[SlotRange]) -> u64 {
        self.within(slots).map(|(_, tenure)| tenure.version).min().unwrap_or(0)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_runs(out, &self.0.iter().map(|(run, _)| run).collect::<Vec<_>>());
        for (_, Tenure { shard, after_index, version, is_closed }) in self.0.iter() {
            for number in [shard.0.into(), *after_index, *version, (*is_closed).into()] {
                put_varint(out, number);
            }
        }
    }

    /// Decodes the tenures of all slots.
    pub(super) fn decode(input: &mut Input<'_>) -> Result<Tenures, CorruptSnapshot> {
        let runs = runs(input)?;
        let mut tenures = SlotRuns::default();
        if !are_valid_ranges(&runs) || !other_slots(&runs).is_empty() {
            return Err(CorruptSnapshot::Malformed);
        }
        for run in runs {
            let shard = ShardId(u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?);
            let after_index = input.varint()?;
            let version = input.varint()?;
            tenures.set(&[run], &Tenure { shard, after_index, version, is_closed: input.varint()? != 0 });
        }
        Ok(Tenures(tenures))
    }
}

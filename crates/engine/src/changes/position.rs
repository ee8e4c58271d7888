//! Defines the position of a feed, from which it can resume.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ShardId, all_slots};

use super::{
    batch::CorruptChanges,
    tenure::{ReplayBase, Tenures},
};
use crate::snapshot::{Input, put_varint};

/// The version of an encoded position between log entries, which all releases read, and that of the others.
const VERSION_BETWEEN_ENTRIES: u8 = 1;
const VERSION: u8 = 2;

/// A point in the changes of a database. It holds at every replica, because all write the same records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    recording: u64,
    /// The last log index that is merged, for each shard that is followed.
    pub(super) indexes: BTreeMap<ShardId, u64>,
    /// The records that are merged of the batch after that index, for the shards that have stopped within one.
    pub(super) records: BTreeMap<ShardId, u64>,
    /// The parts of transactions that were merged ahead of their shard, by shard and transaction.
    pub(super) parts: BTreeSet<(ShardId, u64)>,
    pub(super) tenures: Tenures,
}

impl FeedPosition {
    /// The position after `bases`, in the [recording](meridian_topology::Recording) with this id. `None` unless exactly one
    /// base has each slot.
    pub fn new(recording: u64, bases: &[ReplayBase]) -> Option<FeedPosition> {
        let indexes = bases.iter().map(|base| (base.shard, base.index)).collect();
        let tenures = Tenures::new(&[all_slots()], bases)?;
        Some(FeedPosition { recording, indexes, records: BTreeMap::new(), parts: BTreeSet::new(), tenures })
    }

    /// The id of the recording in which the position is valid.
    pub fn recording(&self) -> u64 {
        self.recording
    }

    /// Whether all changes of the slots of `base`, up to its index, are before this position.
    pub fn has_passed(&self, base: &ReplayBase) -> bool {
        self.indexes.get(&base.shard).is_some_and(|index| *index >= base.index)
            || self.tenures.version_min(&base.slots) > base.slot_version
    }

    /// Encodes the position for a file.
    pub fn encode(&self) -> Vec<u8> {
        let is_between_entries = self.records.is_empty() && self.parts.is_empty();
        let mut out = vec![if is_between_entries { VERSION_BETWEEN_ENTRIES } else { VERSION }];
        put_varint(&mut out, self.recording);
        self.tenures.encode(&mut out);
        if !is_between_entries {
            put_varint(&mut out, self.records.len() as u64);
            self.records.iter().for_each(|(shard, records)| put_of_shard(&mut out, *shard, *records));
            put_varint(&mut out, self.parts.len() as u64);
            self.parts.iter().for_each(|(shard, transaction)| put_of_shard(&mut out, *shard, *transaction));
        }
        self.indexes.iter().for_each(|(shard, index)| put_of_shard(&mut out, *shard, *index));
        out
    }

    /// Decodes the output of [`FeedPosition::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed or of another version.
    pub fn decode(bytes: &[u8]) -> Result<FeedPosition, CorruptChanges> {
        let input = &mut Input::new(bytes);
        let version = input.byte()?;
        if !(VERSION_BETWEEN_ENTRIES..=VERSION).contains(&version) {
            return Err(CorruptChanges::Version(version));
        }
        let recording = input.varint()?;
        let tenures = Tenures::decode(input)?;
        let mut counted = || -> Result<Vec<(ShardId, u64)>, CorruptChanges> {
            let count = if version == VERSION { input.varint()? } else { 0 };
            (0..count).map(|_| of_shard(input)).collect()
        };
        let records = counted()?.into_iter().collect();
        let parts = counted()?.into_iter().collect();
        let indexes = std::iter::from_fn(|| (!input.is_empty()).then(|| of_shard(input)));
        Ok(FeedPosition { recording, indexes: indexes.collect::<Result<_, _>>()?, records, parts, tenures })
    }
}

fn put_of_shard(out: &mut Vec<u8>, shard: ShardId, number: u64) {
    put_varint(out, shard.0.into());
    put_varint(out, number);
}

fn of_shard(input: &mut Input<'_>) -> Result<(ShardId, u64), CorruptChanges> {
    let shard = u32::try_from(input.varint()?).map_err(|_| CorruptChanges::Malformed)?;
    Ok((ShardId(shard), input.varint()?))
}

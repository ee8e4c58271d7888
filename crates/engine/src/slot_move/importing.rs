//! Tracks the progress of a slot import on the target shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_topology::{ShardId, SlotOwner, SlotRange, are_all_slots};

use super::order::shard;
use crate::{
    keyspace::DB_COUNT,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// The cursor of an import. It covers first the existing data, then the changes made in the meantime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ImportPosition {
    /// The numbered databases that are not fully copied yet, each with the slot and hash at which to resume.
    pub(crate) spaces: BTreeMap<u8, (u16, u32)>,
    /// The idempotency records after this key are not copied yet; `None` once all are.
    pub(crate) answers: Option<Bytes>,
    /// The changes from this number on are not copied yet.
    pub(crate) changes: u64,
}

impl ImportPosition {
    pub(crate) fn beginning() -> ImportPosition {
        let spaces = (0..DB_COUNT).map(|db_index| (db_index, (0, 0))).collect();
        ImportPosition { spaces, answers: Some(Bytes::new()), changes: 1 }
    }

    /// Whether the initial copy is complete, so that only changes remain.
    pub(crate) fn is_whole(&self) -> bool {
        self.spaces.is_empty() && self.answers.is_none()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.spaces.len() as u64);
        for (db_index, (slot, hash)) in &self.spaces {
            out.push(*db_index);
            out.extend_from_slice(&slot.to_le_bytes());
            out.extend_from_slice(&hash.to_le_bytes());
        }
        out.push(u8::from(self.answers.is_some()));
        put_bytes(&mut out, self.answers.as_deref().unwrap_or_default());
        put_varint(&mut out, self.changes);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<ImportPosition, CorruptSnapshot> {
        let mut input = Input::new(bytes);
        let mut spaces = BTreeMap::new();
        for _ in 0..input.varint()? {
            let db_index = input.byte()?;
            let place = (u16::from_le_bytes(input.array()?), u32::from_le_bytes(input.array()?));
            if db_index >= DB_COUNT || spaces.insert(db_index, place).is_some() {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        let answers = input.byte()? != 0;
        let after = input.bytes()?;
        let position = ImportPosition {
            spaces,
            answers: answers.then(|| Bytes::copy_from_slice(after)),
            changes: input.varint()?,
        };
        if input.is_empty() { Ok(position) } else { Err(CorruptSnapshot::Malformed) }
    }
}

/// Slots that are being imported from another shard. Imported keys are stored in place, but hidden.
#[derive(Debug)]
pub(crate) struct Importing {
    pub(crate) version: u64,
    pub(crate) from: ShardId,
    pub(crate) runs: Vec<SlotRange>,
    /// Whether the shard already serves other slots of the database.
    pub(crate) joins: bool,
    pub(crate) position: ImportPosition,
}

impl Importing {
    /// Whether the whole database is imported.
    pub(super) fn is_all(&self) -> bool {
        are_all_slots(&self.runs) && !self.joins
    }

    /// The owner to report for slots that this shard will serve once the import is complete.
    pub(super) fn here(&self) -> SlotOwner {
        SlotOwner { shard: ShardId::META, version: self.version }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.version);
        put_varint(out, self.from.0.into());
        put_bytes(out, &self.position.encode());
    }

    pub(super) fn decode(
        joins: bool,
        runs: Vec<SlotRange>,
        input: &mut Input<'_>,
    ) -> Result<Importing, CorruptSnapshot> {
        Ok(Importing {
            version: input.varint()?,
            from: shard(input)?,
            runs,
            joins,
            position: ImportPosition::decode(input.bytes()?)?,
        })
    }
}

//! Tracks the progress of a slot import on the target shard.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_topology::{ShardId, SlotOwner, SlotRange, are_all_slots};

use super::order::shard;
use crate::{
    keyspace::DB_COUNT,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// How far the target shard has imported the source's [copy](super::SlotCopy).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyPosition {
    /// The number of the last imported chunk; 0 if the shard has no keys of any copy.
    pub sequence: u64,
    /// One bit for each numbered database that this shard has flushed or swapped, and that the source must send again.
    pub missing: u16,
    /// Whether the copy has ended, after the source has closed the slots.
    pub has_ended: bool,
}

impl CopyPosition {
    /// The position of keys that no copy continues.
    pub(crate) const LOST: CopyPosition = CopyPosition { sequence: 1, missing: 0, has_ended: false };
}

/// The progress of an import, in the terms of its format.
#[derive(Debug)]
pub(crate) enum ImportProgress {
    /// In a logged move, and before the first chunk of any.
    Logged(ImportPosition),
    Streamed(CopyPosition),
}

/// Begins the encoding of a [`CopyPosition`]. That of an [`ImportPosition`] begins with a count up to [`DB_COUNT`].
const STREAMED: u8 = 0x7f;

/// The cursor of a logged move. It covers first the existing data, then the changes made in the meantime.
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
    pub(crate) progress: ImportProgress,
}

impl Importing {
    pub(crate) fn copy_position(&self) -> CopyPosition {
        match self.progress {
            ImportProgress::Logged(_) => CopyPosition::default(),
            ImportProgress::Streamed(position) => position,
        }
    }

    /// Whether the slots may be opened with the source's last changes.
    pub(crate) fn is_complete(&self) -> bool {
        match &self.progress {
            ImportProgress::Logged(position) => position.spaces.is_empty() && position.answers.is_none(),
            ImportProgress::Streamed(position) => position.has_ended && position.missing == 0,
        }
    }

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
        match &self.progress {
            ImportProgress::Logged(position) => put_bytes(out, &position.encode()),
            ImportProgress::Streamed(CopyPosition { sequence, missing, has_ended }) => {
                let head = [STREAMED, u8::from(*has_ended)];
                put_bytes(out, &[&head[..], &missing.to_le_bytes(), &sequence.to_le_bytes()].concat());
            }
        }
    }

    pub(super) fn decode(
        joins: bool,
        runs: Vec<SlotRange>,
        input: &mut Input<'_>,
    ) -> Result<Importing, CorruptSnapshot> {
        let version = input.varint()?;
        let from = shard(input)?;
        let progress = match input.bytes()? {
            [STREAMED, has_ended, numbers @ ..] => {
                let mut numbers = Input::new(numbers);
                let missing = u16::from_le_bytes(numbers.array()?);
                ImportProgress::Streamed(CopyPosition {
                    sequence: numbers.u64()?,
                    missing,
                    has_ended: *has_ended != 0,
                })
            }
            position => ImportProgress::Logged(ImportPosition::decode(position)?),
        };
        Ok(Importing { version, from, runs, joins, progress })
    }
}

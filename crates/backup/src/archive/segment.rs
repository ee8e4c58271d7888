//! Encodes and decodes a segment, without I/O.
//!
//! ```text
//! segment   "MSEG" | version u32 | index length u32 | index crc u32 | index as JSON | block…
//! changes   (length u32 | batch)…
//! ```
//!
//! Numbers are little endian. The index has each block's position and checksum, so one database is read with one more
//! range request. An encrypted block has the format of an encrypted backup file, under a key that is derived from the
//! segment's name and the database, so it cannot be moved elsewhere.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    ops::Range,
};

use bytes::{Buf, Bytes};
use meridian_cipher::DataKey;
use meridian_engine::{ArchiveTarget, ChangeBatch, ChangeRun, CorruptChanges, DataChange, Lineage};
use meridian_topology::{Creation, Database, DatabaseId, ShardId, SlotRange};
use object_store::PutPayload;
use serde::{Deserialize, Serialize};

use super::ArchiveObject;
use crate::{
    SavedSettings, SavedUser,
    encryption::{Decryptor, Encryptor},
    keys::NamedKey,
    manifest::is_default,
};

const MAGIC: &[u8; 4] = b"MSEG";
/// The version that this build writes, and the newest that it reads.
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 16;
const INDEX_BYTES_MAX: u32 = 256 << 20;
/// An index lists at most this many flushes and swaps of each database.
const EVENTS_MAX: usize = 100;
/// The kinds of blocks, from which their keys are derived.
const CHANGES: &str = "changes";
const DESCRIPTION: &str = "description";

/// Why a segment cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// The object is truncated, has a wrong checksum, or contradicts itself.
    #[error("{0}")]
    Damaged(&'static str),
    /// A later version wrote it.
    #[error("it has version {0}, but this program reads only version {VERSION}")]
    Version(u32),
    /// The object holds another segment than its name says.
    #[error("its contents belong under another name")]
    Misplaced,
    /// The destination refuses to give this object, for this reason.
    #[error("it cannot be read: {0}")]
    Denied(String),
    /// A batch is malformed.
    #[error(transparent)]
    Changes(#[from] CorruptChanges),
    /// Encryption has failed, or the key is wrong.
    #[error(transparent)]
    Cipher(#[from] meridian_cipher::Error),
}

/// The table of contents of a segment. Times are the shard's, in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentIndex {
    /// The cluster id, as in a manifest.
    pub cluster: String,
    /// The shard's id.
    pub shard: u32,
    /// See [`ArchiveObject::timeline`].
    pub timeline: u64,
    /// The log index of the first entry.
    pub first: u64,
    /// The log index of the last entry.
    pub last: u64,
    /// See [`ArchiveObject::resolved_ms`].
    pub resolved_ms: u64,
    /// See [`ArchiveObject::overlap_ms`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap_ms: u64,
    /// The ids of the databases whose prepared transactions hold `resolved_ms` back.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_back: BTreeSet<u32>,
    /// How much further all other databases are resolved, in milliseconds. At most `overlap_ms`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lag_ms: u64,
    /// How far the shard's time was ahead of the cluster time at the upload. Usually 0.
    pub clock_ahead_ms: u64,
    /// How far the cluster time was ahead of the nodes' wall clocks at the upload; negative if it was behind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wall_offset_ms: i64,
    /// The first log index and the id of each [branch](meridian_engine::Branch) from the entry before `first` on. An entry
    /// may have none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub branches: Vec<[u64; 2]>,
    /// No entry before `first` has commands for a database with a higher id. Absent if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_database: Option<u32>,
    /// Where restores have closed and opened databases, in log order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fences: Vec<ArchivedFence>,
    /// The ids of the databases whose changes in these entries were not recorded.
    pub unrecorded: BTreeSet<u32>,
    /// The databases that have changes, a description or an event, in the order of their ids.
    pub databases: Vec<DatabaseBlocks>,
    /// The offset of the first block in the object.
    #[serde(skip)]
    blocks_at: u64,
}

/// One database's part of a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseBlocks {
    /// The database's id, as in [`SavedDatabase::id`](crate::SavedDatabase::id).
    pub id: u32,
    /// As [`SavedDatabase::uid`](crate::SavedDatabase::uid); also 0 if `name` is `None`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uid: u64,
    /// Its name; `None` if it had left the cluster map before the upload.
    pub name: Option<String>,
    /// Set if the blocks are encrypted: the name of the wrapped data key in the destination's folder `keys`.
    pub key: Option<String>,
    /// Its batches.
    pub changes: Option<Block>,
    /// The number of records in them.
    pub records: u64,
    /// The earliest and the latest time of a record.
    pub times_ms: Option<[u64; 2]>,
    /// Its [`DescribedDatabase`].
    pub description: Option<Block>,
    /// Beside the description of a database that has no backup yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creation: Option<Creation>,
    /// Its events, in log order.
    pub events: Vec<ArchiveEvent>,
    /// The number of flushes and swaps beyond the first 100, which are only in the batches.
    pub events_omitted: u64,
}

/// A [`FenceMark`](meridian_engine::FenceMark), as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedFence {
    /// The database's id.
    pub database: u32,
    /// The log index of its entry.
    pub index: u64,
    /// Its time, in Unix milliseconds.
    pub time_ms: u64,
    /// The token of the fence.
    pub token: u64,
    /// Whether the database is closed from here on.
    pub is_closed: bool,
}

/// The id of the branch that has an entry, among [`SegmentIndex::branches`]; 0 if the entry precedes format 6.
pub(crate) fn branch_at(branches: &[[u64; 2]], index: u64) -> u64 {
    branches.iter().rfind(|[first, _]| *first <= index).map_or(0, |[_, id]| *id)
}

/// The position of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// From the end of the index.
    offset: u64,
    /// The stored size.
    pub bytes: u64,
    /// The CRC-32 of the stored bytes.
    crc: u32,
}

/// A change that a reader must find without reading blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveEvent {
    /// The log index of its entry.
    pub index: u64,
    /// The number of records before it in the entry's batch.
    pub record: u64,
    /// Its time, in Unix milliseconds.
    pub time_ms: u64,
    /// The change.
    pub change: ArchiveChange,
}

/// The kinds of events. See [`DataChange`] for the fields. Slots are pairs of the first and the last of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveChange {
    /// FLUSHDB, or FLUSHALL if there is no numbered database.
    Flush { db_index: Option<u8>, keys: u64 },
    /// SWAPDB.
    Swap { db_indexes: [u8; 2], keys: u64 },
    /// The shard has stopped serving slots.
    Closed { version: u64, slots: Vec<[u16; 2]> },
    /// The shard has begun to serve slots.
    Opened { version: u64, slots: Vec<[u16; 2]> },
    /// The entry's changes of this database were too large, and are lost.
    Gap,
    /// The database was dropped. It has no record in the batches, and all batches precede it.
    Dropped,
}

/// A database as the cluster map had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedDatabase {
    /// Its name.
    pub name: String,
    /// Limits, placement and read level.
    pub settings: SavedSettings,
    /// Its ACL users.
    pub users: Vec<SavedUser>,
    /// The ids of the shards that had its slots.
    pub shards: Vec<u32>,
}

impl DescribedDatabase {
    pub(super) fn of(database: &Database) -> DescribedDatabase {
        DescribedDatabase {
            name: database.name.clone(),
            settings: SavedSettings::of(database),
            users: SavedUser::of(database),
            shards: database.slots.shards().iter().map(|shard| shard.0).collect(),
        }
    }
}

impl SegmentIndex {
    /// The name of the segment's object.
    pub fn name(&self) -> ArchiveObject {
        let SegmentIndex { shard, timeline, first, last, resolved_ms, overlap_ms, .. } = *self;
        ArchiveObject { shard: ShardId(shard), timeline, first, last, resolved_ms, overlap_ms, is_gap: false }
    }

    /// The part of a database, if the segment has one.
    pub fn database(&self, id: u32) -> Option<&DatabaseBlocks> {
        self.databases.iter().find(|blocks| blocks.id == id)
    }

    /// The position of one of this index's blocks in the object.
    pub fn range_of(&self, block: Block) -> Range<u64> {
        self.blocks_at + block.offset..self.blocks_at + block.offset + block.bytes
    }

    /// How many bytes [`SegmentIndex::decode`] needs, given at least the first 16 of the object.
    ///
    /// # Errors
    /// If they are not the start of a segment of a known version.
    pub fn bytes_needed(mut start: &[u8]) -> Result<u64, SegmentError> {
        if start.len() < HEADER_BYTES || !start.starts_with(MAGIC) {
            return Err(SegmentError::Damaged("it does not begin like a segment"));
        }
        start.advance(MAGIC.len());
        match (start.get_u32_le(), start.get_u32_le()) {
            (VERSION, length @ ..=INDEX_BYTES_MAX) => Ok(HEADER_BYTES as u64 + u64::from(length)),
            (VERSION, _) => Err(SegmentError::Damaged("its index is too long")),
            (version, _) => Err(SegmentError::Version(version)),
        }
    }

    /// Decodes the index from the start of an object that has `object_bytes` in all.
    ///
    /// # Errors
    /// If the index is damaged, or its blocks do not fill the object exactly.
    pub fn decode(start: &[u8], object_bytes: u64) -> Result<SegmentIndex, SegmentError> {
        let blocks_at = SegmentIndex::bytes_needed(start)?;
        let json =
            start.get(HEADER_BYTES..blocks_at as usize).ok_or(SegmentError::Damaged("it is cut short"))?;
        if crc32fast::hash(json).to_le_bytes() != start[HEADER_BYTES - 4..HEADER_BYTES] {
            return Err(SegmentError::Damaged("its index has a wrong checksum"));
        }
        let index: SegmentIndex =
            serde_json::from_slice(json).map_err(|_| SegmentError::Damaged("its index is malformed"))?;
        let mut blocks =
            index.databases.iter().flat_map(|blocks| [blocks.changes, blocks.description]).flatten();
        let end = blocks.try_fold(
            0,
            |end: u64, block| if block.offset == end { end.checked_add(block.bytes) } else { None },
        );
        if end.and_then(|end| end.checked_add(blocks_at)) != Some(object_bytes) {
            return Err(SegmentError::Damaged("its size differs from that in its index"));
        }
        Ok(SegmentIndex { blocks_at, ..index })
    }
}

impl DatabaseBlocks {
    /// Decodes the stored bytes of [`DatabaseBlocks::changes`] in the segment of this name.
    ///
    /// # Errors
    /// If they are damaged, or the key is wrong.
    pub fn decode_changes(
        &self,
        segment: ArchiveObject,
        stored: Bytes,
        key: Option<&DataKey>,
    ) -> Result<Vec<ChangeBatch>, SegmentError> {
        let mut rest = self.open(segment, CHANGES, self.changes, stored, key)?;
        let mut batches = Vec::new();
        let mut before = segment.first.saturating_sub(1);
        while !rest.is_empty() {
            let length = rest.try_get_u32_le().ok().map(|length| length as usize);
            let length = length.filter(|length| *length <= rest.len()).ok_or(CorruptChanges::Malformed)?;
            let batch = ChangeBatch::decode(rest.split_to(length))?;
            if batch.database().0 != self.id || batch.index() <= before || batch.index() > segment.last {
                return Err(SegmentError::Misplaced);
            }
            before = batch.index();
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Decodes the stored bytes of [`DatabaseBlocks::description`] in the segment of this name.
    ///
    /// # Errors
    /// If they are damaged, or the key is wrong.
    pub fn decode_description(
        &self,
        segment: ArchiveObject,
        stored: Bytes,
        key: Option<&DataKey>,
    ) -> Result<DescribedDatabase, SegmentError> {
        let json = self.open(segment, DESCRIPTION, self.description, stored, key)?;
        serde_json::from_slice(&json).map_err(|_| SegmentError::Damaged("a description is malformed"))
    }

    fn purpose(&self, segment: ArchiveObject, kind: &str) -> String {
        format!("meridian archive {segment} {} {kind}", self.id)
    }

    fn open(
        &self,
        segment: ArchiveObject,
        kind: &str,
        block: Option<Block>,
        stored: Bytes,
        key: Option<&DataKey>,
    ) -> Result<Bytes, SegmentError> {
        if block
            .is_none_or(|block| block.bytes != stored.len() as u64 || block.crc != crc32fast::hash(&stored))
        {
            return Err(SegmentError::Damaged("a block has a wrong checksum"));
        }
        if self.key.is_none() {
            return Ok(stored);
        }
        let wrong_key = || meridian_cipher::Error::Authentication;
        let mut plain = Vec::with_capacity(stored.len());
        Decryptor::new(
            &stored[..],
            stored.len() as u64,
            key.ok_or_else(wrong_key)?,
            &self.purpose(segment, kind),
        )
        .and_then(|mut decryptor| decryptor.read_to_end(&mut plain))
        .map_err(|_| wrong_key())?;
        Ok(plain.into())
    }

    /// Adds a batch's records to the counts, times and events.
    fn note(&mut self, batch: &ChangeBatch) {
        let pairs =
            |slots: Vec<SlotRange>| slots.iter().map(|run| [run.first.number(), run.last.number()]).collect();
        for (number, record) in (0..).zip(batch.records()) {
            let time_ms = record.time_ms;
            let [earliest, latest] = self.times_ms.unwrap_or([u64::MAX, 0]);
            (self.records, self.times_ms) =
                (self.records + 1, Some([earliest.min(time_ms), latest.max(time_ms)]));
            let change = match record.change {
                DataChange::Key { .. }
                | DataChange::Functions(_)
                | DataChange::Catalog(_)
                | DataChange::Part { .. } => continue,
                DataChange::Flush { .. } | DataChange::Swap { .. } if self.events.len() >= EVENTS_MAX => {
                    self.events_omitted += 1;
                    continue;
                }
                DataChange::Flush { db_index, keys, .. } => ArchiveChange::Flush { db_index, keys },
                DataChange::Swap { db_indexes, keys, .. } => ArchiveChange::Swap { db_indexes, keys },
                DataChange::Closed { version, slots } => {
                    ArchiveChange::Closed { version, slots: pairs(slots) }
                }
                DataChange::Opened { version, slots } => {
                    ArchiveChange::Opened { version, slots: pairs(slots) }
                }
                DataChange::Gap => ArchiveChange::Gap,
            };
            self.events.push(ArchiveEvent { index: batch.index(), record: number, time_ms, change });
        }
    }
}

/// A segment before its blocks are encrypted and joined.
pub(crate) struct SegmentDraft {
    index: SegmentIndex,
    pub(crate) parts: BTreeMap<DatabaseId, DraftPart>,
}

/// One database's part of a [`SegmentDraft`].
#[derive(Default)]
pub(crate) struct DraftPart {
    pub(crate) name: Option<String>,
    pub(crate) uid: u64,
    pub(crate) description: Option<DescribedDatabase>,
    pub(crate) creation: Option<Creation>,
    /// Set to encrypt the blocks.
    pub(crate) key: Option<NamedKey>,
    blocks: DatabaseBlocks,
    batches: Vec<Bytes>,
}

impl SegmentDraft {
    /// Sorts the batches of a run by database.
    pub(crate) fn new(
        cluster: String,
        (shard, timeline): (ShardId, u64),
        run: ChangeRun,
        clock_ahead_ms: u64,
    ) -> Result<SegmentDraft, SegmentError> {
        let ChangeRun { first, last, time_ms, lag_ms, held_back, unrecorded, dropped, batches } = run;
        let entry_ms = time_ms.saturating_add(lag_ms);
        let mut parts: BTreeMap<DatabaseId, DraftPart> = BTreeMap::new();
        for (_, bytes) in batches {
            let batch = ChangeBatch::decode(bytes)?;
            let part = parts.entry(batch.database()).or_default();
            part.blocks.note(&batch);
            part.batches.push(batch.bytes().clone());
        }
        for id in dropped {
            let event =
                ArchiveEvent { index: last, record: 0, time_ms: entry_ms, change: ArchiveChange::Dropped };
            parts.entry(id).or_default().blocks.events.push(event);
        }
        // The commit of a transaction may have the time of another shard.
        let latest = parts.values().filter_map(|part| part.blocks.times_ms).map(|[_, latest]| latest);
        let index = SegmentIndex {
            overlap_ms: latest.fold(entry_ms, u64::max) - time_ms,
            held_back: held_back.iter().map(|id| id.0).collect(),
            lag_ms,
            cluster,
            shard: shard.0,
            timeline,
            first,
            last,
            // The next entry may have the same time.
            resolved_ms: time_ms.saturating_sub(1),
            clock_ahead_ms,
            unrecorded: unrecorded.iter().map(|id| id.0).collect(),
            ..SegmentIndex::default()
        };
        Ok(SegmentDraft { index, parts })
    }

    /// Records the history that the entries belong to, and the offset of its time from the wall clocks.
    pub(crate) fn set_origin(&mut self, target: &ArchiveTarget) {
        self.index.newest_database = target.newest_database.map(|id| id.0);
        let Lineage { branches, fences } = target.lineage.of_entries(self.index.first, self.index.last);
        self.index.branches = branches.iter().map(|branch| [branch.first, branch.id]).collect();
        let fences = fences.iter().map(|mark| ArchivedFence {
            database: mark.database.0,
            index: mark.index,
            time_ms: mark.time_ms,
            token: mark.token,
            is_closed: mark.is_closed,
        });
        (self.index.fences, self.index.wall_offset_ms) = (fences.collect(), target.wall_offset_ms);
    }

    pub(crate) fn has_gap(&self) -> bool {
        self.parts
            .values()
            .flat_map(|part| &part.blocks.events)
            .any(|event| event.change == ArchiveChange::Gap)
    }

    /// Returns the object's name and contents.
    pub(crate) fn finish(self) -> Result<(ArchiveObject, PutPayload), SegmentError> {
        let SegmentDraft { mut index, parts } = self;
        let segment = index.name();
        let mut stored = Vec::new();
        let mut end = 0;
        for (id, DraftPart { name, uid, description, creation, key, mut blocks, batches }) in parts {
            (blocks.uid, blocks.creation) = (uid, creation);
            (blocks.id, blocks.name, blocks.key) = (id.0, name, key.as_ref().map(|key| key.name.clone()));
            let mut store = |purpose: String, mut pieces: Vec<Bytes>| -> Result<Block, SegmentError> {
                if let Some(key) = &key {
                    let mut encryptor = Encryptor::new(&key.key, &purpose)?;
                    for piece in &mut pieces {
                        *piece = encryptor.write(piece)?.into();
                    }
                    pieces.push(encryptor.finish()?.into());
                }
                let mut crc = crc32fast::Hasher::new();
                let offset = end;
                for piece in pieces.into_iter().filter(|piece| !piece.is_empty()) {
                    crc.update(&piece);
                    end += piece.len() as u64;
                    stored.push(piece);
                }
                Ok(Block { offset, bytes: end - offset, crc: crc.finalize() })
            };
            if !batches.is_empty() {
                blocks.changes = Some(store(blocks.purpose(segment, CHANGES), with_lengths(batches))?);
            }
            if let Some(description) = description {
                let json = serde_json::to_vec(&description).expect("all maps have strings as keys");
                blocks.description = Some(store(blocks.purpose(segment, DESCRIPTION), vec![json.into()])?);
            }
            index.databases.push(blocks);
        }
        let json = serde_json::to_vec(&index).expect("an index has no maps");
        let header = [VERSION, json.len() as u32, crc32fast::hash(&json)].map(u32::to_le_bytes);
        let start = Bytes::from([MAGIC, header.as_flattened(), &json[..]].concat());
        Ok((segment, std::iter::once(start).chain(stored).collect()))
    }
}

/// Puts each batch behind its length. Only small batches are copied, because fresh memory for a whole segment is slow.
fn with_lengths(batches: Vec<Bytes>) -> Vec<Bytes> {
    const COPIED_BYTES_MAX: usize = 4 << 10;
    let mut pieces = Vec::new();
    let mut copied = Vec::new();
    for batch in batches {
        copied.extend_from_slice(&(batch.len() as u32).to_le_bytes());
        if batch.len() <= COPIED_BYTES_MAX {
            copied.extend_from_slice(&batch);
        } else {
            pieces.extend([std::mem::take(&mut copied).into(), batch]);
        }
    }
    pieces.push(copied.into());
    pieces
}

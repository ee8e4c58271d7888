//! Names, lists and reads the objects of an archive.

use std::{fmt, ops::RangeInclusive};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use meridian_cipher::DataKey;
use meridian_engine::ChangeBatch;
use meridian_rt::blocking::offload;
use meridian_topology::ShardId;
use object_store::{ObjectStoreExt, PutPayload, path::Path as ObjectPath};

use super::segment::{Block, DatabaseBlocks, DescribedDatabase, SegmentError, SegmentIndex};
use crate::{
    BackupError, BackupStore,
    store::{is_denied, root_cause},
};

/// The folder of a destination that holds the archives of all clusters.
pub const ARCHIVE_FOLDER: &str = "archive";
const GAP_SUFFIX: &str = ".gap";
/// The first request for an index asks for this many bytes, which is usually all of it.
const INDEX_GUESS_BYTES: u64 = 16 << 10;

/// The name of a segment or gap. Names are ordered by shard, timeline and log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveObject {
    /// The shard.
    pub shard: ShardId,
    /// The history of the log that the indexes belong to.
    pub timeline: u64,
    /// The log index of the first entry.
    pub first: u64,
    /// The log index of the last entry.
    pub last: u64,
    /// In Unix milliseconds. No later entry has a record at or before this time. For a gap, it only says that no lost
    /// record is later.
    pub resolved_ms: u64,
    /// How much later its own records and events may be, in milliseconds. It is 0 unless transactions over shards were
    /// prepared or committed.
    pub overlap_ms: u64,
    /// Whether the entries' changes are lost.
    pub is_gap: bool,
}

/// An object that a listing has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedObject {
    /// Its name.
    pub name: ArchiveObject,
    /// Its size.
    pub bytes: u64,
}

impl ArchiveObject {
    /// Parses the [`Display`](fmt::Display) form. `None` for any other name.
    pub fn parse(path: &str) -> Option<ArchiveObject> {
        let mut numbers = path.trim_end_matches(GAP_SUFFIX).split(['/', '-']).map(str::parse::<u64>);
        let mut next = || numbers.next()?.ok();
        let name = ArchiveObject {
            shard: ShardId(next()?.try_into().ok()?),
            timeline: next()?,
            first: next()?,
            last: next()?,
            resolved_ms: next()?,
            overlap_ms: next().unwrap_or(0),
            is_gap: path.ends_with(GAP_SUFFIX),
        };
        (name.is_valid() && name.to_string() == path).then_some(name)
    }

    /// None of its records or events is later than this, in Unix milliseconds.
    pub fn latest_ms(&self) -> u64 {
        self.end_ms().saturating_add(1)
    }

    /// Its place in the shard's time, in Unix milliseconds. Unlike `resolved_ms`, it advances while a transaction is stalled.
    pub(crate) fn end_ms(&self) -> u64 {
        self.resolved_ms.saturating_add(self.overlap_ms)
    }

    /// Whether a log can have its entries, and one after them.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=self.last).contains(&self.first) && self.last < u64::MAX
    }

    /// The path below the destination. `cluster` is the cluster's id, as in a manifest.
    pub fn path(&self, cluster: &str) -> String {
        format!("{ARCHIVE_FOLDER}/{cluster}/{self}")
    }
}

/// The path below the cluster's folder. Indexes are padded, so that a bucket lists a timeline in order.
impl fmt::Display for ArchiveObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArchiveObject { shard, timeline, first, last, resolved_ms, overlap_ms, is_gap } = *self;
        let overlap = if overlap_ms > 0 { format!("-{overlap_ms}") } else { String::new() };
        let suffix = if is_gap { GAP_SUFFIX } else { "" };
        write!(f, "{}/{timeline}/{first:020}-{last:020}-{resolved_ms}{overlap}{suffix}", shard.0)
    }
}

impl BackupStore {
    fn archive_path(&self, path: &str) -> ObjectPath {
        self.path(&path.split('/').collect::<Vec<_>>())
    }

    /// All segments and gaps of a cluster, in the order of their names.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    #[meridian_rt::boxed]
    pub async fn list_archive(&self, cluster: &str) -> Result<Vec<ListedObject>, BackupError> {
        self.list_archive_in(cluster, &format!("{ARCHIVE_FOLDER}/{cluster}"), 0..=u64::MAX).await
    }

    /// The segments and gaps of one timeline that begin at `first` or later, in order.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    #[meridian_rt::boxed]
    pub async fn list_timeline(
        &self,
        cluster: &str,
        shard: ShardId,
        timeline: u64,
        first: u64,
    ) -> Result<Vec<ListedObject>, BackupError> {
        self.list_entries(cluster, (shard, timeline), first..=u64::MAX).await
    }

    /// The segments and gaps of one timeline whose first entries are in `firsts`, in order. A bucket lists no others.
    pub(crate) async fn list_entries(
        &self,
        cluster: &str,
        (shard, timeline): (ShardId, u64),
        firsts: RangeInclusive<u64>,
    ) -> Result<Vec<ListedObject>, BackupError> {
        let folder = format!("{ARCHIVE_FOLDER}/{cluster}/{}/{timeline}", shard.0);
        self.list_archive_in(cluster, &folder, firsts).await
    }

    /// The shards and timelines that have a folder in a cluster's archive.
    pub(crate) async fn list_timelines(&self, cluster: &str) -> Result<Vec<(ShardId, u64)>, BackupError> {
        let mut timelines = Vec::new();
        for folder in self.list_folder(&[ARCHIVE_FOLDER, cluster]).await?.common_prefixes {
            let Some(shard) = folder.filename().and_then(|name| name.parse().ok()).map(ShardId) else {
                continue;
            };
            let folders = self.list_folder(&[ARCHIVE_FOLDER, cluster, &shard.0.to_string()]).await?;
            let numbers = folders.common_prefixes.iter().filter_map(|folder| folder.filename()?.parse().ok());
            timelines.extend(numbers.map(|timeline: u64| (shard, timeline)));
        }
        Ok(timelines)
    }

    async fn list_archive_in(
        &self,
        cluster: &str,
        folder: &str,
        firsts: RangeInclusive<u64>,
    ) -> Result<Vec<ListedObject>, BackupError> {
        let root = format!("{}/", self.path(&[ARCHIVE_FOLDER, cluster]));
        let path = self.archive_path(folder);
        let objects = match *firsts.start() {
            0 => self.objects.list(Some(&path)),
            first => self
                .objects
                .list_with_offset(Some(&path), &self.archive_path(&format!("{folder}/{first:020}"))),
        };
        let named = objects.try_filter_map(|object| {
            let name = object.location.as_ref().strip_prefix(&root).and_then(ArchiveObject::parse);
            std::future::ready(Ok(name.map(|name| ListedObject { name, bytes: object.size })))
        });
        // Only a bucket lists in order. It is asked for no page after the last object that is wanted.
        let last = if self.is_folder() { u64::MAX } else { *firsts.end() };
        let named = named.try_take_while(move |object| std::future::ready(Ok(object.name.first <= last)));
        let listed: Result<Vec<ListedObject>, _> = named.boxed().try_collect().await;
        let mut listed = listed.map_err(|error| self.failed(folder, &error))?;
        listed.retain(|object| firsts.contains(&object.name.first));
        listed.sort_unstable();
        Ok(listed)
    }

    /// Reads the index of a segment, usually with one request.
    ///
    /// # Errors
    /// [`BackupError::Store`] if it cannot be read, and [`BackupError::Segment`] if the object is damaged, cut short,
    /// or not the segment that its name promises.
    #[meridian_rt::boxed]
    pub async fn segment_index(
        &self,
        cluster: &str,
        object: &ListedObject,
    ) -> Result<SegmentIndex, BackupError> {
        let path = object.name.path(cluster);
        let damaged = |cause| BackupError::Segment { path: path.clone(), cause };
        let mut start = self.read_range(&path, 0, object.bytes.min(INDEX_GUESS_BYTES)).await?;
        let needed = SegmentIndex::bytes_needed(&start).map_err(damaged)?;
        if needed > start.len() as u64 && needed <= object.bytes {
            start = self.read_range(&path, 0, needed).await?;
        }
        let index = SegmentIndex::decode(&start, object.bytes).map_err(damaged)?;
        if index.name() != object.name || index.cluster != cluster {
            return Err(damaged(SegmentError::Misplaced));
        }
        Ok(index)
    }

    /// The data key of a database's blocks; `None` if they are not encrypted. Blocks with the same
    /// [`DatabaseBlocks::key`] share it.
    ///
    /// # Errors
    /// If the key or its master key is missing.
    #[meridian_rt::boxed]
    pub async fn block_key(&self, blocks: &DatabaseBlocks) -> Result<Option<DataKey>, BackupError> {
        match &blocks.key {
            Some(name) => self.named_key(name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Reads a database's batches from a segment, in log order. `key` comes from [`BackupStore::block_key`].
    ///
    /// # Errors
    /// As [`BackupStore::segment_index`].
    #[meridian_rt::boxed]
    pub async fn segment_changes(
        &self,
        index: &SegmentIndex,
        blocks: &DatabaseBlocks,
        key: Option<&DataKey>,
    ) -> Result<Vec<ChangeBatch>, BackupError> {
        let Some(block) = blocks.changes else { return Ok(Vec::new()) };
        let (path, stored) = self.read_block(index, block).await?;
        let name = index.name();
        let blocks = blocks.clone();
        let key = key.cloned();
        let batches = offload(move || blocks.decode_changes(name, stored, key.as_ref())).await;
        batches.map_err(|cause| BackupError::Segment { path, cause })
    }

    /// Reads a database's description from a segment, if it has one.
    ///
    /// # Errors
    /// As [`BackupStore::segment_index`].
    #[meridian_rt::boxed]
    pub async fn segment_description(
        &self,
        index: &SegmentIndex,
        blocks: &DatabaseBlocks,
        key: Option<&DataKey>,
    ) -> Result<Option<DescribedDatabase>, BackupError> {
        let Some(block) = blocks.description else { return Ok(None) };
        let (path, stored) = self.read_block(index, block).await?;
        let described = blocks.decode_description(index.name(), stored, key);
        described.map(Some).map_err(|cause| BackupError::Segment { path, cause })
    }

    /// Reads the description of the database with this id from a segment, if it has one.
    pub(crate) async fn description_in(
        &self,
        cluster: &str,
        segment: &ListedObject,
        id: u32,
    ) -> Result<Option<DescribedDatabase>, BackupError> {
        let index = self.segment_index(cluster, segment).await?;
        let Some(blocks) = index.database(id) else { return Ok(None) };
        self.segment_description(&index, blocks, self.block_key(blocks).await?.as_ref()).await
    }

    async fn read_block(&self, index: &SegmentIndex, block: Block) -> Result<(String, Bytes), BackupError> {
        let path = index.name().path(&index.cluster);
        let range = index.range_of(block);
        self.read_range(&path, range.start, range.end).await.map(|stored| (path, stored))
    }

    async fn read_range(&self, path: &str, start: u64, end: u64) -> Result<Bytes, BackupError> {
        if start == end {
            return Ok(Bytes::new());
        }
        let read = self.objects.get_range(&self.archive_path(path), start..end).await;
        // Unlike an outage, a refusal does not pass, and must not keep pruning from all other objects.
        read.map_err(|error| {
            if is_denied(&error) {
                BackupError::Segment {
                    path: path.to_owned(),
                    cause: SegmentError::Denied(root_cause(&error)),
                }
            } else {
                self.failed(path, &error)
            }
        })
    }

    /// Writes a segment or a gap.
    pub(crate) async fn put_archive(
        &self,
        cluster: &str,
        name: ArchiveObject,
        contents: impl Into<PutPayload>,
    ) -> Result<(), BackupError> {
        self.put(&name.path(cluster).split('/').collect::<Vec<_>>(), contents).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_text_and_sort_by_log_index() {
        let name = |first, is_gap| ArchiveObject {
            shard: ShardId(3),
            timeline: 7,
            first,
            last: 100,
            resolved_ms: 5,
            overlap_ms: 0,
            is_gap,
        };
        let overlapping = ArchiveObject { overlap_ms: 30, ..name(9, false) };
        assert_eq!(ArchiveObject::parse(&overlapping.to_string()).map(|name| name.latest_ms()), Some(36));
        assert_eq!(name(9, true).to_string(), "3/7/00000000000000000009-00000000000000000100-5.gap");
        assert!(name(9, false).to_string() < name(10, false).to_string());
        for name in [name(9, true), name(100, false)] {
            assert_eq!(ArchiveObject::parse(&name.to_string()), Some(name));
            assert_eq!(ArchiveObject::parse(&format!("{name}#1")), None);
        }
        for other in [name(0, false).to_string(), name(101, false).to_string(), "3/7/9-100-5".to_owned()] {
            assert_eq!(ArchiveObject::parse(&other), None, "{other}");
        }
    }
}

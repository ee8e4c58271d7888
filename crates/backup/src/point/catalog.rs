//! Lists one cluster's archive, and caches the parts of its segments' indexes that chains and events need.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use futures_util::future::try_join_all;
use meridian_topology::{Creation, ShardId};
use parking_lot::Mutex;

use crate::{
    ARCHIVE_FOLDER, ArchiveEvent, ArchiveObject, ArchivedFence, BackupError, BackupStore, ListedObject,
    SegmentIndex, archive::branch_at,
};

/// How many indexes are read at the same time.
pub(super) const INDEXES_IN_FLIGHT: usize = 32;
/// The empty object `pruned.TIME` in a cluster's folder says that chains which begin before this Unix time in
/// milliseconds may have lost segments, or are about to.
pub(crate) const PRUNED_PREFIX: &str = "pruned.";

/// A segment's index without the positions of its blocks. A week of them must fit into memory.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub(super) clock_ahead_ms: u64,
    pub(super) wall_offset_ms: i64,
    held_back: BTreeSet<u32>,
    lag_ms: u64,
    branches: Vec<[u64; 2]>,
    pub(super) fences: Vec<ArchivedFence>,
    pub(super) unrecorded: BTreeSet<u32>,
    pub(super) newest_database: Option<u32>,
    /// The databases that have batches.
    pub(super) changed: BTreeSet<u32>,
    pub(super) creations: BTreeMap<u32, Creation>,
    /// The names and uids of the databases that have a description.
    pub(super) described: BTreeMap<u32, (Option<String>, u64)>,
    /// The time of each database's first record. Only if the segment continues an entry without a branch.
    pub(super) earliest_ms: BTreeMap<u32, u64>,
    pub(super) events: BTreeMap<u32, Vec<ArchiveEvent>>,
    /// The names of the databases in `events`, as far as the index has them.
    pub(super) names: BTreeMap<u32, String>,
    /// The numbers of flushes and swaps that `events` lacks.
    pub(super) omitted: BTreeMap<u32, u64>,
}

impl From<SegmentIndex> for Summary {
    fn from(index: SegmentIndex) -> Summary {
        let mut summary = Summary {
            held_back: index.held_back,
            lag_ms: index.lag_ms,
            clock_ahead_ms: index.clock_ahead_ms,
            wall_offset_ms: index.wall_offset_ms,
            branches: index.branches,
            fences: index.fences,
            unrecorded: index.unrecorded,
            newest_database: index.newest_database,
            ..Summary::default()
        };
        let is_unproven = summary.branch_at(index.first.saturating_sub(1)) == 0;
        for blocks in index.databases {
            let id = blocks.id;
            summary.changed.extend(blocks.changes.map(|_| id));
            summary.creations.extend(blocks.creation.map(|creation| (id, creation)));
            summary.described.extend(blocks.description.map(|_| (id, (blocks.name.clone(), blocks.uid))));
            summary.earliest_ms.extend(if is_unproven {
                blocks.times_ms.map(|[earliest, _]| (id, earliest))
            } else {
                None
            });
            summary.omitted.extend((blocks.events_omitted > 0).then_some((id, blocks.events_omitted)));
            if !blocks.events.is_empty() {
                summary.names.extend(blocks.name.map(|name| (id, name)));
                summary.events.insert(id, blocks.events);
            }
        }
        summary
    }
}

impl Summary {
    /// The resolved time of one database in the segment of this name, in Unix milliseconds.
    pub(super) fn resolved_ms(&self, name: ArchiveObject, database: u32) -> u64 {
        let lag_ms = if self.held_back.contains(&database) { 0 } else { self.lag_ms.min(name.overlap_ms) };
        name.resolved_ms.saturating_add(lag_ms)
    }

    /// The id of the branch that has one of the segment's entries, or the entry before them; 0 if unknown.
    pub(super) fn branch_at(&self, index: u64) -> u64 {
        branch_at(&self.branches, index)
    }

    pub(super) fn events_of(&self, database: u32) -> &[ArchiveEvent] {
        self.events.get(&database).map_or(&[], Vec::as_slice)
    }
}

/// A segment's summary, or the reason why the segment is unusable.
pub(super) type Examined = Result<Arc<Summary>, String>;

/// The objects of one cluster's archive, as of one listing.
#[derive(Debug)]
pub(crate) struct Catalog {
    pub(crate) cluster: String,
    /// Ordered by name.
    pub(crate) objects: Vec<ListedObject>,
    /// The time in the last [`PRUNED_PREFIX`] object; 0 without one.
    pub(crate) pruned_ms: u64,
    /// By name and size, so that a segment that was truncated is read again.
    examined: Mutex<BTreeMap<ListedObject, Examined>>,
}

/// The times of a cluster's [`PRUNED_PREFIX`] objects.
pub(crate) async fn pruned_times(store: &BackupStore, cluster: &str) -> Result<BTreeSet<u64>, BackupError> {
    let names = store.objects_in(&[ARCHIVE_FOLDER, cluster]).await?;
    Ok(names.iter().filter_map(|name| name.strip_prefix(PRUNED_PREFIX)?.parse().ok()).collect())
}

impl Catalog {
    /// The objects of an earlier listing, ordered by name. It must be refreshed before use.
    pub(crate) fn new(cluster: &str, objects: Vec<ListedObject>) -> Catalog {
        Catalog { cluster: cluster.to_owned(), objects, pruned_ms: 0, examined: Mutex::default() }
    }

    pub(crate) async fn list(store: &BackupStore, cluster: &str) -> Result<Catalog, BackupError> {
        let mut catalog = Catalog::new(cluster, Vec::new());
        catalog.refresh(store).await.map(|()| catalog)
    }

    /// Lists the archive again.
    pub(crate) async fn refresh(&mut self, store: &BackupStore) -> Result<(), BackupError> {
        self.objects = store.list_archive(&self.cluster).await?;
        self.refresh_pruned(store).await
    }

    /// Lists the objects that are resolved at this Unix time in milliseconds or later, and all after the last known one of
    /// each timeline.
    pub(crate) async fn refresh_since(
        &mut self,
        store: &BackupStore,
        since_ms: u64,
    ) -> Result<(), BackupError> {
        let timelines = store.list_timelines(&self.cluster).await?;
        self.objects.retain(|object| timelines.contains(&(object.name.shard, object.name.timeline)));
        self.refresh_timelines(store, timelines, [since_ms, u64::MAX]).await
    }

    /// Lists the objects of the known timelines that are resolved within these Unix times in milliseconds, and their two
    /// neighbors.
    pub(crate) async fn refresh_span(
        &mut self,
        store: &BackupStore,
        span_ms: [u64; 2],
    ) -> Result<(), BackupError> {
        let names =
            self.objects.iter().map(|object| object.name).filter(|name| name.latest_ms() > span_ms[0]);
        let mut timelines: Vec<(ShardId, u64)> = names.map(|name| (name.shard, name.timeline)).collect();
        timelines.dedup();
        self.refresh_timelines(store, timelines, span_ms).await
    }

    async fn refresh_timelines(
        &mut self,
        store: &BackupStore,
        timelines: Vec<(ShardId, u64)>,
        [first_ms, last_ms]: [u64; 2],
    ) -> Result<(), BackupError> {
        for (shard, timeline) in timelines {
            let known = self.timeline(shard, timeline);
            let before = known.iter().take_while(|object| object.name.latest_ms() <= first_ms).last();
            let after = known.iter().rev().take_while(|object| object.name.resolved_ms > last_ms).last();
            let firsts = before.map_or(0, |object| object.name.first)
                ..=after.map_or(u64::MAX, |object| object.name.first);
            let place = |object: &ListedObject| (object.name.shard, object.name.timeline, object.name.first);
            let start =
                self.objects.partition_point(|object| place(object) < (shard, timeline, *firsts.start()));
            let end =
                self.objects.partition_point(|object| place(object) <= (shard, timeline, *firsts.end()));
            let listed = store.list_entries(&self.cluster, (shard, timeline), firsts).await?;
            self.objects.splice(start..end.max(start), listed);
        }
        self.refresh_pruned(store).await
    }

    /// Call it after a listing, so that it explains every object that pruning has taken from that.
    async fn refresh_pruned(&mut self, store: &BackupStore) -> Result<(), BackupError> {
        self.pruned_ms = pruned_times(store, &self.cluster).await?.pop_last().unwrap_or(0);
        Ok(())
    }

    /// The objects of all timelines of a shard.
    pub(super) fn shard(&self, shard: ShardId) -> &[ListedObject] {
        let start = self.objects.partition_point(|object| object.name.shard < shard);
        &self.objects[start..self.objects.partition_point(|object| object.name.shard <= shard)]
    }

    /// The objects of one timeline, ordered by their first entries.
    pub(super) fn timeline(&self, shard: ShardId, timeline: u64) -> &[ListedObject] {
        let of = |object: &ListedObject| (object.name.shard, object.name.timeline);
        let start = self.objects.partition_point(|object| of(object) < (shard, timeline));
        &self.objects[start..self.objects.partition_point(|object| of(object) <= (shard, timeline))]
    }

    /// Whether the shard has gone on in another timeline, after this one was resolved up to `resolved_ms`. The numbers of
    /// timelines do not say so: a lost history may have had higher ones.
    pub(super) fn is_superseded(&self, shard: ShardId, timeline: u64, resolved_ms: u64) -> bool {
        let names = self.shard(shard).iter().map(|object| object.name);
        let held_back = names.clone().filter(|name| name.timeline == timeline && name.overlap_ms > 0);
        let end_ms = held_back.map(|name| name.end_ms()).fold(resolved_ms, u64::max);
        names
            .filter(|name| name.timeline != timeline)
            .any(|name| (name.end_ms(), name.timeline) > (end_ms, timeline))
    }

    /// If the shard has left a timeline for another: the last [time](ArchiveObject::end_ms) of the one, and the first of
    /// the other.
    pub(super) fn succession(&self, shard: ShardId, timeline: u64) -> Option<[u64; 2]> {
        let end_ms = self.timeline(shard, timeline).iter().map(|object| object.name.end_ms()).max()?;
        let names = self.shard(shard).iter().map(|object| object.name);
        Some([end_ms, names.map(|name| name.end_ms()).filter(|next_ms| *next_ms > end_ms).min()?])
    }

    /// Whether the shard had segments in another timeline within these times.
    pub(super) fn has_left(&self, shard: ShardId, timeline: u64, times_ms: RangeInclusive<u64>) -> bool {
        self.objects.iter().any(|ListedObject { name, .. }| {
            name.shard == shard && name.timeline != timeline && times_ms.contains(&name.end_ms())
        })
    }

    /// The segments of all shards that may have records from `time_ms` on, the earliest first.
    pub(super) fn segments_since(&self, time_ms: u64) -> Vec<ListedObject> {
        let is_recent = |object: &&ListedObject| !object.name.is_gap && object.name.latest_ms() >= time_ms;
        let mut segments: Vec<ListedObject> = self.objects.iter().filter(is_recent).copied().collect();
        segments.sort_by_key(|object| object.name.resolved_ms);
        segments
    }

    /// Examines a segment. If that takes a request, the first of the `following` objects are examined along with it.
    ///
    /// # Errors
    /// If the store fails, which says nothing about the segment.
    pub(super) async fn examine(
        &self,
        store: &BackupStore,
        segment: &ListedObject,
        following: &[ListedObject],
    ) -> Result<Examined, BackupError> {
        if let Some(examined) = self.examined.lock().get(segment) {
            return Ok(examined.clone());
        }
        let is_wanted = |object: &&ListedObject| {
            *object != segment && !object.name.is_gap && !self.examined.lock().contains_key(*object)
        };
        let ahead = following.iter().take(INDEXES_IN_FLIGHT).filter(is_wanted);
        let reads = std::iter::once(segment).chain(ahead).map(|object| async move {
            match store.segment_index(&self.cluster, object).await {
                Ok(index) => Ok(Some((*object, Ok(Arc::new(Summary::from(index)))))),
                Err(error @ BackupError::Segment { .. }) => Ok(Some((*object, Err(error.to_string())))),
                Err(error) if object == segment => Err(error),
                // It is requested again if it is needed.
                Err(_) => Ok(None),
            }
        });
        let read = try_join_all(reads.collect::<Vec<_>>()).await?;
        let mut examined = self.examined.lock();
        examined.extend(read.into_iter().flatten());
        Ok(examined[segment].clone())
    }
}

//! Turns the creation of a database into a base: an empty copy at a position in each of its first shards.
//!
//! The time of the creation only says where to begin the search. A segment proves the position by its
//! [`newest_database`](crate::SegmentIndex::newest_database).

use meridian_topology::{ClusterMap, Creation, DatabaseId, ShardId, SlotMap};

use super::{base::Base, catalog::Catalog};
use crate::{
    BackupError, BackupStore, ListedObject, Manifest, SavedDatabase, SavedShard, StoredBackup,
    manifest::timestamp, name::creation_name,
};

/// The timeline of a shard that has uploaded nothing yet. A chain waits for its first segment.
const PENDING_TIMELINE: u64 = u64::MAX;
/// The slot version of a new database.
const FIRST_SLOT_VERSION: u64 = 1;

impl Base {
    /// Whether this is a creation on a shard that had uploaded nothing.
    pub(super) fn awaits_first_segment(&self) -> bool {
        self.saved().shards.iter().any(|shard| shard.timeline == PENDING_TIMELINE)
    }
}

/// A database that was created while its cluster had an archive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Created<'c> {
    pub(crate) id: u32,
    pub(crate) uid: u64,
    pub(crate) name: &'c str,
    pub(crate) creation: &'c Creation,
}

impl<'c> Created<'c> {
    /// `None` unless the database has no backup yet, and has been archived since its creation.
    pub(crate) fn in_map(map: &'c ClusterMap, id: DatabaseId) -> Option<Created<'c>> {
        let record = map.backups.databases.get(&id).filter(|record| record.is_archived)?;
        let creation = record.creation.as_ref().filter(|creation| creation.is_archived)?;
        let database = map.databases.get(&id)?;
        Some(Created { id: id.0, uid: database.uid, name: &database.name, creation })
    }

    /// The base, without settings and users. `None` if the archive lacks the start of the database's history on a shard.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn base(
        self,
        store: &BackupStore,
        catalog: &Catalog,
    ) -> Result<Option<Base>, BackupError> {
        let Created { id, uid, name, creation } = self;
        if creation.shards.is_empty() {
            return Ok(None);
        }
        let slots = SlotMap::spread(&creation.shards);
        let mut shards = Vec::new();
        for &shard in &creation.shards {
            let Some([timeline, index, branch]) = self.position(store, catalog, shard).await? else {
                return Ok(None);
            };
            shards.push(SavedShard {
                shard: shard.0,
                index,
                time_ms: creation.time_ms,
                timeline,
                branch,
                slot_version: FIRST_SLOT_VERSION,
                slots: slots
                    .runs_of(shard)
                    .iter()
                    .map(|run| [run.first.number(), run.last.number()])
                    .collect(),
                ..SavedShard::default()
            });
        }
        let taken = timestamp(creation.time_ms);
        let saved = SavedDatabase {
            name: name.to_owned(),
            taken: taken.clone(),
            id: Some(id),
            uid,
            shards,
            creation: Some(creation.clone()),
            ..SavedDatabase::default()
        };
        let manifest =
            Manifest { begun: taken, databases: vec![saved], ..Manifest::begin(catalog.cluster.clone()) };
        Ok(Some(Base { backup: StoredBackup { name: creation_name(creation.time_ms, id), manifest }, id }))
    }

    /// The timeline, the log index and the branch of an entry that precedes the database's first command on a shard. All are 0
    /// if the database was not archived.
    async fn position(
        self,
        store: &BackupStore,
        catalog: &Catalog,
        shard: ShardId,
    ) -> Result<Option<[u64; 3]>, BackupError> {
        if !self.creation.is_archived {
            return Ok(Some([0; 3]));
        }
        let mut segments: Vec<ListedObject> =
            catalog.shard(shard).iter().filter(|object| !object.name.is_gap).copied().collect();
        if segments.is_empty() {
            return Ok(Some([PENDING_TIMELINE, 0, 0]));
        }
        segments.sort_by_key(|segment| segment.name.end_ms());
        segments.truncate(segments.partition_point(|one| one.name.latest_ms() < self.creation.time_ms) + 1);
        segments.reverse();
        for (at, segment) in segments.iter().enumerate() {
            // The first one usually is the proof.
            let following = if at == 0 { &[] } else { &segments[at..] };
            if let Ok(summary) = catalog.examine(store, segment, following).await?
                && summary.newest_database.is_some_and(|newest| newest < self.id)
            {
                let index = segment.name.first - 1;
                return Ok(Some([segment.name.timeline, index, summary.branch_at(index)]));
            }
        }
        Ok(None)
    }
}

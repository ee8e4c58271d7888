//! Rebuilds a database as of a point in time, from a backup and the [archive](crate::archive), without a cluster.
//!
//! [`base`] finds the backups to start from, [`creation`] stands in for one, and [`chain`] finds the segments that continue it.
//! [`replay`] applies them.
//! Restores, the [test of the archive](compare) and pruning all use the same chains, so they agree on what is restorable.

pub(crate) mod base;
pub(crate) mod catalog;
pub(crate) mod chain;
pub(crate) mod compare;
pub(crate) mod creation;
mod dispute;
mod events;
mod finder;
pub(crate) mod replay;
pub(crate) mod roster;
mod search;
mod settled;
pub(crate) mod users;

use std::sync::Arc;

use meridian_engine::{RdbItem, Replay};
use meridian_topology::{ClusterMap, DatabaseId, all_slots};
use sha2::{Digest, Sha256};

use crate::{
    BackupError, BackupStore, ByteThrottle, DescribedDatabase, ListedObject, SavedDatabase, StoredBackup,
    read::{BATCH_BYTES, BATCH_ITEMS},
};
use catalog::{Catalog, pruned_times};
use chain::Chain;
pub use events::{DatabaseEvent, EventId, EventKind, list_events};
pub use finder::PointFinder;
use replay::ReplayTerms;
pub use settled::Wanted;

/// About the memory that a byte of a backup's file takes.
const MEMORY_PER_FILE_BYTE: u64 = 2;

/// The memory for the keys of a replay on a node, which needs most for its replicas.
pub(crate) fn node_memory_bytes() -> u64 {
    (256 << 20).min(meridian_rt::machine::memory_bytes() / 16)
}

/// The point to which a database is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointInTime {
    /// After all changes up to this Unix time in milliseconds.
    At(u64),
    /// The newest data: the newest good copy, and the archive after it to its end. It is refused if a gap or a damaged
    /// segment comes before that end, or a restore was filling the database then.
    Latest,
    /// Just before a flush, swap or drop.
    Before(EventId),
}

/// A base and an unbroken chain of segments, which lead to a point in time.
#[derive(Debug)]
pub struct RestorePoint {
    catalog: Arc<Catalog>,
    chain: Chain,
    memory_bytes_max: u64,
    /// The result of an earlier replay.
    whole: Option<Replay>,
}

/// The keys and function libraries of a database at a Unix time in milliseconds, each value whole. It uses no thread if
/// the base and its segments have at most 4 MB.
///
/// # Errors
/// As [`RestorePoint::find`], and if the base or a segment is damaged.
#[meridian_rt::boxed(?Send)]
pub async fn keys_at(store: &BackupStore, database: &str, time_ms: u64) -> Result<Vec<RdbItem>, BackupError> {
    Box::pin(RestorePoint::find(store, database, PointInTime::At(time_ms), None)).await?.items(store).await
}

impl RestorePoint {
    /// Finds the database that had this name at the point, and checks the indexes of all segments up to there. The base is
    /// the backup named `backup`, or else the latest one before the point. Naming a backup also chooses among several
    /// clusters or databases of the name.
    ///
    /// # Errors
    /// [`BackupError::Unrestorable`] with the nearest times that work; [`BackupError::Invalid`] if there is no such event
    /// or base, or several clusters or databases qualify, with a backup of each; or the error of the store.
    #[meridian_rt::boxed(?Send)]
    pub async fn find(
        store: &BackupStore,
        database: &str,
        point: PointInTime,
        backup: Option<&str>,
    ) -> Result<RestorePoint, BackupError> {
        PointFinder::new(store, store.list().await?).find(database, point, backup).await
    }

    /// The backup that the replay starts from. Its manifest has only this database.
    pub fn base(&self) -> &StoredBackup {
        &self.chain.base.backup
    }

    /// The time of the point, in Unix milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.chain.cut.time_ms
    }

    /// Whether `map` shows that the database was dropped, and its last changes are still to be uploaded.
    fn awaits_drop(&self, map: &ClusterMap) -> bool {
        self.catalog.cluster == map.cluster.to_string()
            && map.databases.get(&DatabaseId(self.chain.base.id)).is_some_and(|database| database.dropped)
            && map.backups.archive_generation != 0
            && self.chain.base.saved().is_archived()
    }

    /// The time that leads to this point again from the same base; `None` if a backup alone has its data.
    pub fn replayed_until_ms(&self) -> Option<u64> {
        let base = &self.chain.base;
        Some(self.time_ms()).filter(|time_ms| *time_ms > base.start_ms() || base.saved().creation.is_some())
    }

    /// `None` if the base alone has the data of this latest point.
    pub fn beyond_base(self) -> Option<RestorePoint> {
        self.replayed_until_ms().map(|_| self)
    }

    /// Equal for the points of one database that give the same keys in the same order.
    pub(crate) fn identity(&self) -> Vec<u8> {
        // A time in the future does not decide which keys have expired.
        let time_ms = self.time_ms().min(meridian_rt::clock::wall_ms());
        let ends = self.chain.cut.ends.iter().flat_map(|(shard, end)| {
            [
                shard.0.into(),
                end.timeline,
                end.index,
                end.before_event.map_or(u64::MAX, |events| events as u64),
            ]
        });
        // A restore that went by the names of the keys must not be continued in the order of their hashes.
        ends.chain([time_ms]).flat_map(u64::to_le_bytes).chain(*b"by hash").collect()
    }

    /// The seed follows from the point, so a repeated restore has the same order, and no tenant can foresee it.
    fn terms(&self, memory_bytes: u64) -> ReplayTerms {
        let seed = Sha256::new().chain_update(&self.catalog.cluster).chain_update(self.identity()).finalize();
        let (seed, _) = seed.split_first_chunk().expect("a SHA-256 has 32 bytes");
        ReplayTerms { slots: all_slots(), memory_bytes, hash_seed: u128::from_le_bytes(*seed) }
    }

    /// Whether the database was dropped at the point.
    pub fn ends_with_drop(&self) -> bool {
        self.chain.dropped_ms.is_some()
    }

    /// Replays the database within this many bytes of memory and keeps its keys for the restore, if its base is likely to fit.
    /// Otherwise, and after any error, it returns false and the restore replays it.
    #[meridian_rt::boxed(?Send)]
    pub async fn load_within(&mut self, store: &BackupStore, memory_bytes: u64) -> bool {
        self.whole = None;
        if self.chain.base.saved().bytes.saturating_mul(MEMORY_PER_FILE_BYTE) <= memory_bytes {
            self.whole =
                self.chain.replay(store, self.terms(memory_bytes), &mut ByteThrottle::new(0)).await.ok();
        }
        self.whole.is_some()
    }

    /// Limits the bytes of keys that are in memory at once.
    pub fn limit_memory(&mut self, bytes: u64) {
        self.memory_bytes_max = bytes;
    }

    /// Checks that pruning has not announced the deletion of the chain. Once the base is
    /// [protected](crate::while_protected) and this has passed, the chain stays.
    ///
    /// # Errors
    /// If it has, or the store fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn check_not_pruned(&self, store: &BackupStore) -> Result<(), BackupError> {
        match pruned_times(store, &self.catalog.cluster).await?.last() {
            Some(pruned_ms)
                if self.chain.base.saved().is_archived() && *pruned_ms > self.chain.base.earliest_ms() =>
            {
                Err(store
                    .error_at(&self.base().name, "its part of the archive has just been pruned".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Collects all items in memory, each value whole.
    ///
    /// # Errors
    /// If the base or a segment is damaged, or the store fails.
    #[meridian_rt::boxed(?Send)]
    pub async fn items(&mut self, store: &BackupStore) -> Result<Vec<RdbItem>, BackupError> {
        let mut all = Vec::new();
        let mut throttle = ByteThrottle::new(0);
        let collect = async |items| {
            all.extend(items);
            Ok(())
        };
        Box::pin(self.read(store, false, &mut throttle, collect)).await.map(|()| all)
    }

    /// The database's entry in the base, with its settings as of the point.
    pub(crate) async fn described(&self, store: &BackupStore) -> Result<SavedDatabase, BackupError> {
        let mut saved = self.chain.base.saved().clone();
        // A creation has no settings of its own, so those of the database's first segment hold.
        let is_creation = crate::name::creation_time_ms(&self.chain.base.backup.name).is_some();
        let segment = self.chain.description.or(if is_creation { self.chain.next_description } else { None });
        if let Some(described) = self.description(store, segment).await? {
            saved.settings = described.settings;
        }
        Ok(saved)
    }

    async fn description(
        &self,
        store: &BackupStore,
        segment: Option<ListedObject>,
    ) -> Result<Option<DescribedDatabase>, BackupError> {
        let Some(segment) = segment else { return Ok(None) };
        store.description_in(&self.catalog.cluster, &segment, self.chain.base.id).await
    }

    /// Streams the items to `consume`. An empty batch follows the last.
    pub(crate) async fn read(
        &mut self,
        store: &BackupStore,
        in_pieces: bool,
        throttle: &mut ByteThrottle,
        mut consume: impl AsyncFnMut(Vec<RdbItem>) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let replay = match self.whole.take() {
            Some(replay) => replay,
            None => self.chain.replay(store, self.terms(self.memory_bytes_max), throttle).await?,
        };
        let emitted = self.emit(&replay, in_pieces, &mut consume).await;
        self.whole = Some(replay);
        emitted
    }

    async fn emit(
        &self,
        replay: &Replay,
        in_pieces: bool,
        consume: &mut impl AsyncFnMut(Vec<RdbItem>) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for item in replay::items(replay, self.time_ms()) {
            let item = item?;
            if let RdbItem::Key { payload, .. } = &item {
                bytes += payload.len();
            }
            if in_pieces {
                let damaged = |error| {
                    self.chain.base.saved().damaged(&self.base().name, format!("after its replay: {error}"))
                };
                item.split_into(&mut batch).map_err(damaged)?;
            } else {
                batch.push(item);
            }
            if batch.len() >= BATCH_ITEMS || bytes >= BATCH_BYTES {
                bytes = 0;
                consume(std::mem::take(&mut batch)).await?;
            }
        }
        if !batch.is_empty() {
            consume(batch).await?;
        }
        consume(Vec::new()).await
    }
}

#[cfg(test)]
mod tests;

//! Measures the memory that the keys of a restore will take, while it reads and so verifies all of them.

use std::{collections::BTreeMap, time::Duration};

use meridian_engine::RdbItem;
use meridian_topology::{SIZED_SLOTS, SLOT_COUNT, ShardId, Slot, SlotMap, slot_of};
use meridian_transfer::DatabaseHandle;

use super::KeySource;
use crate::{BackupError, BackupEvent, restore_test::MemorySample};

/// About the memory that a key takes besides its name and its value.
const KEY_OVERHEAD_BYTES: u64 = 48;
/// The keys go into a scratch engine up to this weight, and from there on one part in [`SAMPLE_DIVISOR`] of them.
const SAMPLE_BYTES_MIN: u64 = 8 << 20;
const SAMPLE_DIVISOR: u64 = 8;
/// Sizes are kept for groups of this many slots. Hash tags may put most keys into one.
const GROUP_SLOTS: usize = SIZED_SLOTS as usize;
const GROUPS: usize = SLOT_COUNT as usize / GROUP_SLOTS;
/// How long the sizes of existing keys are asked for while a shard is unavailable.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) type ShardBytes = BTreeMap<ShardId, u64>;

/// The memory by which a database grows in each group of slots.
#[derive(Clone, Debug)]
pub(super) struct Footprint(Vec<u64>);

/// The keys that a database has already.
pub(super) struct Existing<'e> {
    pub(super) database: DatabaseHandle<'e>,
    /// Whether restored keys take their place. Otherwise they stay, and those of the restore are skipped.
    pub(super) is_replaced: bool,
}

/// The size of a key or of a piece before it is decoded; 0 for any other item.
pub(super) fn weight(item: &RdbItem) -> u64 {
    match item {
        RdbItem::Key { key, payload, .. } | RdbItem::Piece { key, payload, .. } => {
            (key.len() + payload.len()) as u64 + KEY_OVERHEAD_BYTES
        }
        _ => 0,
    }
}

impl Footprint {
    /// Spreads this many bytes evenly.
    pub(super) fn even(bytes: u64) -> Footprint {
        Footprint(vec![bytes / GROUPS as u64; GROUPS])
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().sum()
    }

    pub(super) fn on(&self, slots: &SlotMap) -> ShardBytes {
        let mut parts: ShardBytes = slots.shards().into_iter().map(|shard| (shard, 0)).collect();
        for (first, bytes) in Slot::all().step_by(GROUP_SLOTS).zip(&self.0) {
            slots.shard_of(first).into_iter().for_each(|shard| *parts.entry(shard).or_default() += bytes);
        }
        parts
    }

    /// Reads the whole source. With `existing`, it looks every key up in the cluster, and counts only the growth.
    ///
    /// # Errors
    /// If the source is damaged or cannot be read, or a shard is unavailable.
    pub(super) async fn measure(
        mut source: KeySource<'_>,
        existing: Option<Existing<'_>>,
    ) -> Result<Footprint, BackupError> {
        let KeySource { store, backup, saved, .. } = source;
        let is_replay = source.point.is_some();
        let mut sample = MemorySample::default();
        let [mut weights, mut freed] = [(); 2].map(|()| vec![0_u64; GROUPS]);
        let mut keys = 0;
        let mut total = 0;
        let mut sampled = 0;
        let mut db_index = 0;
        // The pieces of a large key lie beside an existing key of its name until the last one.
        let mut staged = 0;
        let mut largest_staged = (0, 0);
        let read = source.read(true, async |items| {
            for run in items.chunk_by(|_, next| !matches!(next, RdbItem::Database(_))) {
                if let RdbItem::Database(number) = run[0] {
                    db_index = u8::try_from(number).unwrap_or(u8::MAX);
                }
                let keyed: Vec<(&RdbItem, &[u8])> =
                    run.iter().filter_map(|item| Some((item, key_of(item)?))).collect();
                let sizes = match &existing {
                    Some(existing) => existing.sizes(db_index, &keyed).await?,
                    None => vec![0; keyed.len()],
                };
                for ((item, key), size) in keyed.into_iter().zip(sizes) {
                    let group = slot_of(key).index() / GROUP_SLOTS;
                    let is_last = !matches!(item, RdbItem::Piece { is_last: false, .. });
                    (keys, total) = (keys + u64::from(is_last), total + weight(item));
                    if sampled < SAMPLE_BYTES_MIN + total / SAMPLE_DIVISOR {
                        sampled += weight(item);
                        sample.add(item).map_err(|reason| saved.damaged(backup, reason))?;
                    }
                    if size > 0 && matches!(item, RdbItem::Piece { .. }) {
                        staged += weight(item);
                        largest_staged = largest_staged.max((staged, group));
                    }
                    if is_last {
                        staged = 0;
                    }
                    if size == 0 || existing.as_ref().is_some_and(|existing| existing.is_replaced) {
                        weights[group] += weight(item);
                        freed[group] += if is_last { size as u64 } else { 0 };
                    }
                }
            }
            if !is_replay {
                store.reporter.report(BackupEvent::Verified {
                    database: &saved.name,
                    keys,
                    total: saved.keys,
                });
            }
            Ok(())
        });
        read.await?;
        let memory =
            |weight: u64| u128::from(weight) * u128::from(sample.bytes()) / u128::from(sampled.max(1));
        let growth =
            |(weight, freed)| u64::try_from(memory(weight)).unwrap_or(u64::MAX).saturating_sub(freed);
        let mut groups: Vec<u64> = weights.into_iter().zip(freed).map(growth).collect();
        let (staged, group) = largest_staged;
        groups[group] = groups[group].saturating_add(growth((staged, 0)));
        Ok(Footprint(groups))
    }
}

impl Existing<'_> {
    async fn sizes(&self, db_index: u8, keyed: &[(&RdbItem, &[u8])]) -> Result<Vec<usize>, BackupError> {
        let names: Vec<&[u8]> = keyed.iter().map(|(_, key)| *key).collect();
        let sizes = self.database.sizes(db_index, &names, LOOKUP_TIMEOUT).await;
        sizes.map_err(|error| BackupError::Shard(error.to_string()))
    }
}

fn key_of(item: &RdbItem) -> Option<&[u8]> {
    match item {
        RdbItem::Key { key, .. } | RdbItem::Piece { key, .. } => Some(key),
        _ => None,
    }
}

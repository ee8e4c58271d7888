//! Measures the memory that the keys of a restore will take, while it reads and so verifies all of them.

use std::time::Duration;

use meridian_admin::admission::Footprint;
use meridian_engine::RdbItem;
use meridian_topology::{Slot, slot_of};
use meridian_transfer::{DatabaseHandle, FootprintMeter, Sampling, key_weight};

use super::KeySource;
use crate::{BackupError, BackupEvent};

/// How long the sizes of existing keys are asked for while a shard is unavailable.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The keys that a database has already.
pub(super) struct Existing<'e> {
    pub(super) database: DatabaseHandle<'e>,
    /// Whether restored keys take their place. Otherwise they stay, and those of the restore are skipped.
    pub(super) is_replaced: bool,
}

/// The size of a key or of a piece before it is decoded; 0 for any other item.
pub(super) fn weight(item: &RdbItem) -> u64 {
    match item {
        RdbItem::Key { key, payload, .. } | RdbItem::Piece { key, payload, .. } => key_weight(key, payload),
        _ => 0,
    }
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
    let mut meter = FootprintMeter::new(Sampling::THOROUGH);
    let mut keys = 0;
    let mut db_index = 0;
    // The pieces of a large key lie beside an existing key of its name until the last one.
    let mut staged = 0;
    let mut largest_staged = (0, Slot::default());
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
                let slot = slot_of(key);
                let is_last = !matches!(item, RdbItem::Piece { is_last: false, .. });
                keys += u64::from(is_last);
                if let RdbItem::Key { payload, expires_at, .. } | RdbItem::Piece { payload, expires_at, .. } =
                    item
                {
                    meter.offer(key, payload, *expires_at).map_err(|reason| saved.damaged(backup, reason))?;
                }
                if size > 0 && matches!(item, RdbItem::Piece { .. }) {
                    staged += weight(item);
                    largest_staged = largest_staged.max((staged, slot));
                }
                if is_last {
                    staged = 0;
                }
                if size == 0 || existing.as_ref().is_some_and(|existing| existing.is_replaced) {
                    meter.count(slot, weight(item), if is_last { size as u64 } else { 0 });
                }
            }
        }
        if !is_replay {
            store.reporter.report(BackupEvent::Verified { database: &saved.name, keys, total: saved.keys });
        }
        Ok(())
    });
    read.await?;
    let mut footprint = meter.footprint();
    let (staged, slot) = largest_staged;
    footprint.add(slot, meter.memory_of(staged));
    Ok(footprint)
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

//! Finds the copies of databases that the archive continues.

use meridian_engine::ReplayBase;
use meridian_topology::{ShardId, Slot, SlotRange};

use crate::{ListedBackup, Manifest, SavedDatabase, StoredBackup};

/// One database of a backup, whose changes were being recorded when it was copied.
#[derive(Clone, Debug)]
pub(crate) struct Base {
    /// Its manifest has only this database.
    pub(crate) backup: StoredBackup,
    /// The database's id in the cluster that was backed up.
    pub(crate) id: u32,
}

impl Base {
    /// `None` unless all shards of the copy were recording it, and it has no [flaw](SavedDatabase::flaw).
    pub(crate) fn new(name: &str, manifest: &Manifest, saved: &SavedDatabase) -> Option<Base> {
        let id = saved.id.filter(|_| saved.is_archived() && saved.flaw().is_none())?;
        let manifest = Manifest {
            databases: vec![saved.clone()],
            missing: Vec::new(),
            meridian: manifest.meridian.clone(),
            cluster: manifest.cluster.clone(),
            begun: manifest.begun.clone(),
            ended: manifest.ended.clone(),
            ..*manifest
        };
        Some(Base { backup: StoredBackup { name: name.to_owned(), manifest }, id })
    }

    /// The bases in the order of their backups. A copy that is damaged or has failed its test is none.
    pub(crate) fn all(listed: &[ListedBackup]) -> Vec<Base> {
        let mut bases = Vec::new();
        for ListedBackup { name, state } in listed {
            let Some(manifest) = &state.intact() else { continue };
            let good = manifest
                .databases
                .iter()
                .filter(|saved| manifest.scheduled_ms.is_none() || saved.test_ms.is_some());
            bases.extend(good.filter_map(|saved| Base::new(name, manifest, saved)));
        }
        bases
    }

    pub(crate) fn saved(&self) -> &SavedDatabase {
        &self.backup.manifest.databases[0]
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.backup.manifest.cluster
    }

    /// The time of the copy on the shard that was furthest behind. No segment that ends earlier is needed.
    pub(crate) fn earliest_ms(&self) -> u64 {
        self.saved().shards.iter().map(|shard| shard.time_ms).min().unwrap_or(0)
    }

    /// The time of the copy on the shard that was furthest ahead. The copy has no later change.
    pub(super) fn latest_ms(&self) -> u64 {
        self.saved().shards.iter().map(|shard| shard.time_ms).max().unwrap_or(0)
    }

    /// The first time that is restored from this base. The time of an idle shard stands still, and may precede the
    /// database's creation.
    pub(crate) fn start_ms(&self) -> u64 {
        self.latest_ms().max(self.backup.manifest.scheduled_ms.unwrap_or(0))
    }

    pub(super) fn replay_bases(&self) -> Vec<ReplayBase> {
        let bases = self.saved().shards.iter().map(|saved| ReplayBase {
            shard: ShardId(saved.shard),
            index: saved.index,
            slot_version: saved.slot_version,
            slots: slot_ranges(&saved.slots),
        });
        bases.collect()
    }
}

/// Converts pairs of a first and a last slot. Invalid ones are left out, so that a replay finds slots missing.
pub(super) fn slot_ranges(pairs: &[[u16; 2]]) -> Vec<SlotRange> {
    let range =
        |[first, last]: &[u16; 2]| Some(SlotRange { first: Slot::new(*first)?, last: Slot::new(*last)? });
    pairs.iter().filter_map(range).filter(|range| range.first <= range.last).collect()
}

//! Finds the copies of databases that the archive continues.

use meridian_engine::ReplayBase;
use meridian_topology::{ShardId, Slot, SlotRange};

use crate::{ListedBackup, Manifest, SavedDatabase, StoredBackup};

/// One database of a backup, with the positions in its shards' logs at which it was copied.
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
        if saved.is_archived() { Base::of_copy(name, manifest, saved) } else { None }
    }

    /// As [`Base::new`], also if no archive continues the copy.
    fn of_copy(name: &str, manifest: &Manifest, saved: &SavedDatabase) -> Option<Base> {
        if saved.shards.is_empty() || saved.flaw().is_some() {
            return None;
        }
        let id = saved.id?;
        let manifest = Manifest {
            databases: vec![saved.clone()],
            missing: Vec::new(),
            meridian: manifest.meridian.clone(),
            cluster: manifest.cluster.clone(),
            saved_cluster: None,
            begun: manifest.begun.clone(),
            ended: manifest.ended.clone(),
            ..*manifest
        };
        Some(Base { backup: StoredBackup { name: name.to_owned(), manifest }, id })
    }

    /// The bases in the order of their backups. A copy that is damaged or has failed its test is none.
    pub(crate) fn all(listed: &[ListedBackup]) -> Vec<Base> {
        Base::copies(listed, None).into_iter().filter(|copy| copy.saved().is_archived()).collect()
    }

    /// As [`Base::all`], with the copies that no archive continues. With a `database`, only those of that name.
    pub(super) fn copies(listed: &[ListedBackup], database: Option<&str>) -> Vec<Base> {
        let mut bases = Vec::new();
        for ListedBackup { name, state } in listed {
            let Some(manifest) = &state.intact() else { continue };
            let good = manifest
                .databases
                .iter()
                .filter(|saved| database.is_none_or(|name| name == saved.name))
                .filter(|saved| manifest.scheduled_ms.is_none() || saved.test_ms.is_some());
            bases.extend(good.filter_map(|saved| Base::of_copy(name, manifest, saved)));
        }
        bases
    }

    pub(crate) fn saved(&self) -> &SavedDatabase {
        &self.backup.manifest.databases[0]
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.backup.manifest.cluster
    }

    /// Whether both are copies of one database, and not only of one name or id.
    pub(super) fn has_database_of(&self, other: &Base) -> bool {
        (self.cluster(), self.id) == (other.cluster(), other.id) && self.has_uid(other.saved().uid)
    }

    /// Whether the database may have this uid. A backup may lack it, even if the database has one.
    pub(super) fn has_uid(&self, uid: u64) -> bool {
        let own = self.saved().uid;
        own == uid || own == 0 || uid == 0
    }

    /// Orders the copies of a cluster by the time in its logs, and then by job. The time in a backup's name may be that of
    /// one wrong clock, and the numbers of jobs go back with the disks.
    pub(super) fn order(&self) -> (u64, Option<u64>) {
        (self.latest_ms(), crate::name::job_number(&self.backup.name))
    }

    /// The time of the copy on the shard that was furthest behind. No segment that ends earlier is needed.
    pub(crate) fn earliest_ms(&self) -> u64 {
        self.saved().shards.iter().map(|shard| shard.time_ms).min().unwrap_or(0)
    }

    /// The time of the copy on the shard that was furthest ahead. The copy has no later change.
    pub(super) fn latest_ms(&self) -> u64 {
        self.saved().log_time_ms()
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

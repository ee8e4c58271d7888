//! Replays the change records of both shards, which a twin has written between its restarts, and compares the result
//! with the leaders' data.

use meridian_engine::{MemoryTree, Overflow, RdbItem, Replay, ReplayBase};
use meridian_topology::{DatabaseId, all_slots, have_slot, slot_of};

use super::{
    log::Log,
    slot_move::{SHARDS, runs},
};
use crate::changes::data::{Data, backup};

/// A backup of the database.
#[derive(Clone)]
pub(super) struct Backup {
    bases: Vec<ReplayBase>,
    items: Vec<RdbItem>,
    /// The libraries of the shard of each half of the slots. Unlike a proxy, the test sends them to only one shard.
    libraries: [Vec<RdbItem>; 2],
}

impl Backup {
    /// The backup before the first entry.
    pub(super) fn empty() -> Backup {
        let base = ReplayBase { shard: SHARDS[0], index: 0, slot_version: 0, slots: vec![all_slots()] };
        Backup { bases: vec![base], items: Vec::new(), libraries: Default::default() }
    }

    /// Copies each half of the slots from its owner, which must not have closed it.
    pub(super) fn take(logs: &mut [Log; 2], owners: [usize; 2]) -> Backup {
        let mut taken = Backup { bases: Vec::new(), ..Backup::empty() };
        for (half, owner) in owners.into_iter().enumerate() {
            let log = &mut logs[owner];
            let slots = runs(Some(half));
            log.open();
            for item in backup(&mut log.engine) {
                match &item {
                    RdbItem::Library(_) => taken.libraries[half].push(item),
                    RdbItem::Key { key, .. } if !have_slot(&slots, slot_of(key)) => {}
                    _ => taken.items.push(item),
                }
            }
            let index = log.engine.index();
            let slot_version = log.slot_version;
            taken.bases.push(ReplayBase { shard: SHARDS[owner], index, slot_version, slots });
        }
        taken
    }

    fn items(&self, half: Option<usize>) -> impl Iterator<Item = RdbItem> {
        self.libraries[half.unwrap_or(0)].iter().chain(&self.items).cloned()
    }

    /// Panics unless this backup and the records give the `later` backup, for all slots and for each half.
    pub(super) fn assert_leads_to(&self, later: &Backup, logs: &[Log; 2], seed: u64) {
        let time_ms = logs[0].engine.time_ms().max(logs[1].engine.time_ms());
        for half in [None, Some(0), Some(1)] {
            let context =
                || format!("seed {seed}, half {half:?}, from {:?} to {:?}", self.bases, later.bases);
            let slots = runs(half);
            let mut replay =
                Replay::new(DatabaseId::DEFAULT, &slots, &self.bases, time_ms, 5).expect("all slots");
            if half.is_some() {
                let mut tree = MemoryTree::default();
                replay.overflow_into(Overflow::new(2000, Box::new(move |rows| Ok(tree.commit(rows)))));
            }
            self.items(half).for_each(|item| replay.load(&item).expect("a sound backup"));
            // The result must not depend on the shard that comes first.
            let first = half.unwrap_or(0);
            let shards = [first, 1 - first].map(|shard| (SHARDS[shard], &logs[shard].changes[..]));
            assert_eq!(replay.apply_all(shards), Ok(()), "{}", context());
            let wanted = Data::of(later.items(half), &slots, time_ms);
            Data::of(replay.items(time_ms).map(Result::unwrap), &[all_slots()], time_ms)
                .assert_is(&wanted, &context);
        }
    }
}

//! Provides the private store on which a [program](crate::family::transactions::program) runs.

use std::sync::Arc;

use meridian_topology::slot_of;

use super::{Database, Store, StoreContext, StoredKey, Writer};
use crate::{
    budget::Meter,
    idempotency::{IdempotencyKey, IdempotencyRecord},
    random::Random,
    real_time::{RealTime, ShardTime},
};

/// Copies of some keys of one database. Commands behave on them as on the originals.
pub(crate) struct ScratchStore {
    id: u32,
    store: Store,
    /// The time of the shard that has the store.
    time: ShardTime,
    /// How far the expiries of its copies may lag behind the time of its writers, in milliseconds.
    pub(crate) lag_ms: u64,
}

impl ScratchStore {
    pub(super) fn new(
        id: u32,
        real: Option<&Database>,
        real_shared: &StoreContext,
        idempotency_key: Option<&[u8]>,
        now_ms: u64,
    ) -> ScratchStore {
        let mut store = Store::new(0);
        let shared = &mut store.shared;
        shared.placing = real_shared.placing.clone();
        shared.settings = real_shared.settings.clone();
        shared.format = real_shared.format;
        shared.follow_settings();
        shared.effects.want(true);
        shared.transactions.program = Some(Box::default());
        if let Some(name) = idempotency_key.map(|key| IdempotencyKey::new(id, key))
            && let Some(answer) = real_shared.answers.get(&name, now_ms)
        {
            shared.answers.keep(name, answer.clone());
        }
        let mut database = Database::new(id);
        if let Some(real) = real {
            real.own_settings().into_iter().for_each(|own| database.set_own(own, &shared.settings));
            database.fence = real.fence;
            database.max_work = real.max_work;
            database.counts.refusals = Arc::clone(&real.counts.refusals);
            database.script_log = Arc::clone(&real.script_log);
        }
        store.databases.insert(id, database);
        ScratchStore { id, store, time: ShardTime { now_ms, real_time: real_shared.real_time }, lag_ms: 0 }
    }

    pub(super) fn with_scripts(mut self, real_shared: &StoreContext) -> ScratchStore {
        if let Some(scripts) = real_shared.scripts.of(self.id) {
            *self.store.shared.scripts.of_mut(self.id) = scripts.clone();
        }
        self
    }

    /// Adds a key, unless the store has it already.
    pub(crate) fn load(&mut self, db_index: u8, record: StoredKey, time_ms: u64) {
        self.store.restore(self.id, db_index, slot_of(record.key()), time_ms, record);
    }

    /// Adds another shard's idempotency record.
    pub(crate) fn load_answer(&mut self, name: IdempotencyKey, answer: IdempotencyRecord, time_ms: u64) {
        self.store.shared.answers.merge(name, answer, time_ms);
    }

    pub(crate) fn writer<'a>(&'a mut self, random: &'a Random, meter: &'a Meter, time_ms: u64) -> Writer<'a> {
        let ShardTime { now_ms, real_time } = self.time;
        // A program runs at the latest time of its shards, and another may have a larger lead.
        self.store.shared.real_time = if time_ms > now_ms.saturating_add(RealTime::TOLERANCE_MS) {
            RealTime::of(time_ms, real_time.to_real(now_ms))
        } else {
            real_time
        };
        let database = self.store.databases.entry(self.id).or_insert_with(|| Database::new(self.id));
        Writer::new(database, &mut self.store.shared, random, meter, time_ms)
    }
}

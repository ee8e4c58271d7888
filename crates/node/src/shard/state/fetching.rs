//! Reads the cold keys of commands without the engine's lock: those of a read just before it, and those of an entry while
//! the log is synced.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use meridian_engine::{Engine, Fetch, FetchedRows};
use meridian_rt::{
    blocking,
    clock::Instant,
    simulation::{self, Step},
};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{ShardState, spilling::ReplicaSpill};
use crate::shard::{disk_turns::DiskUser, disk_waits::Waits, key_cache::KeyCache};

/// Larger values are read one at a time, so that many clients together load no more than one does, and none twice.
const SHARED_VALUE_BYTES_MAX: usize = 1 << 20;
/// A fetch ends after this many bytes of keys. The others are read when they are needed.
const FETCHED_BYTES_MAX: usize = 16 << 20;
/// The same ahead of an entry, whose rows the cache does not count until it is applied.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// How many entries that are not applied yet may have been looked at, and how many of them may have a fetch.
const PLANNED_MAX: usize = 256;
const AHEAD_MAX: usize = 8;
/// How many threads read for one entry or batch.
const PARTS_MAX: usize = 4;

/// The fetch for an entry that is not applied yet; `None` if it needs none.
type Ahead = Option<JoinHandle<Vec<FetchedRows>>>;

/// The fetches of a replica.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// Held while a read's large values are read.
    large: tokio::sync::Mutex<()>,
    /// By the index of their entries.
    ahead: Mutex<VecDeque<(u64, Ahead)>>,
}

impl Fetches {
    /// `None` if that entry was not looked at.
    fn take_ahead(&self, index: u64) -> Option<Ahead> {
        let mut ahead = self.ahead.lock();
        let due = std::iter::from_fn(|| ahead.pop_front_if(|(entry, _)| *entry <= index));
        due.last().filter(|(entry, _)| *entry == index).map(|(_, fetch)| fetch)
    }
}

/// Reads the rows of a fetch on the node's threads for that.
async fn run(
    cache: &KeyCache,
    user: DiskUser,
    fetch: Fetch,
    value_bytes_max: usize,
    bytes_max: usize,
) -> Vec<FetchedRows> {
    let parts = fetch.split(if value_bytes_max > SHARED_VALUE_BYTES_MAX { 1 } else { PARTS_MAX });
    let bytes_max = bytes_max / parts.len();
    let read = async |part: Fetch| {
        let _turn = cache.turns.take(user).await;
        if let DiskUser::Reads(_) = user {
            simulation::disk_latency().await;
        }
        let (rows, reading) = blocking::offload(move || {
            let begun = Instant::now();
            (part.run(value_bytes_max, bytes_max), begun.elapsed())
        })
        .await;
        // The time of a large value tells nothing about the disk's latency.
        if value_bytes_max <= SHARED_VALUE_BYTES_MAX && rows.found() > 0 {
            cache
                .waits
                .add(Waits { reads: rows.found() as u64, reading, ..Waits::default() }, Instant::now());
        }
        rows
    };
    join_all(parts.into_iter().map(read)).await
}

impl ShardState {
    /// Lends the engine the cold keys that these reads name.
    pub(in crate::shard) async fn fetch_for_read(&self, database: DatabaseId, commands: &[u8]) {
        let Some(spill) = self.spilled() else { return };
        let user = DiskUser::Reads(database);
        let plan = |engine: &Engine| engine.plan_fetch(database, commands);
        if self.fetch(spill, user, plan, SHARED_VALUE_BYTES_MAX).await {
            // The last in turn may have read the same value, so this plans again.
            let _turn = spill.fetches.large.lock().await;
            self.fetch(spill, user, plan, usize::MAX).await;
        }
    }

    /// Reads the rows of the next chunk of a slot copy into the caches.
    pub(in crate::shard) async fn fetch_for_slot_copy(&self, database: DatabaseId, budget: usize) {
        if let Some(spill) = self.spilled() {
            let plan = |engine: &Engine| engine.plan_fetch_for_slot_copy(database, budget);
            self.fetch(spill, DiskUser::Reads(database), plan, usize::MAX).await;
        }
    }

    /// Reads the rows that `plan` names, and lends them. Returns whether it has skipped a value of more than `value_bytes_max`.
    async fn fetch(
        &self,
        spill: &ReplicaSpill,
        user: DiskUser,
        plan: impl Fn(&Engine) -> Option<Fetch>,
        value_bytes_max: usize,
    ) -> bool {
        let Some(fetch) = self.try_with_engine(plan).flatten() else { return false };
        self.lend(run(&spill.cache, user, fetch, value_bytes_max, FETCHED_BYTES_MAX).await)
    }

    /// Reads the rows of a fetch on this thread, and lends them.
    pub(in crate::shard) fn fetch_blocking(&self, fetch: Fetch) {
        self.lend(vec![fetch.run(SHARED_VALUE_BYTES_MAX, FETCHED_BYTES_MAX)]);
    }

    /// The same for the rows that `plan` names, if the replica has a tree.
    pub(in crate::shard) fn fetch_planned(&self, plan: impl FnOnce(&Engine) -> Option<Fetch>) {
        if let Some(fetch) = self.spilled().and_then(|_| self.with_engine(plan)) {
            self.fetch_blocking(fetch);
        }
    }

    fn lend(&self, parts: Vec<FetchedRows>) -> bool {
        let has_skipped = parts.iter().any(FetchedRows::has_skipped);
        // If the engine is busy, the rows are read again when they are needed.
        self.try_with_engine(|engine| parts.into_iter().for_each(|rows| engine.lend(rows)));
        has_skipped
    }

    /// Begins to fetch the cold keys of an entry that is being appended.
    #[inline]
    pub(super) fn fetch_ahead(&self, index: u64, payload: &Bytes) {
        let Some(spill) = self.spilled() else { return };
        let mut ahead = spill.fetches.ahead.lock();
        // A new leader replaces the end of the log.
        while ahead.pop_back_if(|(entry, _)| *entry >= index).is_some() {}
        if ahead.len() >= PLANNED_MAX
            || ahead.iter().filter(|(_, fetch)| fetch.is_some()).count() >= AHEAD_MAX
        {
            return;
        }
        // The log must not wait for the engine.
        let Some(state) = self.engine.read_now() else { return };
        let fetch = state.engine.plan_fetch_for_entry(payload).map(|fetch| {
            let cache = Arc::clone(&spill.cache);
            let shard = self.shard.0;
            tokio::spawn(async move {
                simulation::before(Step::Fetch, shard).await;
                run(&cache, DiskUser::Log, fetch, SHARED_VALUE_BYTES_MAX, AHEAD_BYTES_MAX).await
            })
        });
        ahead.push_back((index, fetch));
    }

    /// See [`StateMachine::backpressure`](meridian_raft::StateMachine::backpressure). Apply reads whatever this does not deliver.
    pub(super) fn wait_for_disk(&self, index: u64, payload: &Bytes) -> Option<BoxFuture<'static, ()>> {
        let spill = self.spilled()?;
        let checkpoint = spill.backpressure();
        let ahead = spill.fetches.take_ahead(index);
        let is_warm = || match &ahead {
            Some(fetch) => fetch.is_none(),
            None => {
                self.try_with_engine(|engine| engine.plan_fetch_for_entry(payload).is_none()) == Some(true)
            }
        };
        if checkpoint.is_none() && is_warm() {
            return None;
        }
        let state = self.this.upgrade()?;
        let payload = payload.clone();
        Some(Box::pin(async move {
            if let Some(checkpoint) = checkpoint {
                checkpoint.await;
            }
            if let Some(fetch) = ahead.flatten() {
                state.lend(fetch.await.unwrap_or_default());
            }
            let Some(spill) = state.spilled() else { return };
            let plan = |engine: &Engine| engine.plan_fetch_for_entry(&payload);
            if state.fetch(spill, DiskUser::Log, plan, SHARED_VALUE_BYTES_MAX).await {
                state.fetch(spill, DiskUser::Log, plan, usize::MAX).await;
            }
        }))
    }
}

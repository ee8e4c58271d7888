//! Reads the cold keys of commands without the engine's lock: those of a read just before it, and those of an entry while
//! the log is synced.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use meridian_engine::{Engine, Fetch};
use meridian_rt::{blocking, clock::Instant};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{ShardState, spilling::ReplicaSpill};
use crate::shard::disk_waits::Waits;

/// Larger values are read one at a time, so that many clients together load no more than one does, and none twice.
const SHARED_VALUE_BYTES_MAX: usize = 1 << 20;
/// How many entries that are not applied yet may have had a fetch, and for how many one may be running.
const AHEAD_MAX: usize = 64;
const RUNNING_MAX: usize = 4;
/// How many threads read for one entry.
const PARTS_MAX: usize = 4;

/// The fetches of a replica.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// Held while a large value is read.
    large: Mutex<()>,
    /// Those for entries that are not applied yet, each with its index.
    ahead: Mutex<VecDeque<(u64, JoinHandle<()>)>>,
}

impl Fetches {
    /// The end of the fetches for the entries up to `index`; `None` if they have ended.
    pub(super) fn pending(&self, index: u64) -> Option<BoxFuture<'static, ()>> {
        let mut ahead = self.ahead.lock();
        let due = std::iter::from_fn(|| ahead.pop_front_if(|(entry, _)| *entry <= index));
        let running: Vec<_> = due.map(|(_, task)| task).filter(|task| !task.is_finished()).collect();
        if running.is_empty() {
            return None;
        }
        // Apply reads whatever a fetch has not delivered.
        Some(Box::pin(async { drop(join_all(running).await) }))
    }
}

impl ShardState {
    /// Reads the rows that `plan` names, and lends them to the engine.
    #[inline]
    pub(super) fn fetch(&self, plan: impl Fn(&Engine) -> Option<Fetch>) {
        let Some(spill) = self.spilled() else { return };
        let Some(fetch) = self.try_with_engine(&plan).flatten() else { return };
        blocking::in_place(|| {
            if self.run_fetch(spill, fetch, SHARED_VALUE_BYTES_MAX) {
                let _turn = spill.fetches.large.lock();
                // The last in turn may have read the same value.
                if let Some(fetch) = self.try_with_engine(&plan).flatten() {
                    self.run_fetch(spill, fetch, usize::MAX);
                }
            }
        });
    }

    /// Begins to fetch the cold keys of an entry that is being appended.
    #[inline]
    pub(super) fn fetch_ahead(&self, index: u64, payload: &Bytes) {
        let Some(spill) = self.spilled() else { return };
        let mut ahead = spill.fetches.ahead.lock();
        let running = ahead.iter().filter(|(_, task)| !task.is_finished()).count();
        if ahead.len() < AHEAD_MAX
            && running < RUNNING_MAX
            && let Some(state) = self.this.upgrade()
        {
            ahead.push_back((index, tokio::spawn(state.fetch_in_parts(payload.clone()))));
        }
    }

    async fn fetch_in_parts(self: Arc<Self>, payload: Bytes) {
        let Some(fetch) = self.try_with_engine(|engine| engine.plan_fetch_for_entry(&payload)).flatten()
        else {
            return;
        };
        let parts = fetch.split(PARTS_MAX).into_iter().map(|part| {
            let state = Arc::clone(&self);
            blocking::offload(move || {
                state.spilled().map(|spill| state.run_fetch(spill, part, SHARED_VALUE_BYTES_MAX))
            })
        });
        join_all(parts).await;
    }

    /// Returns whether it has skipped a value of more than `value_bytes_max`.
    fn run_fetch(&self, spill: &ReplicaSpill, fetch: Fetch, value_bytes_max: usize) -> bool {
        let begun = Instant::now();
        let rows = fetch.run_within(value_bytes_max);
        let now = Instant::now();
        let has_skipped = rows.has_skipped();
        // The time of a large value tells nothing about the disk's latency.
        if value_bytes_max <= SHARED_VALUE_BYTES_MAX && rows.found() > 0 {
            let waits = Waits { reads: rows.found() as u64, reading: now - begun, ..Waits::default() };
            spill.cache.waits.add(waits, now);
        }
        // If the engine is busy, the rows are read again when they are needed.
        self.try_with_engine(|engine| engine.lend(rows));
        has_skipped
    }
}

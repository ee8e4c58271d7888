//! Keeps a replica within its share of the node's [`KeyCache`]: it spills, evicts clean keys and asks for
//! checkpoints. It also stops the replica when its tree fails.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use meridian_engine::{Applied, CacheUse, Engine, LazyFree};
use meridian_raft::Group;
use meridian_rt::{Backoff, blocking, clock::Instant};
use meridian_storage::{Snapshots, Spill, Upkeep};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{ShardState, fetching::Fetches};
use crate::shard::{
    disk_waits::Waits,
    key_cache::{Advice, KeyCache, Share},
    load::limits_of,
};

/// How often a replica looks at its cache: if that may soon be full or it has a tree, and otherwise.
const TICK: Duration = Duration::from_millis(50);
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How many keys the clock hand passes under one lock at most.
const LOOKS_MAX: usize = 8192;
/// Backoff after a failure to spill, to checkpoint or to merge.
const DISK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// About the most that one merge writes before it deletes its inputs.
const MERGE_BYTES_MAX: u64 = 1 << 30;
/// Apply never waits for a checkpoint for fewer new dirty bytes than this.
const BACKPRESSURE_BYTES_MIN: usize = 1 << 20;

/// A replica's tree, and its share of the cache.
#[derive(Debug)]
pub(super) struct ReplicaSpill {
    pub(super) cache: Arc<KeyCache>,
    pub(super) files: Spill,
    pub(super) fetches: Fetches,
    /// Held while the engine is replaced, or gets a tree.
    pub(super) turn: Mutex<()>,
    /// Whether the engine's rows are in `files`. Changes under the engine's lock.
    pub(super) has_tree: AtomicBool,
    /// The dirty bytes at which apply waits for the checkpoint in progress; `None` without one.
    pub(super) checkpoint: watch::Sender<Option<usize>>,
    /// After a checkpoint has failed: when the next may begin, and the backoff.
    pub(super) retry: Mutex<Option<(Instant, Backoff)>>,
    dirty_bytes: AtomicUsize,
    /// The bytes of keys when the last checkpoint began, or since then at most.
    stored_bytes: AtomicUsize,
}

impl ReplicaSpill {
    pub(super) fn has_tree(&self) -> bool {
        self.has_tree.load(Ordering::Acquire)
    }

    pub(super) fn begin_checkpoint(&self, used: CacheUse) {
        self.stored_bytes.store(used.resident + used.cold, Ordering::Relaxed);
        let more = self.cache.dirty_bytes_max().max(BACKPRESSURE_BYTES_MIN);
        self.checkpoint.send_replace(Some(used.dirty.saturating_add(more)));
    }

    pub(super) fn end_checkpoint(&self, has_succeeded: bool) {
        let mut retry = self.retry.lock();
        let mut backoff = retry.take().map_or(DISK_BACKOFF, |(_, backoff)| backoff);
        if !has_succeeded {
            *retry = Some((Instant::now() + backoff.next_delay(), backoff));
        }
        self.checkpoint.send_replace(None);
    }

    fn request_checkpoint(&self, group: &Group) {
        let is_paused = self.retry.lock().as_ref().is_some_and(|(at, _)| Instant::now() < *at);
        if !is_paused && self.checkpoint.borrow().is_none() {
            group.trigger_snapshot();
        }
    }

    /// The end of the checkpoint in progress, if so many keys have changed meanwhile that apply must wait for it.
    pub(super) fn backpressure(&self) -> Option<BoxFuture<'static, ()>> {
        let bytes_max = (*self.checkpoint.borrow())?;
        let mut checkpoint =
            (self.dirty_bytes.load(Ordering::Relaxed) > bytes_max).then(|| self.checkpoint.subscribe())?;
        let cache = Arc::clone(&self.cache);
        Some(Box::pin(async move {
            let begun = Instant::now();
            // Any change is its end, and so is the end of the sender.
            let _ = checkpoint.wait_for(|now| *now != Some(bytes_max)).await;
            cache.waits.add(Waits { stalled: begun.elapsed(), ..Waits::default() }, Instant::now());
        }))
    }
}

impl ShardState {
    /// Lets the replica keep its keys in a tree among `snapshots` when `cache` is full. Call it before the replica is opened.
    pub fn spill_into(&self, snapshots: &Snapshots, cache: Arc<KeyCache>) {
        self.spill.get_or_init(|| ReplicaSpill {
            cache,
            files: snapshots.spill(self.shard.0),
            fetches: Fetches::default(),
            turn: Mutex::default(),
            has_tree: AtomicBool::new(false),
            checkpoint: watch::Sender::new(None),
            retry: Mutex::default(),
            dirty_bytes: AtomicUsize::new(0),
            stored_bytes: AtomicUsize::new(0),
        });
    }

    /// The bytes of keys that the next snapshot writes, if the replica has a tree.
    pub(in crate::shard) fn dirty_bytes(&self) -> Option<usize> {
        self.spilled().map(|spill| spill.dirty_bytes.load(Ordering::Relaxed))
    }

    /// See [`KeyCache::dirty_bytes_max`].
    pub(in crate::shard) fn checkpoint_bytes_max(&self) -> usize {
        self.spill.get().map_or(usize::MAX, |spill| spill.cache.dirty_bytes_max())
    }

    /// See [`KeyCache::opened_max`].
    #[inline]
    pub(in crate::shard) fn opened_max(&self) -> Option<usize> {
        self.spill.get()?.cache.opened_max()
    }

    /// Applies an entry, and charges the time that it waits for the tree to the databases whose commands have read it.
    #[inline]
    pub(super) fn paying_for_disk(
        &self,
        engine: &mut Engine,
        apply: impl FnOnce(&mut Engine) -> Applied,
    ) -> Applied {
        if self.spilled().is_none() {
            return apply(engine);
        }
        // The reads since the last entry have paid.
        drop(engine.take_unforeseen_reads());
        let (applied, waited) = blocking::timing_disk(|| apply(engine));
        let reads: Vec<_> = engine.take_unforeseen_reads().collect();
        let all: u32 = reads.iter().fold(0, |all, (_, count)| all.saturating_add(*count));
        for (database, count) in reads.into_iter().filter(|(database, _)| engine.has_neighbours(*database)) {
            self.fairness.note_disk_wait(database, waited / all * count);
        }
        applied
    }

    /// Ends the backups, exports and checks that keep replaced files of the tree on a disk that is nearly full.
    pub(crate) fn end_readings(self: &Arc<Self>) {
        // The caller polls, so during a long command it would take a thread each time.
        if self.spilled().is_none() || self.engine.read_now().is_none() {
            return;
        }
        let state = Arc::clone(self);
        tokio::spawn(blocking::offload(move || {
            let ended = state.engine.write().engine.end_readings();
            if !ended.is_empty() {
                tracing::warn!(shard = %state.shard, "the disk is nearly full: a backup, export or check is given up");
            }
        }));
    }

    /// The bytes of disk that the next checkpoints and a merge may need; 0 without a tree.
    pub(crate) fn tree_headroom(&self) -> u64 {
        self.spilled().map_or(0, |spill| {
            2 * spill.cache.dirty_bytes_max() as u64 + spill.files.bytes().min(MERGE_BYTES_MAX)
        })
    }

    /// See [`KeyCache::is_exhausted`].
    pub(super) fn is_cache_exhausted(&self) -> bool {
        self.spill.get().is_some_and(|spill| spill.cache.is_exhausted())
    }

    pub(in crate::shard) fn has_tree(&self) -> bool {
        self.spilled().is_some()
    }

    /// `None` unless the replica has a tree.
    #[inline]
    pub(super) fn spilled(&self) -> Option<&ReplicaSpill> {
        self.spill.get().filter(|spill| spill.has_tree())
    }

    pub(super) fn advice(&self, spill: &ReplicaSpill, engine: &Engine) -> Advice {
        let used = engine.cache_use();
        spill.dirty_bytes.store(used.dirty, Ordering::Relaxed);
        // A replica knows of a change of the limits before the meta leader tells its node.
        if let Some(limits) = limits_of(engine.memory_limit()) {
            spill.cache.follow(Some(limits));
        }
        let share = Share { used, spillable: engine.spillable_bytes(), disk_reads: engine.disk_reads() };
        let mut advice = spill.cache.update(self.shard, share);
        // A flush leaves no dirty key, and only a checkpoint gives its disk back.
        let bytes = used.resident + used.cold;
        advice.needs_checkpoint |=
            spill.has_tree() && bytes < spill.stored_bytes.fetch_max(used.cold, Ordering::Relaxed) / 2;
        advice
    }

    /// Admits the engine's loans, and drops the keys that exceed its share. The result is slow to drop.
    pub(super) fn trim(&self, spill: &ReplicaSpill, engine: &mut Engine) -> LazyFree {
        let Advice { bytes_max, terms, .. } = self.advice(spill, engine);
        engine.set_cache_terms(terms);
        engine.limit_opened_by_reads(self.opened_max());
        engine.trim_cache(bytes_max, LOOKS_MAX, self.now_ms())
    }

    /// Gives the engine an empty tree, unless it has one. Blocks on the disk.
    pub(super) fn begin_spilling(&self, spill: &ReplicaSpill) -> io::Result<()> {
        let _turn = spill.turn.lock();
        if spill.has_tree() || self.generation().is_none() {
            return Ok(());
        }
        let rows = spill.files.create()?;
        let engine = &mut self.engine.write().engine;
        engine.spill_to(rows);
        spill.has_tree.store(true, Ordering::Release);
        self.note_memory(engine);
        tracing::info!(shard = %self.shard, bytes = engine.data_bytes(), "memory is short: the replica keeps its keys on disk");
        Ok(())
    }

    /// Does what the cache needs now. Returns the time until it should look again.
    async fn tend_cache(self: &Arc<Self>, spill: &ReplicaSpill, group: &Group) -> io::Result<Duration> {
        let looked = self.try_with_engine(|engine| {
            let advice = self.advice(spill, engine);
            (advice, engine.needs_trim(advice.bytes_max))
        });
        let Some((advice, needs_trim)) = looked else { return Ok(TICK) };
        if !spill.has_tree() && (advice.has_ample_room || !spill.cache.allows_spilling()) {
            return Ok(IDLE_TICK);
        }
        if advice.is_full && advice.is_largest && !spill.has_tree() {
            let state = Arc::clone(self);
            blocking::offload(move || state.spill.get().map_or(Ok(()), |spill| state.begin_spilling(spill)))
                .await?;
        }
        if advice.needs_checkpoint {
            spill.request_checkpoint(group);
        }
        if !needs_trim {
            return Ok(TICK);
        }
        let state = Arc::clone(self);
        let trimming = blocking::offload(move || {
            let Some(spill) = state.spilled() else { return false };
            let mut guard = state.engine.write();
            let _whole = state.engine.keep_whole();
            let before = guard.engine.cache_use();
            let freed = state.trim(spill, &mut guard.engine);
            let has_changed = guard.engine.cache_use() != before;
            drop(guard);
            drop(freed);
            has_changed
        });
        Ok(if trimming.await { Duration::from_millis(1) } else { TICK })
    }
}

/// Looks after a replica's cache and its tree for as long as it is open.
pub(in crate::shard) async fn supervise(state: Weak<ShardState>, group: Group) {
    let Some(files) = state.upgrade().and_then(|state| Some(state.spill.get()?.files.clone())) else {
        return;
    };
    let stopped = group.stopped();
    let work = async {
        tokio::select! {
            biased;
            () = keep_cache(&state, &group) => {}
            () = keep_tree(&state, &group, &files) => {}
        }
    };
    tokio::select! {
        biased;
        _ = stopped => {}
        () = work => {}
    }
}

async fn keep_cache(state: &Weak<ShardState>, group: &Group) {
    let mut backoff = DISK_BACKOFF;
    if let Some(state) = state.upgrade() {
        let shard = state.shard;
        // A crash may have left a tree whose first checkpoint never took effect.
        let discarded = blocking::offload(move || {
            let spill = state.spill.get()?;
            let _turn = spill.turn.lock();
            (!spill.has_tree() && state.generation().is_some()).then(|| spill.files.discard())?.err()
        });
        if let Some(error) = discarded.await.filter(|error| error.kind() != io::ErrorKind::Interrupted) {
            tracing::warn!(%shard, %error, "a tree that is not needed cannot be deleted");
        }
    }
    while let Some(state) = state.upgrade()
        && let Some(spill) = state.spill.get()
        && !spill.files.has_ended()
    {
        if let Some(failure) = spill.files.failure() {
            return group.fail(failure.to_string()).await;
        }
        let pause = match state.tend_cache(spill, group).await {
            Ok(pause) => pause,
            Err(error) => {
                tracing::warn!(shard = %state.shard, %error, "the replica cannot keep its keys on disk yet");
                backoff.next_delay()
            }
        };
        drop(state);
        tokio::time::sleep(pause).await;
    }
}

/// Merges and rebuilds the tree. Never returns.
async fn keep_tree(state: &Weak<ShardState>, group: &Group, files: &Spill) {
    let mut backoff = DISK_BACKOFF;
    loop {
        let mut pause = IDLE_TICK;
        if let Some(cache) = state.upgrade().and_then(|state| Some(Arc::clone(&state.spilled()?.cache))) {
            pause = 4 * TICK;
            let _permit = cache.merges.acquire().await;
            let files = files.clone();
            match blocking::offload(move || files.upkeep()).await {
                Ok(Upkeep::Done) => backoff.reset(),
                Ok(Upkeep::Busy) => pause = Duration::from_millis(1),
                Ok(Upkeep::NeedsCheckpoint) => {
                    if let Some(state) = state.upgrade()
                        && let Some(spill) = state.spilled()
                    {
                        spill.request_checkpoint(group);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    tracing::warn!(shard = %group.shard(), %error, "the tree cannot be merged or rebuilt yet");
                    pause = backoff.next_delay();
                }
            }
        }
        tokio::time::sleep(pause).await;
    }
}

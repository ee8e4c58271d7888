//! Replays a chain in one pass. The keys that exceed a given memory go into a temporary tree.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::try_join_all;
use meridian_cipher::DataKey;
use meridian_engine::{ChangeBatch, DataChange, RdbItem, Replay, ReplayError, ReplayStep};
use meridian_rt::clock;
use meridian_topology::{DatabaseId, ShardId, SlotRange};
use meridian_transfer::overflow_in;

use super::{catalog::INDEXES_IN_FLIGHT, chain::Chain};
use crate::{
    BackupError, BackupEvent, BackupStore, ByteThrottle, ListedObject, SegmentIndex,
    pace::Burst,
    read::{FileReader, IN_PLACE_BYTES_MAX},
};

/// Segments are read in groups of about this size.
const GROUP_BYTES: u64 = 16 << 20;

/// The scope and the options of a replay.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplayTerms {
    pub(super) slots: SlotRange,
    pub(super) memory_bytes: u64,
    /// Decides the order of the keys.
    pub(super) hash_seed: u128,
}

impl Chain {
    /// The size of its base and its segments, which have other databases too.
    pub(super) fn bytes(&self) -> u64 {
        let segments = self.shards.values().flat_map(|shard| &shard.segments).map(|segment| segment.bytes);
        segments.fold(self.base.saved().bytes, u64::saturating_add)
    }

    /// Whether its replay is worth a thread.
    pub(super) fn is_large(&self) -> bool {
        self.bytes() > IN_PLACE_BYTES_MAX
    }

    /// # Errors
    /// If the base or a segment is damaged, records do not fit, or the store or the temporary tree fails.
    pub(super) async fn replay(
        &self,
        store: &BackupStore,
        terms: ReplayTerms,
        throttle: &mut ByteThrottle,
    ) -> Result<Replay, BackupError> {
        Box::pin(Pass::run(store, self, terms, throttle)).await
    }

    /// The part of a shard's batch that precedes the cut's position. The replay itself skips later times.
    fn trim(&self, shard: ShardId, batch: ChangeBatch) -> Option<ChangeBatch> {
        if !self.shards[&shard].includes(batch.index()) {
            return None;
        }
        let end = self.cut.ends.get(&shard).filter(|end| end.index == batch.index());
        let Some(mut events_left) = end.and_then(|end| end.before_event) else { return Some(batch) };
        // A transaction or script that has the event is left out as a whole.
        let mut group_start = 0;
        for (at, record) in batch.records().enumerate() {
            if !record.continues_group {
                group_start = at;
            }
            if matches!(record.change, DataChange::Flush { .. } | DataChange::Swap { .. }) {
                let Some(left) = events_left.checked_sub(1) else { break };
                events_left = left;
            }
        }
        batch.prefix(group_start)
    }
}

/// A replay in progress.
struct Pass<'p> {
    store: &'p BackupStore,
    chain: &'p Chain,
    /// `None` while a thread has it, and after an error.
    replay: Option<Replay>,
    is_large: bool,
    /// The bytes of the chain that it has read.
    read_bytes: u64,
    /// The data keys, by name.
    keys: BTreeMap<Option<String>, Option<DataKey>>,
}

/// One shard's part of a [`Pass`] that is not applied yet.
struct Backlog {
    shard: ShardId,
    batches: VecDeque<ChangeBatch>,
    segments: VecDeque<ListedObject>,
}

impl Pass<'_> {
    async fn run(
        store: &BackupStore,
        chain: &Chain,
        ReplayTerms { slots, memory_bytes, hash_seed }: ReplayTerms,
        throttle: &mut ByteThrottle,
    ) -> Result<Replay, BackupError> {
        let base = &chain.base;
        let mut replay =
            Replay::new(DatabaseId(base.id), &[slots], &base.replay_bases(), chain.cut.time_ms, hash_seed)?;
        replay.overflow_into(overflow_in(store.scratch.clone(), memory_bytes));
        let is_large = chain.is_large();
        let mut pass =
            Pass { store, chain, replay: Some(replay), is_large, read_bytes: 0, keys: BTreeMap::new() };
        let reader = FileReader {
            store,
            backup: &base.backup.name,
            saved: base.saved(),
            in_pieces: true,
            copy_to: None,
        };
        let load = async |items: Vec<RdbItem>| {
            let payloads = items.iter().map(|item| match item {
                RdbItem::Key { payload, .. } | RdbItem::Piece { payload, .. } => payload.len() as u64,
                _ => 0,
            });
            // The file is compressed, so the values add up to more.
            pass.advance_by(payloads.sum::<u64>().min(base.saved().bytes - pass.read_bytes));
            pass.step(move |replay, burst| {
                items.iter().inspect(|_| burst.rest_if_due()).try_for_each(|item| replay.load(item))
            })
            .await
        };
        Box::pin(reader.read(throttle, load)).await?;
        let backlogs = chain.shards.iter().map(|(shard, needed)| Backlog {
            shard: *shard,
            batches: VecDeque::new(),
            segments: needed.segments.iter().copied().collect(),
        });
        let mut backlogs: VecDeque<Backlog> = backlogs.collect();
        let mut stalled = 0;
        while let Some(mut backlog) = backlogs.pop_front() {
            let has_advanced = pass.advance(&mut backlog, throttle).await?;
            // A batch that waits may have closed slots for another one, so each shard gets a second turn.
            stalled = if has_advanced { 0 } else { stalled + 1 };
            if let Some(waiting) = backlog.batches.front() {
                if stalled > 2 * chain.shards.len() {
                    return Err(ReplayError::Missing { shard: backlog.shard, index: waiting.index() }.into());
                }
                backlogs.push_back(backlog);
            }
        }
        Ok(pass.replay.expect("no step has failed"))
    }

    fn advance_by(&mut self, bytes: u64) {
        self.read_bytes += bytes;
        let database = &self.chain.base.saved().name;
        let total = self.chain.bytes();
        self.store.reporter.report(BackupEvent::Replayed { database, bytes: self.read_bytes, total });
    }

    /// Changes the replay.
    async fn step<T: Send + 'static>(
        &mut self,
        change: impl FnOnce(&mut Replay, &mut Burst) -> Result<T, ReplayError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let mut replay = self.replay.take().expect("no step follows an error");
        let work = move |burst: &mut Burst| change(&mut replay, burst).map(|outcome| (outcome, replay));
        let (outcome, replay) = self.store.pace.compute(self.is_large, work).await??;
        self.replay = Some(replay);
        Ok(outcome)
    }

    /// Applies a shard's batches until none is left, or one waits for another shard. Returns whether any is done.
    async fn advance(
        &mut self,
        backlog: &mut Backlog,
        throttle: &mut ByteThrottle,
    ) -> Result<bool, BackupError> {
        let shard = backlog.shard;
        let mut has_advanced = false;
        loop {
            let mut batches = std::mem::take(&mut backlog.batches);
            let count = batches.len();
            let apply = move |replay: &mut Replay, burst: &mut Burst| {
                while let Some(batch) = batches.front()
                    && replay.apply(shard, batch)? == ReplayStep::Done
                {
                    batches.pop_front();
                    burst.rest_if_due();
                }
                Ok(batches)
            };
            backlog.batches = self.step(apply).await?;
            has_advanced |= backlog.batches.len() < count;
            if !backlog.batches.is_empty() || backlog.segments.is_empty() {
                return Ok(has_advanced);
            }
            let mut group = Vec::new();
            let mut bytes = 0;
            while bytes < GROUP_BYTES
                && group.len() < INDEXES_IN_FLIGHT
                && let Some(segment) = backlog.segments.pop_front()
            {
                bytes += segment.bytes;
                group.push(segment);
            }
            let batches = self.read(&group).await?;
            self.advance_by(bytes);
            throttle.wait(batches.iter().map(|batch| batch.bytes().len()).sum()).await;
            backlog.batches = batches.into_iter().filter_map(|batch| self.chain.trim(shard, batch)).collect();
        }
    }

    /// Reads the database's batches in these segments.
    async fn read(&mut self, segments: &[ListedObject]) -> Result<Vec<ChangeBatch>, BackupError> {
        let store = self.store;
        let base = &self.chain.base;
        let indexes =
            try_join_all(segments.iter().map(|segment| store.segment_index(base.cluster(), segment))).await?;
        let parts: Vec<(&SegmentIndex, _)> =
            indexes.iter().filter_map(|index| Some((index, index.database(base.id)?))).collect();
        for (_, blocks) in &parts {
            if !self.keys.contains_key(&blocks.key) {
                self.keys.insert(blocks.key.clone(), store.block_key(blocks).await?);
            }
        }
        let reads = parts
            .iter()
            .map(|(index, blocks)| store.segment_changes(index, blocks, self.keys[&blocks.key].as_ref()));
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }
}

/// The items of a replay that have not expired by `time_ms`.
pub(super) fn items(replay: &Replay, time_ms: u64) -> impl Iterator<Item = Result<RdbItem, ReplayError>> {
    // Expiries are real times, and `time_ms` is in the future if its shard had a lead.
    replay.items(time_ms.min(clock::wall_ms()))
}

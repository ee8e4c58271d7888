//! Replays a chain in passes over the slots, so that its keys fit into a given memory.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::try_join_all;
use meridian_cipher::DataKey;
use meridian_engine::{ChangeBatch, DataChange, RdbItem, Replay, ReplayError, ReplayStep};
use meridian_rt::{clock, random};
use meridian_topology::{DatabaseId, SLOT_COUNT, ShardId, Slot, SlotRange, all_slots};

use super::{catalog::INDEXES_IN_FLIGHT, chain::Chain};
use crate::{
    BackupError, BackupEvent, BackupStore, ByteThrottle, ListedObject, SegmentIndex,
    pace::Burst,
    read::{FileReader, IN_PLACE_BYTES_MAX},
};

/// Segments are read in groups of about this size.
const GROUP_BYTES: u64 = 16 << 20;
/// The first guess of the memory that a byte of a backup's file takes.
const MEMORY_PER_FILE_BYTE: u64 = 2;

/// Why a pass has ended early.
enum Abort {
    /// Its keys have exceeded the memory.
    Memory,
    Failed(BackupError),
}

impl<E: Into<BackupError>> From<E> for Abort {
    fn from(error: E) -> Abort {
        Abort::Failed(error.into())
    }
}

/// The passes of one replay.
#[derive(Debug)]
pub(super) struct Passes {
    /// The slots of the passes that are left, the next one last.
    left: Vec<SlotRange>,
    memory_bytes_max: u64,
}

impl Passes {
    pub(super) fn new(chain: &Chain, memory_bytes_max: u64) -> Passes {
        let count =
            chain.base.saved().bytes.saturating_mul(MEMORY_PER_FILE_BYTE).div_ceil(memory_bytes_max.max(1));
        let slots: Vec<Slot> = Slot::all().collect();
        let width = slots.len().div_ceil(count.clamp(1, SLOT_COUNT.into()) as usize);
        let left = slots
            .chunks(width)
            .rev()
            .map(|chunk| SlotRange { first: chunk[0], last: chunk[chunk.len() - 1] });
        Passes { left: left.collect(), memory_bytes_max }
    }

    /// Keeps at most `count` adjacent passes, which `turn` selects. Returns their slots.
    pub(super) fn keep(&mut self, count: usize, turn: u64) -> SlotRange {
        let first = (turn % self.left.len().div_ceil(count) as u64) as usize * count;
        self.left = self.left.iter().copied().skip(first).take(count).collect();
        SlotRange { first: self.left[self.left.len() - 1].first, last: self.left[0].last }
    }

    /// Replays the next slots, in ascending order. A pass that exceeds the memory is split and begun again, unless it has
    /// only one slot.
    ///
    /// # Errors
    /// If the base or a segment is damaged, records do not fit, or the store fails.
    pub(super) async fn next(
        &mut self,
        store: &BackupStore,
        chain: &Chain,
        throttle: &mut ByteThrottle,
    ) -> Result<Option<(SlotRange, Replay)>, BackupError> {
        while let Some(slots) = self.left.pop() {
            let database = &chain.base.saved().name;
            let total = SLOT_COUNT.into();
            store.reporter.report(BackupEvent::Replayed {
                database,
                slots: slots.first.number().into(),
                total,
            });
            let memory_bytes_max = if slots.first == slots.last { u64::MAX } else { self.memory_bytes_max };
            match Box::pin(Pass::run(store, chain, slots, memory_bytes_max, throttle)).await {
                Err(Abort::Memory) => {
                    let middle = slots.first.number().midpoint(slots.last.number());
                    let [last, first] =
                        [middle, middle + 1].map(|number| Slot::new(number).expect("it is within the range"));
                    self.left.extend([SlotRange { first, ..slots }, SlotRange { last, ..slots }]);
                }
                Err(Abort::Failed(error)) => return Err(error),
                Ok(replay) => return Ok(Some((slots, replay))),
            }
        }
        Ok(None)
    }
}

impl Chain {
    /// Whether its replay is worth a thread.
    pub(super) fn is_large(&self) -> bool {
        let segments = self.shards.values().flat_map(|shard| &shard.segments).map(|segment| segment.bytes);
        segments.fold(self.base.saved().bytes, u64::saturating_add) > IN_PLACE_BYTES_MAX
    }

    /// Replays all slots in one pass. `None` if that needs more memory, or fails.
    pub(super) async fn replay_within(&self, store: &BackupStore, memory_bytes_max: u64) -> Option<Replay> {
        if Passes::new(self, memory_bytes_max).left.len() > 1 {
            return None;
        }
        let throttle = &mut ByteThrottle::new(0);
        Box::pin(Pass::run(store, self, all_slots(), memory_bytes_max, throttle)).await.ok()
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

/// The replay of one range of slots.
struct Pass<'p> {
    store: &'p BackupStore,
    chain: &'p Chain,
    /// `None` while a thread has it, and after an error.
    replay: Option<Replay>,
    is_large: bool,
    memory_bytes_max: u64,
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
        slots: SlotRange,
        memory_bytes_max: u64,
        throttle: &mut ByteThrottle,
    ) -> Result<Replay, Abort> {
        let base = &chain.base;
        let seed = u128::from(random::next_u64()) << 64 | u128::from(random::next_u64());
        let replay =
            Replay::new(DatabaseId(base.id), &[slots], &base.replay_bases(), chain.cut.time_ms, seed)?;
        let is_large = chain.is_large();
        let mut pass =
            Pass { store, chain, replay: Some(replay), is_large, memory_bytes_max, keys: BTreeMap::new() };
        let reader = FileReader {
            store,
            backup: &base.backup.name,
            saved: base.saved(),
            in_pieces: true,
            copy_to: None,
        };
        let load = async |items: Vec<_>| {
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

    /// Changes the replay, and checks its memory.
    async fn step<T: Send + 'static>(
        &mut self,
        change: impl FnOnce(&mut Replay, &mut Burst) -> Result<T, ReplayError> + Send + 'static,
    ) -> Result<T, Abort> {
        let mut replay = self.replay.take().expect("no step follows an error");
        let work = move |burst: &mut Burst| {
            change(&mut replay, burst).map(|outcome| (outcome, replay.data_bytes(), replay))
        };
        let (outcome, bytes, replay) = self.store.pace.compute(self.is_large, work).await??;
        self.replay = Some(replay);
        if bytes as u64 > self.memory_bytes_max { Err(Abort::Memory) } else { Ok(outcome) }
    }

    /// Applies a shard's batches until none is left, or one waits for another shard. Returns whether any is done.
    async fn advance(&mut self, backlog: &mut Backlog, throttle: &mut ByteThrottle) -> Result<bool, Abort> {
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

/// The items of a pass that have not expired by `time_ms`. Only the first pass has the function libraries.
pub(super) fn items(slots: SlotRange, replay: &Replay, time_ms: u64) -> impl Iterator<Item = RdbItem> {
    // Expiries are real times, and `time_ms` is in the future if its shard had a lead.
    replay
        .items(time_ms.min(clock::wall_ms()))
        .filter(move |item| slots.first.number() == 0 || !matches!(item, RdbItem::Library(_)))
}

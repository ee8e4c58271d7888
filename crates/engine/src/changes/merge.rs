//! Merges the batches of a database's shards into one sequence of commands.
//!
//! Each key's changes keep their order: a shard that opens slots waits until their previous shard has closed them. A flush
//! or swap waits until all shards have reached it, and then becomes one command. The parts of a
//! transaction become one group. Other changes of different shards have no defined order.
//!
//! Two shards may commit two transactions in opposite orders, so a part cannot wait until all shards have reached theirs. It
//! waits until they are merged up to their *prepares*. Their parts are then taken from further ahead, which the locks allow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use meridian_topology::{SLOT_COUNT, ShardId, SlotRange, all_slots, slot_count, slot_of};

use super::{
    batch::{ChangeBatch, ChangeRecord, DataChange},
    feed::{FeedError, RedisFeed},
    position::FeedPosition,
    tenure::{Source, Tenures},
};
use crate::rdb::Dialect;

/// A record that a merge needs from another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedWait {
    /// Slots are closed, and the shard that opens them may not be [followed](FeedMerger::follow) yet.
    Opening {
        /// The move's slot version.
        version: u64,
        /// Openings up to this slot version are merged.
        version_min: u64,
    },
    /// A shard has opened slots that no other has closed yet.
    Closing,
    /// Some shards have flushed or swapped their keys, and others have not.
    AllShards,
    /// Some shards have their part of the transaction with this number, and others have not.
    Transaction(u64),
}

/// A flush or a swap, without the details that differ between shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WholeChange {
    Flush(Option<u8>),
    Swap([u8; 2]),
}

/// The kind of record at which a shard has stopped.
#[derive(Debug)]
enum Stop {
    Opened,
    /// With the slots of the record.
    Whole(WholeChange, Vec<SlotRange>),
    /// With the fields of [`DataChange::Part`].
    Part(u64, Vec<(ShardId, u64)>),
}

/// The batches of one shard that are not merged yet.
#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<ChangeBatch>,
    /// The records of the first batch that are merged.
    merged: usize,
    /// The log index up to which the shard has no other batches.
    through: u64,
    stop: Option<Stop>,
    /// The first batch has closed the shard's last slots.
    is_leaving: bool,
    /// Another shard waits for a part that is not among the batches.
    lacks_part: bool,
}

impl Queue {
    /// The records of a transaction's part, without the one that begins it.
    fn part(&self, wanted: u64) -> Option<Vec<ChangeRecord<'_>>> {
        self.batches.iter().find_map(|batch| {
            let mut records = batch.records();
            records.find(|record| matches!(record.change, DataChange::Part { transaction, .. } if transaction == wanted))?;
            Some(records.take_while(|record| record.continues_group).collect())
        })
    }
}

/// Merges the batches that it is given. The caller fetches those that it [needs](FeedMerger::needs).
#[derive(Debug)]
pub struct FeedMerger {
    position: FeedPosition,
    queues: BTreeMap<ShardId, Queue>,
    feed: RedisFeed,
}

impl FeedMerger {
    /// Begins a merge after `position`.
    pub fn new(position: FeedPosition, dialect: Dialect) -> FeedMerger {
        let queue = |(shard, index): (&ShardId, &u64)| {
            let merged = position.records.get(shard).map_or(0, |records| *records as usize);
            (*shard, Queue { through: *index, merged, ..Queue::default() })
        };
        FeedMerger {
            queues: position.indexes.iter().map(queue).collect(),
            position,
            feed: RedisFeed::new(dialect),
        }
    }

    /// The position after all commands so far. `None` while a batch is merged up to a flush, a swap or a step of a slot move.
    pub fn position(&self) -> Option<&FeedPosition> {
        let is_at_part =
            |queue: &Queue| matches!(queue.stop, None | Some(Stop::Part(..))) && !queue.is_leaving;
        self.queues.values().all(|queue| queue.merged == 0 || is_at_part(queue)).then_some(&self.position)
    }

    /// The shards without waiting batches or without a wanted part, each with the log index after which the next ones are needed.
    pub fn needs(&self) -> impl Iterator<Item = (ShardId, u64)> {
        let empty = self.queues.iter().filter(|(_, queue)| queue.batches.is_empty() || queue.lacks_part);
        empty.map(|(shard, queue)| (*shard, queue.through))
    }

    /// Whether the batches of a shard are merged.
    pub fn follows(&self, shard: ShardId) -> bool {
        self.queues.contains_key(&shard)
    }

    /// The record that is missing after the last [`FeedMerger::merge`], if any.
    pub fn wait(&self) -> Option<FeedWait> {
        let tenures = &self.position.tenures;
        // If all slots are closed, they all have the version whose opening is still to come.
        let opening = |version: u64| FeedWait::Opening {
            version,
            version_min: tenures.version_min(&[all_slots()]).min(version.saturating_sub(1)),
        };
        tenures.closed_version().map(opening).or_else(|| {
            self.queues.values().find_map(|queue| queue.stop.as_ref()).map(|stop| match stop {
                Stop::Opened => FeedWait::Closing,
                Stop::Whole(..) => FeedWait::AllShards,
                Stop::Part(transaction, _) => FeedWait::Transaction(*transaction),
            })
        })
    }

    /// Adds a shard that opens slots after the log index `after`. Does nothing if it is followed already.
    pub fn follow(&mut self, shard: ShardId, after: u64) {
        self.queues.entry(shard).or_insert_with(|| Queue { through: after, ..Queue::default() });
        self.position.indexes.entry(shard).or_insert(after);
    }

    /// Takes all batches of a followed shard, from the index that it needs up to `through`.
    pub fn add(&mut self, shard: ShardId, batches: Vec<ChangeBatch>, through: u64) {
        if let Some(queue) = self.queues.get_mut(&shard) {
            queue.batches.extend(batches);
            queue.through = queue.through.max(through);
        }
    }

    /// Passes the commands for all records that need not wait to `emit`, as [`RedisFeed::convert`] does. The commands of
    /// each call select their numbered database anew.
    ///
    /// # Errors
    /// Fails if changes are lost. The merger is then unusable.
    pub fn merge(&mut self, mut emit: impl FnMut(&[&[u8]])) -> Result<(), FeedError> {
        self.feed.forget_selection();
        loop {
            let tenures = self.position.tenures.clone();
            for shard in self.queues.keys().copied().collect::<Vec<_>>() {
                while self.merge_batch(shard, &mut emit)? {}
            }
            let has_advanced = self.merge_whole_change(&mut emit)? || self.merge_transaction(&mut emit)?;
            if !has_advanced && self.position.tenures == tenures {
                break;
            }
        }
        let begun = self.queues.iter().filter(|(_, queue)| queue.merged > 0);
        self.position.records = begun.map(|(shard, queue)| (*shard, queue.merged as u64)).collect();
        Ok(())
    }

    /// Emits a transaction at which a shard has stopped, if all its parts may be merged. Returns whether there was one.
    fn merge_transaction(&mut self, emit: &mut impl FnMut(&[&[u8]])) -> Result<bool, FeedError> {
        let mut lacking = BTreeSet::new();
        for queue in self.queues.values() {
            let Some(Stop::Part(transaction, writers)) = &queue.stop else { continue };
            let mut parts = Vec::new();
            for (shard, prepared_at) in writers {
                let Some(other) = self.queues.get(shard) else { continue };
                if other.batches.front().is_some_and(|first| first.index() > *prepared_at) {
                    let part = other.part(*transaction);
                    if part.is_none() && other.batches.iter().any(ChangeBatch::is_gap) {
                        return Err(FeedError::Gap);
                    }
                    lacking.extend(part.is_none().then_some(*shard));
                    parts.extend(part);
                }
            }
            if parts.len() == writers.len() {
                self.feed.convert_records(join_parts(parts), emit)?;
                self.position.parts.extend(writers.iter().map(|(shard, _)| (*shard, *transaction)));
                return Ok(true);
            }
        }
        self.queues.iter_mut().for_each(|(shard, queue)| queue.lacks_part = lacking.contains(shard));
        Ok(false)
    }

    /// Merges a shard's first batch as far as possible. Returns whether the next may follow.
    fn merge_batch(&mut self, shard: ShardId, emit: &mut impl FnMut(&[&[u8]])) -> Result<bool, FeedError> {
        let FeedPosition { indexes, parts, tenures, .. } = &mut self.position;
        let Some(queue) = self.queues.get_mut(&shard) else { return Ok(false) };
        let Some(batch) = queue.batches.front() else {
            indexes.insert(shard, queue.through);
            return Ok(false);
        };
        let source = Source { shard, index: batch.index() };
        let mut admitted = Vec::new();
        queue.stop = None;
        // A replica that has lost the records of a batch cannot continue within it.
        if batch.is_gap() {
            return Err(FeedError::Gap);
        }
        let mut is_merged = false;
        for record in batch.records().skip(queue.merged) {
            is_merged = match record.change {
                DataChange::Part { transaction, .. } => parts.remove(&(shard, transaction)),
                _ => is_merged && record.continues_group,
            };
            if is_merged {
                queue.merged += 1;
                continue;
            }
            let is_closing = matches!(record.change, DataChange::Closed { .. }) && tenures.has_slots(shard);
            match admit(tenures, source, &record)? {
                Ok(true) => admitted.push(record),
                Ok(false) => queue.is_leaving |= is_closing,
                Err(stop) => {
                    queue.stop = Some(stop);
                    break;
                }
            }
            queue.merged += 1;
        }
        self.feed.convert_records(admitted, emit)?;
        if queue.stop.is_some() {
            return Ok(false);
        }
        queue.batches.pop_front();
        queue.merged = 0;
        indexes.insert(shard, source.index);
        // A shard without slots may be removed from the cluster. If it gets some again, it is found like any other.
        if std::mem::take(&mut queue.is_leaving) && !tenures.has_slots(shard) {
            indexes.remove(&shard);
            self.queues.remove(&shard);
        }
        Ok(true)
    }

    /// Emits a flush or swap at which the shards of all slots have stopped. Returns whether there was one.
    fn merge_whole_change(&mut self, emit: &mut impl FnMut(&[&[u8]])) -> Result<bool, FeedError> {
        let mut agreed = None;
        let mut served = 0;
        let mut stopped = Vec::new();
        for (shard, queue) in &mut self.queues {
            let (Some(Stop::Whole(change, slots)), Some(batch)) = (&queue.stop, queue.batches.front()) else {
                continue;
            };
            if *agreed.get_or_insert(*change) != *change {
                return Err(FeedError::SomeSlots);
            }
            served += slot_count(
                &self.position.tenures.served(Source { shard: *shard, index: batch.index() }, slots).0,
            );
            stopped.push(queue);
        }
        if served != SLOT_COUNT {
            return Ok(false);
        }
        let Some(first) = stopped.first() else { return Ok(false) };
        self.feed.convert_records(first.batches[0].records().skip(first.merged).take(1).collect(), emit)?;
        for queue in stopped {
            (queue.merged, queue.stop) = (queue.merged + 1, None);
        }
        Ok(true)
    }
}

/// Whether a record becomes a command, or why it has to wait. Marks change the tenures.
fn admit(
    tenures: &mut Tenures,
    source: Source,
    record: &ChangeRecord<'_>,
) -> Result<Result<bool, Stop>, FeedError> {
    let whole = |tenures: &Tenures, change, slots: &[SlotRange]| match tenures.served(source, slots) {
        (served, is_all) if is_all || served.is_empty() => Ok(is_all),
        _ => Err(Stop::Whole(change, slots.to_vec())),
    };
    Ok(match &record.change {
        DataChange::Key { key, .. } => Ok(tenures
            .admits(source, slot_of(key), record.slot_version)
            .map_err(|_| FeedError::MissingMark)?),
        DataChange::Flush { db_index, slots, .. } => whole(tenures, WholeChange::Flush(*db_index), slots),
        DataChange::Swap { db_indexes, slots, .. } => whole(tenures, WholeChange::Swap(*db_indexes), slots),
        // Every shard's record counts, because an export may have taken the libraries from any of them.
        DataChange::Functions(_) => Ok(tenures.has_slots(source.shard)),
        // The receiver may lack search.
        DataChange::Catalog(_) => Ok(false),
        DataChange::Closed { version, slots } => {
            tenures.close(source, *version, slots).map_err(|_| FeedError::MissingMark)?;
            Ok(false)
        }
        DataChange::Opened { version, slots } if tenures.open(source.shard, *version, slots) => Ok(false),
        DataChange::Opened { .. } => Err(Stop::Opened),
        // A shard that gets slots again is read from an earlier opening. Its transactions up to the new one are merged.
        DataChange::Part { .. } if !tenures.has_slots(source.shard) => Ok(false),
        DataChange::Part { transaction, writers } => Err(Stop::Part(*transaction, writers.clone())),
        DataChange::Gap => return Err(FeedError::Gap),
    })
}

/// Makes one atomic group of a transaction's parts. Every part has its flushes and swaps, which the group has once.
fn join_parts(parts: Vec<Vec<ChangeRecord<'_>>>) -> Vec<ChangeRecord<'_>> {
    let mut parts: Vec<_> = parts.into_iter().map(Vec::into_iter).collect();
    let mut group = Vec::new();
    loop {
        let mut whole_change = None;
        for part in &mut parts {
            for record in part {
                if matches!(record.change, DataChange::Flush { .. } | DataChange::Swap { .. }) {
                    whole_change = Some(record);
                    break;
                }
                group.push(record);
            }
        }
        match whole_change {
            Some(record) => group.push(record),
            None => return group,
        }
    }
}

//! Defines the unit in which change records are spooled and uploaded, and the interface of the archive's destination.

use std::{collections::BTreeSet, pin::Pin, sync::Arc};

use bytes::Bytes;
use meridian_topology::{ClusterMap, DatabaseId, ShardId};

use super::{Lineage, databases, put_databases, put_numbers};
use crate::{
    CorruptChanges,
    snapshot::{Input, put_bytes, put_varint},
};

/// In place of a batch's log index, it precedes [`ChangeRun::lag_ms`] and [`ChangeRun::held_back`].
const LAG_MARK: u64 = 0;

/// All change records of consecutive log entries that have one scope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeRun {
    /// The log index of the first entry.
    pub first: u64,
    /// The log index of the last entry.
    pub last: u64,
    /// No later entry has a record before this time, in Unix milliseconds.
    pub time_ms: u64,
    /// How much later the shard's time was as of the last entry, because a transaction was prepared, in milliseconds.
    pub lag_ms: u64,
    /// The databases of those transactions. No other has a later record before the shard's time.
    pub held_back: BTreeSet<DatabaseId>,
    /// The databases that were not recorded.
    pub unrecorded: BTreeSet<DatabaseId>,
    /// The databases that the last entry has dropped.
    pub dropped: BTreeSet<DatabaseId>,
    /// The [encoded](crate::ChangeBatch::bytes) batches in log order, each with its log index.
    pub batches: Vec<(u64, Bytes)>,
}

impl ChangeRun {
    /// The size of the batches.
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|(_, batch)| batch.len()).sum()
    }

    /// Removes the entries before `index`, which must not be beyond the last.
    pub fn skip_to(&mut self, index: u64) {
        self.first = self.first.max(index);
        self.batches.retain(|(of_batch, _)| *of_batch >= index);
    }

    /// Appends the next run. Returns false, and changes nothing, if it does not follow at once or has another scope.
    pub fn append(&mut self, next: ChangeRun) -> bool {
        let fits =
            next.first == self.last + 1 && next.unrecorded == self.unrecorded && self.dropped.is_empty();
        if fits {
            (self.last, self.time_ms, self.dropped) = (next.last, next.time_ms, next.dropped);
            (self.lag_ms, self.held_back) = (next.lag_ms, next.held_back);
            self.batches.extend(next.batches);
        }
        fits
    }

    /// Encodes the run for a spool.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes() + 16 * self.batches.len() + 64);
        put_numbers(&mut out, [self.first, self.last, self.time_ms]);
        put_databases(&mut out, &self.unrecorded);
        put_databases(&mut out, &self.dropped);
        if self.lag_ms > 0 {
            put_numbers(&mut out, [LAG_MARK, self.lag_ms]);
            put_databases(&mut out, &self.held_back);
        }
        for (index, batch) in &self.batches {
            put_varint(&mut out, *index);
            put_bytes(&mut out, batch);
        }
        out
    }

    /// Decodes the output of [`ChangeRun::encode`], without looking into the batches.
    ///
    /// # Errors
    /// Fails if the bytes are truncated.
    pub fn decode(bytes: &Bytes) -> Result<ChangeRun, CorruptChanges> {
        let input = &mut Input::new(bytes);
        let mut run = ChangeRun {
            first: input.varint()?,
            last: input.varint()?,
            time_ms: input.varint()?,
            lag_ms: 0,
            held_back: BTreeSet::new(),
            unrecorded: databases(input)?,
            dropped: databases(input)?,
            batches: Vec::new(),
        };
        while !input.is_empty() {
            match input.varint()? {
                LAG_MARK => (run.lag_ms, run.held_back) = (input.varint()?, databases(input)?),
                index => run.batches.push((index, bytes.slice_ref(input.bytes()?))),
            }
        }
        Ok(run)
    }
}

/// One timeline of one shard in an archive.
#[derive(Clone, Debug)]
pub struct ArchiveTarget {
    /// A cluster map whose schedule has the archive of this timeline.
    pub map: Arc<ClusterMap>,
    /// The shard.
    pub shard: ShardId,
    /// The [timeline](super::ArchiveState::timeline).
    pub timeline: u64,
    /// For an upload, it covers the run and the entry before it.
    pub lineage: Lineage,
    /// For an upload, if it is known: no entry before the run has commands for a database with a higher id.
    pub newest_database: Option<DatabaseId>,
    /// The cluster time minus the time of the nodes' wall clocks, in milliseconds.
    pub wall_offset_ms: i64,
}

/// A request to an [`ArchiveSink`]. The error is a message for the operator. The request may have taken effect anyway.
pub type SinkFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// The destination of an archive, as a node sees it. The interface is here so that nodes need no client of S3.
pub trait ArchiveSink: Send + Sync + 'static {
    /// Stores a run durably. `clock_ahead_ms` is the shard's time minus the cluster time. Returns whether
    /// one of the batches is a [gap](crate::DataChange::Gap).
    fn upload<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        run: ChangeRun,
        clock_ahead_ms: u64,
    ) -> SinkFuture<'a, bool>;

    /// Records that the changes of the entries `first` to `last` are lost. None of them is later than `time_ms`.
    fn record_gap<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        first: u64,
        last: u64,
        time_ms: u64,
    ) -> SinkFuture<'a, ()>;

    /// Finds the stored runs that follow the entry `index` without a break. Returns the log index and the time at
    /// which they end; `None` if there are none.
    fn stored_after<'a>(
        &'a self,
        target: &'a ArchiveTarget,
        index: u64,
    ) -> SinkFuture<'a, Option<(u64, u64)>>;

    /// Finds the readable run that ends last, among those that begin after the entry `index`. Returns the log index of its
    /// last entry, and the id of that entry's [branch](super::Branch); `None` if there is no such run.
    fn last_stored<'a>(&'a self, target: &'a ArchiveTarget, index: u64)
    -> SinkFuture<'a, Option<(u64, u64)>>;
}

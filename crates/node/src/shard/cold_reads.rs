//! Serves the reads whose keys are on disk. They wait without a thread and without the engine's lock.
//!
//! A client's link sends none of its writes while it has an unanswered read. So only its later reads must keep their order: they
//! queue in its lane, and each begins when the one before has its outcome.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use meridian_router::local::{Batch, BatchOutcome, BatchTicket, LocalReadReply, OutcomeSink, Replica};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Shard, state::ColdKeys};

/// The lanes that have a cold read in progress, each with the reads behind it.
#[derive(Debug, Default)]
pub(super) struct ColdReads {
    lanes: Mutex<BTreeMap<u32, VecDeque<Batch>>>,
    /// Spares the reads of a replica without a tree the lock.
    were_needed: AtomicBool,
}

impl ColdReads {
    #[inline]
    pub(super) fn has_lane(&self, lane: u32) -> bool {
        self.were_needed.load(Ordering::Acquire) && self.lanes.lock().contains_key(&lane)
    }

    /// Queues a batch behind the others of its lane. Returns it if it is the first.
    fn join(&self, batch: Batch) -> Option<Batch> {
        self.were_needed.store(true, Ordering::Release);
        match self.lanes.lock().entry(batch.lane) {
            Entry::Occupied(mut behind) => {
                behind.get_mut().push_back(batch);
                None
            }
            Entry::Vacant(lane) => {
                lane.insert(VecDeque::new());
                Some(batch)
            }
        }
    }

    /// The next batch of a lane. Without one, the lane ends.
    fn next(&self, lane: u32) -> Option<Batch> {
        let mut lanes = self.lanes.lock();
        let next = lanes.get_mut(&lane)?.pop_front();
        if next.is_none() {
            lanes.remove(&lane);
        }
        next
    }
}

/// Hands an outcome to the task of a lane.
#[derive(Debug)]
struct Relay(Mutex<Option<oneshot::Sender<BatchOutcome>>>);

impl OutcomeSink for Relay {
    fn complete(self: Arc<Self>, _: u64, outcome: BatchOutcome) {
        // The task is gone only if the process is ending.
        drop(self.0.lock().take().map(|sender| sender.send(outcome)));
    }
}

impl Shard {
    /// See [`Replica::read_cold`].
    pub(super) fn begin_cold_read(&self, batch: Batch) -> Result<(), BatchOutcome> {
        // Without a lane, only the log keeps a read ahead of its sender's writes.
        let Some(shard) = self.this.upgrade().filter(|_| batch.lane != 0) else { return self.enqueue(batch) };
        if let Some(first) = self.cold_reads.join(batch) {
            tokio::spawn(shard.serve_lane(first));
        }
        Ok(())
    }

    async fn serve_lane(self: Arc<Self>, first: Batch) {
        let mut next = Some(first);
        while let Some(batch) = next {
            let lane = batch.lane;
            let ticket = batch.ticket.clone();
            let outcome = self.serve_cold(batch).await;
            // The outcome may release the client's next read, which need not come here.
            next = self.cold_reads.next(lane);
            ticket.sink.complete(ticket.number, outcome);
        }
    }

    async fn serve_cold(&self, mut batch: Batch) -> BatchOutcome {
        let Batch { database, slot_version, .. } = batch;
        let mut way = LocalReadReply::Queue;
        // Only the log can judge a read's condition.
        if batch.first_sequence == 0 {
            self.state.fetch_for_read(database, &batch.commands).await;
            let mut replies = Vec::new();
            match self.read_under_lease(
                database,
                slot_version,
                ColdKeys::Fetched,
                &batch.commands,
                &mut replies,
            ) {
                LocalReadReply::Done => return BatchOutcome::Done(replies.into()),
                LocalReadReply::Malformed => return BatchOutcome::Malformed,
                later => way = later,
            }
        }
        let (sender, outcome) = oneshot::channel();
        let relay = BatchTicket { sink: Arc::new(Relay(Mutex::new(Some(sender)))), number: 0 };
        batch.ticket = relay;
        match way.submit(self, batch) {
            Ok(()) => outcome.await.unwrap_or(BatchOutcome::NotLeader(None)),
            Err(outcome) => outcome,
        }
    }
}

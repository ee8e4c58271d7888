//! Keeps several chunks of a slot move in flight, and spaces them so that the target shard's clients get their turns.

use std::{collections::VecDeque, time::Duration};

use futures_util::FutureExt;
use meridian_proto::slots::CopyChunk;
use meridian_rt::clock::Instant;
use tonic::Status;

use crate::{grpc::slot_move::status, shard::slot_move::ProposedOrder};

/// The most chunks that wait for their commit, which are about 8 MB.
const CHUNKS_MAX: usize = 32;
/// Rate limit of the copy, which bounds its use of disks and network.
const BYTES_PER_SECOND: f64 = (64 << 20) as f64;

/// The chunks that are proposed and not known to be imported, oldest first.
#[derive(Default)]
pub(super) struct ImportWindow {
    /// Each with its number.
    chunks: VecDeque<(u64, ProposedOrder)>,
    /// The time that the last imported chunk has held the engine.
    apply_time: Duration,
    /// The earliest time for the next chunk.
    next_at: Option<Instant>,
}

impl ImportWindow {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The number of the newest chunk.
    pub(super) fn last(&self) -> Option<u64> {
        self.chunks.back().map(|(sequence, _)| *sequence)
    }

    /// Adds a chunk that has just been proposed. Imports take at most half of the engine's time.
    pub(super) fn push(&mut self, chunk: &CopyChunk, proposed: ProposedOrder) {
        let by_rate = Duration::from_secs_f64(chunk.items.len() as f64 / BYTES_PER_SECOND);
        self.next_at = Some(Instant::now() + by_rate.max(2 * self.apply_time));
        self.chunks.push_back((chunk.sequence, proposed));
    }

    /// Waits until the next chunk may be proposed.
    ///
    /// # Errors
    /// If an earlier one was not imported, or that is unknown.
    pub(super) async fn await_turn(&mut self) -> Result<(), Status> {
        if let Some(at) = self.next_at {
            tokio::time::sleep_until(at).await;
        }
        self.shrink_to(CHUNKS_MAX - 1).await
    }

    /// Waits until all chunks are imported. Fails like [`ImportWindow::await_turn`].
    pub(super) async fn drain(&mut self) -> Result<(), Status> {
        self.shrink_to(0).await
    }

    /// Removes the chunks that are imported, and waits until at most `count` are left.
    async fn shrink_to(&mut self, count: usize) -> Result<(), Status> {
        loop {
            let must_wait = self.chunks.len() > count;
            let Some((_, oldest)) = self.chunks.front_mut() else { return Ok(()) };
            let Some(outcome) = (if must_wait { Some(oldest.await) } else { oldest.now_or_never() }) else {
                return Ok(());
            };
            self.chunks.pop_front();
            self.apply_time = outcome.map_err(status)?.1;
        }
    }
}

//! Wraps the waiters of redirected parts, to track their order and size and to gather their replies.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{
    ReplyError, Route,
    wire::{Head, Replies},
};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

use super::QueuePosition;
use crate::{
    AllShardsCall, BatchPart, Link, PartWaiter, Router, WaitFor,
    link::CollectedReplies,
    merge::{ShareReply, merge},
    redirect::replan::Replanned,
    with_deadline,
};

/// The waiter of a resent part. It remembers the part's queue position, and updates the client's in-flight count on
/// completion.
#[derive(Debug)]
pub(super) struct RedirectWaiter {
    router: Weak<Router>,
    database: DatabaseId,
    client: u64,
    place: QueuePosition,
    inner: PartWaiter,
}

impl RedirectWaiter {
    /// Wraps `inner` for a part, or a piece of it, that is sent from the queue position `place`.
    pub(super) fn wrap(
        router: &Arc<Router>,
        part: &BatchPart,
        place: QueuePosition,
        inner: PartWaiter,
    ) -> PartWaiter {
        let router = Arc::downgrade(router);
        let database = part.database;
        let client = part.client;
        PartWaiter { target: Arc::new(RedirectWaiter { router, database, client, place, inner }), part: 0 }
    }
}

impl WaitFor for RedirectWaiter {
    fn part_advanced(&self, _: usize, replies: Bytes) {
        self.inner.target.part_advanced(self.inner.part, replies);
    }

    fn has_room(&self, _: usize) -> bool {
        self.inner.target.has_room(self.inner.part)
    }

    fn room(self: Arc<Self>, _: usize) -> BoxFuture<'static, ()> {
        Arc::clone(&self.inner.target).room(self.inner.part)
    }

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        if let Some(router) = self.router.upgrade() {
            router.redirects.settled(self.database, self.client);
        }
        let PartWaiter { target, part } = self.inner.clone();
        target.part_done(part, result);
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.inner.target.latest_deadline()
    }

    fn is_wanted(&self) -> bool {
        self.inner.target.is_wanted()
    }

    fn redirect(&self) -> Option<(QueuePosition, PartWaiter)> {
        Some((self.place.clone(), self.inner.clone()))
    }
}

/// A waiter that keeps a redirected part counted against the byte limit of its original link, until the part is
/// answered.
#[derive(Debug)]
pub(super) struct CountedWaiter {
    link: Arc<Link>,
    bytes: usize,
    inner: PartWaiter,
}

impl CountedWaiter {
    pub(super) fn wrap(inner: PartWaiter, link: Arc<Link>, bytes: usize) -> PartWaiter {
        PartWaiter { target: Arc::new(CountedWaiter { link, bytes, inner }), part: 0 }
    }
}

impl WaitFor for CountedWaiter {
    fn part_advanced(&self, _: usize, replies: Bytes) {
        self.inner.target.part_advanced(self.inner.part, replies);
    }

    fn has_room(&self, _: usize) -> bool {
        self.inner.target.has_room(self.inner.part)
    }

    fn room(self: Arc<Self>, _: usize) -> BoxFuture<'static, ()> {
        Arc::clone(&self.inner.target).room(self.inner.part)
    }

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        self.link.has_returned(self.bytes);
        let PartWaiter { target, part } = self.inner.clone();
        target.part_done(part, result);
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.inner.target.latest_deadline()
    }

    fn is_wanted(&self) -> bool {
        self.inner.target.is_wanted()
    }
}

/// Gathers the replies of several shards for a waiter that expects those of a single part.
#[derive(Debug)]
pub(super) struct ReplyGatherer {
    inner: PartWaiter,
    planned: Replanned,
    answers: Mutex<Vec<Option<Result<Bytes, ReplyError>>>>,
    collected: Mutex<Vec<CollectedReplies>>,
    missing: AtomicUsize,
}

impl ReplyGatherer {
    /// Creates a gatherer that waits for `count` results.
    pub(super) fn new(inner: PartWaiter, planned: Replanned, count: usize) -> Arc<ReplyGatherer> {
        let answers = Mutex::new(vec![None; count]);
        let missing = AtomicUsize::new(count);
        let collected = Mutex::new(vec![CollectedReplies::default(); count]);
        Arc::new(ReplyGatherer { inner, planned, answers, collected, missing })
    }

    /// The waiter for the result with the index `part`.
    pub(super) fn waiter(self: &Arc<ReplyGatherer>, part: usize) -> PartWaiter {
        PartWaiter { target: Arc::clone(self) as _, part }
    }

    /// Assembles and delivers the replies. Called once all results have arrived.
    pub(super) fn finish(&self) {
        let answers = std::mem::take(&mut *self.answers.lock());
        let missing = || Err(ReplyError::OUTCOME_UNKNOWN);
        let answers: Vec<_> = answers.into_iter().map(|answer| answer.unwrap_or_else(missing)).collect();
        let PartWaiter { target, part } = self.inner.clone();
        target.part_done(part, Ok(self.planned.assemble(&answers).into()));
    }
}

impl WaitFor for ReplyGatherer {
    fn part_advanced(&self, part: usize, replies: Bytes) {
        self.collected.lock()[part].push(&replies);
    }

    fn part_done(self: Arc<Self>, part: usize, result: Result<Bytes, ReplyError>) {
        let result =
            std::mem::take(&mut self.collected.lock()[part]).finish_each(result, self.planned.commands());
        self.answers.lock()[part] = Some(result);
        if self.missing.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.finish();
        }
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.inner.target.latest_deadline()
    }

    fn is_wanted(&self) -> bool {
        self.inner.target.is_wanted() && !self.collected.lock().iter().any(CollectedReplies::is_full)
    }
}

/// Hands the replies to a batch to the parts that it consists of.
///
/// It never waits for room: a client may first need the replies to a part that is behind the batch in the redirect queue.
#[derive(Debug)]
pub(super) struct ReplySplitter {
    /// The waiter of each part, and the number of commands up to its end.
    parts: Vec<(PartWaiter, usize)>,
    /// The number of replies that were handed out, and their bytes.
    answered: AtomicUsize,
    bytes: AtomicUsize,
}

impl ReplySplitter {
    pub(super) fn wrap(parts: &[BatchPart]) -> PartWaiter {
        let parts = parts.iter().scan(0, |end, part| {
            *end += part.count as usize;
            Some((part.waiter.clone(), *end))
        });
        let splitter = ReplySplitter { parts: parts.collect(), answered: 0.into(), bytes: 0.into() };
        PartWaiter { target: Arc::new(splitter), part: 0 }
    }

    /// The parts that lack replies.
    fn open(&self) -> &[(PartWaiter, usize)] {
        let answered = self.answered.load(Ordering::Relaxed);
        &self.parts[self.parts.partition_point(|(_, end)| *end <= answered)..]
    }
}

impl WaitFor for ReplySplitter {
    fn part_advanced(&self, _: usize, mut replies: Bytes) {
        self.bytes.fetch_add(replies.len(), Ordering::Relaxed);
        while let Some((PartWaiter { target, part }, end)) = self.open().first() {
            let missing = end - self.answered.load(Ordering::Relaxed);
            let mut frames = Replies::new(&replies);
            let count = frames.by_ref().take(missing).count();
            let own = replies.split_to(replies.len() - frames.rest().len());
            self.answered.fetch_add(count, Ordering::Relaxed);
            match count {
                0 => return,
                _ if count == missing => Arc::clone(target).part_done(*part, Ok(own)),
                _ => target.part_advanced(*part, own),
            }
        }
    }

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        let error = result.map(|replies| self.part_advanced(0, replies)).err();
        let error = error.unwrap_or(ReplyError::OUTCOME_UNKNOWN);
        for (PartWaiter { target, part }, _) in self.open() {
            Arc::clone(target).part_done(*part, Err(error.clone()));
        }
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.open().iter().filter_map(|(waiter, _)| waiter.target.latest_deadline()).min()
    }

    fn is_wanted(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) < CollectedReplies::BYTES_MAX
            && self.open().iter().any(|(waiter, _)| waiter.target.is_wanted())
    }
}

/// Executes a command on several shards that was originally sent to one.
pub(super) async fn call_all(
    router: Arc<Router>,
    part: BatchPart,
    head: Head,
    record: Vec<u8>,
    waiter: PartWaiter,
) {
    let is_for_all = head.command.spec().route == Route::AllShards;
    if !is_for_all {
        let reply = router
            .transact_framed((part.database, part.client), &record, waiter.target.latest_deadline())
            .await;
        return waiter.target.part_done(waiter.part, reply);
    }
    // The redirect queue already keeps the client's order. With the client's id, a call that is redirected again would
    // wait for itself in that queue.
    let call = AllShardsCall {
        database: part.database,
        everywhere: false,
        client: 0,
        count: 1,
        commands: record.into(),
    };
    let answers = match waiter.target.latest_deadline() {
        Some(deadline) => with_deadline(deadline, router.call_all(call)).await,
        None => router.call_all(call).await,
    };
    let result = answers.map(|answers| {
        let reply = |answer: &Bytes| Replies::new(answer).next().unwrap_or_default().to_vec();
        let replies: Vec<Vec<u8>> = answers.iter().map(reply).collect();
        let answers: Vec<ShareReply<'_>> = replies.iter().map(|reply| Ok(&reply[..])).collect();
        let mut merged = vec![0; 4];
        merge(head.command.spec().merge, true, head.protocol, &answers, &[], &mut merged);
        let length = u32::try_from(merged.len() - 4).expect("replies are bounded");
        merged[..4].copy_from_slice(&length.to_le_bytes());
        Bytes::from(merged)
    });
    waiter.target.part_done(waiter.part, result);
}

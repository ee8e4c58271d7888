//! Sends the parts of one client in slices, after the shard has deferred some of its commands.
//!
//! One slice is in flight at a time, and only while the client can accept replies. So a long pipeline is throttled
//! instead of rejected, and its replies take bounded memory. Only a client's writes keep their deadline meanwhile.

mod receivers;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{
    ReplyError,
    wire::{
        self,
        deferred::{self, Reason},
    },
};
use meridian_rt::{Backoff, Retry};

use super::{BatchPart, CompletedParts, Link, hand_out};
use crate::{
    DEADLINE_PASSED, call::CallWaiter, pubsub::ReceiverInputs, redirect::replan::may_batch,
    transaction::RunWaiter,
};

/// Initial and maximum backoff after a slice of which no command was executed.
const SLICE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// The result of sending one part in slices.
enum SliceOutcome {
    /// The waiter has received all replies. `was_deferred` is set if the shard deferred any of the commands.
    Answered { was_deferred: bool },
    /// The waiter has received an error for the remaining commands.
    Failed,
    /// The slots of the remaining commands have moved.
    Moved(BatchPart),
}

/// The result of the previous slice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Made,
    /// The shard has deferred all of it.
    None,
    /// The first command has met a lock.
    Locked,
    /// The next command needs several shards.
    Strays,
}

/// Sends the client's held parts until one of them completes without a deferral. `replies` is the response that the
/// first part has already received.
pub(super) async fn send(link: Arc<Link>, client: u64, mut replies: Option<Bytes>) {
    let (rest, has_failed) = loop {
        let Some(part) = link.state.lock().next_held(client) else { break (None, false) };
        match send_part(&link, part, replies.take()).await {
            SliceOutcome::Answered { was_deferred: true } => {}
            SliceOutcome::Answered { was_deferred: false } => break (None, false),
            SliceOutcome::Failed => break (None, true),
            SliceOutcome::Moved(rest) => break (Some(rest), false),
        }
    };
    let mut answers = CompletedParts::new();
    {
        let mut state = link.state.lock();
        state.resume(client, rest, (!has_failed).then(|| link.finder.deadline()));
        link.advance(&mut state, &mut answers);
    }
    hand_out(answers);
}

async fn send_part(link: &Link, mut part: BatchPart, first: Option<Bytes>) -> SliceOutcome {
    let mut window = part.count;
    let mut was_deferred = first.is_some();
    let mut retry = Retry::forever(SLICE_BACKOFF);
    let mut target = Arc::clone(&part.waiter.target);
    let mut inputs = ReceiverInputs::default();
    // Drop the replies to a read if the client cannot accept them now. The read is repeated.
    let mut answer = if part.logged || target.has_room(part.waiter.part) { first } else { None };
    let mut last = Progress::Made;
    let mut has_claim = false;
    loop {
        let replies = match answer.take() {
            Some(replies) => replies,
            None => match send_slice(link, &mut part, window, last, has_claim, inputs.encoded()).await {
                Ok(replies) if replies.is_empty() => return SliceOutcome::Moved(part),
                Ok(replies) => replies,
                // The commands behind the slice may need no space.
                Err(error) if error == ReplyError::DISK_FULL => replies_of(&error, window),
                Err(error) => {
                    target.part_done(part.waiter.part, Err(error));
                    return SliceOutcome::Failed;
                }
            },
        };
        let cut = deferred::find(&replies);
        was_deferred |= cut.is_some();
        has_claim = cut.is_some_and(|cut| cut.reason == Reason::Locked);
        let (count, bytes) = cut.map_or((window, replies.len()), |cut| (cut.count, cut.bytes));
        if count == part.count {
            target.part_done(part.waiter.part, Ok(replies));
            return SliceOutcome::Answered { was_deferred };
        }
        last = match cut {
            Some(cut) if cut.reason == Reason::Strays => Progress::Strays,
            Some(cut) if cut.reason == Reason::Locked && count == 0 => Progress::Locked,
            Some(cut) if cut.reason == Reason::Uncounted => Progress::Made,
            _ if count == 0 => Progress::None,
            _ => Progress::Made,
        };
        if last == Progress::Locked {
            link.finder.waits_for_lock(part.database);
        }
        if matches!(last, Progress::None | Progress::Locked) {
            retry.wait().await;
        } else if count > 0 {
            retry.reset();
            inputs.begin_command();
            part.commands = part.commands.slice(wire::bytes_of_first(&part.commands, count)..);
            part.count -= count;
            target.part_advanced(part.waiter.part, replies.slice(..bytes));
        }
        // The scripts behind it probably need other shards too, and would take several commits each.
        if last == Progress::Strays {
            join_held(link, &mut part, BatchPart::may_batch);
            target = Arc::clone(&part.waiter.target);
        }
        window = match last {
            Progress::Strays => leading_batch(&part.commands).max(1),
            _ => count.saturating_mul(2).clamp(1, part.count),
        };
        if let Some(channels) = deferred::uncounted(&replies[bytes..]) {
            let counted = receivers::count(link, &mut part, &mut inputs, channels).await;
            target = Arc::clone(&part.waiter.target);
            if let Err(error) = counted {
                target.part_done(part.waiter.part, Err(error));
                return SliceOutcome::Failed;
            }
            window = if inputs.is_last() { 1 } else { part.count };
        }
    }
}

/// Appends the client's next parts to `first`, for as long as `may_join` holds for it and for them.
fn join_held(link: &Link, first: &mut BatchPart, may_join: impl Fn(&BatchPart) -> bool) {
    if !may_join(first) {
        return;
    }
    let later = link.state.lock().next_held_while(first, may_join);
    if !later.is_empty() {
        *first = first.clone().joined_with(later);
    }
}

/// The number of first commands that may run as one batch.
fn leading_batch(commands: &[u8]) -> u32 {
    wire::Records::new(commands).flatten().take_while(may_batch).count() as u32
}

/// Sends the first `count` commands once their client can accept replies. An empty result means that the shard has
/// redirected them.
///
/// A command that has met a lock has a claim, to which transactions yield. Only the log ends it, so a read goes there too.
async fn send_slice(
    link: &Link,
    part: &mut BatchPart,
    count: u32,
    last: Progress,
    has_claim: bool,
    counts: Option<&[u8]>,
) -> Result<Bytes, ReplyError> {
    let target = Arc::clone(&part.waiter.target);
    Arc::clone(&target).room(part.waiter.part).await;
    // Unlike a budget, a lock may never become free.
    if target.is_wanted() && last != Progress::Locked {
        part.renew(link.finder.deadline());
    }
    // The writes of a disconnected client are still sent until their deadline, like writes that were never deferred.
    if !part.logged && !target.is_wanted() || part.deadline <= meridian_rt::clock::Instant::now() {
        return Err(DEADLINE_PASSED);
    }
    let commands = part.commands.slice(..wire::bytes_of_first(&part.commands, count));
    if last == Progress::Strays {
        let strays = BatchPart { count, commands, ..part.clone() };
        let rest = RunWaiter::execute(strays, |strays| link.finder.submit_strays(strays)).await;
        return rest.map_err(|(error, _)| error);
    }
    let (count, commands) = match counts {
        Some(counts) => (count + 1, receivers::with_counts(counts, &commands)),
        None => (count, commands),
    };
    let (waiter, replies) = CallWaiter::for_slice(part);
    let mut answers = CompletedParts::new();
    {
        let mut state = link.state.lock();
        let logged = part.logged || has_claim;
        state.push(BatchPart { logged, placed: false, count, commands, waiter, ..part.clone() }, true);
        link.pump(&mut state, &mut answers);
        link.advance(&mut state, &mut answers);
    }
    hand_out(answers);
    let replies = replies.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN));
    replies.map(|all| if counts.is_some() { receivers::without_counts(&all) } else { all }).map_err(|error| {
        let is_read = has_claim && !part.logged;
        if is_read && error.is_outcome_unknown() { DEADLINE_PASSED } else { error }
    })
}

/// The length-prefixed replies to `count` commands that have failed with the same error.
fn replies_of(error: &ReplyError, count: u32) -> Bytes {
    let mut line = Vec::new();
    let mut reply = Vec::new();
    error.write(&mut line);
    wire::Replies::put(&mut reply, &line);
    reply.repeat(count as usize).into()
}

/// Buffers the early replies of a deferred part, for a waiter that needs all replies at once.
#[derive(Clone, Debug, Default)]
pub(crate) struct CollectedReplies {
    replies: Vec<u8>,
}

impl CollectedReplies {
    /// Once this many bytes are buffered, the rest of the part is abandoned.
    pub(crate) const BYTES_MAX: usize = 256 << 20;

    pub(crate) fn push(&mut self, replies: &[u8]) {
        self.replies.extend_from_slice(replies);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.has_at_least(Self::BYTES_MAX)
    }

    pub(crate) fn has_at_least(&self, bytes: usize) -> bool {
        self.replies.len() >= bytes
    }

    /// Like [`CollectedReplies::finish`], but a failure of the rest, which has at most `count` commands, keeps the replies
    /// so far.
    pub(crate) fn finish_each(
        self,
        rest: Result<Bytes, ReplyError>,
        count: u32,
    ) -> Result<Bytes, ReplyError> {
        if self.replies.is_empty() {
            return rest;
        }
        self.finish(Ok(rest.unwrap_or_else(|_| replies_of(&ReplyError::OUTCOME_UNKNOWN, count))))
    }

    /// Returns the result of the whole part. If the rest failed after earlier commands were executed, the error
    /// becomes "outcome unknown".
    pub(crate) fn finish(mut self, rest: Result<Bytes, ReplyError>) -> Result<Bytes, ReplyError> {
        if self.replies.is_empty() {
            return rest;
        }
        self.push(&rest.map_err(|_| ReplyError::OUTCOME_UNKNOWN)?);
        Ok(self.replies.into())
    }
}

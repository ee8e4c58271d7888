//! Sends scripts again with the numbers of receivers that they have asked for.
//!
//! A client's parts go one at a time while it is sliced. Its held parts are therefore joined before the receivers are counted,
//! or each script of a shared connection would take two commits in a row.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, ChannelCounts, Replies},
};
use meridian_rt::clock::Instant;

use crate::{BatchPart, Link, PartWaiter, WaitFor, local::may_block, pubsub::ReceiverInputs};

/// Parts are joined up to this many bytes of commands.
const JOINED_BYTES_MAX: usize = 1 << 20;

/// Counts the receivers of the `channels` that the first command of `part` has used.
pub(super) async fn count(
    link: &Link,
    part: &mut BatchPart,
    inputs: &mut ReceiverInputs,
    channels: ChannelCounts,
) -> Result<(), ReplyError> {
    if inputs.encoded().is_none() {
        join_held(link, part);
    }
    let router = link.finder.router().ok_or(ReplyError::NOT_APPLIED_NO_LEADER)?;
    inputs.count(&router, part.database, channels).await
}

/// The commands of a slice behind its `counts`.
pub(super) fn with_counts(counts: &[u8], commands: &[u8]) -> Bytes {
    [&wire::record(EngineCommand::Receivers, &[counts])[..], commands].concat().into()
}

/// The replies to the commands of [`with_counts`], without that to the counts.
pub(super) fn without_counts(replies: &Bytes) -> Bytes {
    let mut frames = Replies::new(replies);
    frames.next();
    replies.slice_ref(frames.rest())
}

/// Appends the client's next parts to `first`, as far as they can be sent like it.
fn join_held(link: &Link, first: &mut BatchPart) {
    let is_plain = |part: &BatchPart| {
        let target = &part.waiter.target;
        (part.logged, part.database, part.slot_version) == (true, first.database, first.slot_version)
            && !may_block(part.count, &part.commands)
            && target.redirect().is_none()
            && target.on_behalf_of().is_none()
    };
    if !is_plain(first) {
        return;
    }
    let mut commands = first.commands.to_vec();
    let mut count = first.count;
    let mut deadline = first.deadline;
    let mut parts = vec![(first.waiter.clone(), count as usize)];
    let mut state = link.state.lock();
    while let Some(next) = state.next_held_if(first.client, |next| {
        is_plain(next) && commands.len() + next.commands.len() <= JOINED_BYTES_MAX
    }) {
        commands.extend_from_slice(&next.commands);
        count += next.count;
        deadline = deadline.min(next.deadline);
        parts.push((next.waiter, count as usize));
    }
    if parts.len() > 1 {
        let target = Arc::new(JoinedWaiter { parts, answered: AtomicUsize::new(0) });
        (first.commands, first.count, first.deadline) = (commands.into(), count, deadline);
        first.waiter = PartWaiter { target, part: 0 };
    }
}

/// Divides the replies to joined parts among their waiters. Otherwise it stands for the first that lacks any.
#[derive(Debug)]
struct JoinedWaiter {
    /// Each part's waiter, and the number of commands up to its end.
    parts: Vec<(PartWaiter, usize)>,
    answered: AtomicUsize,
}

impl JoinedWaiter {
    fn unanswered(&self) -> &[(PartWaiter, usize)] {
        let answered = self.answered.load(Relaxed);
        &self.parts[self.parts.partition_point(|(_, end)| *end <= answered)..]
    }

    fn current(&self) -> Option<&PartWaiter> {
        self.unanswered().first().map(|(waiter, _)| waiter)
    }
}

impl WaitFor for JoinedWaiter {
    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        let error = result.map(|replies| self.part_advanced(0, replies)).err();
        let error = error.unwrap_or(ReplyError::OUTCOME_UNKNOWN);
        for (PartWaiter { target, part }, _) in self.unanswered() {
            Arc::clone(target).part_done(*part, Err(error.clone()));
        }
    }

    fn part_advanced(&self, _: usize, mut replies: Bytes) {
        for (PartWaiter { target, part }, end) in self.unanswered() {
            let lacking = end - self.answered.load(Relaxed);
            let mut frames = Replies::new(&replies);
            let count = frames.by_ref().take(lacking).count();
            let own = replies.split_to(replies.len() - frames.rest().len());
            self.answered.fetch_add(count, Relaxed);
            match count {
                0 => return,
                _ if count < lacking => return target.part_advanced(*part, own),
                _ => Arc::clone(target).part_done(*part, Ok(own)),
            }
        }
    }

    fn has_room(&self, _: usize) -> bool {
        self.current().is_none_or(|waiter| waiter.target.has_room(waiter.part))
    }

    fn room(self: Arc<Self>, _: usize) -> BoxFuture<'static, ()> {
        match self.current() {
            Some(waiter) => Arc::clone(&waiter.target).room(waiter.part),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn is_wanted(&self) -> bool {
        self.current().is_some_and(|waiter| waiter.target.is_wanted())
    }

    fn latest_deadline(&self) -> Option<Instant> {
        self.unanswered().iter().filter_map(|(waiter, _)| waiter.target.latest_deadline()).min()
    }
}

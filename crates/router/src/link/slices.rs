//! Sends the parts of one client in slices, after the shard has deferred some of its commands.
//!
//! One slice is under way at a time, and only while the client has room for replies. So a long pipeline is slowed and never
//! refused, and its replies take bounded memory.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{
    ReplyError,
    wire::{self, deferred},
};
use meridian_rt::Backoff;

use super::{Answers, Link, Part, hand_out};
use crate::call::Call;

/// Pause after a slice of which nothing was executed: first, and at most.
const BACKOFF_FIRST: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// The end of a part.
enum End {
    /// Its waiter has all replies. Tells whether the shard has deferred some commands.
    Answered { was_deferred: bool },
    /// Its waiter has an error for the rest.
    Failed,
    /// The slots of this rest have moved.
    Moved(Part),
}

/// Sends the client's held parts until one of them passes whole. `replies` is the answer that the first one has already.
pub(super) async fn send(link: Arc<Link>, client: u64, mut replies: Option<Bytes>) {
    let (rest, has_failed) = loop {
        let Some(part) = link.state.lock().next_held(client) else { break (None, false) };
        match send_part(&link, part, replies.take()).await {
            End::Answered { was_deferred: true } => {}
            End::Answered { was_deferred: false } => break (None, false),
            End::Failed => break (None, true),
            End::Moved(rest) => break (Some(rest), false),
        }
    };
    let mut answers = Answers::new();
    {
        let mut state = link.state.lock();
        state.resume(client, rest, (!has_failed).then(|| link.finder.deadline()));
        link.advance(&mut state, &mut answers);
    }
    hand_out(answers);
}

async fn send_part(link: &Link, mut part: Part, first: Option<Bytes>) -> End {
    let (mut window, mut was_deferred) = (part.count, first.is_some());
    let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_MAX);
    let target = Arc::clone(&part.waiter.target);
    // Replies to a read for which there was no room are dropped.
    let mut answer = first.filter(|_| part.logged || target.has_room(part.waiter.part));
    loop {
        let replies = match answer.take() {
            Some(replies) => replies,
            None => match send_slice(link, &mut part, window).await {
                Ok(replies) if replies.is_empty() => return End::Moved(part),
                Ok(replies) => replies,
                Err(error) => {
                    target.part_done(part.waiter.part, Err(error));
                    return End::Failed;
                }
            },
        };
        let cut = deferred::find(&replies);
        was_deferred |= cut.is_some();
        let (count, bytes) = cut.map_or((window, replies.len()), |cut| (cut.count, cut.bytes));
        if count == part.count {
            target.part_done(part.waiter.part, Ok(replies));
            return End::Answered { was_deferred };
        }
        if count == 0 {
            backoff.wait().await;
        } else {
            backoff.reset();
            part.commands = part.commands.slice(wire::bytes_of_first(&part.commands, count)..);
            part.count -= count;
            target.part_advanced(part.waiter.part, replies.slice(..bytes));
        }
        window = count.saturating_mul(2).clamp(1, part.count);
    }
}

/// Sends the first `count` commands once their client has room. No replies: the shard has sent them away.
async fn send_slice(link: &Link, part: &mut Part, count: u32) -> Result<Bytes, ReplyError> {
    let target = Arc::clone(&part.waiter.target);
    Arc::clone(&target).room(part.waiter.part).await;
    if target.is_wanted() {
        part.deadline = link.finder.deadline();
    } else if !part.logged || part.deadline <= meridian_rt::clock::Instant::now() {
        // The writes of a client that has gone are executed until their deadline, like those that were never deferred.
        return Err(ReplyError::NOT_APPLIED_NO_LEADER);
    }
    let (waiter, replies) = Call::new();
    let commands = part.commands.slice(..wire::bytes_of_first(&part.commands, count));
    let mut answers = Answers::new();
    {
        let mut state = link.state.lock();
        state.push(Part { placed: false, count, commands, waiter, ..part.clone() }, true);
        link.pump(&mut state, &mut answers);
        link.advance(&mut state, &mut answers);
    }
    hand_out(answers);
    replies.await.unwrap_or(Err(ReplyError::OUTCOME_UNKNOWN))
}

/// Collects the first replies of a part for a waiter that needs all of them at once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collected {
    replies: Vec<u8>,
}

impl Collected {
    /// From this many bytes on the rest of the part is given up.
    const BYTES_MAX: usize = 256 << 20;

    pub(crate) fn push(&mut self, replies: &[u8]) {
        self.replies.extend_from_slice(replies);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.replies.len() >= Self::BYTES_MAX
    }

    /// The result of the whole part. An error of its rest says nothing about the commands before.
    pub(crate) fn finish(mut self, rest: Result<Bytes, ReplyError>) -> Result<Bytes, ReplyError> {
        if self.replies.is_empty() {
            return rest;
        }
        self.push(&rest.map_err(|_| ReplyError::OUTCOME_UNKNOWN)?);
        Ok(self.replies.into())
    }
}

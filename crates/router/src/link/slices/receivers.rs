//! Sends scripts again with the numbers of receivers that they have asked for.
//!
//! A client's parts go one at a time while it is sliced. Its held parts are therefore joined before the receivers are counted,
//! or each script of a shared connection would take two commits in a row.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, ChannelCounts, Replies},
};

use crate::{BatchPart, Link, local::may_block, pubsub::ReceiverInputs};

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
    let later = link.state.lock().next_held_while(first, is_plain);
    if !later.is_empty() {
        *first = first.clone().joined_with(later);
    }
}

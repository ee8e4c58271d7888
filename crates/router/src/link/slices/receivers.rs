//! Sends scripts again with the numbers of receivers that they have asked for.
//!
//! A client's parts go one at a time while it is sliced. Its held parts are therefore joined before the receivers are counted,
//! or each script of a shared connection would take two commits in a row.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, ChannelCounts, Replies},
};

use super::join_held;
use crate::{BatchPart, Link, local::may_block, pubsub::ReceiverInputs};

/// Counts the receivers of the `channels` that the first command of `part` has used.
pub(super) async fn count(
    link: &Link,
    part: &mut BatchPart,
    inputs: &mut ReceiverInputs,
    channels: ChannelCounts,
) -> Result<(), ReplyError> {
    if inputs.encoded().is_none() {
        let slot_version = part.slot_version;
        join_held(link, part, |next| {
            let target = &next.waiter.target;
            next.logged
                && next.slot_version == slot_version
                && !may_block(next.count, &next.commands)
                && target.redirect().is_none()
                && target.on_behalf_of().is_none()
        });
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

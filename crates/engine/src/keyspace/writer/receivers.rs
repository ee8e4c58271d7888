//! Tells a script the number of a message's receivers, from the counts that its proxy has sent along.
//!
//! A trial that lacks a count goes on with a guess, to find its further channels too. It is then undone, and the proxy sends
//! the command again with their counts.

use std::mem;

use meridian_command::{
    ReplyError,
    wire::{ChannelCounts, ReceiverCounts, SubscriptionKind},
};
use meridian_topology::Feature;

use super::Writer;
use crate::{budget::Meter, transaction::LockWait};

/// Units of work to look up a channel, and to try one pattern besides its matching.
const LOOKUP: usize = 30;

const UNCOUNTED: ReplyError = ReplyError::new(
    "ERR the script uses the reply of PUBLISH, and its channels change whenever their receivers are counted; nothing was applied",
);
const TOO_MANY_CHANNELS: ReplyError = ReplyError::new(
    "ERR the script uses the reply of PUBLISH for channels whose names exceed 256 KB together; nothing was applied",
);

/// The counts for the scripts of one section or program.
#[derive(Debug, Default)]
pub(super) struct ScriptReceivers {
    given: ReceiverCounts,
    /// The channels whose counts the running trial has used.
    used: ChannelCounts,
    /// The last count that it was told. A loop that has gone on after it probably goes on after the same again.
    last: Option<u64>,
    has_guessed: bool,
}

impl ScriptReceivers {
    fn known(
        &self,
        meter: &Meter,
        kind: SubscriptionKind,
        channel: &[u8],
    ) -> Result<Option<u64>, ReplyError> {
        meter.spend(LOOKUP)?;
        if let Some(count) = self.given.asked.get(kind, channel) {
            return Ok(Some(count));
        }
        let Some(all) = &self.given.all else { return Ok(None) };
        let mut count = all.get(kind, channel).unwrap_or(0);
        for (pattern, subscribers) in
            all.of(SubscriptionKind::Pattern).take_while(|_| kind == SubscriptionKind::Channel)
        {
            meter.spend(LOOKUP)?;
            if meter.glob(pattern, channel, false)? {
                count = count.saturating_add(subscribers);
            }
        }
        Ok(Some(count))
    }
}

impl Writer<'_> {
    /// Sets whether the proxy of the command that is about to run counts receivers when it is asked to.
    #[inline]
    pub(crate) fn may_ask_for_receivers(&mut self, may_ask: bool) {
        self.may_ask_for_receivers = may_ask;
    }

    /// Supplies the counts for all later scripts of this writer.
    pub(crate) fn give_receivers(&mut self, given: ReceiverCounts) {
        self.receivers = Some(Box::new(ScriptReceivers { given, ..ScriptReceivers::default() }));
    }

    /// The reply to a script's `PUBLISH` or `SPUBLISH`. It is 0 unless the format and the proxy count the receivers.
    ///
    /// # Errors
    /// Fails, and stops the trial, at a limit.
    pub(crate) fn receivers_of(&mut self, is_shard: bool, channel: &[u8]) -> Result<u64, ReplyError> {
        if !self.may_ask_for_receivers || !self.format().has(Feature::ScriptReceivers) {
            return Ok(0);
        }
        debug_assert!(self.is_trying(), "a script that may publish runs as a trial");
        let kind = if is_shard { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
        let receivers = self.receivers.get_or_insert_default();
        let known = receivers.known(self.meter, kind, channel)?;
        let error = if !receivers.used.add(kind, channel, 0) {
            TOO_MANY_CHANNELS
        } else if known.is_none() && receivers.given.is_last {
            UNCOUNTED
        } else {
            receivers.has_guessed |= known.is_none();
            receivers.last = known.or(receivers.last);
            return Ok(receivers.last.unwrap_or(1));
        };
        self.stop_trial(&error);
        Err(error)
    }

    /// Ends a trial's use of the counts. If it has guessed one, defers its command, and returns the reason for its stop.
    #[inline]
    pub(super) fn stop_if_guessed(&mut self) -> Option<ReplyError> {
        let receivers = self.receivers.as_mut()?;
        let used = mem::take(&mut receivers.used);
        receivers.last = None;
        mem::take(&mut receivers.has_guessed).then(|| {
            self.shared.transactions.wait.get_or_insert(LockWait::Uncounted(Box::new(used)));
            UNCOUNTED
        })
    }
}

//! Fails a write that a leader with a full disk has refused, and no other part.
//!
//! The refusal must leave no gap in the session, and should take no log space however often a client retries. So the link
//! takes back the write's sequence numbers, if no copy of it or of a later write can be anywhere. Otherwise it sends
//! `MISCONF` through the log in the write's place, and the reply cache tells whether an earlier copy was applied.
//!
//! The leader rejects the rest of the attempt too, so a new attempt begins at the refused part. Earlier parts stay in theirs.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use meridian_command::{ReplyError, Route, wire};
use meridian_rt::clock::Instant;

use super::{CompletedParts, LinkState, LinkTarget, QueuedPart};
use crate::local::refusal_record;

/// How long the refusals of a remote leader are trusted, from the first on.
const REFUSALS_TTL: Duration = Duration::from_secs(1);

/// The kinds of parts that a remote leader has recently refused. Each refusal delays the parts behind it by a round trip, so
/// the link refuses further parts of those kinds itself.
#[derive(Debug, Default)]
pub(super) struct RecentRefusals {
    /// The size of the smallest refused part of each kind. A smaller one may fit.
    bytes_by_kind: BTreeMap<u64, usize>,
    until: Option<Instant>,
}

impl RecentRefusals {
    fn note(&mut self, commands: &[u8], database: u32) {
        self.until.get_or_insert_with(|| Instant::now() + REFUSALS_TTL);
        self.bytes_by_kind.insert(kind_of(commands, database), commands.len());
    }

    #[inline]
    fn covers(&mut self, commands: &[u8], database: u32) -> bool {
        let Some(until) = self.until else { return false };
        if until <= Instant::now() {
            *self = RecentRefusals::default();
        }
        self.bytes_by_kind.get(&kind_of(commands, database)).is_some_and(|bytes| *bytes <= commands.len())
    }
}

/// A hash of all that a leader's refusal depends on besides the size: the commands, and the scripts that they call.
fn kind_of(commands: &[u8], database: u32) -> u64 {
    fn add(call: wire::Record<'_>, hasher: &mut DefaultHasher) {
        let call = wire::unfenced(&call).map_or(call, |(_, inner)| inner);
        call.head.command.id().hash(hasher);
        if call.head.command.spec().route == Route::Script {
            call.args().get(call.added()).hash(hasher);
        }
        let inner = wire::inner_batch(&call).unwrap_or_default();
        wire::Records::new(inner).flatten().for_each(|call| add(call, hasher));
    }
    let mut hasher = DefaultHasher::new();
    database.hash(&mut hasher);
    wire::Records::new(commands).flatten().for_each(|call| add(call, &mut hasher));
    hasher.finish()
}

impl LinkState {
    /// Whether an item has no sequence numbers yet, and the leader has just refused one like it.
    #[inline]
    pub(super) fn would_be_refused(&mut self, index: usize) -> bool {
        let item = &self.items[index];
        item.logged && item.first_sequence == 0 && self.refusals.covers(&item.commands, item.database.0)
    }

    /// Takes back the sequence numbers of the items from `index` on, unless one of them may be known outside the link.
    fn take_back_sequences(&mut self, index: usize) -> bool {
        let is_unused = |item: &QueuedPart| item.first_sequence == 0 || item.sends == 0 && !item.is_named;
        if !self.items.range(index..).all(is_unused) {
            return false;
        }
        for item in self.items.range_mut(index..).filter(|item| item.first_sequence != 0) {
            self.next_sequence = self.next_sequence.min(std::mem::take(&mut item.first_sequence));
        }
        true
    }

    /// Handles [`BatchOutcome::DiskFull`](crate::local::BatchOutcome::DiskFull) for an item.
    pub(super) fn settle_refusal(&mut self, index: usize, answers: &mut CompletedParts) {
        for item in self.items.range_mut(index..) {
            item.sends -= u32::from(item.logged && !item.resolved && item.attempt.is_some());
        }
        self.restart_from(index);
        let is_unused = self.take_back_sequences(index);
        let item = &mut self.items[index];
        let has_own_commands = item.waiter.is_some() && item.stand_in.is_none();
        if is_unused {
            if has_own_commands && matches!(self.target, Some((_, LinkTarget::Remote(_)))) {
                self.refusals.note(&item.commands, item.database.0);
            }
            self.resolve(index, Err(ReplyError::DISK_FULL), answers);
        } else if has_own_commands {
            item.stand_in = Some(refusal_record().repeat(item.count as usize).into());
        } else if self.items.range(..index).any(|item| item.logged && !item.resolved) {
            // Not even the stand-in fits, but a new session would lose the replies to the earlier writes.
            self.is_paused = true;
        } else {
            self.renew_session(index, answers);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::EngineCommand as C;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_covers_only_its_like_and_only_for_a_while() {
        let all = |inner: &[u8]| wire::record(C::ExecuteAll, &[b"", inner]);
        let call = |name: &[u8]| wire::record(C::Fcall, &[b"0-9", name, b"0"]);
        let push = wire::record(C::Lpush, &[b"key", b"job"]);
        let mut refusals = RecentRefusals::default();
        for refused in [&push, &all(&push), &call(b"add"), &wire::record(C::Del, &[b"long"])] {
            refusals.note(refused, 1);
            assert!(refusals.covers(refused, 1) && !refusals.covers(refused, 2));
        }
        assert!(refusals.covers(&wire::record(C::Lpush, &[b"other", b"job"]), 1));
        let pop = wire::record(C::Rpop, &[b"a long name"]);
        let mixed = [&push[..], &pop].concat().into();
        for other in [&pop, &all(&pop), &mixed, &call(b"get"), &wire::record(C::Del, &[b"k"])] {
            assert!(!refusals.covers(other, 1), "{other:?}");
        }
        tokio::time::advance(REFUSALS_TTL).await;
        assert!(!refusals.covers(&push, 1));
    }
}

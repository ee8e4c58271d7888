//! Encodes the numbers of receivers that a script gets from `PUBLISH` and `SPUBLISH`.
//!
//! Subscriptions are not replicated, so their numbers are an input of the run. A question has the same form as its answer,
//! with all numbers 0.

use std::collections::BTreeMap;

use super::{
    Replies,
    transaction::{put, take},
};

/// The flags of [`ReceiverCounts`].
const HAS_ALL: u64 = 1;
const IS_LAST: u64 = 2;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscriptionKind {
    /// `SUBSCRIBE`.
    Channel,
    /// `SSUBSCRIBE`.
    ShardChannel,
    /// `PSUBSCRIBE`.
    Pattern,
}

const KINDS: [SubscriptionKind; 3] =
    [SubscriptionKind::Channel, SubscriptionKind::ShardChannel, SubscriptionKind::Pattern];

/// A number for each of some channels or patterns, within [`ChannelCounts::BYTES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChannelCounts {
    by_kind: [BTreeMap<Vec<u8>, u64>; KINDS.len()],
    bytes: usize,
}

/// The receivers of a database's channels, in all processes or in one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiverCounts {
    /// The receivers of the channels that a script has used, with those of matching patterns.
    pub asked: ChannelCounts,
    /// The subscribers of every channel and pattern that has any, if they were asked for and fit.
    pub all: Option<ChannelCounts>,
    /// Nobody counts again, so a script that needs another channel fails.
    pub is_last: bool,
}

impl ChannelCounts {
    /// The most bytes of all names, each with 16 more.
    pub const BYTES_MAX: usize = 256 << 10;
    /// No more names fit.
    pub const NAMES_MAX: usize = Self::BYTES_MAX / Self::OVERHEAD_BYTES;
    const OVERHEAD_BYTES: usize = 16;

    /// The number of a name, if it is listed.
    pub fn get(&self, kind: SubscriptionKind, name: &[u8]) -> Option<u64> {
        self.by_kind[kind as usize].get(name).copied()
    }

    /// The names of one kind, in ascending order.
    pub fn of(&self, kind: SubscriptionKind) -> impl Iterator<Item = (&[u8], u64)> {
        self.by_kind[kind as usize].iter().map(|(name, count)| (&name[..], *count))
    }

    /// All names.
    pub fn iter(&self) -> impl Iterator<Item = (SubscriptionKind, &[u8], u64)> {
        KINDS.into_iter().flat_map(|kind| self.of(kind).map(move |(name, count)| (kind, name, count)))
    }

    /// Adds to the number of a name. Returns false if it is new and does not fit.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8], count: u64) -> bool {
        let names = &mut self.by_kind[kind as usize];
        if let Some(sum) = names.get_mut(name) {
            *sum = sum.saturating_add(count);
            return true;
        }
        let bytes = self.bytes + name.len() + Self::OVERHEAD_BYTES;
        if bytes > Self::BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        names.insert(name.to_vec(), count);
        true
    }

    /// Adds the numbers of `other`. Returns false at the first name that does not fit.
    pub fn add_all(&mut self, other: &ChannelCounts) -> bool {
        other.iter().all(|(kind, name, count)| self.add(kind, name, count))
    }

    /// Encodes each name as `kind u64 | number u64 | name`, with a length prefix.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.bytes);
        for (kind, name, count) in self.iter() {
            let numbers = [kind as u64, count].map(u64::to_le_bytes);
            Replies::put(&mut out, &[numbers.as_flattened(), name].concat());
        }
        out
    }

    /// Decodes the output of [`ChannelCounts::encode`].
    pub fn decode(bytes: &[u8]) -> Option<ChannelCounts> {
        let mut counts = ChannelCounts::default();
        let mut frames = Replies::new(bytes);
        for mut rest in frames.by_ref() {
            let kind = *KINDS.get(usize::try_from(take(&mut rest)?).ok()?)?;
            let count = take(&mut rest)?;
            counts.add(kind, rest, count).then_some(())?;
        }
        frames.rest().is_empty().then_some(counts)
    }
}

impl ReceiverCounts {
    /// Adds another process's answer to the same question.
    pub fn add(&mut self, other: &ReceiverCounts) {
        self.asked.add_all(&other.asked);
        self.all.take_if(|all| !other.all.as_ref().is_some_and(|other| all.add_all(other)));
    }

    /// Encodes the counts.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, [u64::from(self.all.is_some()) * HAS_ALL + u64::from(self.is_last) * IS_LAST]);
        Replies::put(&mut out, &self.asked.encode());
        out.extend(self.all.iter().flat_map(ChannelCounts::encode));
        out
    }

    /// Decodes the output of [`ReceiverCounts::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<ReceiverCounts> {
        let flags = take(&mut rest)?;
        let mut frames = Replies::new(rest);
        let asked = ChannelCounts::decode(frames.next()?)?;
        let all = (flags & HAS_ALL != 0).then_some(ChannelCounts::decode(frames.rest())?);
        Some(ReceiverCounts { asked, all, is_last: flags & IS_LAST != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::{SubscriptionKind::*, *};

    fn counts(kind: SubscriptionKind, name: &[u8], count: u64) -> ChannelCounts {
        let mut counts = ChannelCounts::default();
        assert!(counts.add(kind, name, count));
        counts
    }

    #[test]
    fn counts_read_back() {
        for all in [None, Some(ChannelCounts::default()), Some(counts(Pattern, b"a*", 3))] {
            let whole = ReceiverCounts { asked: counts(ShardChannel, b"", 2), is_last: all.is_none(), all };
            let bytes = whole.encode();
            assert_eq!(ReceiverCounts::decode(&bytes), Some(whole));
            assert_eq!(ReceiverCounts::decode(&bytes[..bytes.len() - 1]), None);
        }
    }

    #[test]
    fn a_list_of_all_subscriptions_is_complete_or_absent() {
        let answer = |all| ReceiverCounts { asked: counts(Channel, b"a", 2), all, is_last: false };
        let large = |byte| Some(counts(Channel, &vec![byte; ChannelCounts::BYTES_MAX / 2], 1));
        for (other, is_complete) in [(large(1), true), (large(2), false), (None, false)] {
            let mut sum = answer(large(1));
            sum.add(&answer(other));
            assert_eq!((sum.asked.get(Channel, b"a"), sum.all.is_some()), (Some(4), is_complete));
        }
    }
}

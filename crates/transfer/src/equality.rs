//! Decides whether a key is the same in a source and in its copy, for import and migration. No I/O.

mod stream;

use std::fmt;

use meridian_engine::{PayloadError, Plain, PlainGroup};

use crate::{DumpedKey, server::Fetched};

/// The version and checksum behind a payload.
const FOOTER_BYTES: usize = 10;
/// A HyperLogLog is a string with this prefix. These bytes of it cache its count, and reads change them.
const HYPERLOGLOG: &[u8] = b"HYLL";
const CACHED_COUNT: std::ops::Range<usize> = 8..16;

/// The parts of a key that the source cannot report or replicate exactly.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    /// Expiry times count as equal within this many milliseconds.
    pub expiry_ms: u64,
    /// Whether the source has the counters of streams and groups.
    pub has_stream_counters: bool,
    /// Whether both keys were read with DUMP. No other command lists the message ids of XADD IDMP, or the order of the
    /// entries that XNACK has released.
    pub is_dumped: bool,
}

/// How a key of the copy differs from the source's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the source has it.
    Missing,
    /// Only the copy has it.
    Surplus,
    /// The types or the values differ.
    Value,
    /// Only the expiry times differ.
    Expiry,
    /// Only the state of a stream's groups differs that some versions of Redis do not replicate: the number of entries read,
    /// consumers without pending entries, and the deliveries of entries that were read again.
    GroupState,
    /// One side does not return the key, for this reason.
    Unreadable(String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Missing => f.write_str("only the source has it"),
            Difference::Surplus => f.write_str("only meridian has it"),
            Difference::Value => f.write_str("the values differ"),
            Difference::Expiry => f.write_str("the expiry times differ"),
            Difference::GroupState => f.write_str("the statistics of its groups differ"),
            Difference::Unreadable(reason) => write!(f, "it cannot be read: {reason}"),
        }
    }
}

impl Tolerance {
    /// `None` if the keys are equal. Keys, fields and members that expire by `soon_ms`, a Unix time, may be absent.
    pub fn difference(self, source: &Fetched, target: &Fetched, soon_ms: u64) -> Option<Difference> {
        let is_going = |key: &DumpedKey| {
            key.expires_at.is_some_and(|at| at <= soon_ms)
                || self
                    .value(key, soon_ms)
                    .is_ok_and(|value| value == Plain::Hash(Vec::new()) || value == Plain::Set(Vec::new()))
        };
        let (source, target) = match (source, target) {
            (Err(reason), _) | (_, Err(reason)) => return Some(Difference::Unreadable(reason.clone())),
            (Ok(None), Ok(None)) => return None,
            (Ok(Some(key)), Ok(None)) => return (!is_going(key)).then_some(Difference::Missing),
            (Ok(None), Ok(Some(key))) => return (!is_going(key)).then_some(Difference::Surplus),
            (Ok(Some(source)), Ok(Some(target))) => (source, target),
        };
        let in_value =
            if body(source) == body(target) { None } else { self.in_value(source, target, soon_ms) };
        let has_same_expiry = match source.expires_at.zip(target.expires_at) {
            Some((one, other)) => one.abs_diff(other) <= self.expiry_ms,
            None => source.expires_at == target.expires_at,
        };
        match in_value {
            None | Some(Difference::GroupState) if !has_same_expiry => Some(Difference::Expiry),
            in_value => in_value,
        }
    }

    fn in_value(self, source: &DumpedKey, target: &DumpedKey, soon_ms: u64) -> Option<Difference> {
        let (mut source, mut target) = match (self.value(source, soon_ms), self.value(target, soon_ms)) {
            (Ok(source), Ok(target)) => (source, target),
            (Err(reason), _) | (_, Err(reason)) => return Some(Difference::Unreadable(reason.to_string())),
        };
        if !matches!(source, Plain::Stream(_)) {
            return (!is_same_value(source, target, soon_ms)).then_some(Difference::Value);
        }
        if is_same_value(source.clone(), target.clone(), soon_ms) {
            return None;
        }
        for value in [&mut source, &mut target] {
            // Before Redis 7.0, XCLAIM keeps a pending entry whose message is deleted.
            clear_group_state(value, !self.has_stream_counters);
        }
        Some(if is_same_value(source, target, soon_ms) { Difference::GroupState } else { Difference::Value })
    }

    /// The value without the parts that may differ.
    fn value(self, key: &DumpedKey, soon_ms: u64) -> Result<Plain, PayloadError> {
        let mut value = normalized(Plain::decode(&key.payload)?, soon_ms);
        match &mut value {
            Plain::Text(text) if text.starts_with(HYPERLOGLOG) && text.len() >= CACHED_COUNT.end => {
                text[CACHED_COUNT].fill(0);
            }
            Plain::Stream(stream) => {
                if !self.has_stream_counters {
                    (stream.entries_added, stream.max_deleted_id) = (0, (0, 0));
                    stream.groups.iter_mut().for_each(|group| group.entries_read = None);
                }
                if !self.is_dumped {
                    stream.producers.iter_mut().for_each(|producers| producers.ids.clear());
                    stream.groups.iter_mut().for_each(|group| group.released.sort_unstable());
                }
            }
            _ => {}
        }
        Ok(value)
    }
}

/// Whether two [`normalized`] values are equal. Statistics of streams that no command can set are left out.
fn is_same_value(own: Plain, arrived: Plain, soon: u64) -> bool {
    match (own, arrived) {
        (Plain::Stream(own), Plain::Stream(arrived)) => stream::is_equal(own, arrived, soon),
        (own, arrived) => own == arrived,
    }
}

/// A value without the parts in which equal values may differ: the order of members, and fields and members that expire by `soon`.
pub fn normalized(mut value: Plain, soon: u64) -> Plain {
    match &mut value {
        Plain::Set(members) => members.sort_unstable(),
        Plain::ExpiringSet(members) => {
            members.retain(|(_, expiry)| expiry.is_none_or(|at| at > soon));
            members.sort_unstable();
            return Plain::set_of(std::mem::take(members));
        }
        Plain::SortedSet(members) => members.sort_unstable_by(|one, other| one.0.cmp(&other.0)),
        Plain::Hash(fields) => {
            fields.retain(|(.., expiry)| expiry.is_none_or(|at| at > soon));
            fields.sort_unstable();
        }
        Plain::Array(array) => array.elements.sort_unstable(),
        Plain::Stream(_) | Plain::Text(_) | Plain::List(_) | Plain::Json(_) | Plain::Bloom(_) => {}
    }
    value
}

fn body(key: &DumpedKey) -> &[u8] {
    &key.payload[..key.payload.len().saturating_sub(FOOTER_BYTES)]
}

/// Removes the parts of a stream that [`Difference::GroupState`] names, and the pending entries of deleted messages if it
/// `forgets_deleted`.
fn clear_group_state(value: &mut Plain, forgets_deleted: bool) {
    let Plain::Stream(stream) = value else { return };
    for PlainGroup { entries_read, consumers, pending, .. } in &mut stream.groups {
        let exists = |id| stream.entries.binary_search_by_key(&id, |(id, _)| *id).is_ok();
        pending.retain(|entry| !forgets_deleted || exists(entry.id));
        let mut owners: Vec<usize> = pending.iter().map(|entry| entry.consumer).collect();
        owners.sort_unstable();
        owners.dedup();
        for entry in pending {
            (entry.consumer, entry.deliveries, entry.delivered_ms) =
                (owners.partition_point(|owner| *owner < entry.consumer), 0, 0);
        }
        (*entries_read, *consumers) = (None, owners.iter().map(|owner| consumers[*owner].clone()).collect());
    }
}

#[cfg(test)]
mod tests {
    use meridian_engine::{Dialect, PlainConsumer, PlainPending, PlainStream};

    use super::*;

    const EXACT: Tolerance = Tolerance { expiry_ms: 0, has_stream_counters: true, is_dumped: true };

    fn key(value: &Plain, expires_at: Option<u64>) -> Fetched {
        Ok(Some(DumpedKey { db: 0, name: b"k".to_vec(), payload: value.payload(Dialect::Redis), expires_at }))
    }

    fn set(members: [&str; 2]) -> Plain {
        Plain::Set(members.map(|member| member.as_bytes().to_vec()).into())
    }

    #[test]
    fn the_order_of_fields_and_fields_that_are_due_may_differ() {
        let hash = |fields: &[(&str, Option<u64>)]| {
            let fields = fields.iter().map(|(name, at)| (name.as_bytes().to_vec(), b"v".to_vec(), *at));
            key(&Plain::Hash(fields.collect()), None)
        };
        let own = hash(&[("a", None), ("b", Some(900)), ("due", Some(5))]);
        assert_eq!(EXACT.difference(&own, &hash(&[("b", Some(900)), ("a", None)]), 10), None);
        assert_eq!(EXACT.difference(&own, &hash(&[("a", None), ("b", None)]), 10), Some(Difference::Value));
        assert_eq!(EXACT.difference(&hash(&[("due", Some(5))]), &Ok(None), 10), None);
    }

    #[test]
    fn only_redis_6_may_keep_the_pending_entry_of_a_deleted_message() {
        let stream = |pending| {
            let consumers = vec![PlainConsumer::default()];
            let groups = vec![PlainGroup { last_id: (1, 1), pending, consumers, ..PlainGroup::default() }];
            key(&Plain::Stream(PlainStream { last_id: (1, 1), groups, ..PlainStream::default() }), None)
        };
        let entry = PlainPending { id: (1, 1), delivered_ms: 1, deliveries: 1, consumer: 0 };
        let kept = stream(vec![entry]);
        let dropped = stream(Vec::new());
        let old = Tolerance { has_stream_counters: false, ..EXACT };
        assert_eq!(old.difference(&kept, &dropped, 0), Some(Difference::GroupState));
        assert_eq!(EXACT.difference(&kept, &dropped, 0), Some(Difference::Value));
    }

    #[test]
    fn values_expiry_times_and_absent_keys_differ() {
        let own = key(&set(["a", "b"]), Some(500));
        for (other, difference) in [
            (key(&set(["b", "a"]), Some(500)), None),
            (key(&set(["a", "c"]), Some(501)), Some(Difference::Value)),
            (key(&set(["a", "b"]), Some(501)), Some(Difference::Expiry)),
            (key(&set(["a", "b"]), None), Some(Difference::Expiry)),
            (Ok(None), Some(Difference::Missing)),
            (Err("NOPERM".to_owned()), Some(Difference::Unreadable("NOPERM".to_owned()))),
        ] {
            assert_eq!(EXACT.difference(&own, &other, 499), difference);
        }
        assert_eq!(EXACT.difference(&Ok(None), &own, 499), Some(Difference::Surplus));
        assert_eq!(EXACT.difference(&Ok(None), &own, 500), None);
    }

    #[test]
    fn the_entries_that_a_group_has_read_are_a_difference_of_their_own() {
        let stream = |entries_read, last_id| {
            let groups = vec![PlainGroup { entries_read, last_id, ..PlainGroup::default() }];
            let stream = PlainStream { groups, last_id: (9, 0), entries_added: 9, ..PlainStream::default() };
            key(&Plain::Stream(stream), None)
        };
        let own = stream(Some(3), (3, 0));
        let uncounted = stream(None, (3, 0));
        assert_eq!(EXACT.difference(&own, &uncounted, 0), Some(Difference::GroupState));
        assert_eq!(EXACT.difference(&own, &stream(None, (2, 0)), 0), Some(Difference::Value));
        assert_eq!(Tolerance { has_stream_counters: false, ..EXACT }.difference(&own, &uncounted, 0), None);
    }
}

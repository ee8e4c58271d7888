//! Compares streams with their groups and producers.

use std::collections::BTreeSet;

use meridian_engine::{PlainGroup, PlainProducers, PlainStream};

use crate::import::pieces::EntryId;

/// Delivery times count as equal within this many milliseconds, because XPENDING reports them as durations.
const DELIVERY_TOLERANCE_MS: u64 = 5000;

/// Whether the stream of the target has the state of the source's. `soon` is a Unix time in
/// milliseconds, up to [`DELIVERY_TOLERANCE_MS`] ahead of the target's.
///
/// Statistics that no command can set are left out: the times of consumers, and the counts of message ids and duplicates.
pub(super) fn is_equal(mut own: PlainStream, mut arrived: PlainStream, soon: u64) -> bool {
    // A stream without settings of its own gets the target's defaults.
    let has_settings = own.producers.is_some();
    let own_state = ProducerState::take(&mut own, soon);
    let arrived_state = ProducerState::take(&mut arrived, soon);
    if own_state.messages != arrived_state.messages
        || has_settings && own_state.settings != arrived_state.settings
    {
        return false;
    }
    normalize_groups(&mut own);
    normalize_groups(&mut arrived);
    for (own, arrived) in own.groups.iter().zip(&mut arrived.groups) {
        for (own, arrived) in own.pending.iter().zip(&mut arrived.pending) {
            // XCLAIM replaces a time that lies in the target's future by the present.
            let is_ahead = own.delivered_ms > soon.saturating_sub(DELIVERY_TOLERANCE_MS);
            if is_ahead || own.delivered_ms.abs_diff(arrived.delivered_ms) <= DELIVERY_TOLERANCE_MS {
                arrived.delivered_ms = own.delivered_ms;
            }
        }
    }
    own == arrived
}

/// The part of the state of XADD IDMP that decides whether a message is a duplicate.
struct ProducerState {
    /// `IDMP-DURATION` in seconds, and `IDMP-MAXSIZE`.
    settings: [u64; 2],
    /// Producer, message id and entry, for the message ids that do not expire soon.
    messages: BTreeSet<(Vec<u8>, Vec<u8>, EntryId)>,
}

impl ProducerState {
    /// Removes the producers from the stream.
    fn take(stream: &mut PlainStream, soon: u64) -> ProducerState {
        let PlainProducers { duration_s, size_max, ids, .. } =
            stream.producers.take().unwrap_or(PlainProducers::UNUSED);
        let counts = |entry: &EntryId| entry.0.saturating_add(duration_s.saturating_mul(1000)) > soon;
        let messages = ids.into_iter().flat_map(|(producer, messages)| {
            messages.into_iter().map(move |(message, entry)| (producer.clone(), message, entry))
        });
        ProducerState {
            settings: [duration_s, size_max],
            messages: messages.filter(|(.., entry)| counts(entry)).collect(),
        }
    }
}

/// Sorts groups, consumers and pending entries, and removes the consumers' times.
fn normalize_groups(stream: &mut PlainStream) {
    stream.groups.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    for PlainGroup { entries_read, consumers, pending, .. } in &mut stream.groups {
        // Older servers store a larger count, and newer ones limit it.
        *entries_read = entries_read.map(|read| read.min(stream.entries_added));
        let names: Vec<Vec<u8>> = consumers.iter().map(|consumer| consumer.name.clone()).collect();
        consumers.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for consumer in &mut *consumers {
            (consumer.seen_ms, consumer.active_ms) = (0, None);
        }
        for one in &mut *pending {
            one.consumer = consumers.partition_point(|consumer| consumer.name < names[one.consumer]);
        }
        pending.sort_unstable_by_key(|one| one.id);
    }
}

#[cfg(test)]
mod tests {
    use meridian_engine::{PlainConsumer, PlainPending};

    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn stream() -> PlainStream {
        let old = (1, 0);
        let new = (NOW_MS, 0);
        let group = PlainGroup {
            entries_read: Some(2),
            consumers: vec![PlainConsumer::default()],
            pending: vec![PlainPending { id: old, delivered_ms: 100_000, deliveries: 1, consumer: 0 }],
            ..PlainGroup::default()
        };
        let ids = vec![(b"p".to_vec(), vec![(b"expired".to_vec(), old), (b"live".to_vec(), new)])];
        PlainStream {
            entries: vec![(old, Vec::new()), (new, Vec::new())],
            last_id: new,
            entries_added: 3,
            groups: vec![group],
            producers: Some(PlainProducers { ids, ..PlainProducers::UNUSED }),
            ..PlainStream::default()
        }
    }

    fn is_equal_after(change: fn(&mut PlainStream)) -> bool {
        let mut arrived = stream();
        change(&mut arrived);
        is_equal(stream(), arrived, NOW_MS + DELIVERY_TOLERANCE_MS)
    }

    fn producers(stream: &mut PlainStream) -> &mut PlainProducers {
        stream.producers.as_mut().expect("it has producers")
    }

    #[test]
    fn counters_delivery_times_and_message_ids_must_match() {
        assert!(!is_equal_after(|stream| stream.entries_added = 4));
        assert!(!is_equal_after(|stream| stream.max_deleted_id = (2, 0)));
        assert!(!is_equal_after(|stream| stream.groups[0].entries_read = None));
        assert!(!is_equal_after(|stream| stream.groups[0].pending[0].delivered_ms = 200_000));
        assert!(!is_equal_after(|stream| producers(stream).size_max = 5));
        assert!(!is_equal_after(|stream| drop(producers(stream).ids[0].1.remove(1))));
    }

    #[test]
    fn surplus_message_ids_and_the_order_of_released_entries_count() {
        let soon = NOW_MS + DELIVERY_TOLERANCE_MS;
        assert!(!is_equal(PlainStream { producers: None, ..stream() }, stream(), soon));
        let with_released = |released: [u64; 2]| {
            let mut stream = stream();
            stream.groups[0].released = released.map(|ms| ((ms, 0), 1)).into();
            stream
        };
        assert!(!is_equal(with_released([2, 3]), with_released([3, 2]), soon));
    }

    #[test]
    fn statistics_and_expired_message_ids_may_differ() {
        assert!(is_equal_after(|stream| stream.groups[0].consumers[0].seen_ms = 7));
        assert!(is_equal_after(|stream| stream.groups[0].pending[0].delivered_ms += 20));
        assert!(is_equal_after(|stream| producers(stream).duplicates = 5));
        assert!(is_equal_after(|stream| drop(producers(stream).ids[0].1.remove(0))));
    }
}

//! Stream consumer groups: their consumers, and the pending entries that were delivered but not yet acknowledged.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use meridian_topology::{Feature, Format};

use super::{StreamId, price_of_name};
use crate::{budget::tally, value::shared_map::SharedMap};

/// This and the following constants estimate the bytes per item of a B-tree at its average node fill.
const PENDING_BYTES: usize = 72;
const OWNED_BYTES: usize = 24;
const TIMED_BYTES: usize = 40;
const CONSUMER_BYTES: usize = size_of::<Consumer>() + 56;

/// Units of work to look up a pending entry.
const SEARCH: usize = 6;

/// A group of consumers.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsumerGroup {
    /// The id of the last delivered entry.
    pub(crate) last_id: StreamId,
    /// The number of entries ever added up to `last_id`, or `None` if it is unknown.
    pub(crate) entries_read: Option<u64>,
    pending: SharedMap<StreamId, Pending>,
    /// The pending entries in the order in which they are claimed, except some that were deleted from the stream. It is
    /// built on first use.
    claim_order: Option<SharedMap<ClaimRank>>,
    /// The pending entries that have no consumer, in the order in which they were released.
    released: SharedMap<u64, StreamId>,
    names: BTreeMap<Box<[u8]>, ConsumerId>,
    /// Indexed by consumer id. Vacant slots are reused.
    consumers: Vec<Option<Consumer>>,
    /// The vacant slots.
    vacant: BTreeSet<u32>,
    name_bytes: usize,
}

/// An entry's place in the claim order: whether it has a consumer, its place among the released entries or else the
/// time of its delivery, and its id.
type ClaimRank = (bool, u64, StreamId);

/// Identifies a consumer within its group while the consumer exists. Only names are replicated state, not these ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerId(u32);

/// A named reader in a consumer group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) name: Box<[u8]>,
    /// The time of the consumer's last attempt to read or claim entries.
    pub(crate) seen_ms: u64,
    /// The last time that the consumer received entries.
    pub(crate) active_ms: Option<u64>,
    pending: SharedMap<StreamId>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
    pub(crate) owner: Owner,
}

/// The owner of a pending entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Consumer(ConsumerId),
    /// No consumer, because XNACK released the entry. The number orders the released entries, and only that order is
    /// replicated state.
    Released(u64),
}

impl Pending {
    fn claim_rank(&self, id: StreamId) -> ClaimRank {
        match self.owner {
            Owner::Released(place) => (false, place, id),
            Owner::Consumer(_) => (true, self.delivered_ms, id),
        }
    }

    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivered_ms)
    }

    /// Whether a claim with a minimum idle time of `min_ms` may take the entry. A released entry can always be
    /// claimed.
    pub(crate) fn is_idle(&self, min_ms: u64, now_ms: u64) -> bool {
        self.is_released() || self.idle_ms(now_ms) >= min_ms
    }

    pub(crate) fn is_released(&self) -> bool {
        matches!(self.owner, Owner::Released(_))
    }

    /// The delivery count after one more delivery. The marker value of XNACK FATAL is preserved.
    pub(crate) fn next_delivery(deliveries: u64, format: Format) -> u64 {
        deliveries.wrapping_add(u64::from(deliveries != Pending::FATAL || !format.has(Feature::Redis88)))
    }

    pub(crate) const FATAL: u64 = i64::MAX as u64;
}

impl Consumer {
    /// The number of entries that the consumer has not acknowledged.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The ids of the consumer's pending entries, from `start` onwards.
    pub(crate) fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.iter_from(Bound::Included(start)).inspect(|_| tally::charge(2)).map(|(id, ())| *id)
    }
}

impl ConsumerGroup {
    /// Units of work to make an entry pending, or to end that.
    pub(crate) const DELIVERY: usize = 25;
    /// Estimated bytes of a pending entry.
    pub(crate) const PENDING_BYTES: usize = PENDING_BYTES + OWNED_BYTES;

    /// Estimated bytes of a consumer without pending entries. Its name is stored twice.
    pub(crate) fn bytes_of_consumer(name: &[u8]) -> usize {
        128 + 2 * name.len()
    }

    /// Units of work to free the group.
    pub(crate) fn price_of_dropping(&self) -> usize {
        2 * self.pending.len() + 10 * self.names.len()
    }

    pub(crate) fn new(last_id: StreamId, entries_read: Option<u64>) -> ConsumerGroup {
        ConsumerGroup { last_id, entries_read, ..ConsumerGroup::default() }
    }

    /// The consumers in the order of their names.
    pub(crate) fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.names.values().inspect(|_| tally::charge(2)).map(|id| self.consumer(*id))
    }

    /// The consumer of that name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        tally::charge(price_of_name(name));
        self.names.get(name).copied()
    }

    pub(crate) fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.0 as usize].as_ref().expect("a consumer goes with all that names it")
    }

    pub(crate) fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        self.consumers[id.0 as usize].as_mut().expect("a consumer goes with all that names it")
    }

    /// Finds or creates the named consumer, and also returns whether it was created.
    pub(crate) fn find_or_make(&mut self, name: &[u8], now_ms: u64) -> (ConsumerId, bool) {
        if let Some(id) = self.find(name) {
            return (id, false);
        }
        let consumer =
            Consumer { name: name.into(), seen_ms: now_ms, active_ms: None, pending: SharedMap::default() };
        tally::charge(20 + price_of_name(name));
        tally::allocate(ConsumerGroup::bytes_of_consumer(name));
        let id = ConsumerId(self.vacant.pop_first().unwrap_or_else(|| {
            self.consumers.push(None);
            u32::try_from(self.consumers.len() - 1).expect("a stream in memory has fewer consumers")
        }));
        self.consumers[id.0 as usize] = Some(consumer);
        self.names.insert(name.into(), id);
        self.name_bytes += 2 * name.len();
        (id, true)
    }

    /// Removes a consumer and its pending entries, and returns the number of those entries.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.names.remove(name)?;
        let consumer = self.consumers[id.0 as usize].take()?;
        self.name_bytes -= 2 * name.len();
        tally::charge(price_of_name(name) + ConsumerGroup::DELIVERY * consumer.pending.len());
        for entry in consumer.pending.keys() {
            let before = self.pending.remove(entry);
            self.note_time(*entry, before, None);
        }
        self.vacant.insert(id.0);
        while self.consumers.pop_if(|last| last.is_none()).is_some() {
            self.vacant.pop_last();
        }
        Some(consumer.pending.len())
    }

    /// The number of pending entries.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The pending entries from `start` onwards.
    pub(crate) fn pending_from(
        &self,
        start: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending
            .iter_from(Bound::Included(start))
            .inspect(|_| tally::charge(1))
            .map(|(id, pending)| (*id, pending))
    }

    /// The first pending entry within the lower bound `after`.
    pub(crate) fn pending_after(&self, after: Bound<StreamId>) -> Option<(StreamId, Pending)> {
        tally::charge(SEARCH);
        let (id, pending) = self.pending.iter_from(after).next()?;
        Some((*id, *pending))
    }

    pub(crate) fn pending(&self, id: StreamId) -> Option<&Pending> {
        tally::charge(SEARCH);
        self.pending.get(&id)
    }

    /// The name of the consumer that owns an entry; empty for a released entry.
    pub(crate) fn name_of(&self, owner: Owner) -> &[u8] {
        match owner {
            Owner::Consumer(id) => &self.consumer(id).name,
            Owner::Released(_) => &[],
        }
    }

    /// Records an entry as pending for the given owner, replacing any previous owner.
    pub(crate) fn deliver(&mut self, id: StreamId, pending: Pending) {
        tally::charge(ConsumerGroup::DELIVERY);
        let before = self.pending.insert(id, pending);
        tally::allocate(if before.is_none() { ConsumerGroup::PENDING_BYTES } else { 0 });
        self.note_time(id, before, Some(pending));
        if let Some(before) = before.filter(|before| before.owner != pending.owner) {
            self.disown(id, before.owner);
        }
        match pending.owner {
            Owner::Consumer(consumer) => _ = self.consumer_mut(consumer).pending.insert(id, ()),
            Owner::Released(place) => _ = self.released.insert(place, id),
        }
    }

    /// Makes an entry pending without a consumer, after the entries that were released earlier.
    pub(crate) fn release(&mut self, id: StreamId, deliveries: u64) {
        let place = self.released.iter().next_back().map_or(0, |(last, _)| last + 1);
        self.deliver(id, Pending { delivered_ms: 0, deliveries, owner: Owner::Released(place) });
    }

    /// The pending entries without a consumer, earliest released first.
    pub(crate) fn released(&self) -> impl Iterator<Item = StreamId> {
        self.released.iter().inspect(|_| tally::charge(1)).map(|(_, id)| *id)
    }

    /// The number of pending entries without a consumer.
    pub(crate) fn released_count(&self) -> usize {
        self.released.len()
    }

    fn disown(&mut self, id: StreamId, owner: Owner) {
        match owner {
            Owner::Consumer(consumer) => _ = self.consumer_mut(consumer).pending.remove(&id),
            Owner::Released(place) => _ = self.released.remove(&place),
        }
    }

    /// Removes an entry from the pending entries. Returns false if it was not pending.
    pub(crate) fn acknowledge(&mut self, id: StreamId) -> bool {
        tally::charge(SEARCH);
        let Some(pending) = self.pending.remove(&id) else { return false };
        tally::charge(ConsumerGroup::DELIVERY - SEARCH);
        self.note_time(id, Some(pending), None);
        self.disown(id, pending.owner);
        true
    }

    /// Records another delivery of a pending entry to its current owner.
    pub(crate) fn redeliver(&mut self, id: StreamId, now_ms: u64, format: Format) {
        tally::charge(2 * SEARCH);
        if let Some(pending) = self.pending.get_mut(&id) {
            let before = *pending;
            pending.delivered_ms = now_ms;
            pending.deliveries = Pending::next_delivery(pending.deliveries, format);
            let after = *pending;
            self.note_time(id, Some(before), Some(after));
        }
    }

    /// Builds the claim order, if it does not exist. It is maintained from then on.
    pub(super) fn make_claim_order(&mut self) {
        let all = || self.pending.iter().map(|(id, pending)| pending.claim_rank(*id)).collect();
        self.claim_order.get_or_insert_with(all);
    }

    /// The entries of the claim order: first the released ones, then the others from the oldest delivery to the newest.
    pub(super) fn in_claim_order(&self) -> impl Iterator<Item = (StreamId, Pending)> {
        self.claim_order
            .iter()
            .flat_map(SharedMap::keys)
            .filter_map(|(.., id)| Some((*id, *self.pending.get(id)?)))
    }

    /// Takes entries out of the claim order. They stay pending.
    pub(super) fn drop_from_claim_order(&mut self, entries: &[(StreamId, Pending)]) {
        for (id, pending) in entries.iter() {
            self.note_time(*id, Some(*pending), None);
        }
    }

    /// Puts the pending entries from `first` on back into the claim order.
    pub(super) fn restore_claim_order(&mut self, first: StreamId) {
        let Some(order) = &mut self.claim_order else { return };
        order.extend(
            self.pending.iter_from(Bound::Included(first)).map(|(id, pending)| pending.claim_rank(*id)),
        );
    }

    fn note_time(&mut self, id: StreamId, before: Option<Pending>, after: Option<Pending>) {
        let Some(order) = &mut self.claim_order else { return };
        if let Some(before) = before {
            order.remove(&before.claim_rank(id));
        }
        order.extend(after.map(|after| after.claim_rank(id)));
    }

    /// Whether the group still needs an entry: it was not delivered yet, or not acknowledged.
    pub(super) fn needs(&self, id: StreamId) -> bool {
        tally::charge(SEARCH / 2);
        id > self.last_id || self.pending.get(&id).is_some()
    }

    /// Estimated bytes on the heap.
    pub(super) fn heap_size(&self) -> usize {
        self.pending.len() * (PENDING_BYTES + OWNED_BYTES)
            + self.claim_order.as_ref().map_or(0, |order| order.len() * TIMED_BYTES)
            + self.names.len() * CONSUMER_BYTES
            + self.name_bytes
    }
}

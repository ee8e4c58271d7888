//! Deduplication for idempotent producers (XADD IDMP): remembers their message ids, so that a retried message is added
//! only once.
//!
//! A message id expires `duration_s` after the time in its entry's id. Later additions free the expired ids.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::StreamId;
use crate::{budget::tally, settings::EngineSettings};

/// The estimated bytes per message id and, below, per producer in the ordered maps.
const ID_BYTES: usize = 160;
const PRODUCER_BYTES: usize = 900;
/// Units of work to insert a message id, and to remove it later.
const ID_WORK: usize = 100;
/// The most expired ids that one addition frees. It exceeds the one id added, so that cleanup keeps up.
const FREED_AT_ONCE: usize = 4;

type Name = Arc<[u8]>;

/// The message ids that the producers of a stream have sent recently.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    pub(crate) duration_s: u64,
    /// The maximum number of ids per producer. Beyond it, the oldest is evicted.
    pub(crate) size_max: u64,
    /// The number of ids ever recorded. `duplicates` counts the additions that were recognized as retries.
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
    producers: BTreeMap<Name, Producer>,
    /// All ids as (entry id, producer, message id), oldest first.
    by_age: BTreeSet<(StreamId, Name, Name)>,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Producer {
    entries: BTreeMap<Name, StreamId>,
    by_age: BTreeSet<(StreamId, Name)>,
}

impl Producers {
    pub(crate) fn of(settings: &EngineSettings) -> Producers {
        let duration_s = settings.stream_idmp_duration.cast_unsigned();
        let size_max = settings.stream_idmp_maxsize.cast_unsigned();
        Producers { duration_s, size_max, ..Producers::default() }
    }

    /// The number of ids held, including expired ones.
    pub(crate) fn len(&self) -> usize {
        self.by_age.len()
    }

    /// The estimated memory use in bytes, which is the same on all replicas.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Producers>() + self.bytes
    }

    pub(crate) fn counts(&self, entry: StreamId, now_ms: u64) -> bool {
        entry.ms.saturating_add(self.duration_s * 1000) > now_ms
    }

    /// The entry that a producer added under a message id, unless the id has expired.
    pub(crate) fn find(&self, producer: &[u8], message: &[u8], now_ms: u64) -> Option<StreamId> {
        self.producers
            .get(producer)?
            .entries
            .get(message)
            .copied()
            .filter(|entry| self.counts(*entry, now_ms))
    }

    /// Iterates over the producers, each with its message ids and their entries, oldest first. Includes expired ids.
    pub(crate) fn iter(
        &self,
    ) -> impl Iterator<Item = (&[u8], impl DoubleEndedIterator<Item = (&[u8], StreamId)>)> {
        self.producers.iter().map(|(name, producer)| {
            tally::charge(4);
            (
                &name[..],
                producer
                    .by_age
                    .iter()
                    .inspect(|_| tally::charge(1))
                    .map(|(entry, message)| (&message[..], *entry)),
            )
        })
    }

    /// Records the entry of a newly added message, and frees some expired ids.
    pub(crate) fn add(&mut self, producer: &[u8], message: &[u8], entry: StreamId, now_ms: u64) {
        for _ in 0..FREED_AT_ONCE {
            let expired = self.by_age.first().filter(|(entry, ..)| !self.counts(*entry, now_ms));
            let Some((_, producer, message)) = expired.cloned() else { break };
            self.remove(&producer, &message);
        }
        self.insert(producer, message, entry);
        self.added = self.added.wrapping_add(1);
    }

    /// Inserts a message id, and evicts the producer's oldest one if it then has too many.
    pub(crate) fn insert(&mut self, producer: &[u8], message: &[u8], entry: StreamId) {
        tally::charge(ID_WORK + tally::hashing(producer.len() + message.len()));
        tally::allocate(ID_BYTES + message.len());
        self.remove(producer, message);
        let name =
            self.producers.get_key_value(producer).map(|(name, _)| Arc::clone(name)).unwrap_or_else(|| {
                self.bytes += PRODUCER_BYTES + producer.len();
                producer.into()
            });
        let own = self.producers.entry(Arc::clone(&name)).or_default();
        let message = Name::from(message);
        own.entries.insert(Arc::clone(&message), entry);
        own.by_age.insert((entry, Arc::clone(&message)));
        let oldest = if own.by_age.len() as u64 > self.size_max { own.by_age.first().cloned() } else { None };
        self.bytes += ID_BYTES + message.len();
        self.by_age.insert((entry, name, message));
        if let Some((_, oldest)) = oldest {
            self.remove(producer, &oldest);
        }
    }

    fn remove(&mut self, producer: &[u8], message: &[u8]) {
        let Some(name) = self.producers.get_key_value(producer).map(|(name, _)| Arc::clone(name)) else {
            return;
        };
        let Some(own) = self.producers.get_mut(producer) else { return };
        let Some((message, entry)) = own.entries.remove_entry(message) else { return };
        own.by_age.remove(&(entry, Arc::clone(&message)));
        self.bytes -= ID_BYTES + message.len();
        if own.entries.is_empty() {
            self.producers.remove(producer);
            self.bytes -= PRODUCER_BYTES + producer.len();
        }
        self.by_age.remove(&(entry, name, message));
    }

    /// Units of work to forget all message ids.
    pub(crate) fn price_of_dropping(&self) -> usize {
        self.len() * ID_WORK / 4
    }

    /// Sets the limits. If either changes, all message ids are forgotten.
    pub(crate) fn configure(&mut self, duration_s: Option<u64>, size_max: Option<u64>) {
        let duration_s = duration_s.unwrap_or(self.duration_s);
        let size_max = size_max.unwrap_or(self.size_max);
        if (duration_s, size_max) != (self.duration_s, self.size_max) {
            tally::charge(self.price_of_dropping());
            *self = Producers {
                duration_s,
                size_max,
                added: self.added,
                duplicates: self.duplicates,
                ..Producers::default()
            };
        }
    }
}

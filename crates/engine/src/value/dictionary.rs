//! The hash table behind large collections: strings with a value and an optional expiry, ordered by keyed hash.
//!
//! It uses the same table as the keys of a slot. The order depends only on the contents and the seed, so a scan cursor
//! stays valid while the table grows, and every replica picks the same random entries. The seed is part of the
//! replicated state.

use siphasher::sip::SipHasher13;

use super::{Amount, copying::long_bytes};
use crate::{
    budget::tally,
    keyspace::{StoredKey, Table},
    local::Footprint,
    random::Random,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    value::{StringForm, ValueRef},
};

/// A large collection of strings with values and optional expiries, ordered by keyed hash.
#[derive(Clone, Debug)]
pub(crate) struct Dictionary {
    /// Split into many parts, so that a write during a snapshot or a trial copies only one of them.
    table: Table<true>,
    /// Bytes of all keys and values.
    text_bytes: usize,
    /// The part of them in [long](long_bytes) entries.
    long_bytes: usize,
    seed: u64,
    record_bytes: Footprint,
}

/// Table bytes per entry at the average load factor.
const PLACE_BYTES: usize = 32;

/// With up to this many entries, a random entry is picked by rank; with more, by hash.
const RANK_MAX: usize = 64;

/// An upper bound on the entries in a hash range used for random picks. Such a range holds 16 to 32 entries on
/// average, and in practice never this many.
const RANGE_MAX: u64 = 128;
const RANGE_BITS: u32 = 4;

/// Attempts at a random pick before falling back to the first entry. With keyed hashes, this limit is never reached in
/// practice.
const DRAWS_MAX: usize = 10_000;

/// Units of work to find an entry, and in addition to insert or remove it.
const LOOKUP: usize = 10;
const CHANGE: usize = 12;
/// Units of work to pick an entry at random.
pub(super) const DRAW: usize = 35;

/// The value of an entry.
pub(crate) fn text(record: &StoredKey) -> &[u8] {
    match record.value() {
        ValueRef::Str { bytes, .. } => bytes,
        _ => unreachable!("a dictionary holds nothing else"),
    }
}

impl Dictionary {
    pub(crate) fn new(seed: u64) -> Dictionary {
        Dictionary {
            table: Table::default(),
            seed,
            record_bytes: Footprint::default(),
            text_bytes: 0,
            long_bytes: 0,
        }
    }

    fn hash(&self, key: &[u8]) -> u32 {
        tally::charge(LOOKUP + tally::hashing(key.len()));
        let hash = SipHasher13::new_with_keys(self.seed, 0x636f_6c6c_6563_7469).hash(key);
        ((hash >> 32) as u32).max(1)
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// Bytes of all keys and values.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(super) fn long_bytes(&self) -> usize {
        self.long_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Approximate bytes on the heap.
    pub(crate) fn heap_size(&self) -> Footprint {
        self.record_bytes + Footprint::of(self.len() * PLACE_BYTES)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&StoredKey> {
        let position = self.table.locate(self.hash(key), key).ok()?;
        Some(self.table.at(position))
    }

    /// Sets the value and expiry of a key, and returns whether the key is new.
    pub(crate) fn set(&mut self, key: &[u8], value: &[u8], expiry: Option<u64>) -> bool {
        let hash = self.hash(key);
        tally::charge(CHANGE + tally::copying(key.len() + value.len()));
        self.long_bytes += long_bytes(key.len() + value.len());
        match self.table.locate(hash, key) {
            Ok(position) => {
                let record = self.table.at_mut(position);
                self.record_bytes -= record.heap_size();
                self.text_bytes = self.text_bytes - text(record).len() + value.len();
                self.long_bytes -= long_bytes(key.len() + text(record).len());
                record.set_string(value, StringForm::Auto, expiry);
                self.record_bytes += record.heap_size();
                false
            }
            Err(position) => {
                tally::allocate(Amount { elements: 1, bytes: key.len() + value.len() }.stored_bytes());
                let mut record = StoredKey::string(key, value, StringForm::Auto, expiry);
                record.set_hash(hash);
                self.text_bytes += key.len() + value.len();
                self.record_bytes += record.heap_size();
                self.table.insert(position, record);
                true
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<StoredKey> {
        let position = self.table.locate(self.hash(key), key).ok()?;
        tally::charge(CHANGE);
        let record = self.table.remove(position);
        self.text_bytes -= key.len() + text(&record).len();
        self.long_bytes -= long_bytes(key.len() + text(&record).len());
        self.record_bytes -= record.heap_size();
        Some(record)
    }

    /// Iterates over all entries in hash order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoredKey> {
        self.table.iter().map(|(_, record)| record)
    }

    /// Returns at least `count` entries from `cursor` onwards, if that many remain, and the next cursor, which is 0 at
    /// the end. Entries with equal hashes are always returned together.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<&StoredKey>, u64) {
        let mut found = Vec::new();
        let Ok(from) = u32::try_from(cursor) else { return (found, 0) };
        let mut last = 0;
        for (hash, record) in self.table.iter_from(from) {
            if found.len() >= count && hash != last {
                return (found, u64::from(hash));
            }
            last = hash;
            found.push(record);
        }
        (found, 0)
    }

    /// Picks an entry uniformly at random.
    ///
    /// The table's physical layout depends on its history, so picking a bucket would differ between replicas. Instead,
    /// rejection sampling picks one of equally sized hash ranges, and accepts it with a probability proportional to
    /// its entry count.
    pub(crate) fn random(&self, random: &Random) -> Option<&StoredKey> {
        let (record, _) = tally::aside(|| self.draw(random));
        tally::charge(DRAW + tally::copying(record.map_or(0, |record| record.key().len())));
        record
    }

    fn draw(&self, random: &Random) -> Option<&StoredKey> {
        let length = self.len();
        if length <= RANK_MAX {
            let rank = random.below((length as u64).max(1));
            return self.iter().nth(rank as usize);
        }
        let shift = u32::BITS - (length.ilog2() - RANGE_BITS);
        for _ in 0..DRAWS_MAX {
            let range = random.next() as u32 >> shift;
            let rank = random.below(RANGE_MAX) as usize;
            let entries = self.table.iter_from(range << shift);
            let found = entries.take_while(|(hash, _)| hash >> shift == range).nth(rank);
            if let Some((_, record)) = found {
                return Some(record);
            }
        }
        self.iter().next()
    }

    /// Appends seed, count and for each entry `key | value | expiry as LEB128, 0 for none`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_head(out);
        for record in self.iter() {
            encode_field(out, record.key(), text(record), record.expiry());
        }
    }

    /// Appends the snapshot header that precedes the entries: the seed and the count.
    pub(super) fn encode_head(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.seed.to_le_bytes());
        put_varint(out, self.len() as u64);
    }

    /// Decodes the output of [`Dictionary::encode`]. Rejects an empty dictionary and duplicate keys.
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Dictionary, CorruptSnapshot> {
        let mut dictionary = Dictionary::new(input.u64()?);
        for _ in 0..input.varint()? {
            let key = input.bytes()?;
            let value = input.bytes()?;
            let expiry = Some(input.varint()?).filter(|at_ms| *at_ms != 0);
            if !dictionary.set(key, value, expiry) {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        if dictionary.is_empty() {
            return Err(CorruptSnapshot::Malformed);
        }
        Ok(dictionary)
    }
}

/// Appends one field to a snapshot.
pub(super) fn encode_field(out: &mut Vec<u8>, key: &[u8], value: &[u8], expiry: Option<u64>) {
    put_bytes(out, key);
    put_bytes(out, value);
    put_varint(out, expiry.unwrap_or(0));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_drawn_about_as_often() {
        for length in [10_u32, 100, 5000] {
            let mut dictionary = Dictionary::new(7);
            for n in 0..length {
                assert!(dictionary.set(&n.to_le_bytes(), b"", None));
            }
            let random = Random::new(3);
            let mut counts = vec![0_u32; length as usize];
            for _ in 0..length * 100 {
                let record = dictionary.random(&random).unwrap();
                counts[u32::from_le_bytes(record.key().try_into().unwrap()) as usize] += 1;
            }
            let square: f64 = counts.iter().map(|count| (f64::from(*count) - 100.0).powi(2) / 100.0).sum();
            let freedom = f64::from(length - 1);
            assert!((square - freedom).abs() < 6.0 * (2.0 * freedom).sqrt(), "{square} of {freedom}");
        }
    }

    #[test]
    fn a_walk_goes_on_while_the_table_grows() {
        let mut dictionary = Dictionary::new(7);
        for n in 0..1000_u32 {
            dictionary.set(&n.to_le_bytes(), b"x", None);
        }
        let mut found = std::collections::BTreeSet::new();
        let mut cursor = 0;
        loop {
            let (some, next) = dictionary.scan(cursor, 10);
            found.extend(some.iter().map(|record| record.key().to_vec()));
            cursor = next;
            if cursor == 0 {
                break;
            }
            let more = 1000 + found.len() as u32;
            dictionary.set(&more.to_le_bytes(), b"x", None);
        }
        assert!((0..1000_u32).all(|n| found.contains(&n.to_le_bytes()[..])));
        let mut bytes = Vec::new();
        dictionary.encode(&mut bytes);
        let restored = Dictionary::decode(&mut Input::new(&bytes)).unwrap();
        let mut again = Vec::new();
        restored.encode(&mut again);
        assert_eq!(bytes, again);
    }
}

//! Stores the keys of one slot in hash order, using [`Segment`].
//!
//! Most slots of a small database hold one key, which is stored inline. A small table is one segment. A large one (a
//! hash tag lets clients put any number of keys in one slot) is split by the highest bits of the hash, so that a
//! resize moves only a small part at a time. The order is the same in all three forms.

use meridian_topology::CopyOnWrite;

use super::{segment::Segment, stored_key::StoredKey};
use crate::{budget::tally, value::SharedDeque};

/// The keys of one slot, ordered by hash. A table that `IS_CLONED` is split early, so that a clone shares most of it.
#[derive(Debug)]
pub(crate) enum Table<const IS_CLONED: bool = false> {
    /// One key, stored inline.
    Single(StoredKey),
    One(Segment),
    Split(Box<Split>),
}

/// Leaves store their tables contiguously, so a table must stay small.
const _: () = assert!(size_of::<Table>() == 32);

#[derive(Clone, Debug)]
pub(crate) struct Split {
    /// The segments, which clones of the table share until they are written.
    parts: SharedDeque<CopyOnWrite<Segment>>,
    /// The number of [steps](Table::STEPS) that the table has taken, and the prefix bits of the last.
    steps: usize,
    bits: u32,
    len: usize,
    /// Bytes of the parts on the heap.
    heap: usize,
}

impl Split {
    fn part_of(&self, hash: u32) -> usize {
        (hash >> (u32::BITS - self.bits)) as usize
    }
}

/// A position returned by [`Table::locate`]. It is valid until the table changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    part: u32,
    at: u32,
}

impl<const IS_CLONED: bool> Default for Table<IS_CLONED> {
    fn default() -> Self {
        Table::One(Segment::default())
    }
}

impl<const IS_CLONED: bool> Clone for Table<IS_CLONED> {
    fn clone(&self) -> Self {
        match self {
            Table::Single(record) => Table::Single(record.duplicate()),
            Table::One(segment) => Table::One(segment.clone()),
            Table::Split(split) => Table::Split(split.clone()),
        }
    }
}

impl<const IS_CLONED: bool> Table<IS_CLONED> {
    /// From each number of keys on, the table is split by so many bits. It goes back a step below a quarter of that number.
    const STEPS: &[(usize, u32)] =
        if IS_CLONED { &[(1 << 9, 4), (1 << 12, 7), (1 << 15, 10), (1 << 19, 14)] } else { &[(1 << 15, 10)] };

    /// Moves the keys into the form after this many steps.
    #[cold]
    fn regroup(&mut self, steps: usize) {
        let len = self.len();
        let segments = match std::mem::take(self) {
            Table::Single(_) => unreachable!("no step is near one key"),
            Table::One(segment) => [segment.into()].into_iter().collect(),
            Table::Split(split) => split.parts,
        };
        let records = segments.into_elements().flat_map(|part| part.into_inner().into_records());
        let Some(&(_, bits)) = Self::STEPS[..steps].last() else {
            let mut one = Segment::default();
            records.for_each(|record| one.push(record));
            return *self = Table::One(one);
        };
        let parts = (0..1 << bits).map(|_| Segment::part(bits).into()).collect();
        let mut split = Split { parts, steps, bits, len, heap: 0 };
        for record in records {
            let part = split.part_of(record.hash());
            split.parts[part].push(record);
        }
        split.heap = split.parts.iter().map(|part| part.heap_size()).sum();
        *self = Table::Split(Box::new(split));
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Table::Single(_) => 1,
            Table::One(segment) => segment.len(),
            Table::Split(split) => split.len,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes on the heap, excluding the records' own allocations.
    pub(super) fn heap_size(&self) -> usize {
        match self {
            Table::Single(_) => 0,
            Table::One(segment) => segment.heap_size(),
            Table::Split(split) => size_of::<Split>() + split.parts.len() * size_of::<Segment>() + split.heap,
        }
    }

    /// The position of a key, or the position at which to insert it.
    #[inline]
    pub(crate) fn locate(&self, hash: u32, key: &[u8]) -> Result<Position, Position> {
        let (part, found) = match self {
            Table::Single(record) => {
                let is_there = record.hash() == hash && record.key() == key;
                (0, if is_there { Ok(0) } else { Err(0) })
            }
            Table::One(segment) => (0, segment.locate(hash, key)),
            Table::Split(split) => {
                let part = split.part_of(hash);
                (part as u32, split.parts[part].locate(hash, key))
            }
        };
        let position = |at| Position { part, at: at as u32 };
        found.map(position).map_err(position)
    }

    /// The record at which a lookup of `hash` starts. It may have a different hash.
    pub(crate) fn near(&self, hash: u32) -> Option<&StoredKey> {
        match self {
            Table::Single(record) => Some(record),
            Table::One(segment) => segment.near(hash),
            Table::Split(split) => split.parts[split.part_of(hash)].near(hash),
        }
    }

    /// The first record with this hash, found without reading a key.
    pub(crate) fn first_with(&self, hash: u32) -> Option<&StoredKey> {
        match self {
            Table::Single(record) => Some(record).filter(|record| record.hash() == hash),
            Table::One(segment) => segment.first_with(hash),
            Table::Split(split) => split.parts[split.part_of(hash)].first_with(hash),
        }
    }

    /// The record at a position.
    #[inline]
    pub(crate) fn at(&self, position: Position) -> &StoredKey {
        match self {
            Table::Single(record) => record,
            Table::One(segment) => segment.at(position.at as usize),
            Table::Split(split) => split.parts[position.part as usize].at(position.at as usize),
        }
    }

    /// The record at a position. Its key must not be changed.
    pub(crate) fn at_mut(&mut self, position: Position) -> &mut StoredKey {
        match self {
            Table::Single(record) => record,
            Table::One(segment) => segment.at_mut(position.at as usize),
            Table::Split(split) => split.parts[position.part as usize].at_mut(position.at as usize),
        }
    }

    /// Inserts a record whose key [`Table::locate`] did not find, at the `position` that it returned. The record's
    /// hash must be set.
    pub(crate) fn insert(&mut self, position: Position, record: StoredKey) {
        match self {
            Table::One(segment) if segment.is_empty() => *self = Table::Single(record),
            Table::Single(_) => {
                if let Table::Single(first) = std::mem::take(self) {
                    let mut both = Segment::default();
                    both.push(first);
                    both.push(record);
                    *self = Table::One(both);
                }
            }
            Table::One(segment) => {
                segment.insert(position.at as usize, record);
                if segment.len() >= Self::STEPS[0].0 {
                    self.regroup(1);
                }
            }
            Table::Split(split) => {
                let part = &mut split.parts[position.part as usize];
                let before = part.heap_size();
                part.insert(position.at as usize, record);
                split.heap = split.heap - before + part.heap_size();
                split.len += 1;
                let Split { steps, len, .. } = **split;
                if Self::STEPS.get(steps).is_some_and(|(from, _)| len >= *from) {
                    self.regroup(steps + 1);
                }
            }
        }
    }

    /// Removes the record at a position.
    pub(crate) fn remove(&mut self, position: Position) -> StoredKey {
        match self {
            Table::Single(_) => match std::mem::take(self) {
                Table::Single(record) => record,
                _ => unreachable!("it was looked at"),
            },
            Table::One(segment) => {
                let removed = segment.remove(position.at as usize);
                if segment.len() == 1
                    && let Some(last) = std::mem::take(segment).into_records().next()
                {
                    *self = Table::Single(last);
                }
                removed
            }
            Table::Split(split) => {
                let part = &mut split.parts[position.part as usize];
                let before = part.heap_size();
                let record = part.remove(position.at as usize);
                split.heap = split.heap - before + part.heap_size();
                split.len -= 1;
                let Split { steps, len, .. } = **split;
                if len < Self::STEPS[steps - 1].0 / 4 {
                    self.regroup(steps - 1);
                }
                record
            }
        }
    }

    /// All keys in order, with their hashes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &StoredKey)> {
        self.iter_from(0)
    }

    /// The keys whose hash is at least `hash`, in order. Each is charged as it is visited.
    pub(crate) fn iter_from(&self, hash: u32) -> impl Iterator<Item = (u32, &StoredKey)> {
        self.records_from(hash).map(|record| {
            charge_visit(record.key());
            (record.hash(), record)
        })
    }

    /// Like [`Table::iter_from`], without a charge.
    pub(super) fn records_from(&self, hash: u32) -> impl Iterator<Item = &StoredKey> {
        let (single, one, parts) = match self {
            Table::Single(record) => (Some(record), None, None),
            Table::One(segment) => (None, Some(segment), None),
            Table::Split(split) => {
                let first = split.part_of(hash);
                (None, Some(&*split.parts[first]), Some(split.parts.iter_from(first + 1)))
            }
        };
        let single = single.into_iter().filter(move |record| record.hash() >= hash);
        let one = one.into_iter().flat_map(move |segment| segment.iter_from(hash));
        let others = parts.into_iter().flatten().flat_map(|part| part.iter());
        single.chain(one).chain(others)
    }

    /// The keys with exactly this hash. There is rarely more than one.
    pub(crate) fn iter_equal(&self, hash: u32) -> impl Iterator<Item = &StoredKey> {
        let (single, one, part) = match self {
            Table::Single(record) => (Some(record), None, None),
            Table::One(segment) => (None, Some(segment), None),
            Table::Split(split) => (None, None, split.parts.get(split.part_of(hash))),
        };
        let single = single.into_iter().filter(move |record| record.hash() == hash);
        let one = one.into_iter().flat_map(move |segment| segment.iter_equal(hash));
        single.chain(one).chain(part.into_iter().flat_map(move |part| part.iter_equal(hash)))
    }
}

/// Charges the visit of a key in a walk.
#[inline]
pub(super) fn charge_visit(key: &[u8]) {
    tally::charge(3 + tally::copying(key.len()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::StringForm;

    /// Whether a split table's cached heap size matches its parts.
    fn is_counted<const IS_CLONED: bool>(table: &Table<IS_CLONED>) -> bool {
        match table {
            Table::Single(_) | Table::One(_) => true,
            Table::Split(split) => {
                split.heap == split.parts.iter().map(|part| part.heap_size()).sum::<usize>()
            }
        }
    }

    #[test]
    fn a_table_stays_ordered_at_any_size() {
        stays_ordered(Table::<false>::default());
        stays_ordered(Table::<true>::default());
    }

    fn stays_ordered<const IS_CLONED: bool>(mut table: Table<IS_CLONED>) {
        const KEYS: u32 = 50_000;
        let keys: Vec<(u32, [u8; 4])> =
            (1..=KEYS).map(|n| (n.wrapping_mul(2_654_435_761).max(1), n.to_le_bytes())).collect();
        let mut sorted = keys.clone();
        sorted.sort_unstable();
        for (hash, key) in &keys {
            let mut record = StoredKey::string(key, b"", StringForm::Auto, None);
            record.set_hash(*hash);
            let position = table.locate(*hash, key).unwrap_err();
            table.insert(position, record);
        }
        assert!(matches!(table, Table::Split(_)) && table.len() == keys.len());
        assert!(is_counted(&table));
        for from in [0, 1, 1 << 22, (1 << 22) - 1, 3 << 30, u32::MAX] {
            let walked = table.iter_from(from).map(|(hash, record)| (hash, record.key().to_vec()));
            let expected = sorted.iter().filter(|(hash, _)| *hash >= from);
            assert!(walked.eq(expected.map(|(hash, key)| (*hash, key.to_vec()))), "from {from}");
        }
        for (removed, (hash, key)) in keys.iter().enumerate() {
            assert_eq!(table.iter_equal(*hash).count(), 1);
            let position = table.locate(*hash, key).unwrap();
            assert!(table.at(position).key() == key && table.remove(position).key() == key);
            assert_eq!(table.len(), keys.len() - removed - 1);
            if removed % 10_000 == 0 {
                assert!(is_counted(&table));
                assert_eq!(table.iter().count(), table.len());
            }
        }
        assert!(matches!(table, Table::One(_)) && table.is_empty());
    }
}

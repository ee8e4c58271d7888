//! Stores the keys of one slot in hash order, using [`Segment`].
//!
//! Most slots of a small database hold one key, which is stored inline. A small table is one segment. A large one (a
//! hash tag lets clients put any number of keys in one slot) is split by the highest bits of the hash, so that a
//! resize moves only a small part at a time. The order is the same in all three forms.

use meridian_topology::CopyOnWrite;

use super::{record::Record, segment::Segment};
use crate::budget::tally;

/// The keys of one slot, ordered by hash.
#[derive(Debug)]
pub(crate) enum Table<const PART_BITS: u32 = 10> {
    /// One key, stored inline.
    Single(Record),
    One(Segment<0>),
    Split(Box<Split<PART_BITS>>),
}

/// Leaves store their tables contiguously, so a table must stay small.
const _: () = assert!(size_of::<Table>() == 32);

#[derive(Clone, Debug)]
pub(crate) struct Split<const PART_BITS: u32> {
    /// The segments, which clones of the table share until they are written.
    parts: Vec<CopyOnWrite<Segment<PART_BITS>>>,
    len: usize,
    /// Bytes of the parts on the heap.
    heap: usize,
}

/// A position returned by [`Table::locate`]. It is valid until the table changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    part: u32,
    at: u32,
}

impl<const PART_BITS: u32> Default for Table<PART_BITS> {
    fn default() -> Self {
        Table::One(Segment::default())
    }
}

impl<const PART_BITS: u32> Clone for Table<PART_BITS> {
    fn clone(&self) -> Self {
        match self {
            Table::Single(record) => Table::Single(record.duplicate()),
            Table::One(segment) => Table::One(segment.clone()),
            Table::Split(split) => Table::Split(split.clone()),
        }
    }
}

impl<const PART_BITS: u32> Table<PART_BITS> {
    /// A table that reaches this many keys is split into 2 to the power of `PART_BITS` parts.
    const SPLIT_FROM: usize = 32 << PART_BITS;
    /// A split table with fewer keys than this is merged into one segment again.
    const ONE_BELOW: usize = 8 << PART_BITS;

    fn part_of(hash: u32) -> usize {
        (hash >> (u32::BITS - PART_BITS)) as usize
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
            Table::Split(split) => {
                size_of::<Split<PART_BITS>>()
                    + split.parts.len() * size_of::<Segment<PART_BITS>>()
                    + split.heap
            }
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
                let part = Self::part_of(hash);
                (part as u32, split.parts[part].locate(hash, key))
            }
        };
        let position = |at| Position { part, at: at as u32 };
        found.map(position).map_err(position)
    }

    /// The record at which a lookup of `hash` starts. It may have a different hash.
    pub(crate) fn near(&self, hash: u32) -> Option<&Record> {
        match self {
            Table::Single(record) => Some(record),
            Table::One(segment) => segment.near(hash),
            Table::Split(split) => split.parts[Self::part_of(hash)].near(hash),
        }
    }

    /// The first record with this hash, found without reading a key.
    pub(crate) fn first_with(&self, hash: u32) -> Option<&Record> {
        match self {
            Table::Single(record) => Some(record).filter(|record| record.hash() == hash),
            Table::One(segment) => segment.first_with(hash),
            Table::Split(split) => split.parts[Self::part_of(hash)].first_with(hash),
        }
    }

    /// The record at a position.
    #[inline]
    pub(crate) fn at(&self, position: Position) -> &Record {
        match self {
            Table::Single(record) => record,
            Table::One(segment) => segment.at(position.at as usize),
            Table::Split(split) => split.parts[position.part as usize].at(position.at as usize),
        }
    }

    /// The record at a position. Its key must not be changed.
    pub(crate) fn at_mut(&mut self, position: Position) -> &mut Record {
        match self {
            Table::Single(record) => record,
            Table::One(segment) => segment.at_mut(position.at as usize),
            Table::Split(split) => split.parts[position.part as usize].at_mut(position.at as usize),
        }
    }

    /// Inserts a record whose key [`Table::locate`] did not find, at the `position` that it returned. The record's
    /// hash must be set.
    pub(crate) fn insert(&mut self, position: Position, record: Record) {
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
                if segment.len() >= Self::SPLIT_FROM {
                    let mut split = Split { parts: Vec::new(), len: segment.len(), heap: 0 };
                    split.parts.resize_with(1 << PART_BITS, CopyOnWrite::default);
                    for record in std::mem::take(segment).into_records() {
                        split.parts[Self::part_of(record.hash())].push(record);
                    }
                    split.heap = split.parts.iter().map(|part| part.heap_size()).sum();
                    *self = Table::Split(Box::new(split));
                }
            }
            Table::Split(split) => {
                let part = &mut split.parts[position.part as usize];
                let before = part.heap_size();
                part.insert(position.at as usize, record);
                split.heap = split.heap - before + part.heap_size();
                split.len += 1;
            }
        }
    }

    /// Removes the record at a position.
    pub(crate) fn remove(&mut self, position: Position) -> Record {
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
                if split.len < Self::ONE_BELOW {
                    let mut one = Segment::default();
                    std::mem::take(&mut split.parts)
                        .into_iter()
                        .flat_map(|part| part.into_inner().into_records())
                        .for_each(|record| one.push(record));
                    *self = Table::One(one);
                }
                record
            }
        }
    }

    /// All keys in order, with their hashes.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Record)> {
        self.iter_from(0)
    }

    /// The keys whose hash is at least `hash`, in order. Each is charged as it is visited.
    pub(crate) fn iter_from(&self, hash: u32) -> impl Iterator<Item = (u32, &Record)> {
        let (single, one, parts) = match self {
            Table::Single(record) => (Some(record), None, &[][..]),
            Table::One(segment) => (None, Some(segment), &[][..]),
            Table::Split(split) => (None, None, &split.parts[Self::part_of(hash)..]),
        };
        let single = single.into_iter().filter(move |record| record.hash() >= hash);
        let one = one.into_iter().flat_map(move |segment| segment.iter_from(hash));
        let first = parts.first().into_iter().flat_map(move |part| part.iter_from(hash));
        let others = parts.iter().skip(1).flat_map(|part| part.iter());
        single.chain(one).chain(first).chain(others).map(|record| {
            tally::charge(3 + tally::copying(record.key().len()));
            (record.hash(), record)
        })
    }

    /// The keys with exactly this hash. There is rarely more than one.
    pub(crate) fn iter_equal(&self, hash: u32) -> impl Iterator<Item = &Record> {
        let (single, one, part) = match self {
            Table::Single(record) => (Some(record), None, None),
            Table::One(segment) => (None, Some(segment), None),
            Table::Split(split) => (None, None, split.parts.get(Self::part_of(hash))),
        };
        let single = single.into_iter().filter(move |record| record.hash() == hash);
        let one = one.into_iter().flat_map(move |segment| segment.iter_equal(hash));
        single.chain(one).chain(part.into_iter().flat_map(move |part| part.iter_equal(hash)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::StringForm;

    /// Whether a split table's cached heap size matches its parts.
    fn is_counted(table: &Table) -> bool {
        match table {
            Table::Single(_) | Table::One(_) => true,
            Table::Split(split) => {
                split.heap == split.parts.iter().map(|part| part.heap_size()).sum::<usize>()
            }
        }
    }

    #[test]
    fn a_table_stays_ordered_at_any_size() {
        const KEYS: u32 = 50_000;
        let keys: Vec<(u32, [u8; 4])> =
            (1..=KEYS).map(|n| (n.wrapping_mul(2_654_435_761).max(1), n.to_le_bytes())).collect();
        let mut sorted = keys.clone();
        sorted.sort_unstable();
        let mut table = Table::default();
        for (hash, key) in &keys {
            let mut record = Record::string(key, b"", StringForm::Auto, None);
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

//! Holds the keys of one numbered database: the counts of all of them, and the tables of those that are in memory.
//!
//! Outside `keyspace`, there are three ways to the keys: a lookup, the [cursor](super::cursor) and the counts. None of them
//! tells whether a key is in memory.

use meridian_topology::{SIZED_SLOTS, SLOT_COUNT, Slot, SlotRange, have_slot};

use super::{
    KeyLocation, Position, StoredKey, Table,
    cold::{ColdKeys, KEY_BYTES},
    expiry::ENTRY_BYTES,
    stored_key,
};
use crate::{local::Footprint, rdb};

/// Slots per leaf. Tables are found through a two-level index and exist only for slots that hold keys, so a small
/// database does not pay for 16384 slots.
pub(super) const LEAF_SLOTS: usize = u64::BITS as usize;
const _: () = assert!(LEAF_SLOTS == SIZED_SLOTS as usize, "each leaf counts the memory of one run");

/// The keys of one numbered database.
#[derive(Debug)]
pub(crate) struct Keyspace {
    leaves: Vec<Option<Box<Leaf>>>,
    pub(super) keys: usize,
    pub(super) expiring: usize,
    /// The sum of all keys' expiry times.
    pub(super) expiry_sum_ms: u128,
    /// Number of keys whose values have expiring parts, such as hash fields.
    pub(super) expiring_parts: usize,
    /// Number of keys for each [`stored_key::OldestReader`].
    pub(super) by_reader: [usize; 3],
    record_bytes: Footprint,
    /// Bytes of leaves and their tables.
    leaf_bytes: usize,
    /// `None` unless the keys are spilled.
    pub(super) cold: Option<Box<ColdKeys>>,
}

/// The counts of one range of slots, and the tables of those with keys in memory, in slot order.
#[derive(Debug, Default)]
struct Leaf {
    /// A bit for every slot that has a table.
    slots: u64,
    keys: usize,
    record_bytes: Footprint,
    tables: Vec<Table>,
}

#[expect(clippy::disallowed_methods, reason = "a leaf measures and trims its own buffer")]
impl Leaf {
    /// The index of a slot's table, or the index at which to insert it.
    #[inline]
    fn find(&self, at: usize) -> Result<usize, usize> {
        let before = (self.slots & ((1 << at) - 1)).count_ones() as usize;
        if self.slots >> at & 1 == 1 { Ok(before) } else { Err(before) }
    }

    /// The table of a slot, created if necessary.
    fn table_or_new(&mut self, at: usize) -> &mut Table {
        let place = self.find(at).unwrap_or_else(|place| {
            if self.tables.len() == self.tables.capacity() {
                // Doubling would leave half of a small database's memory unused.
                self.tables.reserve_exact(1 + self.tables.len() / 8);
            }
            self.tables.insert(place, Table::default());
            self.slots |= 1 << at;
            place
        });
        &mut self.tables[place]
    }

    /// Removes an empty table.
    fn remove_table(&mut self, at: usize, place: usize) {
        self.tables.remove(place);
        self.slots &= !(1 << at);
        if self.tables.len() < self.tables.capacity() / 2 {
            self.tables.shrink_to(self.tables.len() + self.tables.len() / 4);
        }
    }

    /// The tables from a slot on, each with its slot.
    fn tables_from(&self, first: usize) -> impl Iterator<Item = (usize, &Table)> {
        let (Ok(place) | Err(place)) = self.find(first);
        let mut slots = self.slots >> first << first;
        self.tables[place..].iter().map(move |table| {
            let at = slots.trailing_zeros() as usize;
            slots &= slots - 1;
            (at, table)
        })
    }

    /// The leaf's size in bytes, excluding its tables' heap allocations.
    fn size(&self) -> usize {
        size_of::<Leaf>() + self.tables.capacity() * size_of::<Table>()
    }
}

impl Default for Keyspace {
    fn default() -> Keyspace {
        let leaves = (0..usize::from(SLOT_COUNT) / LEAF_SLOTS).map(|_| None).collect();
        Keyspace {
            leaves,
            keys: 0,
            expiring: 0,
            expiry_sum_ms: 0,
            expiring_parts: 0,
            by_reader: [0; 3],
            record_bytes: Footprint::default(),
            leaf_bytes: 0,
            cold: None,
        }
    }
}

impl Keyspace {
    /// Number of keys, including those that have expired but are not yet reclaimed.
    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// Number of keys that have an expiry.
    pub(crate) fn expiring(&self) -> usize {
        self.expiring
    }

    /// The average expiry time of those keys; 0 if there are none.
    pub(crate) fn average_expiry_ms(&self) -> u64 {
        let average = self.expiry_sum_ms.checked_div(self.expiring as u128).unwrap_or_default();
        u64::try_from(average).expect("an average is no more than the largest")
    }

    /// Number of keys whose values have expiring parts.
    pub(crate) fn expiring_parts(&self) -> usize {
        self.expiring_parts
    }

    /// Bytes of its entries in the expiry indexes.
    pub(crate) fn expiry_bytes(&self) -> usize {
        (self.expiring + self.expiring_parts) * ENTRY_BYTES
    }

    /// The lowest RDB version that can represent all keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        match (self.by_reader, self.expiring_parts) {
            ([_, 0, 0], 0) => rdb::VERSION,
            ([_, 0, 0], _) => rdb::VERSION_FIELD_EXPIRY,
            ([_, _, 0], _) => rdb::VERSION_ARRAY,
            _ => rdb::VERSION_MEMBER_EXPIRY,
        }
    }

    /// Notes that a change of a value may have changed its oldest reader.
    #[inline]
    pub(super) fn reader_changed(&mut self, old: stored_key::OldestReader, new: stored_key::OldestReader) {
        self.by_reader[old as usize] -= 1;
        self.by_reader[new as usize] += 1;
    }

    /// Bytes of all records.
    pub(crate) fn record_bytes(&self) -> Footprint {
        self.record_bytes
    }

    /// The keys and the bytes of their records in each aligned run of [`SIZED_SLOTS`] that has any, with its number.
    pub(super) fn run_sizes(&self) -> impl Iterator<Item = (usize, usize, Footprint)> {
        let leaves = self.leaves.iter().enumerate();
        leaves.filter_map(|(at, leaf)| leaf.as_deref().map(|leaf| (at, leaf.keys, leaf.record_bytes)))
    }

    /// Counts that a record of this slot has changed its size.
    #[inline]
    pub(super) fn resized(&mut self, slot: Slot, old: Footprint, new: Footprint) {
        self.record_bytes = self.record_bytes - old + new;
        if let Some(leaf) = &mut self.leaves[split(slot).0] {
            leaf.record_bytes = leaf.record_bytes - old + new;
        }
    }

    /// Looks up a key, even an expired one, without recording an access.
    #[inline]
    pub(crate) fn get(&self, place: KeyLocation, key: &[u8]) -> Option<&StoredKey> {
        if let Some(table) = self.table(place.slot)
            && let Ok(position) = table.locate(place.hash, key)
        {
            return Some(table.at(position));
        }
        self.borrowed(place).iter().find(|record| record.key() == key)
    }

    /// The keys at a location. There is rarely more than one.
    pub(crate) fn at(&self, place: KeyLocation) -> impl Iterator<Item = &StoredKey> {
        self.in_table(place).chain(self.borrowed(place))
    }

    /// The keys at a location, if they are in memory.
    pub(super) fn in_table(&self, place: KeyLocation) -> impl Iterator<Item = &StoredKey> {
        self.table(place.slot).into_iter().flat_map(move |table| table.iter_equal(place.hash))
    }

    pub(super) fn table(&self, slot: Slot) -> Option<&Table> {
        let (leaf, at) = split(slot);
        let leaf = self.leaves[leaf].as_deref()?;
        leaf.find(at).ok().map(|place| &leaf.tables[place])
    }

    /// The non-empty tables from slot `first` on, in slot order.
    pub(super) fn tables_from(&self, first: Slot) -> impl Iterator<Item = (Slot, &Table)> {
        let (leaf, at) = split(first);
        let leaves = self.leaves.iter().enumerate().skip(leaf);
        leaves.filter_map(|(n, leaf)| leaf.as_deref().map(|leaf| (n, leaf))).flat_map(move |(n, found)| {
            let tables = found.tables_from(if n == leaf { at } else { 0 });
            tables.map(move |(m, table)| {
                let slot =
                    Slot::new((n * LEAF_SLOTS + m) as u16).expect("leaves cover the slots and no more");
                (slot, table)
            })
        })
    }

    /// How many keys there are in these slots.
    pub(crate) fn keys_in(&self, runs: &[SlotRange]) -> usize {
        let mut keys = 0;
        for (n, leaf) in self.leaves.iter().enumerate() {
            let Some(leaf) = leaf else { continue };
            let slot = |at: usize| Slot::new((n * LEAF_SLOTS + at) as u16).unwrap_or_default();
            let first = slot(0);
            let last = slot(LEAF_SLOTS - 1);
            if runs.iter().any(|run| run.first <= first && last <= run.last) {
                keys += leaf.keys;
            } else if runs.iter().any(|run| run.first <= last && first <= run.last) {
                let slots = self.slots_from(first).take_while(|keys| keys.slot <= last);
                keys += slots.filter(|keys| have_slot(runs, keys.slot)).map(|keys| keys.len()).sum::<usize>();
            }
        }
        keys
    }

    /// The slot that holds the key with this rank (in slot order), and the key's rank within that slot.
    pub(crate) fn slot_of_rank(&self, rank: usize) -> Option<(Slot, usize)> {
        let mut rest = rank;
        for (n, leaf) in self.leaves.iter().enumerate() {
            let Some(leaf) = leaf else { continue };
            if rest >= leaf.keys {
                rest -= leaf.keys;
                continue;
            }
            for keys in self.slots_from(Slot::new((n * LEAF_SLOTS) as u16)?) {
                if rest < keys.len() {
                    return Some((keys.slot, rest));
                }
                rest -= keys.len();
            }
        }
        None
    }

    /// Bytes of tables and leaves. Those of spilled keys count as a fixed amount for each, so that loading changes no size.
    pub(crate) fn table_bytes(&self) -> Footprint {
        let leaf_bytes = if self.cold.is_some() { self.keys * KEY_BYTES } else { self.leaf_bytes };
        Footprint::of(size_of::<Keyspace>() + self.leaves.len() * size_of::<usize>() + leaf_bytes)
    }

    pub(super) fn table_mut(&mut self, slot: Slot) -> Option<&mut Table> {
        let (leaf, at) = split(slot);
        let leaf = self.leaves[leaf].as_deref_mut()?;
        leaf.find(at).ok().map(|place| &mut leaf.tables[place])
    }

    /// Removes a key that is in memory.
    pub(super) fn take(&mut self, slot: Slot, position: Position) -> Option<StoredKey> {
        let record = self.unlink(slot, position)?;
        let record_bytes = record.heap_size();
        let place = &mut self.leaves[split(slot).0];
        let leaf = place.as_mut()?;
        leaf.keys -= 1;
        leaf.record_bytes -= record_bytes;
        if leaf.keys == 0 {
            self.leaf_bytes -= leaf.size();
            *place = None;
        }
        self.keys -= 1;
        self.expiring -= usize::from(record.expiry().is_some());
        self.expiry_sum_ms -= u128::from(record.expiry().unwrap_or_default());
        self.expiring_parts -= usize::from(record.part_due().is_some());
        self.by_reader[record.oldest_reader() as usize] -= 1;
        self.record_bytes -= record_bytes;
        Some(record)
    }

    /// Removes a key from its table, but not from the counts.
    #[inline]
    pub(super) fn unlink(&mut self, slot: Slot, position: Position) -> Option<StoredKey> {
        let (leaf, at) = split(slot);
        let leaf = self.leaves[leaf].as_mut()?;
        let place = leaf.find(at).ok()?;
        let table = &mut leaf.tables[place];
        let before = table.heap_size();
        let record = table.remove(position);
        self.leaf_bytes = self.leaf_bytes - before + table.heap_size();
        if table.is_empty() {
            self.leaf_bytes -= leaf.size();
            leaf.remove_table(at, place);
            self.leaf_bytes += leaf.size();
        }
        Some(record)
    }

    /// Inserts a new key at the position that a failed lookup returned.
    pub(super) fn put(&mut self, place: KeyLocation, position: Position, record: StoredKey) {
        self.expiring += usize::from(record.expiry().is_some());
        self.expiry_sum_ms += u128::from(record.expiry().unwrap_or_default());
        self.expiring_parts += usize::from(record.part_due().is_some());
        self.by_reader[record.oldest_reader() as usize] += 1;
        self.count(place.slot, 1, record.heap_size());
        self.link(place, position, record);
    }

    /// Counts more keys in the leaf of a slot.
    #[inline]
    pub(super) fn count(&mut self, slot: Slot, keys: usize, record_bytes: Footprint) {
        self.keys += keys;
        self.record_bytes += record_bytes;
        let leaf = self.leaves[split(slot).0].get_or_insert_with(|| {
            self.leaf_bytes += size_of::<Leaf>();
            Box::default()
        });
        leaf.keys += keys;
        leaf.record_bytes += record_bytes;
    }

    /// Inserts a key that is counted already into its table.
    #[inline]
    pub(super) fn link(&mut self, place: KeyLocation, position: Position, mut record: StoredKey) {
        let (leaf, at) = split(place.slot);
        let leaf = self.leaves[leaf].as_mut().expect("a leaf exists while it counts keys");
        self.leaf_bytes -= leaf.size();
        record.set_hash(place.hash);
        let table = leaf.table_or_new(at);
        let before = table.heap_size();
        table.insert(position, record);
        let grown = table.heap_size();
        self.leaf_bytes = self.leaf_bytes - before + grown + leaf.size();
    }
}

fn split(slot: Slot) -> (usize, usize) {
    (slot.index() / LEAF_SLOTS, slot.index() % LEAF_SLOTS)
}

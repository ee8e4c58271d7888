//! The one cursor over the keys of a numbered database, in the order of slots and hashes.
//!
//! It merges the tables with the tree, brings no key into the cache, and charges every key alike, wherever it lies.

use std::{borrow::Cow, cell::OnceCell, ops::Deref};

use meridian_topology::Slot;
use smallvec::SmallVec;

use super::{Dues, KeyLocation, Keyspace, StoredKey, Table, cold::ColdKeys, dues, table::charge_visit};
use crate::{
    local::Local,
    spill::{FoundRow, Outline},
    value,
};

/// A key that the cursor has reached. Its own methods read no large value from the tree; those of [`StoredKey`] do.
#[derive(Debug)]
pub(crate) struct Visited<'a>(Origin<'a>);

#[derive(Debug)]
enum Origin<'a> {
    Table(&'a StoredKey),
    Tree(StoredKey),
    Pieces(Box<Unread<'a>>),
}

/// A key whose large value is read when it is needed.
#[derive(Debug)]
struct Unread<'a> {
    outline: Outline,
    row: FoundRow<'a>,
    record: OnceCell<StoredKey>,
}

impl Deref for Visited<'_> {
    type Target = StoredKey;

    #[inline]
    fn deref(&self) -> &StoredKey {
        match &self.0 {
            Origin::Table(record) => record,
            Origin::Tree(record) => record,
            Origin::Pieces(unread) => unread.record.get_or_init(|| unread.row.load().records.remove(0)),
        }
    }
}

impl<'a> Visited<'a> {
    fn of(row: FoundRow<'a>) -> SmallVec<Visited<'a>, 1> {
        if let Some(outline) = row.outline() {
            return SmallVec::from([Visited(Origin::Pieces(Box::new(Unread {
                outline,
                row,
                record: OnceCell::new(),
            })))]);
        }
        row.load().records.into_iter().map(|record| Visited(Origin::Tree(record))).collect()
    }

    #[inline]
    pub(crate) fn hash(&self) -> u32 {
        if let Origin::Pieces(unread) = &self.0 { unread.row.place().hash } else { self.deref().hash() }
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        if let Origin::Pieces(unread) = &self.0 { &unread.outline.name } else { self.deref().key() }
    }

    #[inline]
    pub(crate) fn dues(&self) -> Dues {
        if let Origin::Pieces(unread) = &self.0 { unread.outline.dues } else { dues(self) }
    }

    /// The name that `TYPE` reports.
    pub(crate) fn type_name(&self) -> &'static str {
        let known =
            if let Origin::Pieces(unread) = &self.0 { value::type_name(unread.outline.kind) } else { None };
        known.unwrap_or_else(|| self.value().type_name())
    }

    /// Keeps only the name, because the value may be large.
    pub(crate) fn into_name(self) -> KeyName<'a> {
        KeyName(match self.0 {
            Origin::Table(record) => Cow::Borrowed(record.key()),
            Origin::Tree(record) => Cow::Owned(record.key().to_vec()),
            Origin::Pieces(unread) => Cow::Owned(unread.outline.name),
        })
    }
}

/// The name of a key that the cursor has reached.
#[derive(Debug)]
pub(crate) struct KeyName<'a>(Cow<'a, [u8]>);

impl Deref for KeyName<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// The keys of one slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotKeys<'a> {
    pub(crate) slot: Slot,
    table: Option<&'a Table>,
    /// With the number of the slot's keys that are not in the table, if there are any.
    cold: Option<(&'a ColdKeys, usize)>,
}

impl<'a> SlotKeys<'a> {
    pub(crate) fn len(self) -> usize {
        self.table.map_or(0, Table::len) + self.cold.map_or(0, |(_, count)| count)
    }

    /// All keys in order.
    pub(crate) fn iter(self) -> impl Iterator<Item = Visited<'a>> {
        self.iter_from(0)
    }

    /// The keys whose hash is at least `hash`, in order. Each is charged as it is visited.
    pub(crate) fn iter_from(self, hash: u32) -> impl Iterator<Item = Visited<'a>> {
        let SlotKeys { slot, table, cold } = self;
        let mut resident = table.into_iter().flat_map(move |table| table.records_from(hash)).peekable();
        let rows = cold.map(|(cold, _)| cold.rows_from(KeyLocation { slot, hash }, table));
        let mut cold = rows.map(|rows| Box::new(rows.flat_map(Visited::of).peekable()));
        std::iter::from_fn(move || {
            let from_tree = cold.as_mut().and_then(|cold| {
                cold.next_if(|record| resident.peek().is_none_or(|next| record.hash() < next.hash()))
            });
            let visited =
                from_tree.or_else(|| resident.next().map(|record| Visited(Origin::Table(record))))?;
            charge_visit(visited.key());
            Some(visited)
        })
    }
}

impl Keyspace {
    /// The keys of a slot, which may have none.
    pub(crate) fn slot(&self, slot: Slot) -> SlotKeys<'_> {
        let cold = self.cold.as_deref().and_then(|cold| Some((cold, *cold.counts.get(&slot)? as usize)));
        SlotKeys { slot, table: self.table(slot), cold }
    }

    /// The slots that hold keys, from `first` on.
    pub(crate) fn slots_from(&self, first: Slot) -> impl Iterator<Item = SlotKeys<'_>> {
        let mut tables = self.tables_from(first).peekable();
        let mut counts = self.cold.as_deref().map(|cold| (cold, cold.counts.range(first..).peekable()));
        std::iter::from_fn(move || {
            let Some((cold, counts)) = &mut counts else {
                return tables.next().map(|(slot, table)| SlotKeys { slot, table: Some(table), cold: None });
            };
            let next = [tables.peek().map(|(slot, _)| *slot), counts.peek().map(|(slot, _)| **slot)];
            let slot = next.into_iter().flatten().min()?;
            Some(SlotKeys {
                slot,
                table: tables.next_if(|(next, _)| *next == slot).map(|(_, table)| table),
                cold: counts.next_if(|(next, _)| **next == slot).map(|(_, count)| (*cold, *count as usize)),
            })
        })
    }

    /// All slots that hold keys.
    pub(crate) fn slots(&self) -> impl Iterator<Item = SlotKeys<'_>> {
        self.slots_from(Slot::default())
    }

    /// The keys at a location, if this replica has them in memory.
    pub(crate) fn resident_at(&self, _: Local, place: KeyLocation) -> impl Iterator<Item = &StoredKey> {
        self.in_table(place)
    }

    /// The keys from a location on that this replica has in memory.
    pub(crate) fn resident_from(
        &self,
        _: Local,
        from: KeyLocation,
    ) -> impl Iterator<Item = (KeyLocation, &StoredKey)> {
        self.tables_from(from.slot).flat_map(move |(slot, table)| {
            let records = table.records_from(if slot == from.slot { from.hash } else { 0 });
            records.map(move |record| (KeyLocation { slot, hash: record.hash() }, record))
        })
    }
}

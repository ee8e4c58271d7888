//! Stores the catalogs of search indexes, and marks the keys that their indexes must read again.
//!
//! Only a catalog is replicated state. Apply writes [`Marks`] and their history, and no result depends on them.

mod history;
mod marks;
mod projection;
mod view;

use std::{collections::BTreeMap, sync::Arc};

use meridian_command::search::{Catalog, CatalogStamp};
use meridian_topology::DatabaseId;

use crate::{
    budget::tally,
    keyspace::StoredKey,
    local::Local,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};
pub use history::{DocumentPin, PinKind, PinLost, Version};
pub use marks::Marks;
pub use projection::{Projection, check_json_paths};
pub use view::{DocumentView, Fetched, ScanCursor};

/// Units of work to mark a key for one index.
const MARK: usize = 20;
/// Comparing so many bytes of prefixes is a unit of work.
const BYTES_PER_UNIT: usize = 64;

/// The catalog of a database that has indexes.
#[derive(Debug)]
pub struct IndexedDatabase {
    pub catalog: Catalog,
    pub stamp: CatalogStamp,
    /// One for each index. A changed definition gets new marks, unless its arguments are only extended.
    pub marks: Vec<Arc<Marks>>,
    pub encoded: Vec<u8>,
    /// Units of work to compare a key with all prefixes.
    price: usize,
}

/// The catalogs of all databases. An empty catalog is absent.
#[derive(Debug, Default)]
pub(crate) struct Catalogs {
    databases: BTreeMap<u32, Arc<IndexedDatabase>>,
    /// The databases whose catalogs or marks the current entry may have changed.
    pub(crate) changed: Vec<DatabaseId>,
    /// The index of the current entry, or else of the last.
    pub(crate) entry: u64,
}

impl Catalogs {
    pub(crate) fn of(&self, database: u32) -> Option<&Arc<IndexedDatabase>> {
        self.databases.get(&database)
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = DatabaseId> {
        self.databases.keys().copied().map(DatabaseId)
    }

    pub(crate) fn encoded(&self, database: u32) -> &[u8] {
        self.of(database).map_or(&[], |indexed| &indexed.encoded)
    }

    /// Replaces a catalog. Returns whether it has changed.
    pub(crate) fn set(&mut self, database: u32, catalog: Catalog) -> bool {
        let encoded = catalog.encode();
        if encoded == self.encoded(database) {
            return false;
        }
        self.changed.push(DatabaseId(database));
        let before = self.databases.remove(&database);
        let marks = catalog.indexes().iter().map(|index| {
            let known = before.as_ref().and_then(|before| {
                let at = before.catalog.position(&index.name)?;
                Some((&before.catalog.indexes()[at], &before.marks[at]))
            });
            let kept = known
                .filter(|(old, _)| old.name == index.name && index.arguments.starts_with(&old.arguments));
            kept.map_or_else(Arc::default, |(_, marks)| Arc::clone(marks))
        });
        let marks: Vec<_> = marks.collect();
        if !marks.is_empty() {
            let prefixes = catalog.indexes().iter().flat_map(|index| &index.prefixes);
            let price = prefixes.map(|prefix| 1 + prefix.len() / BYTES_PER_UNIT).sum();
            let stamp = Catalog::stamp_of(&encoded);
            self.databases
                .insert(database, Arc::new(IndexedDatabase { catalog, stamp, marks, encoded, price }));
        }
        true
    }

    /// Aborts a command with many arguments unless it can afford to mark a key for each in all indexes.
    #[inline]
    pub(crate) fn afford_marks(&self, database: u32) {
        if !self.databases.is_empty() {
            tally::afford_arguments(|| {
                self.of(database).map_or(0, |indexed| indexed.price + indexed.marks.len() * MARK)
            });
        }
    }

    /// Keeps the `record` of a key for the running queries. Must be called before the key changes, outside of trials.
    #[inline]
    pub(crate) fn before_write<'r>(
        &self,
        database: u32,
        db_index: u8,
        key: &[u8],
        record: impl Fn() -> Option<&'r StoredKey>,
    ) {
        if !self.databases.is_empty() && db_index == 0 {
            self.keep_covered(database, key, &record);
        }
    }

    fn keep_covered<'r>(&self, database: u32, key: &[u8], record: &dyn Fn() -> Option<&'r StoredKey>) {
        let Some(indexed) = self.databases.get(&database) else { return };
        let mut version = None;
        for (_, marks) in
            indexed.catalog.indexes().iter().zip(&indexed.marks).filter(|(index, _)| index.covers(key))
        {
            marks
                .history
                .keep(key, self.entry, || version.get_or_insert_with(|| Version::of(record())).clone());
        }
    }

    /// Notes that a key has changed, or is gone.
    #[inline]
    pub(crate) fn mark(&mut self, database: u32, db_index: u8, key: &[u8]) {
        if !self.databases.is_empty() && db_index == 0 {
            self.mark_covered(database, key);
        }
    }

    fn mark_covered(&mut self, database: u32, key: &[u8]) {
        let Some(indexed) = self.databases.get(&database) else { return };
        let mut name: Option<Arc<[u8]>> = None;
        let mut units = indexed.price;
        for (_, marks) in
            indexed.catalog.indexes().iter().zip(&indexed.marks).filter(|(index, _)| index.covers(key))
        {
            marks.add(name.get_or_insert_with(|| key.into()));
            units += MARK + key.len() / BYTES_PER_UNIT;
        }
        tally::charge_unavoidable(units);
        if name.is_some() && self.changed.last() != Some(&DatabaseId(database)) {
            self.changed.push(DatabaseId(database));
        }
    }

    /// Notes that any key of a numbered database may have changed.
    pub(crate) fn mark_all(&mut self, database: u32, db_index: u8) {
        if let Some(indexed) = self.databases.get(&database)
            && db_index == 0
        {
            tally::charge_unavoidable(indexed.price);
            indexed.marks.iter().for_each(|marks| marks.demand_rebuild());
            self.changed.push(DatabaseId(database));
        }
    }

    /// The memory of a database's indexes and marks, while its numbered database 0 has so many keys. Drops marks that
    /// outnumber them by far.
    pub(crate) fn settle(&self, database: u32, keys: usize, _: Local) -> usize {
        self.of(database).map_or(0, |indexed| {
            2 * indexed.encoded.len() + indexed.marks.iter().map(|marks| marks.settle(keys)).sum::<usize>()
        })
    }

    /// About the memory that a key takes in indexes.
    pub(crate) fn bytes_of_key(&self, database: u32, db_index: u8, key: &[u8], _: Local) -> usize {
        let indexed = if db_index == 0 { self.of(database) } else { None };
        let indexes = indexed.iter().flat_map(|indexed| indexed.catalog.indexes().iter().zip(&indexed.marks));
        indexes.filter(|(index, _)| index.covers(key)).map(|(_, marks)| marks.bytes_per_document()).sum()
    }

    /// Appends a count, then each database's id and catalog. Appends nothing if there are none.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if !self.databases.is_empty() {
            put_varint(out, self.databases.len() as u64);
        }
        for (id, indexed) in &self.databases {
            put_varint(out, u64::from(*id));
            put_bytes(out, &indexed.encoded);
        }
    }

    pub(crate) fn decode(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            self.set(id, Catalog::decode(input.bytes()?).ok_or(CorruptSnapshot::Malformed)?);
        }
        Ok(())
    }
}

//! Lists the large keys of a tree for diagnostics, from rows that checkpoints write for them.

use std::io;

use bytes::Bytes;
use meridian_topology::{DatabaseId, RowKey, RowRange};

use super::{View, row, unless_unreadable};
use crate::{
    KeySize,
    keyspace::{Store, StoredKey},
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    value,
};

/// The size in memory from which a key is listed.
pub(super) const LISTED_BYTES_MIN: u64 = 64 << 10;

/// Appends `kind u8 | bytes | elements | name`.
pub(super) fn encode(out: &mut Vec<u8>, record: &StoredKey, bytes: u64) {
    out.push(record.value().kind());
    put_varint(out, bytes);
    put_varint(out, record.value().amount().elements as u64);
    put_bytes(out, record.key());
}

fn decode(input: &mut Input<'_>, database: DatabaseId, db_index: u8) -> Result<KeySize, CorruptSnapshot> {
    let type_name = value::type_name(input.byte()?).ok_or(CorruptSnapshot::Malformed)?;
    let bytes = input.varint()?;
    let elements = input.varint()?;
    Ok(KeySize {
        database,
        db_index,
        key: Bytes::copy_from_slice(input.bytes()?),
        type_name,
        bytes,
        elements,
    })
}

/// The large keys as of one checkpoint. Reading them needs no access to the engine.
#[derive(Debug)]
pub struct StoredSizes {
    view: View,
    spaces: Vec<(DatabaseId, u8, u64)>,
}

impl StoredSizes {
    pub(crate) fn of(store: &Store) -> Option<StoredSizes> {
        let local = crate::local::Local::of(store);
        let spaces = store
            .keyspaces()
            .filter_map(|(id, db_index, keys)| Some((DatabaseId(id), db_index, keys.space(local)?)));
        Some(StoredSizes { view: store.view()?.clone(), spaces: spaces.collect() })
    }

    /// Reads them, and waits for the disk. After a failed read, the engine answers nothing any more.
    pub fn read(self, mut found: impl FnMut(KeySize)) {
        let mut read = || -> io::Result<()> {
            for &(database, db_index, space) in &self.spaces {
                let first = RowKey { space, kind: row::SIZES, ..RowKey::default() };
                for row in self.view.rows().range(&first, RowRange::Kind) {
                    let (_, value) = row?;
                    let mut input = Input::new(&value);
                    while !input.is_empty() {
                        found(decode(&mut input, database, db_index).map_err(|_| row::damaged())?);
                    }
                }
            }
            Ok(())
        };
        unless_unreadable(|| self.view.must(read()));
    }
}

//! Reads the rows of a checkpoint as the records of an ordinary snapshot, for a replica that has no such tree.

use std::{collections::VecDeque, io, sync::Arc};

use meridian_topology::{DatabaseId, OwnedBytes, RowRange, Rows, Slot};

use super::{
    SpaceHead,
    row::{self, KeyRow},
};
use crate::{
    keyspace::KeyLocation,
    snapshot::{END, Input, SlotRecords},
};

/// The chunks that replace the last one of a checkpoint's file. With those between its first and its last, they are an ordinary
/// snapshot. Equal checkpoints give equal bytes, and a clone goes on from the same position.
#[derive(Clone, Debug)]
pub struct SpilledRecords {
    rows: Arc<dyn Rows>,
    spaces: Arc<[SpaceHead]>,
    /// The number of spaces that were begun.
    begun: usize,
    /// The rest of the current space: slots, each with the number of its keys that are left, and the first hash of the first.
    slots: VecDeque<(Slot, u32)>,
    hash: u32,
    /// The keys of the file; `None` before its end is known, and after the last chunk.
    file_keys: Option<u64>,
}

impl SpilledRecords {
    /// `rows` is the view of the checkpoint whose file begins with `first_chunk`.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if that is not the first chunk of a checkpoint.
    pub fn new(first_chunk: &[u8], rows: Arc<dyn Rows>) -> io::Result<SpilledRecords> {
        let spaces = SpaceHead::decode_all(&mut Input::new(first_chunk.get(1..).unwrap_or_default()));
        let spaces = spaces.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.into();
        Ok(SpilledRecords { rows, spaces, begun: 0, slots: VecDeque::new(), hash: 0, file_keys: None })
    }

    /// Whether this is the file's last chunk. [`SpilledRecords::next_chunk`] then takes over.
    pub fn takes_over_at(&mut self, chunk: &[u8]) -> bool {
        let Some((&END, keys)) = chunk.split_first() else { return false };
        self.file_keys = Input::new(keys).u64().ok();
        true
    }

    /// The next chunk, of about `budget` bytes, and the databases whose keys it has. `None` after the last.
    ///
    /// # Errors
    /// If a row cannot be read, or is missing. The view is told.
    pub fn next_chunk(&mut self, budget: usize) -> io::Result<Option<(Vec<u8>, Vec<OwnedBytes>)>> {
        let Some(file_keys) = self.file_keys else { return Ok(None) };
        let mut chunk = Vec::new();
        let mut owners: Vec<OwnedBytes> = Vec::new();
        while chunk.len() < budget {
            let step = self.step(&mut chunk, budget).inspect_err(|error| self.rows.report(error))?;
            let Some(database) = step else {
                let keys = file_keys + self.spaces.iter().map(|head| head.keys as u64).sum::<u64>();
                chunk.push(END);
                chunk.extend(keys.to_le_bytes());
                self.file_keys = None;
                break;
            };
            owners.pop_if(|last| last.owner == Some(database));
            owners.push(OwnedBytes { owner: Some(database), end: chunk.len() });
        }
        Ok(Some((chunk, owners)))
    }

    /// Appends a run of one slot's records. Returns their database; `None` if none is left.
    fn step(&mut self, chunk: &mut Vec<u8>, budget: usize) -> io::Result<Option<DatabaseId>> {
        while self.slots.is_empty() {
            let Some(head) = self.spaces.get(self.begun) else { return Ok(None) };
            self.slots = row::slots_of(&*self.rows, head.space)?;
            self.begun += 1;
        }
        let head = self.spaces[self.begun - 1];
        let (slot, left) = &mut self.slots[0];
        let first = row::key_of(head.space, KeyLocation { slot: *slot, hash: self.hash });
        let mut rows = self.rows.range(&first, RowRange::Slot);
        let mut run = SlotRecords::in_slot(chunk, head.database, head.db_index, *slot);
        while *left > 0 {
            let (key, value) = rows.next().ok_or_else(row::damaged)??;
            let row = KeyRow::decode(&value)?;
            *left = left.checked_sub(row.heads.len() as u32).ok_or_else(row::damaged)?;
            self.hash = key.hash.wrapping_add(1);
            run.push_encoded(row.heads.len(), &row.records(&key, &*self.rows)?);
            if run.buffer_bytes() >= budget {
                break;
            }
        }
        run.end();
        if *left == 0 {
            self.slots.pop_front();
            self.hash = 0;
        }
        Ok(Some(DatabaseId(head.database)))
    }
}

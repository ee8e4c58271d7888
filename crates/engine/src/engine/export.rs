//! Copies of single databases, as snapshot files of Redis have them, while commands go on.

use std::collections::{BTreeSet, VecDeque};

use meridian_topology::{DatabaseId, Slot, slot_of};

use super::Engine;
use crate::{
    digest::Digest,
    entry::FORMAT_OF_OWNERSHIP,
    keyspace::{DB_COUNT, Keyspace},
    rdb,
    snapshot::{CorruptSnapshot, LargeRecord, Walk},
};

/// A copy that was begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportHandle {
    /// For [`Engine::copied`].
    pub number: u64,
    /// The shard's time when it began, in milliseconds since 1970. What has expired by then is left out.
    pub time_ms: u64,
    /// The texts of the database's libraries of functions.
    pub libraries: Vec<Vec<u8>>,
    /// The least version of Redis' snapshot files that can hold its keys.
    pub rdb_version: u16,
}

/// A part of a copy.
#[derive(Debug)]
pub struct ExportChunk {
    time_ms: u64,
    chunk: Vec<u8>,
    large: VecDeque<LargeRecord>,
    /// The large record whose pieces are being taken.
    export: Option<rdb::Export>,
}

/// The replica has taken over another state since the copy began, so the rest of the copy is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the copy is no longer under way")]
pub struct ExportLost;

impl ExportChunk {
    pub(crate) fn take_chunk(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.chunk)
    }

    pub(crate) fn next_large(&mut self) -> Option<LargeRecord> {
        self.large.pop_front()
    }

    /// The next bytes of a snapshot file with the keys of these slots, and how many keys begin in them; `None` after the
    /// last. A large key comes in several pieces. Needs no access to the engine.
    ///
    /// # Errors
    /// Never, unless this build does not read what it has written.
    pub fn next_items(&mut self, slots: &BTreeSet<Slot>) -> Option<Result<(Vec<u8>, u64), CorruptSnapshot>> {
        if !self.chunk.is_empty() {
            let chunk = std::mem::take(&mut self.chunk);
            return Some(rdb::items(&chunk, self.time_ms, |slot| slots.contains(&slot)));
        }
        loop {
            if let Some(piece) = self.export.as_mut().and_then(Iterator::next) {
                return Some(Ok((piece, 0)));
            }
            self.export = None;
            let record = self.large.pop_front()?;
            let is_wanted = slots.contains(&slot_of(&record.key));
            if let Some((head, export)) =
                is_wanted.then(|| rdb::Export::begin(record, self.time_ms)).flatten()
            {
                self.export = Some(export);
                return Some(Ok((head, 1)));
            }
        }
    }
}

impl Engine {
    /// Begins to copy these slots of a database as they are now. `None` if commands about them that are planned with this
    /// version of the slots are not served here. `number` names the copy; no copy of this or an earlier engine of the
    /// replica may have had it.
    pub fn begin_copy(
        &mut self,
        database: DatabaseId,
        slot_version: u64,
        slots: &BTreeSet<Slot>,
        number: u64,
    ) -> Option<ExportHandle> {
        let home = self.store.databases.get(&database.0).map(|database| &database.home);
        let is_refused = home.is_some_and(|home| {
            home.refusal(FORMAT_OF_OWNERSHIP, slot_version, &[]).is_some()
                || slots.iter().any(|slot| home.lacks(*slot))
        });
        if is_refused {
            return None;
        }
        let known = self.store.shared.scripts.of(database.0);
        let libraries = known.into_iter().flat_map(|known| known.libraries().iter());
        let libraries = libraries.map(|(_, library)| library.program.text().to_vec()).collect();
        let is_begun = self.store.shared.walks.begin(number, Walk::of_database(database.0));
        is_begun.then_some(ExportHandle {
            number,
            time_ms: self.time_ms,
            libraries,
            rdb_version: self.rdb_version(database),
        })
    }

    /// Begins to copy the keys of a database as they are now, also those of slots that are not served here. `number` is as for
    /// [`Engine::begin_copy`]; `None` if it is taken.
    pub fn begin_export(&mut self, database: DatabaseId, number: u64) -> Option<ExportHandle> {
        let is_begun = self.store.shared.walks.begin(number, Walk::of_database(database.0));
        is_begun.then_some(ExportHandle {
            number,
            time_ms: self.time_ms,
            libraries: Vec::new(),
            rdb_version: self.rdb_version(database),
        })
    }

    fn rdb_version(&self, database: DatabaseId) -> u16 {
        let database = self.store.databases.get(&database.0);
        let keyspaces = (0..DB_COUNT).filter_map(|db_index| database?.keyspace(db_index));
        keyspaces.map(Keyspace::rdb_version).fold(rdb::VERSION, u16::max)
    }

    /// Begins a digest of the state as it is now, with a sum for each key in the runs of slots of `detail`. It is complete once
    /// all parts of the copy are [added](Digest::add_next). `number` is as for [`Engine::begin_copy`]; `None` if it is taken.
    pub fn begin_digest(
        &mut self,
        number: u64,
        detail: BTreeSet<(DatabaseId, u16)>,
    ) -> Option<(ExportHandle, Digest)> {
        let copying =
            ExportHandle { number, time_ms: self.time_ms, libraries: Vec::new(), rdb_version: rdb::VERSION };
        let is_begun = self.store.shared.walks.begin(number, Walk::of_keys());
        is_begun.then(|| (copying, Digest::begin(&self.store, &self.sessions, self.time_ms, detail)))
    }

    /// The next part of a copy, of about `budget` bytes; `None` after the last. Entries may be applied between parts, until the
    /// copy [ends](Engine::end_copy).
    ///
    /// # Errors
    /// If this engine has no such copy.
    pub fn copied(
        &mut self,
        copying: &ExportHandle,
        budget: usize,
    ) -> Result<Option<ExportChunk>, ExportLost> {
        let walk = self.store.shared.walks.get(copying.number).ok_or(ExportLost)?;
        let chunk = walk.chunk(&self.store.databases, budget);
        Ok(chunk.map(|chunk| ExportChunk {
            time_ms: copying.time_ms,
            chunk,
            large: walk.take_large(),
            export: None,
        }))
    }

    /// Gives a copy up.
    pub fn end_copy(&mut self, number: u64) {
        self.store.shared.walks.end(number);
    }
}

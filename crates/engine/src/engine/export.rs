//! Exports point-in-time copies of single databases in Redis' RDB format, while commands continue to run.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Mutex, PoisonError, Weak},
};

use meridian_topology::{DatabaseId, DatabaseMode, Format, Slot, SlotRange, slot_of};

use super::Engine;
use crate::{
    digest::Digest,
    keyspace::{DB_COUNT, Keyspace},
    lazy_free::LazyFree,
    rdb,
    real_time::{RealTime, ShardTime},
    snapshot::{CorruptSnapshot, LargeRecord, Reading, Walk},
    spill::unless_unreadable,
};

/// Identifies an export in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportHandle {
    /// The export's number, by which [`Engine::copied`] finds it.
    pub number: u64,
    /// The index of the last entry that the export reflects.
    pub index: u64,
    /// The shard's time when the export began, in Unix milliseconds.
    pub time_ms: u64,
    /// Data that had expired by this time is omitted. That is `time_ms`, or 0 for a database that follows, because
    /// later change records may extend the expiry of its data.
    pub expired_ms: u64,
    /// Converts the expiries, which an export has in real time.
    pub real_time: RealTime,
    /// See [`ArchiveState::timeline_of`](crate::ArchiveState::timeline_of).
    pub timeline: u64,
    /// The [generation](crate::ArchiveScope::generation) of the archive that has this timeline.
    pub generation: u64,
    /// The id of the [branch](crate::Branch) that has the entry `index`; 0 if there is none.
    pub branch: u64,
    /// Equal revisions of a database mean equal keys and libraries in this shard, on any replica and after any recovery.
    /// The reverse does not hold. 0: unknown.
    pub revision: u64,
    /// The source code of the database's function libraries.
    pub libraries: Vec<Vec<u8>>,
    /// This shard's encoded catalog of search indexes.
    pub catalog: Vec<u8>,
    /// The lowest RDB version that can represent the database's keys.
    pub rdb_version: u16,
}

/// One chunk of an export.
#[derive(Debug)]
pub struct ExportChunk {
    /// Whether the export has a [limit](Engine::limit_copy), and has used only a small part of it.
    pub has_headroom: bool,
    time: ShardTime,
    chunk: Vec<u8>,
    large: VecDeque<LargeRecord>,
    /// The large record that is being encoded piece by piece.
    export: Option<rdb::LargeKeyExport>,
    /// In the last chunk, the keys that are in a view of the tree, and how many bytes of them to read at once.
    reading: Option<(Weak<Mutex<Reading>>, usize)>,
}

/// The export cannot continue, because the replica's state has been replaced since it began, or the export has
/// exceeded its [limit](Engine::limit_copy).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the copy is no longer under way")]
pub struct ExportLost;

impl ExportChunk {
    pub(crate) fn take_chunk(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.chunk)
    }

    /// Reads the next keys from the view, and waits for the disk. Returns false if none are left.
    pub(crate) fn read_more(&mut self) -> Result<bool, CorruptSnapshot> {
        let Some((reading, budget)) = &self.reading else { return Ok(false) };
        let reading = reading.upgrade().ok_or(CorruptSnapshot::Incomplete)?;
        let mut reading = reading.lock().unwrap_or_else(PoisonError::into_inner);
        match unless_unreadable(|| reading.chunk(*budget, &mut self.large)) {
            Some(Some(chunk)) => self.chunk = chunk,
            Some(None) => self.reading = None,
            None => return Err(CorruptSnapshot::Unreadable),
        }
        Ok(self.reading.is_some())
    }

    pub(crate) fn next_large(&mut self) -> Option<LargeRecord> {
        self.large.pop_front()
    }

    /// The next RDB bytes for the keys in `slots`, and the number of keys that begin in those bytes; `None` after the
    /// last. A large key comes in several pieces. Needs no access to the engine, and may wait for the disk.
    ///
    /// # Errors
    /// [`CorruptSnapshot::Incomplete`] if the export has ended meanwhile, [`CorruptSnapshot::Unreadable`] if the tree cannot be
    /// read, and others if this build cannot decode its own output.
    pub fn next_items(&mut self, slots: &BTreeSet<Slot>) -> Option<Result<(Vec<u8>, u64), CorruptSnapshot>> {
        loop {
            if !self.chunk.is_empty() {
                return Some(rdb::items(&self.take_chunk(), self.time, |slot| slots.contains(&slot)));
            }
            if let Some(piece) = self.export.as_mut().and_then(Iterator::next) {
                return Some(Ok((piece, 0)));
            }
            self.export = None;
            let Some(record) = self.large.pop_front() else {
                match self.read_more() {
                    Ok(true) => continue,
                    Ok(false) => return None,
                    Err(error) => return Some(Err(error)),
                }
            };
            let is_wanted = slots.contains(&slot_of(&record.key));
            if let Some((head, export)) =
                is_wanted.then(|| rdb::LargeKeyExport::begin(record, self.time)).flatten()
            {
                self.export = Some(export);
                return Some(Ok((head, 1)));
            }
        }
    }
}

impl Engine {
    /// Begins to export the current contents of these slots of a database. Returns `None` if this shard would not
    /// serve commands for them that were planned with `slot_version`, if the database is closed or has prepared writes. `number`
    /// identifies the export, and must not have been used by this or an earlier engine of the replica.
    pub fn begin_copy(
        &mut self,
        database: DatabaseId,
        slot_version: u64,
        slots: &BTreeSet<Slot>,
        number: u64,
    ) -> Option<ExportHandle> {
        let ownership = self.store.databases.get(&database.0).map(|database| &database.ownership);
        let is_refused = ownership.is_some_and(|ownership| {
            ownership.refusal(Format::NEWEST, slot_version, &[]).is_some()
                || slots.iter().any(|slot| ownership.lacks(*slot))
        });
        // Other shards may have committed a prepared transaction.
        let is_partial = self.store.shared.transactions.has_writers(database.0);
        if is_refused || is_partial || self.fence(database).is_closed() {
            return None;
        }
        let known = self.store.shared.scripts.of(database.0);
        let libraries = known.into_iter().flat_map(|known| known.libraries().iter());
        let libraries = libraries.map(|(_, library)| library.program.text().to_vec()).collect();
        let walk = Walk::of_database(&self.store, database.0);
        let is_begun = self.store.shared.walks.begin(number, walk);
        let rdb_version = self.rdb_version(database);
        let catalog = self.store.shared.catalogs.encoded(database.0).to_vec();
        is_begun.then_some(ExportHandle {
            number,
            libraries,
            catalog,
            rdb_version,
            ..self.position(database)
        })
    }

    /// The position at which [`Engine::begin_copy`] would begin now. No export begins.
    pub fn copy_position(
        &self,
        database: DatabaseId,
        slot_version: u64,
        slots: &[SlotRange],
    ) -> Option<ExportHandle> {
        let is_open = self.fence_of_slots(database, slots).is_some_and(|fence| !fence.is_closed());
        let is_whole = !self.store.shared.transactions.has_writers(database.0);
        (is_open && is_whole && !self.sends_away(database, slot_version, &[]))
            .then(|| self.position(database))
    }

    fn position(&self, database: DatabaseId) -> ExportHandle {
        ExportHandle {
            number: 0,
            index: self.index,
            timeline: self.archive().timeline_of(database),
            generation: self.archive().scope.generation,
            branch: self.archive().lineage.branch_at(self.index),
            revision: self.store.databases.get(&database.0).map_or(0, |database| database.revision),
            time_ms: self.time_ms,
            expired_ms: if self.fence(database).mode == DatabaseMode::Following { 0 } else { self.time_ms },
            real_time: self.real_time(),
            libraries: Vec::new(),
            catalog: Vec::new(),
            rdb_version: rdb::VERSION,
        }
    }

    /// Ends an export as soon as it retains more than `bytes` for keys that were written ahead of its reader. Large
    /// values and flushed databases do not count: they are shared with the export, not copied.
    pub fn limit_copy(&mut self, copying: &ExportHandle, bytes: usize) {
        if let Some(walk) = self.store.shared.walks.get(copying.number) {
            walk.retained_bytes_max = bytes;
        }
    }

    /// Begins to export the current keys of a database, including those in slots that this shard does not serve.
    /// `number` is as for [`Engine::begin_copy`]; returns `None` if it is in use.
    pub fn begin_export(&mut self, database: DatabaseId, number: u64) -> Option<ExportHandle> {
        let walk = Walk::of_database(&self.store, database.0);
        let is_begun = self.store.shared.walks.begin(number, walk);
        is_begun.then_some(ExportHandle {
            number,
            timeline: 0,
            expired_ms: self.time_ms,
            rdb_version: self.rdb_version(database),
            ..self.position(database)
        })
    }

    fn rdb_version(&self, database: DatabaseId) -> u16 {
        let database = self.store.databases.get(&database.0);
        let keyspaces = (0..DB_COUNT).filter_map(|db_index| database?.keyspace(db_index));
        keyspaces.map(Keyspace::rdb_version).fold(rdb::VERSION, u16::max)
    }

    /// Begins a digest of the current state, with the keys of `slots` alone, and with a sum for each key in the runs of slots in `detail`. The digest is
    /// complete once all chunks of the export are [added](Digest::add_next). `number` is as for
    /// [`Engine::begin_copy`]; returns `None` if it is in use.
    pub fn begin_digest(
        &mut self,
        number: u64,
        slots: SlotRange,
        detail: BTreeSet<(DatabaseId, u16)>,
    ) -> Option<(ExportHandle, Digest)> {
        let copying = ExportHandle {
            number,
            timeline: 0,
            expired_ms: self.time_ms,
            ..self.position(DatabaseId::DEFAULT)
        };
        let walk = Walk::of_keys(&self.store, slots);
        let is_begun = self.store.shared.walks.begin(number, walk);
        is_begun.then(|| (copying, Digest::begin(&self.store, &self.sessions, self.time_ms, detail)))
    }

    /// The next chunk of an export, of about `budget` bytes; `None` after the last. Entries may be applied between
    /// chunks, until the export [ends](Engine::end_copy).
    ///
    /// # Errors
    /// Fails if this engine has no such export, or cannot read its tree.
    pub fn copied(
        &mut self,
        copying: &ExportHandle,
        budget: usize,
    ) -> Result<Option<ExportChunk>, ExportLost> {
        if self.is_unreadable() {
            return Err(ExportLost);
        }
        let walk = self.store.shared.walks.get(copying.number).ok_or(ExportLost)?;
        let chunk = unless_unreadable(|| walk.chunk(&self.store.databases, budget)).ok_or(ExportLost)?;
        Ok(chunk.map(|chunk| ExportChunk {
            has_headroom: walk.has_headroom(),
            time: ShardTime { now_ms: copying.expired_ms, real_time: copying.real_time },
            chunk,
            large: walk.take_large(),
            export: None,
            reading: walk.reading().filter(|_| walk.has_ended()).map(|reading| (reading, budget.max(1))),
        }))
    }

    /// Ends an export, whether or not it is complete. Dropping the result may delete files.
    pub fn end_copy(&mut self, number: u64) -> LazyFree {
        let mut ended = LazyFree::default();
        if let Some(walk) = self.store.shared.walks.end(number) {
            ended.add_other(walk);
        }
        ended
    }

    /// Ends the exports and digests that keep replaced files of the tree on disk. Dropping the result deletes those.
    pub fn end_readings(&mut self) -> LazyFree {
        let mut ended = LazyFree::default();
        if let Some(view) = self.store.view().cloned() {
            for walk in self.store.shared.walks.end_readings(&view) {
                ended.add_other(walk);
            }
        }
        ended
    }
}

//! Restores an engine from a snapshot. The input is untrusted: every length is checked against the available bytes.

use std::{io, sync::Arc};

use meridian_topology::{Rows, Slot};

use super::{
    ARCHIVE, CATALOGS, CONSISTENCY, END, FENCES, HEAD, HELD_KEYS, HOMES, IDEMPOTENCY_RECORDS, KEY_WATCH,
    LINEAGE, MAGIC, OWN_SETTINGS, PIECE, RECORDS, SCRIPTS, THROTTLE, TRANSACTIONS, VERSION, WAITER_RETRIES,
    WITHOUT_SETTINGS,
    codec::{self, Input},
};
use crate::{
    Engine,
    archive::{ArchiveState, Lineage},
    budget::throttle::Throttle,
    chain::Chain,
    key_watch::{Claims, KeyWatch},
    keyspace::{DB_COUNT, Database, Store},
    local::Local,
    real_time::RealTime,
    scripts::Scripts,
    session::Sessions,
    spill::{self, Commit, SpaceHead, View},
    verdict::Verdict,
};

/// Why this build cannot restore a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptSnapshot {
    /// The snapshot is truncated, its items are out of order, or its lengths are inconsistent.
    #[error("malformed snapshot")]
    Malformed,
    /// The snapshot was written by a newer version.
    #[error("snapshot of format {0}, but this version reads at most format {VERSION}")]
    Version(u8),
    /// A value of a type that this build does not know.
    #[error("snapshot holds a value of unknown kind {0}")]
    Kind(u8),
    /// A key appears twice, or in the wrong slot.
    #[error("snapshot holds a key out of place")]
    Misplaced,
    /// A row of the tree could not be read. Its view has been told why.
    #[error("the keys on disk cannot be read")]
    Unreadable,
    /// The end item is missing.
    #[error("snapshot is incomplete")]
    Incomplete,
    /// The number of keys does not match the end item.
    #[error("snapshot should hold {expected} keys, found {found}")]
    Count {
        /// The number of keys according to the end item.
        expected: u64,
        /// The number of keys that were read.
        found: u64,
    },
}

/// Builds an engine from the chunks of a snapshot, which must be fed in their original order and with their original
/// boundaries.
#[derive(Debug)]
pub struct Restorer {
    store: Store,
    sessions: Sessions,
    time_ms: u64,
    index: u64,
    seed: u128,
    keys: u64,
    state: RestoreState,
    /// The pieces of an item that is not complete yet.
    pieces: Vec<u8>,
    /// See [`Restorer::new_bytes`].
    new_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreState {
    Start,
    Records,
    Ended,
}

/// The header that precedes a run of one slot's records.
pub(crate) struct RunHead {
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(crate) slot: Slot,
    /// How many records follow.
    pub(crate) count: u32,
}

impl RunHead {
    fn read(input: &mut Input<'_>) -> Result<RunHead, CorruptSnapshot> {
        let database = u32::from_le_bytes(input.array()?);
        let db_index = input.byte()?;
        let slot = Slot::new(u16::from_le_bytes(input.array()?)).ok_or(CorruptSnapshot::Malformed)?;
        if db_index >= DB_COUNT {
            return Err(CorruptSnapshot::Malformed);
        }
        Ok(RunHead { database, db_index, slot, count: u32::from_le_bytes(input.array()?) })
    }

    /// Reads the next run's header from an export, which contains only records; `None` at its end.
    pub(crate) fn next(input: &mut Input<'_>) -> Result<Option<RunHead>, CorruptSnapshot> {
        match input.byte()? {
            RECORDS => RunHead::read(input).map(Some),
            END => Ok(None),
            _ => Err(CorruptSnapshot::Malformed),
        }
    }
}

impl Restorer {
    /// Starts with an empty state. `hash_seed` is as for [`Engine::new`].
    pub fn new(hash_seed: u128) -> Restorer {
        Restorer {
            store: Store::new(hash_seed),
            sessions: Sessions::default(),
            time_ms: 0,
            index: 0,
            seed: hash_seed,
            keys: 0,
            state: RestoreState::Start,
            pieces: Vec::new(),
            new_bytes: 0,
        }
    }

    /// Supplies a tree: before the first chunk of a [checkpoint](crate::is_checkpoint) the one that has its rows, and otherwise
    /// an empty one at any time.
    pub fn spill_to(&mut self, rows: Arc<dyn Rows>) {
        self.store.spill_to(View::new(rows));
    }

    /// As [`Engine::memory_limit`], from the first chunk on.
    pub fn memory_limit(&self) -> crate::MemoryLimit {
        crate::MemoryLimit::of(&self.store.shared.settings)
    }

    /// Bytes of the keys that were restored into memory since the last [`Restorer::write_rows`].
    pub fn new_bytes(&self) -> usize {
        self.new_bytes
    }

    /// Moves the keys so far from memory into the tree, like [`Engine::write_rows`].
    ///
    /// # Errors
    /// If the tree fails. The restorer must then be discarded.
    pub fn write_rows(&mut self, first_space: u64, commit: &mut Commit<'_>) -> io::Result<()> {
        spill::write_rows(&mut self.store, first_space, commit)?;
        let trimmed = spill::unless_unreadable(|| self.store.trim_cache(0, usize::MAX, self.time_ms));
        drop(self.store.shared.lazy_free.take());
        self.new_bytes = 0;
        trimmed.ok_or_else(|| io::Error::other(CorruptSnapshot::Unreadable))
    }

    /// Restores the next chunk. After an error, the restorer must be discarded.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), CorruptSnapshot> {
        spill::unless_unreadable(|| self.items(chunk)).ok_or(CorruptSnapshot::Unreadable)?
    }

    fn items(&mut self, chunk: &[u8]) -> Result<(), CorruptSnapshot> {
        let mut input = Input::new(chunk);
        while !input.is_empty() {
            match (self.state, input.byte()?) {
                (RestoreState::Start, super::SPACES) => self.spaces(&mut input)?,
                (RestoreState::Start, HEAD) => self.head(&mut input)?,
                (RestoreState::Records, RECORDS) => self.records(&mut input)?,
                (RestoreState::Records, KEY_WATCH) => {
                    self.store.shared.key_watch = KeyWatch::decode(&mut input)?
                }
                (RestoreState::Records, super::RECENT_CHANGES) => {
                    self.store.shared.key_watch.watched.decode_recent(&mut input)?
                }
                (RestoreState::Records, WAITER_RETRIES) => {
                    self.store.shared.key_watch.waiters.decode_looks(&mut input)?
                }
                (RestoreState::Records, HELD_KEYS) => {
                    self.store.shared.key_watch.waiters.claims = Claims::decode(&mut input)?
                }
                (RestoreState::Records, SCRIPTS) => self.scripts(&mut input)?,
                (RestoreState::Records, OWN_SETTINGS) => self.store.decode_own_settings(&mut input)?,
                (RestoreState::Records, super::WORK_LIMITS) => self.store.decode_work_limits(&mut input)?,
                (RestoreState::Records, super::REAL_TIME) => {
                    self.store.shared.real_time = RealTime::from_bits(input.u64()?)
                }
                (RestoreState::Records, HOMES) => self.store.decode_homes(&mut input)?,
                (RestoreState::Records, CATALOGS) => self.store.shared.catalogs.decode(&mut input)?,
                (RestoreState::Records, FENCES) => self.store.decode_fences(&mut input)?,
                (RestoreState::Records, TRANSACTIONS) => self.store.decode_transactions(&mut input)?,
                (RestoreState::Records, THROTTLE) => {
                    self.store.shared.throttle = Throttle::decode(&mut input)?
                }
                (RestoreState::Records, CONSISTENCY) => {
                    self.store.shared.chain = Chain::at(input.u64()?);
                    self.store.shared.verdict = Verdict::decode(&mut input)?;
                }
                (RestoreState::Records, ARCHIVE) => {
                    self.store.shared.archive = ArchiveState::decode(&mut input)?
                }
                (RestoreState::Records, LINEAGE) => {
                    self.store.shared.archive.lineage = Lineage::decode(&mut input)?
                }
                (RestoreState::Records, super::NEWEST_DATABASES) => {
                    self.store.shared.archive.decode_newest(&mut input)?
                }
                (RestoreState::Records, super::DURABILITY) => {
                    self.store.shared.durability = crate::DurabilityState::decode(&mut input)?
                }
                (RestoreState::Records, PIECE) => self.piece(&mut input)?,
                (RestoreState::Records, IDEMPOTENCY_RECORDS) => {
                    for _ in 0..input.varint()? {
                        self.store.shared.answers.decode(&mut input)?;
                    }
                }
                (RestoreState::Records, END) if self.pieces.is_empty() => {
                    let expected = input.u64()?;
                    if expected != self.keys {
                        return Err(CorruptSnapshot::Count { expected, found: self.keys });
                    }
                    self.state = RestoreState::Ended;
                }
                _ => return Err(CorruptSnapshot::Malformed),
            }
        }
        Ok(())
    }

    /// Returns the engine, or an error if the snapshot is incomplete.
    pub fn finish(self) -> Result<Engine, CorruptSnapshot> {
        if self.state != RestoreState::Ended {
            return Err(CorruptSnapshot::Incomplete);
        }
        let restored = || Engine::restored(self.seed, self.store, self.sessions, self.time_ms, self.index);
        spill::unless_unreadable(restored).ok_or(CorruptSnapshot::Unreadable)
    }

    fn spaces(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        let is_restored = SpaceHead::decode_all(input)?.iter().all(|head| self.store.restore_space(head));
        if is_restored { Ok(()) } else { Err(CorruptSnapshot::Malformed) }
    }

    fn piece(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        let is_last = input.byte()? != 0;
        self.pieces.extend_from_slice(input.bytes()?);
        if !is_last {
            return Ok(());
        }
        let item = std::mem::take(&mut self.pieces);
        let mut item = Input::new(&item);
        if item.byte()? != RECORDS {
            return Err(CorruptSnapshot::Malformed);
        }
        self.records(&mut item)?;
        if item.is_empty() { Ok(()) } else { Err(CorruptSnapshot::Malformed) }
    }

    fn scripts(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        self.store.shared.scripts = Scripts::decode(input)?;
        // A database may have scripts but no keys.
        for id in self.store.shared.scripts.databases() {
            self.store.databases.entry(id).or_insert_with(|| Database::new(id));
        }
        Ok(())
    }

    fn head(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        if input.array::<4>()? != MAGIC {
            return Err(CorruptSnapshot::Malformed);
        }
        let version = input.byte()?;
        if !(WITHOUT_SETTINGS..=VERSION).contains(&version) {
            return Err(CorruptSnapshot::Version(version));
        }
        self.time_ms = input.u64()?;
        self.index = input.u64()?;
        if version != WITHOUT_SETTINGS {
            self.store.shared.settings.decode(input)?;
            self.store.shared.follow_settings();
        }
        self.sessions = codec::decode_sessions(input)?;
        self.state = RestoreState::Records;
        Ok(())
    }

    fn records(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        // Include the item's tag byte, which has already been read.
        let before = input.len() + 1;
        let RunHead { database, db_index, slot, count } = RunHead::read(input)?;
        for _ in 0..count {
            let record = codec::decode_record(input)?;
            self.new_bytes += size_of_val(&record) + record.heap_size().bytes(Local::of(&self.store));
            if !self.store.restore(database, db_index, slot, self.time_ms, record) {
                return Err(CorruptSnapshot::Misplaced);
            }
            self.keys += 1;
        }
        if let Some(database) = self.store.databases.get_mut(&database) {
            database.storage.restore(before - input.len());
        }
        Ok(())
    }
}

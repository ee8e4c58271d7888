//! From a snapshot back to an engine. Trusts nothing: every length is checked against what is there.

use meridian_topology::Slot;

use super::{
    CONSISTENCY, END, HEAD, HOMES, IDEMPOTENCY_RECORDS, KEY_WATCH, MAGIC, OWN_SETTINGS, PIECE, RECORDS,
    SCRIPTS, THROTTLE, VERSION, WAITER_RETRIES, WITHOUT_SETTINGS,
    codec::{self, Input},
};
use crate::{
    Engine,
    budget::throttle::Throttle,
    chain::Chain,
    key_watch::KeyWatch,
    keyspace::{DB_COUNT, Database, Store},
    scripts::Scripts,
    session::Sessions,
    verdict::Verdict,
};

/// Why the bytes are no snapshot that this build can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptSnapshot {
    /// Cut short, out of order, or lengths that do not add up.
    #[error("malformed snapshot")]
    Malformed,
    /// Written by a later version.
    #[error("snapshot of format {0}, but this version reads at most format {VERSION}")]
    Version(u8),
    /// A value of a type that this build does not know.
    #[error("snapshot holds a value of unknown kind {0}")]
    Kind(u8),
    /// A key that is in the snapshot twice, or in a slot that is not its own.
    #[error("snapshot holds a key out of place")]
    Misplaced,
    /// The end is missing.
    #[error("snapshot is incomplete")]
    Incomplete,
    /// The end tells another number of keys.
    #[error("snapshot should hold {expected} keys, found {found}")]
    Count {
        /// What the end says.
        expected: u64,
        /// What was read.
        found: u64,
    },
}

/// Builds an engine from the chunks of a snapshot, fed in the order and with the boundaries in which they were made.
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreState {
    Start,
    Records,
    Ended,
}

/// What stands in front of the records of one slot.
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

    /// The next run of a copy, which has nothing but records; `None` at its end.
    pub(crate) fn next(input: &mut Input<'_>) -> Result<Option<RunHead>, CorruptSnapshot> {
        match input.byte()? {
            RECORDS => RunHead::read(input).map(Some),
            END => Ok(None),
            _ => Err(CorruptSnapshot::Malformed),
        }
    }
}

impl Restorer {
    /// Begins with an empty state; `hash_seed` as for [`Engine::new`].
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
        }
    }

    /// Takes the next chunk in. After an error the restorer is of no more use.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), CorruptSnapshot> {
        let mut input = Input::new(chunk);
        while !input.is_empty() {
            match (self.state, input.byte()?) {
                (RestoreState::Start, HEAD) => self.head(&mut input)?,
                (RestoreState::Records, RECORDS) => self.records(&mut input)?,
                (RestoreState::Records, KEY_WATCH) => {
                    self.store.shared.key_watch = KeyWatch::decode(&mut input)?
                }
                (RestoreState::Records, WAITER_RETRIES) => {
                    self.store.shared.key_watch.waiters.decode_looks(&mut input)?
                }
                (RestoreState::Records, SCRIPTS) => self.scripts(&mut input)?,
                (RestoreState::Records, OWN_SETTINGS) => self.store.decode_own_settings(&mut input)?,
                (RestoreState::Records, HOMES) => self.store.decode_homes(&mut input)?,
                (RestoreState::Records, THROTTLE) => {
                    self.store.shared.throttle = Throttle::decode(&mut input)?
                }
                (RestoreState::Records, CONSISTENCY) => {
                    self.store.shared.chain = Chain::at(input.u64()?);
                    self.store.shared.verdict = Verdict::decode(&mut input)?;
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

    /// The engine, if the snapshot is whole.
    pub fn finish(self) -> Result<Engine, CorruptSnapshot> {
        if self.state != RestoreState::Ended {
            return Err(CorruptSnapshot::Incomplete);
        }
        Ok(Engine::restored(self.seed, self.store, self.sessions, self.time_ms, self.index))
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
        // A database may know scripts and have no keys.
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
        // With the byte that says what the item is.
        let before = input.len() + 1;
        let RunHead { database, db_index, slot, count } = RunHead::read(input)?;
        for _ in 0..count {
            let record = codec::decode_record(input)?;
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

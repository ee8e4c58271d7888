//! The restore test: reads a file back from the destination, restores every key into a scratch engine with the commands
//! of a real restore, and compares the engine's value and expiry with the file's.
//!
//! The engine runs on a blocking thread, and is replaced whenever it is full. Errors name a key by its position only: they
//! go into the cluster map, which callers may read who may not read data.

use meridian_command::{EngineCommand, Protocol};
use meridian_engine::{Engine, Plain, RdbItem};
use meridian_transfer::{BareEngine, normalized};

use crate::{BackupError, BackupStore, ByteThrottle, SavedDatabase, read::FileReader};

/// The scratch engine is replaced once its data exceeds this many bytes.
const SCRATCH_BYTES_MAX: usize = 32 << 20;
/// A file up to this size is tested without a thread, which the simulation could not schedule.
const IN_PLACE_BYTES_MAX: u64 = 64 << 10;
/// The engine's time, at which no key has expired.
const TIME_MS: u64 = 1;
/// Settings that are lifted, because the cluster may have raised them.
const BUDGETS: [&str; 3] = ["batch-max-work", "command-max-work", "command-max-memory"];
const DB_INDEX_COUNT: u8 = 16;
/// The version and checksum that end a payload.
const FOOTER_BYTES: usize = 10;

/// Tests the file, the settings and the users of one database.
///
/// # Errors
/// [`BackupError::Damaged`] or [`BackupError::Settings`] if they would not be restored, or the error of the store.
pub(crate) async fn test_restore(
    store: &BackupStore,
    backup: &str,
    saved: &SavedDatabase,
) -> Result<(), BackupError> {
    saved.settings.validate()?;
    store.users(backup, saved).await?;
    let mut scratch = Scratch::default();
    let reader = FileReader { store, backup, saved, in_pieces: true, copy_to: None };
    let mut throttle = ByteThrottle::new(0);
    let read = reader.read(&mut throttle, async |items| {
        let mut taken = std::mem::take(&mut scratch);
        let restored = store.pace.compute(saved.bytes > IN_PLACE_BYTES_MAX, move |burst| {
            let restored =
                items.into_iter().inspect(|_| burst.rest_if_due()).try_for_each(|item| taken.restore(item));
            restored.map_err(|reason| format!("after {} keys: {reason}", taken.keys)).map(|()| taken)
        });
        scratch = restored.await?.map_err(|reason| saved.damaged(backup, reason))?;
        Ok(())
    });
    read.await.map_err(|error| match error {
        BackupError::Damaged { reason, .. } if reason.starts_with("the key \"") => {
            saved.damaged(backup, "a key cannot be parsed".to_owned())
        }
        error => error,
    })
}

/// Finds out how much memory keys take, by restoring them into a scratch engine.
#[derive(Default)]
pub(crate) struct MemorySample(Scratch);

impl MemorySample {
    /// Restores a key, or a piece as a value of its own. The error does not name the key.
    pub(crate) fn add(&mut self, item: &RdbItem) -> Result<(), String> {
        let (RdbItem::Key { key, payload, expires_at } | RdbItem::Piece { key, payload, expires_at, .. }) =
            item
        else {
            return Ok(());
        };
        let scratch = &mut self.0;
        scratch.make_room()?;
        // Pieces, and keys of different numbered databases, may share a name.
        let name = [key, &scratch.keys.to_le_bytes()[..3]].concat();
        let time = expires_at.map_or(0, |at_ms| at_ms.max(TIME_MS + 1)).to_string();
        scratch.keys += 1;
        scratch
            .call(EngineCommand::Restore, &[&name, time.as_bytes(), payload, b"ABSTTL", b"REPLACE"])
            .map(drop)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.total_bytes()
    }
}

#[derive(Default)]
struct Scratch {
    /// Created on first use.
    engine: Option<BareEngine>,
    db_index: u8,
    /// The number of keys that were restored.
    keys: u64,
    /// The engine has pieces of the current key.
    is_staging: bool,
    /// The memory of the keys in the engines that were replaced.
    earlier_bytes: u64,
}

impl Scratch {
    fn total_bytes(&self) -> u64 {
        self.earlier_bytes + self.engine.as_ref().map_or(0, |bare| bare.engine.data_bytes() as u64)
    }

    /// Replaces a full engine.
    fn make_room(&mut self) -> Result<(), String> {
        if self.engine.as_ref().is_none_or(|bare| bare.engine.data_bytes() > SCRATCH_BYTES_MAX) {
            self.earlier_bytes = self.total_bytes();
            (self.engine, self.is_staging) = (Some(BareEngine { engine: Engine::new(0) }), false);
            for name in BUDGETS {
                self.call(EngineCommand::Setting, &[name.as_bytes(), i64::MAX.to_string().as_bytes()])?;
            }
        }
        Ok(())
    }

    fn restore(&mut self, item: RdbItem) -> Result<(), String> {
        self.make_room()?;
        match item {
            RdbItem::Database(number) => {
                let db_index = u8::try_from(number).ok().filter(|number| *number < DB_INDEX_COUNT);
                self.db_index = db_index.ok_or_else(|| format!("there is no numbered database {number}"))?;
            }
            RdbItem::Catalog(encoded) => {
                drop(self.call(EngineCommand::RestoreCatalog, &[&encoded, b"ONLY"])?)
            }
            RdbItem::Library(code) => drop(self.call(EngineCommand::FunctionLoad, &[&code])?),
            RdbItem::Key { key, payload, expires_at } => {
                self.restore_key(&key, &payload, expires_at)?;
                self.keys += 1;
            }
            // Each piece is compared as a value of its own, so that no large key has to fit into memory.
            RdbItem::Piece { key, payload, expires_at, is_last } => {
                let staged = [&key[..], b"\0meridian-restore-test"].concat();
                self.restore_key(&key, &payload, expires_at)?;
                self.call(EngineCommand::Del, &[&key])?;
                self.call(
                    EngineCommand::RestorePiece,
                    &[&staged, &payload, if self.is_staging { b"1" } else { b"0" }],
                )?;
                self.is_staging = !is_last;
                self.keys += u64::from(is_last);
            }
        }
        Ok(())
    }

    /// Restores a key that must be new to the engine, and reads it back.
    fn restore_key(&mut self, key: &[u8], payload: &[u8], expires_at: Option<u64>) -> Result<(), String> {
        // The copy of a database that follows a Redis has expired keys too.
        let time = expires_at.map_or(0, |at_ms| at_ms.max(TIME_MS + 1)).to_string();
        self.call(EngineCommand::Restore, &[key, time.as_bytes(), payload, b"ABSTTL"])?;
        let reply = self.call(EngineCommand::Dump, &[key])?;
        let dumped =
            reply.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|rest| rest.strip_suffix(b"\r\n"));
        if !dumped.is_some_and(|dumped| is_same_value(payload, dumped)) {
            return Err("a restored value differs from the file's".to_owned());
        }
        if expires_at.is_some()
            && self.call(EngineCommand::Pexpiretime, &[key])? != format!(":{time}\r\n").as_bytes()
        {
            return Err("a restored expiry differs from the file's".to_owned());
        }
        Ok(())
    }

    fn call(&mut self, command: EngineCommand, args: &[&[u8]]) -> Result<Vec<u8>, String> {
        let record = BareEngine::record(command, Protocol::Resp2, self.db_index, args);
        let engine = self.engine.as_mut().expect("`make_room` creates it first");
        let reply = engine.apply(&record, TIME_MS).map_err(|error| error.to_string())?.reply;
        match reply.strip_prefix(b"-") {
            Some(error) => Err(String::from_utf8_lossy(error).trim_end().to_owned()),
            None => Ok(reply),
        }
    }
}

/// Whether two payloads hold the same value. The order of members depends on the engine's hash seed.
fn is_same_value(one: &[u8], other: &[u8]) -> bool {
    let [one_body, other_body] =
        [one, other].map(|payload| &payload[..payload.len().saturating_sub(FOOTER_BYTES)]);
    let value = |payload| Plain::of_payload(payload).map(|value| normalized(value, 0));
    one_body == other_body || value(one).is_some_and(|one| Some(one) == value(other))
}

//! The restore test: reads a file back from the destination, restores every key into a scratch engine with the commands
//! of a real restore, and compares the engine's value and expiry with the file's.
//!
//! The engine runs on a blocking thread, and is replaced whenever it is full. Errors name a key by its position only: they
//! go into the cluster map, which callers may read who may not read data.

use meridian_command::EngineCommand;
use meridian_engine::{Plain, RdbItem};
use meridian_transfer::{BareEngine, normalized};

use crate::{BackupError, BackupStore, ByteThrottle, SavedDatabase, read::FileReader};

/// The scratch engine is replaced once its data exceeds this many bytes.
const SCRATCH_BYTES_MAX: usize = 32 << 20;
/// A file up to this size is tested without a thread, which the simulation could not schedule.
const IN_PLACE_BYTES_MAX: u64 = 64 << 10;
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

#[derive(Default)]
struct Scratch {
    /// Created on first use.
    engine: Option<BareEngine>,
    db_index: u8,
    /// The number of keys that were restored.
    keys: u64,
    /// The engine has pieces of the current key.
    is_staging: bool,
}

impl Scratch {
    /// Replaces a full engine.
    fn make_room(&mut self) {
        if self.engine.as_ref().is_none_or(|bare| bare.engine.data_bytes() > SCRATCH_BYTES_MAX) {
            (self.engine, self.is_staging) = (Some(BareEngine::without_budgets()), false);
        }
    }

    fn restore(&mut self, item: RdbItem) -> Result<(), String> {
        self.make_room();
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
        let time = expires_at.map_or(0, |at_ms| at_ms.max(BareEngine::TIME_MS + 1)).to_string();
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
        self.engine.as_mut().expect("`make_room` creates it first").call(command, self.db_index, args)
    }
}

/// Whether two payloads hold the same value. The order of members depends on the engine's hash seed.
fn is_same_value(one: &[u8], other: &[u8]) -> bool {
    let [one_body, other_body] =
        [one, other].map(|payload| &payload[..payload.len().saturating_sub(FOOTER_BYTES)]);
    let value = |payload| Plain::of_payload(payload).map(|value| normalized(value, 0));
    one_body == other_body || value(one).is_some_and(|one| Some(one) == value(other))
}

//! Commands under an idempotency key: a client that got no reply sends them again, and they are executed once.
//!
//! The shard remembers (`ExecuteOnce` in the engine), as the client may come back through another process. Here a key is
//! taken for the next command, put around whatever record that becomes, and refused where it would promise too much. A
//! command that several shards execute has the key on each of them, so what one of them has done is not repeated while the
//! others catch up.

use std::ops::RangeInclusive;

use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_topology::Format;

use crate::{DatabaseState, session::Session};

/// Bytes that a key may have.
const LENGTH: RangeInclusive<usize> = 1..=255;
/// From this format of the cluster on all replicas know such commands.
const KNOWN: Format = Format(EngineCommand::ExecuteOnce.spec().format as u32);

/// A key as the shards have it: its place in the request first, as every command of a pipeline has one of its own.
pub(crate) type IdempotencyKey = Box<[u8]>;

/// The key of the command in that place of a request.
///
/// # Errors
/// If it is too long or empty.
pub(crate) fn key(text: &[u8], place: u32) -> Result<IdempotencyKey, ReplyError> {
    if !LENGTH.contains(&text.len()) {
        return Err(ReplyError::KEY_LENGTH);
    }
    Ok([&place.to_le_bytes()[..], text].concat().into())
}

/// What is put around a record.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyEnvelope {
    key: IdempotencyKey,
    keep_ms: u64,
    /// See [`wire::Once::whole`].
    pub(crate) whole: Option<u128>,
}

impl IdempotencyEnvelope {
    /// For a command that writes.
    ///
    /// # Errors
    /// If there may be replicas that would not understand it.
    pub(crate) fn new(key: IdempotencyKey, db: &DatabaseState) -> Result<IdempotencyEnvelope, ReplyError> {
        if db.process.router.map().format < KNOWN {
            return Err(ReplyError::KEY_TOO_EARLY);
        }
        Ok(IdempotencyEnvelope {
            key,
            keep_ms: db.process.config.load().idempotency_seconds.saturating_mul(1000),
            whole: None,
        })
    }

    /// Puts the last record, which begins at `start`, under the key.
    pub(crate) fn put(&self, records: &mut Vec<u8>, start: usize) {
        wire::Once { key: &self.key, keep_ms: self.keep_ms, whole: self.whole }.put(records, start);
    }
}

/// Takes the key that the client has given for this command. Nothing for what does not write: that can be done again.
///
/// # Errors
/// If the command cannot have one.
pub(crate) fn take(
    session: &mut Session,
    db: &DatabaseState,
    command: EngineCommand,
    words: &[&[u8]],
    reads: impl FnOnce() -> bool,
) -> Result<Option<IdempotencyEnvelope>, ReplyError> {
    let Some(key) = session.take_key() else { return Ok(None) };
    let spec = command.spec();
    if !spec.is_write() || reads() {
        return Ok(None);
    }
    if spec.may_block(words) {
        return Err(ReplyError::KEY_WITH_BLOCKING);
    }
    IdempotencyEnvelope::new(key, db).map(Some)
}

//! Attaches idempotency keys to commands, so that a client can retry after a lost reply and the command still executes
//! once.
//!
//! The shard stores the reply (`ExecuteOnce` in the engine), because the retry may arrive through another process.
//! This module takes the key for the next command, wraps the command's record with it, and rejects it where the
//! guarantee cannot be kept. A multi-shard command carries the key to each shard, so a retry executes only on the
//! shards that have not applied it yet.

use std::ops::RangeInclusive;

use meridian_command::{EngineCommand, ReplyError, wire};

use crate::{DatabaseState, session::Session};

/// Allowed length of a key, in bytes.
const LENGTH: RangeInclusive<usize> = 1..=255;

/// A key as the shards store it: prefixed with the command's index in the request, so that each command of a pipeline
/// has its own key.
pub(crate) type ScopedIdempotencyKey = Box<[u8]>;

/// Builds the key for the command at index `place` of a request.
///
/// # Errors
/// Fails if `text` is empty or too long.
pub(crate) fn key(text: &[u8], place: u32) -> Result<ScopedIdempotencyKey, ReplyError> {
    if !LENGTH.contains(&text.len()) {
        return Err(ReplyError::KEY_LENGTH);
    }
    Ok([&place.to_le_bytes()[..], text].concat().into())
}

/// The idempotency key and retention time that wrap a command's record.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyEnvelope {
    key: ScopedIdempotencyKey,
    keep_ms: u64,
    /// The fingerprint of the whole command, if the record is one shard's share of it. See [`wire::Once::whole`].
    pub(crate) whole: Option<u128>,
}

impl IdempotencyEnvelope {
    /// Creates the envelope for a write command.
    pub(crate) fn new(key: ScopedIdempotencyKey, db: &DatabaseState) -> IdempotencyEnvelope {
        IdempotencyEnvelope {
            key,
            keep_ms: db.process.config.load().idempotency_seconds.saturating_mul(1000),
            whole: None,
        }
    }

    /// Wraps the last record, which begins at `start`, in this envelope.
    pub(crate) fn put(&self, records: &mut Vec<u8>, start: usize) {
        wire::Once { key: &self.key, keep_ms: self.keep_ms, whole: self.whole }.put(records, start);
    }
}

/// Consumes the idempotency key that the client set for this command. Returns `None` if there is no key, or if the
/// command does not write and is therefore safe to retry.
///
/// # Errors
/// Fails if the command may block, or the cluster format is too old.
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
    Ok(Some(IdempotencyEnvelope::new(key, db)))
}

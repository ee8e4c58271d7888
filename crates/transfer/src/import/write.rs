//! Writes keys to the target: with RESTORE where that works, otherwise in pieces under another name that is renamed at the end.

use std::time::{Duration, Instant};

use meridian_client::{ErrorClass, RoutedRequest, ServerClient, TimedReply};
use meridian_command::staging::IMPORT_SUFFIX;
use meridian_engine::{Dialect, Plain};
use meridian_resp::Value;
use meridian_topology::{hash_tag, slot_of};

use super::{
    pieces::{self, words},
    room::RoomGuard,
};
use crate::{DumpedKey, TransferError, name_in_slot};

/// The longest payload that is tried with RESTORE, which occupies the target while it runs.
const RESTORE_BYTES_MAX: usize = 8 << 20;
/// The byte that begins a compressed string in a payload.
const COMPRESSION_MARK: u8 = 0xc3;
/// LZF expands at most 88 times, so a payload up to this length stays within the
/// [margin](meridian_admin::admission::NODE_CREDIT_DIVISOR) of its request's weight.
const UNMEASURED_BYTES_MAX: usize = 128;
/// The initial and the minimum size of pieces, in bytes. Pieces shrink while the target refuses them as too large.
const PIECE_BYTES_MAX: usize = 512 << 10;
const PIECE_BYTES_MIN: usize = 128;
const TRANSACTION_COMMANDS_MAX: usize = 1000;
/// The expiry of a staging key, which cleans up after an interrupted import. It is renewed every minute.
const STAGING_TTL: Duration = Duration::from_secs(15 * 60);
const STAGING_RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// How often the write of a key in pieces is restarted after a piece with an unknown outcome.
const ATTEMPTS_MAX: u32 = 10;

/// The outcome for one key.
#[derive(Debug)]
pub(super) enum WriteOutcome {
    Written,
    Exists,
    Refused(String),
}

/// The outcome of RESTORE for one key.
#[derive(Debug)]
pub(super) enum Restored {
    Written,
    Exists,
    /// The value is too large, or the target has refused its payload.
    NeedsPieces(Box<Plain>),
    /// The target has refused a payload that meridian cannot decode, for this reason.
    Undecodable(String),
}

pub(super) struct ImportWriter {
    replace: bool,
    room: Option<RoomGuard>,
    is_meridian: bool,
    dialect: Dialect,
    /// The size of pieces, in bytes.
    piece: usize,
    transaction_commands: usize,
}

impl ImportWriter {
    pub(super) fn new(target: &ServerClient, replace: bool, room: Option<RoomGuard>) -> ImportWriter {
        let dialect = if target.field("valkey_version").is_some() { Dialect::Valkey } else { Dialect::Redis };
        ImportWriter {
            replace,
            room,
            is_meridian: target.is_meridian(),
            dialect,
            piece: PIECE_BYTES_MAX,
            transaction_commands: TRANSACTION_COMMANDS_MAX,
        }
    }

    /// Sends one RESTORE for each key that is small enough, into the numbered database `db`.
    pub(super) fn restore(
        &mut self,
        target: &mut ServerClient,
        db: u64,
        keys: &[DumpedKey],
    ) -> Result<Vec<Restored>, TransferError> {
        let mut requests = Vec::with_capacity(keys.len());
        let mut large = Vec::with_capacity(keys.len());
        let mut digits = core::fmt::NumBuffer::new();
        for key in keys {
            // The plainest encoding is the one that most servers read. An unknown value is for the target to judge.
            let value = if self.sends_as_is(&key.payload) { None } else { Plain::of_payload(&key.payload) };
            let plain = value.as_ref().map(|value| value.payload(self.dialect));
            let payload = plain.as_ref().unwrap_or(&key.payload);
            let value = if payload.len() > RESTORE_BYTES_MAX { value.map(Box::new) } else { None };
            if value.is_none() {
                let at = key.expires_at.unwrap_or(0).format_into(&mut digits);
                let words: [&[u8]; 6] =
                    [b"RESTORE", &key.name, at.as_bytes(), payload, b"ABSTTL", b"REPLACE"];
                requests.push(RoutedRequest::keyed(&words[..5 + usize::from(self.replace)]));
            }
            large.push(value);
        }
        let mut replies = self.send(target, db, &requests)?.into_iter().map(|reply| reply.value);
        let outcomes = keys.iter().zip(large).map(|(key, large)| match large.ok_or_else(|| replies.next()) {
            Ok(value) => Restored::NeedsPieces(value),
            Err(Some(Value::Error(error))) if error.starts_with("BUSYKEY") => Restored::Exists,
            Err(Some(Value::Error(error))) => match Plain::decode(&key.payload) {
                Ok(value) => Restored::NeedsPieces(Box::new(value)),
                Err(reason) if self.is_meridian => Restored::Undecodable(reason.to_string()),
                Err(reason) => Restored::Undecodable(format!("{reason}, and the target answers: {error}")),
            },
            Err(_) => Restored::Written,
        });
        Ok(outcomes.collect())
    }

    /// Meridian reads every encoding, so a payload is decoded only to learn its size.
    fn sends_as_is(&self, payload: &[u8]) -> bool {
        let is_uncompressed = || payload.len() <= RESTORE_BYTES_MAX && !payload.contains(&COMPRESSION_MARK);
        self.is_meridian
            && !Plain::is_compressed(payload)
            && (payload.len() <= UNMEASURED_BYTES_MAX || is_uncompressed())
    }

    /// Sends requests that add data, as far as the nodes have room for them.
    fn send(
        &mut self,
        target: &mut ServerClient,
        db: u64,
        requests: &[RoutedRequest],
    ) -> Result<Vec<TimedReply>, TransferError> {
        let mut replies = Vec::new();
        if let Some(room) = &mut self.room {
            for (at, request) in requests.iter().enumerate() {
                let weight = request.bytes().len() as u64;
                if !room.spend(weight) {
                    replies.extend(target.run(db, &requests[replies.len()..at])?);
                    room.renew(target, weight)?;
                }
            }
        }
        replies.extend(target.run(db, &requests[replies.len()..])?);
        Ok(replies)
    }

    /// Builds a value under another name, and renames it.
    pub(super) fn write_in_pieces(
        &mut self,
        target: &mut ServerClient,
        db: u64,
        key: &DumpedKey,
        value: &Plain,
    ) -> Result<WriteOutcome, TransferError> {
        if !self.replace
            && target.call(db, RoutedRequest::keyed(&[b"EXISTS", &key.name]))? == Value::Integer(1)
        {
            return Ok(WriteOutcome::Exists);
        }
        let staging = staging_name(&key.name);
        let mut attempts = 0;
        loop {
            let cleared = target.call(db, RoutedRequest::keyed(&[b"UNLINK", &staging]))?;
            let built = if let Value::Error(error) = cleared {
                Err(error)
            } else {
                self.build(target, db, &staging, value)?
            };
            let renamed = match built {
                Ok(()) => self.rename(target, db, &staging, key)?,
                Err(error) => Value::Error(error),
            };
            let outcome = match renamed {
                Value::Error(error) => match ErrorClass::of(&error) {
                    ErrorClass::TooLarge if self.piece > PIECE_BYTES_MIN && attempts < ATTEMPTS_MAX => {
                        self.piece /= 4;
                        continue;
                    }
                    ErrorClass::Unknown if attempts < ATTEMPTS_MAX => {
                        attempts += 1;
                        continue;
                    }
                    class => {
                        if class == ErrorClass::TooLarge {
                            // One element is the cause, so other keys need no small pieces.
                            self.piece = PIECE_BYTES_MAX;
                        }
                        WriteOutcome::Refused(format!("the target rejected it: {error}"))
                    }
                },
                Value::Integer(0) => WriteOutcome::Exists,
                _ => return Ok(WriteOutcome::Written),
            };
            // If this is refused too, the staging key was never created or will expire.
            target.call(db, RoutedRequest::keyed(&[b"UNLINK", &staging]))?;
            return Ok(outcome);
        }
    }

    /// Builds a value at the staging key. Returns the first error reply.
    fn build(
        &mut self,
        target: &mut ServerClient,
        db: u64,
        staging: &[u8],
        value: &Plain,
    ) -> Result<Result<(), String>, TransferError> {
        let commands = pieces::commands(staging, value, self.piece);
        let mut rest = &commands[..];
        let mut renewed = None::<Instant>;
        while !rest.is_empty() {
            let transaction = pieces::next_transaction(rest, self.piece, self.transaction_commands);
            let request = RoutedRequest::atomic(staging, transaction);
            let weight = request.bytes().len() as u64;
            if let Some(room) = &mut self.room
                && !room.spend(weight)
                && let Err(full) = room.renew(target, weight)
            {
                target.call(db, RoutedRequest::keyed(&[b"UNLINK", staging]))?;
                return Err(full);
            }
            match target.call(db, request)? {
                Value::Error(error) if ErrorClass::of(&error) == ErrorClass::Throttled => {
                    self.transaction_commands = transaction.len().div_ceil(2)
                }
                Value::Error(error) => return Ok(Err(error)),
                _ => rest = &rest[transaction.len()..],
            }
            if renewed.is_none_or(|at| at.elapsed() > STAGING_RENEWAL_INTERVAL) {
                let ttl = STAGING_TTL.as_secs().to_string();
                if target.call(db, RoutedRequest::keyed(&[b"EXPIRE", staging, ttl.as_bytes()]))?
                    == Value::Integer(1)
                {
                    renewed = Some(Instant::now());
                }
            }
        }
        let Some((command, wanted)) = pieces::length_check(value) else { return Ok(Ok(())) };
        let length = target.call(db, RoutedRequest::keyed(&[command.as_bytes(), staging]))?;
        Ok(if length.as_integer() == i64::try_from(wanted).ok() {
            Ok(())
        } else {
            Err("TIMEOUT pieces of it were evicted or flushed".to_owned())
        })
    }

    /// Gives the staging key its expiry and its name. The reply is 0 if that name is taken.
    fn rename(
        &self,
        target: &mut ServerClient,
        db: u64,
        staging: &[u8],
        key: &DumpedKey,
    ) -> Result<Value, TransferError> {
        let expiry = key
            .expires_at
            .map_or(words!["PERSIST", staging], |at| words!["PEXPIREAT", staging, at.to_string()]);
        let rename = words![if self.replace { "RENAME" } else { "RENAMENX" }, staging, key.name];
        let reply = match target.call(db, RoutedRequest::atomic(staging, &[expiry]))? {
            Value::Error(error) => Value::Error(error),
            _ => target.call(db, RoutedRequest::atomic(staging, &[rename]))?,
        };
        // Assumes that the key has expired meanwhile. Otherwise the comparison reports it as missing.
        Ok(if reply.as_str() == Some("ERR no such key") { Value::Integer(1) } else { reply })
    }
}

/// Writes keys into the numbered database `db` of a server, and replaces those of their names. Returns the server's refusal
/// of each, if any.
///
/// # Errors
/// If the server stays unavailable.
pub fn replace_keys(
    server: &mut ServerClient,
    db: u64,
    keys: &[DumpedKey],
) -> Result<Vec<Option<String>>, TransferError> {
    let mut writer = ImportWriter::new(server, true, None);
    let outcomes = writer.restore(server, db, keys)?.into_iter().zip(keys).map(|(restored, key)| {
        Ok(match restored {
            Restored::Written | Restored::Exists => None,
            Restored::Undecodable(reason) => Some(reason),
            Restored::NeedsPieces(value) => match writer.write_in_pieces(server, db, key, &value)? {
                WriteOutcome::Refused(reason) => Some(reason),
                WriteOutcome::Written | WriteOutcome::Exists => None,
            },
        })
    });
    outcomes.collect()
}

/// A name in the slot of `key` that begins like it, so that ACL patterns allow it. Every run takes the same one, and so clears
/// the pieces of an interrupted run.
fn staging_name(key: &[u8]) -> Vec<u8> {
    if hash_tag(key).is_some() {
        return [key, IMPORT_SUFFIX].concat();
    }
    let prefix = key.split(|byte| *byte == b'{').next().unwrap_or_default();
    name_in_slot(&[prefix, IMPORT_SUFFIX].concat(), slot_of(key))
}

#[cfg(test)]
mod tests {
    use meridian_command::staging::is_staging_key;
    use meridian_topology::Slot;

    use super::*;

    #[test]
    fn a_staging_key_is_in_the_slot_of_its_key() {
        for key in ["", "app:1", "{user}:1", "a{}b", "a{b", "a}b", "{}{c}"].map(str::as_bytes) {
            assert_eq!(slot_of(&staging_name(key)), slot_of(key), "{}", key.escape_ascii());
            assert!(is_staging_key(&staging_name(key)) && !is_staging_key(key), "{}", key.escape_ascii());
        }
        assert!(Slot::all().all(|slot| is_staging_key(&name_in_slot(IMPORT_SUFFIX, slot))));
    }
}

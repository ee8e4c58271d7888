//! The effects of the commands over several shards in one batch of a stream, and their encoding. No I/O.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use meridian_command::{EngineCommand, wire};
use meridian_engine::{ChangeBatch, DataChange, KeyChange, RdbItem};

use super::{restoring, time_text};
use crate::database::head;

/// The records that stand for commands of one stream. Each record has one key, as its first argument.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EffectLog {
    pub(super) replication_id: String,
    /// By the offset at which the command ends.
    pub(super) effects: BTreeMap<u64, Vec<u8>>,
}

impl EffectLog {
    /// Encodes the log: `length u64 | replication id | (offset u64 | length u64 | records)…`, little endian.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.replication_id.as_bytes());
        for (offset, records) in &self.effects {
            out.put_u64_le(*offset);
            put_bytes(&mut out, records);
        }
        out
    }

    /// Decodes the output of [`EffectLog::encode`]; `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<EffectLog> {
        let replication_id = String::from_utf8(take_bytes(&mut bytes)?).ok()?;
        let mut effects = BTreeMap::new();
        while !bytes.is_empty() {
            effects.insert(bytes.try_get_u64_le().ok()?, take_bytes(&mut bytes)?);
        }
        Some(EffectLog { replication_id, effects })
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u64_le(bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_bytes(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
    bytes.split_off(..length).map(<[u8]>::to_vec)
}

/// The records that repeat the changes of one command on the same data. A large value is restored in pieces.
///
/// # Errors
/// If a change concerns no single key.
pub(super) fn records_of(changes: &[ChangeBatch]) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    for record in changes.iter().flat_map(ChangeBatch::records) {
        let DataChange::Key { db_index, key, change } = record.change else {
            return Err("its changes are not those of single keys".to_owned());
        };
        let mut put =
            |command, args: &[&[u8]]| wire::encode(&mut out, head(command, db_index), args.iter().copied());
        match change {
            KeyChange::Delete => put(EngineCommand::Unlink, &[key]),
            KeyChange::String { value, expires_at: None } => put(EngineCommand::Set, &[key, value]),
            KeyChange::String { value, expires_at } => {
                put(EngineCommand::Set, &[key, value, b"PXAT", time_text(expires_at).as_bytes()]);
            }
            KeyChange::Command { command, args, .. } => {
                put(command, &std::iter::once(key).chain(args).collect::<Vec<_>>());
            }
            KeyChange::Value { payload, expires_at } => {
                let mut items = Vec::new();
                let whole = RdbItem::Key { key: key.to_vec(), payload: payload.to_vec(), expires_at };
                whole.split_into(&mut items).map_err(|error| error.to_string())?;
                for (at, item) in items.iter().enumerate() {
                    let restored = restoring(item, at > 0, |command, args| {
                        put(command, args);
                        Ok(())
                    });
                    restored.map_err(|error| error.to_string())?;
                }
            }
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_decoded_only_if_its_last_records_are_whole() {
        let effects = [(7, b"records".to_vec()), (9, Vec::new())].into();
        let log = EffectLog { replication_id: "id".to_owned(), effects };
        let encoded = log.encode();
        assert_eq!(EffectLog::decode(&encoded), Some(log));
        assert_eq!(EffectLog::decode(&encoded[..encoded.len() - 1]), None);
    }
}

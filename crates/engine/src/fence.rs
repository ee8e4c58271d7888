//! Enforces a database's mode on this shard.
//!
//! While a database is closed, its data is accessible only to commands with the token of its fence. A fence replaces
//! only one with a lower token, so it does not matter in which order the leader's commands and migrations bring them.

use std::collections::BTreeMap;

use meridian_command::{
    Args, ReplyError, ReplyWriter,
    wire::{self, Record as Call},
};
use meridian_topology::{DatabaseMode, Fence};

use crate::{
    family::Outcome,
    keyspace::{Database, Store, Writer},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

/// Encodes a fence as the argument of `SET-FENCE`: `mode u8 | token (LEB128)`.
pub fn encode_fence(fence: Fence) -> Vec<u8> {
    let mut out = vec![fence.mode as u8];
    put_varint(&mut out, fence.token);
    out
}

pub(crate) fn decode(input: &mut Input<'_>) -> Result<Fence, CorruptSnapshot> {
    let mode = DatabaseMode::from_number(input.byte()?).ok_or(CorruptSnapshot::Malformed)?;
    Ok(Fence { mode, token: input.varint()? })
}

/// `SET-FENCE fence`.
pub(crate) fn set(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.raise_fence(decode(&mut Input::new(&args[0])).map_err(|_| ReplyError::INTERNAL_MALFORMED)?);
    reply.ok();
    Ok(())
}

/// The handler of an `EXECUTE-FENCED` that is malformed or nested. A section unwraps the others.
pub(crate) fn not_unwrapped(_: &mut Writer<'_>, _: Args<'_>, _: &mut ReplyWriter<'_>) -> Outcome {
    Err(ReplyError::INTERNAL_MALFORMED)
}

/// The error for a command that may not pass `fence`. `token` is the one that it was wrapped with.
#[inline]
pub(crate) fn refusal(fence: Fence, token: Option<u64>, call: &Call<'_>) -> Option<ReplyError> {
    match token {
        None if fence.is_open() || !wire::needs_token(call.head.command) => None,
        None => Some(ReplyError::LOADING),
        Some(token) if token == fence.token && !fence.is_open() => None,
        Some(_) => Some(ReplyError::FENCED),
    }
}

impl Store {
    /// Appends a count, then the id and fence of each database that has had one. Appends nothing if there are none.
    pub(crate) fn encode_fences(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let fenced: Vec<_> = databases.values().filter(|database| database.fence.token > 0).collect();
        if fenced.is_empty() {
            return;
        }
        put_varint(out, fenced.len() as u64);
        for database in fenced {
            put_varint(out, database.id().into());
            out.extend(encode_fence(database.fence));
        }
    }

    /// Decodes and applies the output of [`Store::encode_fences`].
    pub(crate) fn decode_fences(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            self.databases.entry(id).or_insert_with(|| Database::new(id)).fence = decode(input)?;
        }
        Ok(())
    }
}

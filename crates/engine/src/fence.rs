//! Enforces a database's mode on this shard.
//!
//! While a database is loading, its data is accessible only to commands with the token of its fence. While it follows,
//! only such commands change it. A fence replaces only one with a lower token, so it does not matter in which order the
//! leader's commands and slot moves bring them.

mod progress;
mod restriction;

use std::collections::BTreeMap;

use meridian_command::{
    Access, Args, EngineCommand, ReplyError, ReplyWriter,
    wire::{self, FollowState, KeyNumber, Record},
};
use meridian_topology::{DatabaseMode, Feature, Fence, Format, ServerVersion};

use crate::{
    family::Outcome,
    keyspace::{Database, Store, StoreContext, Writer},
    snapshot::{CorruptSnapshot, Input, put_varint},
};
pub(crate) use progress::RestoreProgress;
pub use restriction::library_needs_valkey;

/// Set in the byte of the mode if a restriction follows the token.
const RESTRICTED: u8 = 0x80;
/// Set in that byte if the fence ends with a run.
const HAS_RUN: u8 = 0x40;

/// Encodes a fence as the argument of `SET-FENCE`: `mode u8 | token (LEB128)`, and for a restriction `is_valkey u8 |
/// major u8 | minor u8 | modules u8`. Bit 0 of the modules is JSON, and bit 1 Bloom filters. A run follows in LEB128.
pub fn encode_fence(fence: Fence) -> Vec<u8> {
    let has_run = if fence.run == 0 { 0 } else { HAS_RUN };
    let mut out = vec![fence.mode as u8 | fence.restriction.map_or(0, |_| RESTRICTED) | has_run];
    put_varint(&mut out, fence.token);
    if let Some(ServerVersion { is_valkey, version: [major, minor], has_json, has_bloom }) = fence.restriction
    {
        out.extend([is_valkey.into(), major, minor, u8::from(has_json) | u8::from(has_bloom) << 1]);
    }
    if fence.run != 0 {
        put_varint(&mut out, fence.run);
    }
    out
}

pub(crate) fn decode(input: &mut Input<'_>) -> Result<Fence, CorruptSnapshot> {
    let first = input.byte()?;
    let mode =
        DatabaseMode::from_number(first & !(RESTRICTED | HAS_RUN)).ok_or(CorruptSnapshot::Malformed)?;
    let mut fence = Fence::new(mode, input.varint()?);
    if first & RESTRICTED != 0 {
        let is_valkey = input.byte()? != 0;
        let version = [input.byte()?, input.byte()?];
        let modules = input.byte()?;
        fence.restriction = Some(ServerVersion {
            is_valkey,
            version,
            has_json: modules & 1 != 0,
            has_bloom: modules & 2 != 0,
        });
    }
    if first & HAS_RUN != 0 {
        fence.run = input.varint()?;
    }
    Ok(fence)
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

/// Whether this is the token of an open database. Its writer then has the rights of a client, until the next fence.
pub(crate) fn writes_beside_clients(writer: &Writer<'_>, token: u64) -> bool {
    let fence = writer.fence();
    fence.is_open() && token == fence.token && token > 0 && writer.format().has(Feature::Jobs)
}

/// The error for a numbered key that has passed the fence, unless it is the next one of its slot.
#[cold]
pub(crate) fn key_refusal(writer: &mut Writer<'_>, key: KeyNumber) -> Option<ReplyError> {
    if writer.fence().run == 0 {
        return Some(ReplyError::INTERNAL_MALFORMED);
    }
    writer.restore_progress().refusal(key)
}

/// The error for a command that may not pass `fence`. `token` is the one that it was wrapped with.
#[inline]
pub(crate) fn refusal(
    fence: Fence,
    format: Format,
    token: Option<u64>,
    call: &Record<'_>,
) -> Option<ReplyError> {
    match token {
        None if fence.is_open() && fence.restriction.is_none() => None,
        _ => checked_refusal(fence, format, token, call),
    }
}

fn checked_refusal(
    fence: Fence,
    format: Format,
    token: Option<u64>,
    call: &Record<'_>,
) -> Option<ReplyError> {
    let command = call.head.command;
    match (token, fence.mode) {
        (None, _) if !wire::needs_token(command) => None,
        (None, DatabaseMode::Loading) => Some(ReplyError::LOADING),
        // A transaction is refused as a whole.
        (None, _) => {
            call.inner().find_map(|one| write_refusal(fence, format, one.head.command, one.args().as_slice()))
        }
        (Some(token), _) if token != fence.token => Some(ReplyError::FENCED),
        (Some(_), DatabaseMode::Loading) => None,
        (Some(_), DatabaseMode::Following)
            if matches!(command, EngineCommand::Follow | EngineCommand::FollowBegin) =>
        {
            None
        }
        (Some(_), _) => Some(ReplyError::FENCED),
    }
}

/// The error for a client's command, also in a script, if it is a write that the fence refuses.
#[inline]
pub(crate) fn write_refusal(
    fence: Fence,
    format: Format,
    command: EngineCommand,
    args: &[&[u8]],
) -> Option<ReplyError> {
    use EngineCommand as C;
    match (fence.mode, fence.restriction) {
        (DatabaseMode::Open, None) | (DatabaseMode::Loading, _) => None,
        _ if command.spec().access != Access::Write => None,
        (DatabaseMode::Following | DatabaseMode::ReadOnly, _) => Some(ReplyError::READ_ONLY),
        // The program that has issued it was checked call by call.
        (DatabaseMode::Open, _) if matches!(command, C::TxPut | C::TxAnswer | C::TxPublish) => None,
        (DatabaseMode::Open, Some(server)) => restriction::refusal(server, format, command, args),
    }
}

/// The error for the blocked clients of a database that enters this mode.
pub(crate) fn unblocking(mode: DatabaseMode) -> Option<ReplyError> {
    match mode {
        DatabaseMode::Open => None,
        DatabaseMode::Loading => Some(ReplyError::LOADING),
        DatabaseMode::Following | DatabaseMode::ReadOnly => Some(ReplyError::READ_ONLY),
    }
}

impl Database {
    /// Whether keys may be evicted. A database that is a copy of another server, or is being copied to one, keeps them.
    pub(crate) fn may_evict(&self) -> bool {
        matches!(self.fence.mode, DatabaseMode::Open | DatabaseMode::Loading)
    }

    /// Replaces the fence. Expiry is suspended, and the positions of sources are kept, only while the database follows.
    pub(crate) fn set_fence(&mut self, shared: &mut StoreContext, fence: Fence) {
        if std::mem::replace(&mut self.fence, fence).run != fence.run {
            self.restore_progress = RestoreProgress::default();
        }
        shared.follow_expiry_of(self);
        if fence.mode != DatabaseMode::Following {
            self.sources.clear();
        }
    }
}

impl Store {
    /// Appends a count, then the id and fence of each database that has had one, with the progress of its run, and the
    /// states of its sources if it follows. Appends nothing if there are none.
    pub(crate) fn encode_fences(databases: &BTreeMap<u32, Database>, out: &mut Vec<u8>) {
        let fenced: Vec<_> = databases.values().filter(|database| database.fence.token > 0).collect();
        if fenced.is_empty() {
            return;
        }
        put_varint(out, fenced.len() as u64);
        for database in fenced {
            put_varint(out, database.id().into());
            out.extend(encode_fence(database.fence));
            if database.fence.run != 0 {
                database.restore_progress.encode(out);
            }
            if database.fence.mode == DatabaseMode::Following {
                put_varint(out, database.sources.len() as u64);
                for (source, state) in &database.sources {
                    let state = state.encode();
                    put_varint(out, (*source).into());
                    put_varint(out, state.len() as u64);
                    out.extend(state);
                }
            }
        }
    }

    /// Decodes and applies the output of [`Store::encode_fences`].
    pub(crate) fn decode_fences(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let id = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let database = self.databases.entry(id).or_insert_with(|| Database::new(id));
            database.set_fence(&mut self.shared, decode(input)?);
            if database.fence.run != 0 {
                database.restore_progress = RestoreProgress::decode(input)?;
            }
            if database.fence.mode == DatabaseMode::Following {
                for _ in 0..input.varint()? {
                    let source = u16::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
                    let state = FollowState::decode(input.bytes()?).ok_or(CorruptSnapshot::Malformed)?;
                    database.sources.insert(source, state);
                }
            }
        }
        Ok(())
    }
}

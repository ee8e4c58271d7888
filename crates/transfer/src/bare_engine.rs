//! An engine that is called like a server, without a log, a shard or a network.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Protocol, Route,
    acl::ScriptReport,
    wire::{self, Head, Replies},
};
use meridian_engine::{
    ChangeBatch, CorruptEntry, Effect, Engine, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::DatabaseId;

/// The settings that limit a command's work and memory.
const BUDGETS: [&str; 3] = ["batch-max-work", "command-max-work", "command-max-memory"];

/// Why a call has no reply. An error reply from the engine counts as a reply.
#[derive(Debug, thiserror::Error)]
pub enum BareError {
    /// The engine cannot decode the entry.
    #[error(transparent)]
    Entry(#[from] CorruptEntry),
    /// The engine has deferred or skipped the command.
    #[error("it was not executed")]
    NotExecuted,
    /// The engine's output is not exactly one reply frame.
    #[error("it has no reply")]
    NoReply,
}

/// The outcome of one call.
#[derive(Debug)]
pub struct BareCall {
    /// The reply, in RESP.
    pub reply: Vec<u8>,
    /// The log entry that was applied.
    pub entry: Bytes,
    /// Its keyspace events and other effects.
    pub effects: Vec<Effect>,
    /// Its change records, if the engine [writes](Engine::record_changes) them.
    pub changes: Vec<ChangeBatch>,
}

/// An engine that owns all slots of the default database, and applies each command as a log entry of its own.
#[derive(Debug)]
pub struct BareEngine {
    /// For reads outside the log, exports and digests.
    pub engine: Engine,
}

impl BareEngine {
    /// The time of [`BareEngine::call`], at which no key has expired.
    pub const TIME_MS: u64 = 1;

    /// An empty engine whose commands may take any work and memory, because a cluster may have raised its limits.
    pub fn without_budgets() -> BareEngine {
        let mut bare = BareEngine { engine: Engine::new(0) };
        for name in BUDGETS {
            bare.call(EngineCommand::Setting, 0, &[name.as_bytes(), i64::MAX.to_string().as_bytes()])
                .expect("every engine has these settings");
        }
        bare
    }

    /// Executes a command at [`BareEngine::TIME_MS`], and returns its reply in RESP2.
    ///
    /// # Errors
    /// The text of an error reply, or why there is no reply.
    pub fn call(&mut self, command: EngineCommand, db_index: u8, args: &[&[u8]]) -> Result<Vec<u8>, String> {
        let record = BareEngine::record(command, Protocol::Resp2, db_index, args);
        self.succeed(&record, BareEngine::TIME_MS).map(|call| call.reply)
    }

    /// As [`BareEngine::apply`], but an error reply is an error.
    pub(crate) fn succeed(&mut self, record: &[u8], time_ms: u64) -> Result<BareCall, String> {
        let call = self.apply(record, time_ms).map_err(|error| error.to_string())?;
        match call.reply.strip_prefix(b"-") {
            Some(error) => Err(String::from_utf8_lossy(error).trim_end().to_owned()),
            None => Ok(call),
        }
    }

    /// Encodes a command with the arguments that the router would add. `args` follow the command's name.
    pub fn record(command: EngineCommand, protocol: Protocol, db_index: u8, args: &[&[u8]]) -> Vec<u8> {
        let routed = match command.spec().route {
            // The last slot to scan.
            Route::Cursor => Some(&b"16383"[..]),
            // The slots that the script may use.
            Route::Script => Some(&b"0-16383"[..]),
            _ => None,
        };
        let args: Vec<&[u8]> = routed.into_iter().chain(args.iter().copied()).collect();
        let mut record = Vec::new();
        wire::encode(&mut record, Head { command, protocol, db_index }, args.into_iter());
        record
    }

    /// Applies a [`BareEngine::record`] at `time_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// If the engine does not execute it.
    pub fn apply(&mut self, record: &[u8], time_ms: u64) -> Result<BareCall, BareError> {
        let last_index = self.engine.index();
        let mut entry = Builder::new(Header { time_ms, seed: last_index });
        entry.section(
            SectionHead { database: DatabaseId::DEFAULT, count: 1, ..SectionHead::default() },
            record,
        );
        let entry = entry.finish();
        let mut applied = self.engine.apply(last_index + 1, &entry)?;
        let Some(SectionResult::Done(frames)) = applied.sections.pop() else {
            return Err(BareError::NotExecuted);
        };
        Ok(BareCall {
            reply: BareEngine::reply(&frames)?.to_vec(),
            entry,
            effects: applied.effects,
            changes: applied.changes,
        })
    }

    /// The only reply in `frames`, without the report that a script adds for the proxy.
    ///
    /// # Errors
    /// If there is not exactly one.
    pub fn reply(frames: &[u8]) -> Result<&[u8], BareError> {
        let mut replies = Replies::new(frames);
        let (Some(reply), []) = (replies.next(), replies.rest()) else { return Err(BareError::NoReply) };
        Ok(ScriptReport::split(reply).map_or(reply, |(_, reply)| reply))
    }
}

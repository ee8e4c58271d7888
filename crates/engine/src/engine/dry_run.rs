//! Finds the reply of a write that would change nothing, without a log entry.

use crate::spill::unless_unreadable;
use meridian_command::{
    EngineCommand,
    shebang::{ScriptFlags, script_head},
    wire::{self, Record, Records},
};
use meridian_topology::DatabaseId;

use super::{Engine, Moment, ReadMode, ReadOutcome, call::execute};
use crate::{
    budget::{Allowance, Meter},
    keyspace::Reader,
    random::Random,
};

impl Engine {
    /// Answers one pop that finds nothing, or one short script that does not write, like [`Engine::read`]. Returns `None` for
    /// any other command and for an error, and then appends nothing: only the log has the reply.
    pub fn dry_run(
        &self,
        database: DatabaseId,
        now_ms: u64,
        command: &[u8],
        replies: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        let call = Records::new(command).next()?.ok().filter(|call| call.bytes.len() == command.len())?;
        let fence = self.store.databases.get(&database.0).map(|database| database.fence).unwrap_or_default();
        if !fence.is_open() || fence.restriction.is_some() {
            return None;
        }
        let mut reply = Vec::new();
        let outcome = match call.head.command.read_only_form() {
            Some(command) => {
                // Without a trial, the script counts as reading all keys, so it meets every lock.
                let manner = wire::ExecutionMode { is_trial: false, ..call.manner };
                let record =
                    wire::record_as(wire::Head { command, ..call.head }, manner, call.args().as_slice());
                let mode = ReadMode { allowance: Allowance::Quick, may_defer: false };
                self.read_with_effects(database, Moment::DryRun(now_ms), mode, &record, &mut reply).ok()?
            }
            None => self
                .if_readable(unless_unreadable(|| self.pop_nothing(database, now_ms, &call, &mut reply)))??,
        };
        if reply.get(size_of::<u32>()) == Some(&b'-') {
            return None;
        }
        replies.append(&mut reply);
        Some(outcome)
    }

    /// Whether the script or function of a call could run now, and lacks the flag `no-writes`.
    pub fn script_may_write(&self, database: DatabaseId, call: &Record<'_>) -> bool {
        let known = self.store.shared.scripts.of(database.0);
        let flags = call.args().get(call.added()).and_then(|what| match call.head.command {
            EngineCommand::Evalsha => known?.script(what)?.flags().ok(),
            EngineCommand::Fcall => {
                Some(known?.libraries().function(&String::from_utf8_lossy(what))?.0.flags)
            }
            _ => script_head(what).ok().map(|head| head.flags),
        });
        flags.is_some_and(|flags| !flags.contains(ScriptFlags::NO_WRITES))
    }

    /// Runs a pop on an empty store, if none of the keys that it takes from exists.
    fn pop_nothing(
        &self,
        database: DatabaseId,
        now_ms: u64,
        call: &Record<'_>,
        reply: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        if !call.head.command.is_pop() || self.meets_lock(database, call.bytes) {
            return None;
        }
        let shared = &self.store.shared;
        let stored = self.store.databases.get(&database.0);
        let random = Random::new(0);
        let meter = Meter::new(shared.format, shared.read_limits(stored).within(Allowance::Quick), None);
        let mut reader =
            Reader::new(database.0, stored, shared, &random, &meter, self.time_ms, now_ms.max(self.time_ms));
        reader.select(call.head.db_index);
        let keys = call.keys();
        // A further key spec names a destination.
        let sources = if call.head.command.spec().keys.len() > 1 { keys.get(..1)? } else { &keys };
        if sources.iter().any(|key| reader.stored(call.head.db_index, key).is_some()) {
            return None;
        }
        execute(&mut reader.bare_scratch().writer(&random, &meter, self.time_ms), call, None, reply);
        Some(ReadOutcome::default())
    }
}

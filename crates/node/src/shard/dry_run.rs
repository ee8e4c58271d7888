//! Answers writes that would change nothing under the leader's lease: a pop that finds nothing, and a script that only reads.
//!
//! A script that turns out to write has run twice up to that point. Scripts are therefore tried only where a commit crosses
//! regions or a full disk would refuse them, and one that has written is not tried for a while.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU8, Ordering},
};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_router::local::Batch;
use meridian_topology::DatabaseId;

use super::{Shard, notifications};

/// After a script has needed the log, this many of its calls go there without a dry run.
const SKIPPED_CALLS: u8 = 31;
/// Scripts share their counters by hash.
const SCRIPT_COUNTERS: usize = 1024;
/// For a proxy in another process, the reply enters the log. A longer one would cost more than the command.
const LOGGED_REPLY_BYTES_MAX: usize = 16 << 10;

/// For each group of scripts, the calls that are still to be skipped.
#[derive(Debug)]
pub(super) struct DryRunBackoff([AtomicU8; SCRIPT_COUNTERS]);

impl Default for DryRunBackoff {
    fn default() -> DryRunBackoff {
        DryRunBackoff([const { AtomicU8::new(0) }; SCRIPT_COUNTERS])
    }
}

impl DryRunBackoff {
    /// Runs `dry_run` unless the script has needed the log recently.
    fn run<R>(&self, script: impl Hash, dry_run: impl FnOnce() -> Option<R>) -> Option<R> {
        let mut hasher = DefaultHasher::new();
        script.hash(&mut hasher);
        let skipped = &self.0[hasher.finish() as usize % SCRIPT_COUNTERS];
        if skipped.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
            return None;
        }
        let result = dry_run();
        skipped.store(if result.is_none() { SKIPPED_CALLS } else { 0 }, Ordering::Relaxed);
        result
    }
}

impl Shard {
    /// See [`Replica::dry_run`](meridian_router::local::Replica::dry_run).
    pub(super) fn answer_dry_run(
        &self,
        database: DatabaseId,
        slot_version: u64,
        command: &[u8],
    ) -> Option<Bytes> {
        let state = &self.state;
        let is_script = wire::commands(command).next()?.read_only_form().is_some();
        let is_log_cheap = || self.group.round_trip().is_zero() && !self.log_space.is_full();
        // Only the log tells a caching client which keys its script has read, and that memory is full.
        let needs_log = is_script && (is_log_cheap() || state.trackers().any())
            || state.is_over_limit()
            || state.is_node_over_limit();
        if needs_log || !self.reads_by_lease() || !state.clock().is_known() {
            return None;
        }
        let min_index = self.group.announced_commit();
        let engine = state.engine_for_read(database, slot_version, min_index, command)?;
        let mut reply = Vec::new();
        let mut run = || {
            state
                .busy()
                .quick_read(database, || engine.dry_run(database, state.now_ms(), command, &mut reply))
        };
        let outcome = if is_script {
            let call = wire::Records::new(command).next()?.ok()?;
            let script = call.args().get(1)?;
            let is_new = engine.has_new_script(database, command);
            (!is_new).then(|| self.dry_run_backoff.run((database.0, script), run))??
        } else {
            run()?
        };
        drop(engine);
        // The process may have been paused meanwhile.
        self.group.can_read().then(|| {
            notifications::publish(&self.hub, &outcome.effects);
            reply.into()
        })
    }

    /// Returns the reply to a batch of one write that changes nothing, and replaces its command by that reply.
    pub(crate) fn answer_early(&self, batch: &mut Batch) -> Option<Bytes> {
        if batch.count != 1 || !self.log_space.admits_reads() {
            return None;
        }
        let reply = self.answer_dry_run(batch.database, batch.slot_version, &batch.commands)?;
        let text = wire::Replies::new(&reply).next().filter(|text| text.len() <= LOGGED_REPLY_BYTES_MAX)?;
        let head = wire::Head { command: EngineCommand::Answer, protocol: Protocol::Resp2, db_index: 0 };
        batch.commands = wire::record_as(head, wire::ExecutionMode::default(), &[text]).into();
        // Nothing may defer, redirect or refuse it.
        (batch.lane, batch.slot_version, batch.deadline) = (0, 0, None);
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_writes_is_rarely_run_twice() {
        let backoff = DryRunBackoff::default();
        let mut runs = [0, 0];
        for _ in 0..320 {
            for (script, result) in [None, Some(())].into_iter().enumerate() {
                backoff.run(script, || {
                    runs[script] += 1;
                    result
                });
            }
        }
        assert_eq!(runs, [10, 320]);
    }
}

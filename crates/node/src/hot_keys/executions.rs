//! Times single commands for the slow log. A proxy knows only how long its client has waited, which may be for other commands.
//!
//! Reading the clock after every command would slow down the simple ones. So commands are timed only while a replica of
//! the node runs a script, or a command that the engine expects to be long.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Route,
    wire::{Record, without_key},
};
use meridian_engine::Observed;
use meridian_proto::activity::SlowCommand;
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;

use super::{HotKeys, TIMED};

const SLOW: Duration = Duration::from_millis(10);
/// The most slow commands between two calls of [`HotKeys::take_executions`].
const PENDING_MAX: usize = 128;
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;

/// Keeps the timing of commands on.
pub(crate) struct TimingGuard<'a>(&'a HotKeys);

impl Drop for TimingGuard<'_> {
    fn drop(&mut self) {
        self.0.interest.fetch_sub(TIMED, Ordering::Relaxed);
    }
}

impl HotKeys {
    /// Times the batches that begin while the guard exists.
    pub(crate) fn time_commands(&self) -> TimingGuard<'_> {
        self.interest.fetch_add(TIMED, Ordering::Relaxed);
        TimingGuard(self)
    }

    /// The slow commands since the last call.
    pub(crate) fn take_executions(&self) -> Vec<SlowCommand> {
        std::mem::take(&mut self.executions.lock())
    }
}

/// A batch whose commands are timed.
pub(super) struct TimedBatch<'a> {
    pub(super) hot_keys: &'a HotKeys,
    pub(super) database: DatabaseId,
    /// When the previous command finished.
    pub(super) last: Instant,
    /// The observer that counts its keys, if they are counted.
    pub(super) keys: Option<Box<dyn Observed + 'a>>,
}

impl Observed for TimedBatch<'_> {
    fn executed(&mut self, call: &Record<'_>, reply: &[u8]) {
        let now = Instant::now();
        let took = now.saturating_duration_since(std::mem::replace(&mut self.last, now));
        if let Some(keys) = &mut self.keys {
            keys.executed(call, reply);
        }
        if took < SLOW {
            return;
        }
        let mut executions = self.hot_keys.executions.lock();
        if let Some(words) = words(call)
            && executions.len() < PENDING_MAX
        {
            let micros = took.as_micros() as u64;
            executions.push(SlowCommand {
                database: self.database.0,
                micros,
                words,
                ..SlowCommand::default()
            });
        }
    }

    fn end(self: Box<Self>) {
        if let Some(keys) = self.keys {
            keys.end();
        }
    }
}

/// The start of a command as its client has sent it. `None` for the cluster's own commands.
fn words(call: &Record<'_>) -> Option<Vec<Bytes>> {
    let call = without_key(call.clone());
    if call.head.command == EngineCommand::ExecuteAll {
        return Some(vec![Bytes::from_static(b"exec")]);
    }
    let spec = Some(call.head.command.spec()).filter(|spec| !spec.is_internal())?;
    let args = call.args();
    // These have an internal first argument.
    let args = args.from(usize::from(matches!(spec.route, Route::Cursor | Route::Script)));
    let words = spec.name.split('|').map(str::as_bytes).chain(args.iter()).take(WORDS_MAX);
    Some(words.map(|word| Bytes::copy_from_slice(&word[..word.len().min(WORD_BYTES_MAX)])).collect())
}

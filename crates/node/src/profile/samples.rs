//! Keeps a uniform sample of a database's batches within a fixed size.
//!
//! A batch has the rank `r` or more with the probability `2^-r`. A full window drops its lowest rank, so the others count double.

use std::sync::Arc;

use meridian_command::{
    EngineCommand, Route,
    quotes::printable,
    wire::{Once, Record, without_key},
};
use meridian_engine::{CallTrace, TracedKey, sha1_hex};
use meridian_proto::activity::Timing;
use meridian_rt::clock::Instant;

/// The most calls and keys together: of a window, which takes about 1 MB then, and of a batch.
const WINDOW_ITEMS_MAX: usize = 8192;
const BATCH_ITEMS_MAX: usize = 64;
/// The units of work of any command that its budget does not count.
const BASE_WORK: u64 = 100;
/// The most bytes of a key or of a function's name in a report.
const NAME_BYTES_MAX: usize = 80;

/// How a call runs if its keys are on several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallPath {
    /// Two reads in a row.
    Cut,
    /// One prepare on each shard.
    Prepare,
    /// Locks, a run at one shard, and a prepare.
    Program,
    /// It is a step of a transaction over shards already, or of the cluster itself.
    Internal,
}

/// One command, transaction or script.
#[derive(Clone, Debug)]
pub(super) struct SampledCall {
    pub(super) name: String,
    pub(super) path: CallPath,
    pub(super) has_script: bool,
    /// It may be in a pipeline's transaction.
    pub(super) is_plain: bool,
    /// It needs all shards, whatever its keys.
    pub(super) is_about_all: bool,
    pub(super) keys: Vec<TracedKey>,
    /// In units of work, like the next field.
    pub(super) work: u64,
    pub(super) script_write_work: u64,
}

impl SampledCall {
    pub(super) fn new(call: &Record<'_>, trace: CallTrace) -> SampledCall {
        let command = without_key(call.clone()).head.command;
        let has_script = script_of(call).is_some();
        let path = if command.spec().is_internal() && command != EngineCommand::ExecuteAll {
            CallPath::Internal
        } else if has_script || trace.combines || Once::of(call).is_some() {
            CallPath::Program
        } else if trace.keys.iter().any(|key| key.is_written) {
            CallPath::Prepare
        } else {
            CallPath::Cut
        };
        SampledCall {
            name: name_of(call),
            path,
            has_script,
            is_plain: !has_script && !call.head.command.spec().is_internal(),
            is_about_all: call.is_about_all() || trace.scans,
            keys: trace.keys,
            work: trace.work.saturating_add(BASE_WORK),
            script_write_work: trace.script_write_work,
        }
    }
}

fn script_of<'a>(call: &Record<'a>) -> Option<Record<'a>> {
    call.inner().find(|inner| inner.head.command.spec().route == Route::Script)
}

/// The name of a call. That of a script includes its SHA-1 or its function, and stands for a transaction around it.
pub(super) fn name_of(call: &Record<'_>) -> String {
    use EngineCommand as C;
    let call = script_of(call).unwrap_or_else(|| without_key(call.clone()));
    let spec = call.head.command.spec();
    let args = call.args();
    match (call.head.command, args.get(call.added())) {
        (C::Eval | C::EvalRo, Some(text)) => format!("EVALSHA {}", sha1_hex(text)),
        (_, Some(name)) if spec.route == Route::Script => format!("{} {}", spec.name, shown(name)),
        (C::ExecuteAll | C::TxPrepare, _) => "EXEC".to_owned(),
        _ => spec.name.replace('|', " "),
    }
}

/// The start of a tenant's name as text without control characters.
pub(super) fn shown(name: &[u8]) -> String {
    let mut text = printable(&name[..name.len().min(4 * NAME_BYTES_MAX)]);
    if text.len() > NAME_BYTES_MAX {
        text.truncate(text.floor_char_boundary(NAME_BYTES_MAX));
        text.push('…');
    }
    text
}

/// The commands that one client has sent together.
#[derive(Debug)]
pub(super) struct SampledBatch {
    rank: u32,
    pub(super) is_logged: bool,
    /// The first calls, which stand for all.
    pub(super) calls: Vec<SampledCall>,
    items: usize,
    /// The units of work of all calls.
    work: u64,
}

impl SampledBatch {
    pub(super) fn new(rank: u32, is_logged: bool) -> SampledBatch {
        SampledBatch { rank, is_logged, calls: Vec::new(), items: 0, work: 0 }
    }

    pub(super) fn add(&mut self, work: u64, call: impl FnOnce() -> SampledCall) {
        self.work = self.work.saturating_add(work).saturating_add(BASE_WORK);
        if self.items < BATCH_ITEMS_MAX {
            let call = call();
            self.items += 1 + call.keys.len();
            self.calls.push(call);
        }
    }
}

/// The samples of a span of time.
#[derive(Debug)]
pub(super) struct SampleWindow {
    pub(super) begun: Instant,
    /// The shard's [write times](crate::Shard::write_times) at that moment.
    pub(super) write_times: [Timing; 3],
    /// The lowest rank that it keeps.
    pub(super) sparsity: u32,
    batches: Vec<Arc<SampledBatch>>,
    items: usize,
}

impl SampleWindow {
    pub(super) fn new(write_times: [Timing; 3]) -> SampleWindow {
        SampleWindow { begun: Instant::now(), write_times, sparsity: 0, batches: Vec::new(), items: 0 }
    }

    pub(super) fn add(&mut self, batch: SampledBatch) {
        if batch.rank >= self.sparsity && batch.items > 0 {
            self.items += batch.items;
            self.batches.push(Arc::new(batch));
        }
        while self.items > WINDOW_ITEMS_MAX {
            self.sparsity += 1;
            self.batches.retain(|batch| batch.rank >= self.sparsity);
            self.items = self.batches.iter().map(|batch| batch.items).sum();
        }
    }

    /// The sparsity at which the same traffic would fill a window.
    pub(super) fn next_sparsity(&self) -> u32 {
        self.sparsity.saturating_sub((WINDOW_ITEMS_MAX / self.items.max(1)).ilog2())
    }

    /// Each batch, with the number of calls that one of its own stands for.
    pub(super) fn weighted(&self) -> impl Iterator<Item = (Arc<SampledBatch>, f64)> {
        self.batches.iter().map(|batch| {
            let kept: f64 = batch.calls.iter().map(|call| call.work as f64).sum();
            (Arc::clone(batch), f64::from(self.sparsity).exp2() * batch.work as f64 / kept)
        })
    }
}

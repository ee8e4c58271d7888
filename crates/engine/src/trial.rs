//! Runs a script or a transaction as a *trial*, which can stop at any command without leaving a trace.
//!
//! A trial works on copies of the keys that it writes, and nobody learns of its changes. It leaves a [`Redo`], which
//! repeats them through the ordinary path. Events, watches, blocked clients, change records and snapshots therefore see
//! only ordinary commands.

use meridian_command::{
    Args, ReplyError,
    wire::{self, ExecutionMode, Head, Records},
};
use meridian_topology::Feature;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    budget::Spent,
    effect::Effect,
    engine::call::nested,
    family::Outcome,
    keyspace::Writer,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// The work that a redo may take. It is never reached, but unlike [no limit](crate::budget::CommandLimits::NONE) it keeps the prices on.
pub(crate) const REDO_WORK: u64 = u64::MAX / 4;

const INEXACT: ReplyError =
    ReplyError::new("ERR internal error: the writes were applied, but their replies differ from the trial's");

/// In place of the hash of a reply that is not known.
pub(crate) const ANY_REPLY: u64 = 0;

/// One step of a [`Redo`].
#[derive(Debug)]
pub(crate) enum RedoStep {
    /// A command that has changed something.
    Call {
        record: Vec<u8>,
        /// The state of the random numbers before it.
        random: u64,
        /// The hash of its reply.
        reply: u64,
    },
    /// A command that has changed nothing has found this key expired, or some of its fields.
    Reclaim { db_index: u8, key: Box<[u8]> },
    /// The messages, key misses and tracked reads of commands that have changed nothing.
    Effects(Vec<Effect>),
}

/// The steps that have the effects of a trial, on keys that have not changed since.
#[derive(Debug, Default)]
pub(crate) struct Redo {
    steps: Vec<RedoStep>,
    /// The number of steps before the current command. The later ones count only if it changes nothing.
    settled: usize,
    /// The state of the random numbers before the current command.
    random: u64,
    /// Whether the current command has changed anything.
    has_changed: bool,
}

impl Redo {
    pub(crate) fn of(steps: Vec<RedoStep>) -> Redo {
        Redo { steps, ..Redo::default() }
    }

    pub(crate) fn into_steps(self) -> Vec<RedoStep> {
        self.steps
    }

    /// Begins a command that calls no others.
    pub(crate) fn begin_call(&mut self, random: u64) {
        (self.settled, self.random, self.has_changed) = (self.steps.len(), random, false);
    }

    pub(crate) fn note_change(&mut self) {
        self.has_changed = true;
    }

    pub(crate) fn note_reclaim(&mut self, db_index: u8, key: &[u8]) {
        self.steps.push(RedoStep::Reclaim { db_index, key: key.into() });
    }

    pub(crate) fn note_effects(&mut self, effects: Vec<Effect>) {
        self.steps.extend((!effects.is_empty()).then_some(RedoStep::Effects(effects)));
    }

    /// Ends the current command, and returns whether it has changed anything. Repeating it then also repeats its other steps.
    pub(crate) fn end_call(
        &mut self,
        head: Head,
        manner: ExecutionMode,
        args: Args<'_>,
        reply: &[u8],
    ) -> bool {
        if !std::mem::take(&mut self.has_changed) {
            return false;
        }
        let record = wire::record_as(head, manner, args.as_slice());
        let reply = xxh3_64(reply);
        self.steps.truncate(self.settled);
        self.steps.push(RedoStep::Call { record, random: self.random, reply });
        true
    }

    /// Reduces the steps to the commands, which are the same on all replicas, and returns the effects of the others.
    /// Expired keys are reclaimed like any others.
    pub(crate) fn keep_only_calls(&mut self) -> Vec<Effect> {
        let others = self.steps.extract_if(.., |step| !matches!(step, RedoStep::Call { .. }));
        others
            .flat_map(|step| if let RedoStep::Effects(effects) = step { effects } else { Vec::new() })
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The commands, each with the state of its random numbers and the hash of its reply.
    fn calls(&self) -> impl Iterator<Item = (&[u8], [u64; 2])> {
        self.steps.iter().filter_map(|step| match step {
            RedoStep::Call { record, random, reply } => Some((&record[..], [*random, *reply])),
            RedoStep::Reclaim { .. } | RedoStep::Effects(_) => None,
        })
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = wire::Record<'_>> {
        self.calls().flat_map(|(record, _)| Records::new(record).flatten())
    }

    /// The size of the commands.
    pub(crate) fn bytes(&self) -> usize {
        self.calls().map(|(record, _)| record.len()).sum()
    }

    /// Appends the commands.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.calls().count() as u64);
        for (record, numbers) in self.calls() {
            put_bytes(out, record);
            out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        }
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Redo, CorruptSnapshot> {
        let mut redo = Redo::default();
        for _ in 0..input.varint()? {
            let record = input.bytes()?.to_vec();
            redo.steps.push(RedoStep::Call { record, random: input.u64()?, reply: input.u64()? });
        }
        Ok(redo)
    }

    /// Executes the steps, and adds their work to that of the current command unless its trial has paid for them.
    ///
    /// # Errors
    /// Fails, with all steps executed, if a reply differs from the trial's. That is a bug.
    pub(crate) fn apply(self, writer: &mut Writer<'_>, is_paid: bool) -> Outcome {
        if self.is_empty() && is_paid {
            return Ok(());
        }
        let meter = writer.meter();
        let limits = meter.limits();
        let random = writer.random().state();
        let tried = meter.take();
        meter.set_limits(limits.for_redo(REDO_WORK));
        let (work, is_exact) = writer.redoing(|writer| self.execute(writer));
        meter.set_limits(limits);
        meter.resume(Spent { work: tried.work.saturating_add(if is_paid { 0 } else { work }), ..tried });
        writer.random().restore(random);
        if is_exact { Ok(()) } else { Err(INEXACT) }
    }

    /// Executes the steps, regardless of the budget and of full memory. Returns the work, and whether every reply was
    /// that of the trial.
    fn execute(self, writer: &mut Writer<'_>) -> (u64, bool) {
        let mut work = 0_u64;
        let mut is_exact = true;
        let mut own_reply = Vec::new();
        for step in self.steps {
            match step {
                RedoStep::Call { record, random, reply } => {
                    writer.random().restore(random);
                    own_reply.clear();
                    Records::new(&record).flatten().for_each(|call| nested(writer, &call, &mut own_reply));
                    is_exact &= reply == ANY_REPLY || reply == xxh3_64(&own_reply);
                }
                RedoStep::Reclaim { db_index, key } => {
                    writer.select(db_index);
                    writer.exists(writer.key(&key));
                }
                RedoStep::Effects(effects) => writer.note_misses(effects),
            }
            work = work.saturating_add(writer.meter().take().work);
        }
        (work, is_exact)
    }
}

/// Runs the commands of a script or a transaction: as a trial with an immediate redo if it [needs](Writer::wants_trial)
/// one, and otherwise directly.
///
/// # Errors
/// Returns the error of `run`, whose changes stay. If the trial has [stopped](Writer::trial_stop), returns the reason,
/// and nothing has changed.
#[inline]
pub(crate) fn if_wanted(
    writer: &mut Writer<'_>,
    may_write: bool,
    run: impl FnOnce(&mut Writer<'_>) -> Outcome,
) -> Outcome {
    let is_tried = writer.begin_wanted_trial(may_write);
    let outcome = run(writer);
    let is_paid = writer.format().has(Feature::AtomicStops);
    if is_tried { writer.end_trial()?.apply(writer, is_paid).and(outcome) } else { outcome }
}

//! Traces the keys that a command really uses, also in its scripts, for an [observer](crate::Observed) that asks for it.
//!
//! A trace affects neither state nor replies, so replicas may differ in whether they take one.

use std::cell::RefCell;

use meridian_command::{EngineCommand, Route, wire::Record};
use meridian_topology::{DatabaseId, Slot, slot_of};

use crate::{Observed, Observer, budget::Meter};

/// A trace has at most this many keys, and this many bytes of each.
const KEYS_MAX: usize = 32;
const KEY_BYTES_MAX: usize = 96;

/// A key that a command has used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracedKey {
    /// The slot of the whole key.
    pub slot: Slot,
    /// The start of the key.
    pub name: Box<[u8]>,
    /// Whether a command that may write has named it.
    pub is_written: bool,
}

/// The trace of one command, transaction or script.
#[derive(Clone, Debug, Default)]
pub struct CallTrace {
    /// Its first keys, each once.
    pub keys: Vec<TracedKey>,
    /// Its units of work.
    pub work: u64,
    /// Those of the writes in its scripts, which a trial repeats.
    pub script_write_work: u64,
    /// It has a command that needs the values of several slots in one place.
    pub combines: bool,
    /// A script has covered the keyspace, or SORT has looked up keys by a pattern.
    pub scans: bool,
}

/// Holds the trace of the current command while a batch is traced.
#[derive(Debug, Default)]
pub(crate) struct Tracer(RefCell<Option<Box<CallTrace>>>);

impl Tracer {
    /// Sets whether the following commands are traced.
    fn set(&self, is_on: bool) {
        self.0.replace(is_on.then(Box::default));
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Adds a call that a script has made, and its units of work.
    pub(crate) fn script_call(&self, command: EngineCommand, words: &[&[u8]], work: u64) {
        let Some(trace) = &mut *self.0.borrow_mut() else { return };
        let spec = command.spec();
        trace.add(command, words);
        if spec.is_write() {
            trace.script_write_work = trace.script_write_work.saturating_add(work);
        }
        trace.scans |= spec.route.is_about_all() || spec.route == Route::Cursor;
    }
}

/// The observer of a batch, if it has one.
type Observation<'o> = Option<Box<dyn Observed + 'o>>;

/// Begins a batch: see [`Observer::begin`].
#[inline]
pub(crate) fn begin<'o>(
    observer: Option<&'o dyn Observer>,
    meter: &Meter,
    database: DatabaseId,
    logged: bool,
) -> Observation<'o> {
    observer?.begin(database, logged).inspect(|observed| meter.tracer.set(observed.wants_traces()))
}

/// Reports a command, before its work is taken from the meter. The length prefix of its reply is at `start`.
#[inline]
pub(crate) fn executed(
    observed: &mut Observation<'_>,
    meter: &Meter,
    call: &Record<'_>,
    replies: &[u8],
    start: usize,
) {
    if let Some(observed) = observed {
        report(&mut **observed, meter, call, &replies[start + 4..]);
    }
}

/// Confirms a batch.
#[inline]
pub(crate) fn end(observed: Observation<'_>, meter: &Meter) {
    if let Some(observed) = observed {
        meter.tracer.set(false);
        observed.end();
    }
}

#[inline(never)]
fn report(observed: &mut dyn Observed, meter: &Meter, call: &Record<'_>, reply: &[u8]) {
    observed.executed(call, reply);
    let Some(trace) = &mut *meter.tracer.0.borrow_mut() else { return };
    call.inner().for_each(|inner| trace.add(inner.head.command, &inner.call().0));
    observed.traced(call, CallTrace { work: meter.work(), ..std::mem::take(&mut **trace) });
}

impl CallTrace {
    fn add(&mut self, command: EngineCommand, words: &[&[u8]]) {
        let spec = command.spec();
        if !spec.arity.admits(words.len()) {
            return;
        }
        self.scans |= !spec.pattern_positions(words).is_empty();
        let positions = spec.key_positions(words).unwrap_or_default();
        let keys = || positions.iter().filter_map(|at| words.get(*at).copied());
        self.combines |= spec.route == Route::Keys
            && !matches!(command, EngineCommand::Xread | EngineCommand::Xreadgroup)
            && keys().zip(keys().skip(1)).any(|(one, next)| slot_of(one) != slot_of(next));
        let is_written = spec.is_write() && spec.route != Route::Script;
        for key in keys() {
            let slot = slot_of(key);
            let name = &key[..key.len().min(KEY_BYTES_MAX)];
            if let Some(known) = self.keys.iter_mut().find(|known| known.slot == slot && *known.name == *name)
            {
                known.is_written |= is_written;
            } else if self.keys.len() < KEYS_MAX {
                self.keys.push(TracedKey { slot, name: name.into(), is_written });
            }
        }
    }
}

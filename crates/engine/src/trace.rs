//! Traces the keys that a command really uses, also in its scripts, for an [observer](crate::Observed) that asks for it.
//!
//! A trace affects neither state nor replies, so replicas may differ in whether they take one.

use std::cell::RefCell;

use meridian_command::{EngineCommand, Flags, Route, wire::Record};
use meridian_topology::{DatabaseId, Slot, slot_of};

use crate::{Observed, Observer, budget::Meter, keyspace::Reader, local::Local, value::ValueRef};

/// A trace has at most this many keys, and this many bytes of each.
const KEYS_MAX: usize = 32;
const KEY_BYTES_MAX: usize = 96;
/// The thresholds of [`Hazard::ManyCalls`] and [`Hazard::LargeCopy`].
const MANY_CALLS: u32 = 1000;
const LARGE_BYTES: usize = 1 << 20;

/// How much an observer wants to know about each command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceLevel {
    /// Only the commands that have a [`Hazard`] are reported, without their keys.
    Hazards,
    /// All are reported.
    Keys,
}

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

/// Something that is far more expensive in a database with several shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hazard {
    /// A script has covered the keyspace, or SORT has looked up keys by a pattern.
    Scan,
    /// A script has made 1,000 calls, over several slots.
    ManyCalls,
    /// The value of the key that starts like this is above 1 MB, and would be copied.
    LargeCopy(Box<[u8]>),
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
    /// Its last hazard.
    pub hazard: Option<Hazard>,
}

/// Holds the trace of the current command while a batch is traced.
#[derive(Debug, Default)]
pub(crate) struct Tracer(RefCell<Option<Box<OpenTrace>>>);

#[derive(Debug, Default)]
struct OpenTrace {
    wants_keys: bool,
    trace: CallTrace,
    script_calls: u32,
    first_slot: Option<Slot>,
    has_several_slots: bool,
}

impl Tracer {
    /// Traces the following commands at this level, or not at all.
    fn set(&self, level: Option<TraceLevel>) {
        let open = |level| OpenTrace { wants_keys: level == TraceLevel::Keys, ..OpenTrace::default() };
        self.0.replace(level.map(open).map(Box::new));
    }

    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Adds a call that a script has made in the numbered database `db_index`, and its units of work.
    pub(crate) fn script_call(
        &self,
        reader: &Reader<'_>,
        db_index: u8,
        command: EngineCommand,
        words: &[&[u8]],
        work: u64,
    ) {
        let Some(open) = &mut *self.0.borrow_mut() else { return };
        let spec = command.spec();
        open.add(reader, db_index, command, words, true);
        open.script_calls = open.script_calls.saturating_add(1);
        if spec.is_write() {
            open.trace.script_write_work = open.trace.script_write_work.saturating_add(work);
        }
        if spec.route.is_about_all() || spec.route == Route::Cursor {
            open.trace.hazard = Some(Hazard::Scan);
        } else if open.script_calls >= MANY_CALLS && open.has_several_slots {
            open.trace.hazard.get_or_insert(Hazard::ManyCalls);
        }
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
    observer?.begin(database, logged).inspect(|observed| meter.tracer.set(observed.trace_level()))
}

/// Reports a command, before its work is taken from the meter. The length prefix of its reply is at `start`.
#[inline]
pub(crate) fn executed<'r>(
    observed: &mut Observation<'_>,
    meter: &Meter,
    reader: impl FnOnce() -> Reader<'r>,
    call: &Record<'_>,
    replies: &[u8],
    start: usize,
) {
    if let Some(observed) = observed {
        report(&mut **observed, meter, reader, call, &replies[start + 4..]);
    }
}

/// Confirms a batch.
#[inline]
pub(crate) fn end(observed: Observation<'_>, meter: &Meter) {
    if let Some(observed) = observed {
        meter.tracer.set(None);
        observed.end();
    }
}

#[inline(never)]
fn report<'r>(
    observed: &mut dyn Observed,
    meter: &Meter,
    reader: impl FnOnce() -> Reader<'r>,
    call: &Record<'_>,
    reply: &[u8],
) {
    observed.executed(call, reply);
    let Some(open) = &mut *meter.tracer.0.borrow_mut() else { return };
    let wants_keys = open.wants_keys;
    let spec = call.head.command.spec();
    if !wants_keys && (spec.single_key().is_some() || spec.route == Route::SplitKeys) {
        return;
    }
    let reader = reader();
    for inner in call.inner() {
        open.add(&reader, inner.head.db_index, inner.head.command, &inner.call().0, false);
    }
    let trace = std::mem::replace(&mut **open, OpenTrace { wants_keys, ..OpenTrace::default() }).trace;
    if wants_keys || trace.hazard.is_some() {
        observed.traced(call, CallTrace { work: meter.work(), ..trace });
    }
}

impl OpenTrace {
    fn add(
        &mut self,
        reader: &Reader<'_>,
        db_index: u8,
        command: EngineCommand,
        words: &[&[u8]],
        in_script: bool,
    ) {
        use EngineCommand as C;
        let spec = command.spec();
        if !spec.arity.admits(words.len()) {
            return;
        }
        if !spec.pattern_positions(words).is_empty() {
            self.trace.hazard = Some(Hazard::Scan);
        }
        let positions = spec.key_positions(words).unwrap_or_default();
        let keys = || positions.iter().filter_map(|at| words.get(*at).copied());
        let combines = spec.route == Route::Keys
            && !matches!(command, C::Xread | C::Xreadgroup)
            && keys().zip(keys().skip(1)).any(|(one, next)| slot_of(one) != slot_of(next));
        self.trace.combines |= combines;
        let takes_elements = spec.flags.contains(Flags::BLOCKING)
            || matches!(command, C::Lmove | C::Rpoplpush | C::Smove | C::Lmpop | C::Zmpop);
        let copies_any = combines && !takes_elements;
        let is_written = spec.is_write() && spec.route != Route::Script;
        for key in keys() {
            let name = &key[..key.len().min(KEY_BYTES_MAX)];
            self.add_key(slot_of(key), name, is_written);
            if (copies_any || in_script && is_written)
                && let Some(record) = reader.stored(db_index, key)
                && (copies_any || matches!(record.value(), ValueRef::Str { .. } | ValueRef::Json(_)))
            {
                #[expect(clippy::disallowed_methods, reason = "only the observer gets the trace")]
                let bytes = record.heap_size().bytes(Local::unobservable());
                if bytes > LARGE_BYTES {
                    self.trace.hazard = Some(Hazard::LargeCopy(name.into()));
                }
            }
        }
    }

    fn add_key(&mut self, slot: Slot, name: &[u8], is_written: bool) {
        self.has_several_slots |= *self.first_slot.get_or_insert(slot) != slot;
        let keys = &mut self.trace.keys;
        if let Some(known) = keys.iter_mut().find(|known| known.slot == slot && *known.name == *name) {
            known.is_written |= is_written;
        } else if self.wants_keys && keys.len() < KEYS_MAX {
            keys.push(TracedKey { slot, name: name.into(), is_written });
        }
    }
}

//! Counts the work and the memory of the running command, as the data structures report them.
//!
//! The tally belongs to the thread, so every walk, copy and insertion reaches it without the handler's help. A command
//! that exceeds its budget is *aborted*: the charge unwinds to [`run`]. That is possible only until the command's first
//! change, when the writer calls [`commit`]. From then on the command finishes, and its charges only add up.
//!
//! Charges decide replies, so they must be equal on all replicas:
//!
//! - A charge may depend on a value's contents and on its replicated encoding, but not on its memory layout.
//! - Code that only some replicas execute, such as a snapshot's copy of a key, must run [`aside`].
//!
//! Outside [`run`], charges have no effect.

use std::{
    cell::Cell,
    panic::{self, AssertUnwindSafe},
};

use super::QUICK_WORK;

#[cfg(panic = "abort")]
compile_error!("a command that exceeds its budget ends by unwinding");

/// Bytes that a unit of work copies or compares.
const COPIED_PER_UNIT: usize = 128;
/// Bytes that a unit of work hashes.
const HASHED_PER_UNIT: usize = 16;
/// A command with up to this many arguments changes a collection without a check of their price.
const FEW_ARGUMENTS: usize = 64;

/// The budget of one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// Units of work.
    pub(super) work: u64,
    /// Bytes that the command may allocate in collections.
    pub(super) bytes: usize,
    pub(super) arguments: usize,
    /// Called once, when the work exceeds [`QUICK_WORK`].
    pub(super) on_long: Option<fn()>,
}

/// The charges of one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) work: u64,
    /// Bytes added to collections; 0 if the command has changed nothing.
    pub(super) grown: usize,
}

/// The limit at which a command was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exceeded {
    Work,
    Bytes,
}

struct Tally {
    work: Cell<u64>,
    /// Once `work` exceeds this, [`raise`] has something to do.
    alarm: Cell<u64>,
    work_max: Cell<u64>,
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
    arguments: Cell<usize>,
    is_abortable: Cell<bool>,
    on_long: Cell<Option<fn()>>,
}

thread_local! {
    static TALLY: Tally = const {
        Tally {
            work: Cell::new(0),
            alarm: Cell::new(u64::MAX),
            work_max: Cell::new(u64::MAX),
            bytes: Cell::new(0),
            bytes_max: Cell::new(usize::MAX),
            arguments: Cell::new(0),
            is_abortable: Cell::new(false),
            on_long: Cell::new(None),
        }
    };
}

/// Runs a command's handler within `terms`. Calls must not be nested.
#[inline]
pub(super) fn run<R>(terms: Terms, handler: impl FnOnce() -> R) -> (Result<R, Exceeded>, Usage) {
    TALLY.with(|tally| {
        debug_assert!(!tally.is_abortable.get(), "a command runs inside another's tally");
        tally.work.set(0);
        tally.alarm.set(terms.work.min(QUICK_WORK));
        tally.work_max.set(terms.work);
        tally.bytes.set(0);
        tally.bytes_max.set(terms.bytes);
        tally.arguments.set(terms.arguments);
        tally.is_abortable.set(true);
        tally.on_long.set(terms.on_long);
    });
    // An abort precedes the command's first change, so it leaves no invariant broken.
    let outcome = panic::catch_unwind(AssertUnwindSafe(handler));
    let usage = TALLY.with(|tally| {
        tally.on_long.set(None);
        let is_unchanged = tally.is_abortable.replace(false);
        Usage { work: tally.work.get(), grown: if is_unchanged { 0 } else { tally.bytes.get() } }
    });
    (outcome.map_err(exceeded), usage)
}

/// The limit that an abort names. Any other panic goes on.
#[cold]
fn exceeded(payload: Box<dyn std::any::Any + Send>) -> Exceeded {
    match payload.downcast() {
        Ok(limit) => *limit,
        Err(panic) => panic::resume_unwind(panic),
    }
}

#[cold]
fn abort(limit: Exceeded) -> ! {
    panic::resume_unwind(Box::new(limit))
}

/// Charges units of work, of about 10 ns each. Aborts the command if they exceed its budget.
#[inline]
pub(crate) fn charge(units: usize) {
    let is_alarming = TALLY.with(|tally| {
        tally.work.set(tally.work.get().saturating_add(units as u64));
        tally.work.get() > tally.alarm.get()
    });
    if is_alarming {
        raise();
    }
}

#[cold]
fn raise() {
    TALLY.with(|tally| {
        let work_max = if tally.is_abortable.get() { tally.work_max.get() } else { u64::MAX };
        if tally.work.get() > work_max {
            abort(Exceeded::Work);
        }
        if tally.work.get() <= QUICK_WORK {
            return tally.alarm.set(work_max.min(QUICK_WORK));
        }
        tally.alarm.set(work_max);
        if let Some(on_long) = tally.on_long.take() {
            on_long();
        }
    });
}

/// Charges work that the command could not have avoided, such as reclaiming the expired fields of its hash. It counts
/// for the database's share of an entry, but does not shorten the command's own budget.
pub(crate) fn charge_unavoidable(units: usize) {
    TALLY.with(|tally| tally.work_max.set(tally.work_max.get().saturating_add(units as u64)));
    charge(units);
}

/// Units of work to copy or compare `bytes`.
#[inline]
pub(crate) const fn copying(bytes: usize) -> usize {
    bytes / COPIED_PER_UNIT
}

/// Units of work to hash `bytes`.
#[inline]
pub(crate) const fn hashing(bytes: usize) -> usize {
    bytes / HASHED_PER_UNIT
}

/// Charges `bytes` that a collection allocates. They count as added data if the command changes anything, and as
/// temporary memory otherwise. Aborts the command if they exceed its budget.
#[inline]
pub(crate) fn allocate(bytes: usize) {
    let is_over = TALLY.with(|tally| {
        tally.bytes.set(tally.bytes.get().saturating_add(bytes));
        tally.bytes.get() > tally.bytes_max.get() && tally.is_abortable.get()
    });
    if is_over {
        abort(Exceeded::Bytes);
    }
}

/// Credits `bytes` that are about to move to another collection, so that the move does not count as added data.
pub(crate) fn moving(bytes: usize, insert: impl FnOnce()) {
    insert();
    TALLY.with(|tally| tally.bytes.set(tally.bytes.get().saturating_sub(bytes)));
}

/// Aborts the command unless its budget has room for `units` more. Charges nothing: the work is charged when it is
/// done, which may be too late to abort.
pub(crate) fn afford(units: usize) {
    let is_over = TALLY.with(|tally| {
        tally.is_abortable.get() && tally.work.get().saturating_add(units as u64) > tally.work_max.get()
    });
    if is_over {
        abort(Exceeded::Work);
    }
}

/// Aborts the command unless it can afford `price` units for each of its arguments.
#[inline]
pub(crate) fn afford_arguments(price: impl FnOnce() -> usize) {
    let arguments = TALLY.with(|tally| tally.arguments.get());
    if arguments > FEW_ARGUMENTS && is_abortable() {
        afford(arguments.saturating_mul(price()));
    }
}

/// Whether a command is running that can still be aborted.
#[inline]
pub(crate) fn is_abortable() -> bool {
    TALLY.with(|tally| tally.is_abortable.get())
}

/// Declares that the command is about to change something, so that it is no longer aborted.
#[inline]
pub(crate) fn commit() {
    TALLY.with(|tally| tally.is_abortable.set(false));
}

/// Units of work that the command has been charged so far.
#[inline]
pub(crate) fn work() -> u64 {
    TALLY.with(|tally| tally.work.get())
}

/// Shortens the budget by work that the [`Meter`](super::Meter) has charged itself.
pub(super) fn shorten(units: u64) {
    TALLY.with(|tally| {
        tally.work_max.set(tally.work_max.get().saturating_sub(units));
        tally.alarm.set(tally.alarm.get().min(tally.work_max.get()));
    });
}

/// Runs a closure apart from the command: nothing is charged, aborted or committed. Returns its result, and the units
/// of work that it would have been charged.
pub(crate) fn aside<R>(run: impl FnOnce() -> R) -> (R, usize) {
    let (work, alarm, bytes, is_abortable) = TALLY.with(|tally| {
        let Tally { work, alarm, bytes, is_abortable, .. } = tally;
        (work.replace(0), alarm.replace(u64::MAX), bytes.get(), is_abortable.replace(false))
    });
    let outcome = run();
    let units = TALLY.with(|tally| {
        tally.alarm.set(alarm);
        tally.bytes.set(bytes);
        tally.is_abortable.set(is_abortable);
        tally.work.replace(work)
    });
    (outcome, usize::try_from(units).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERMS: Terms = Terms { work: 100, bytes: 1000, arguments: 100, on_long: None };

    #[test]
    fn a_command_is_aborted_at_the_charge_that_exceeds_its_budget() {
        let steps = Cell::new(0);
        let (outcome, _) = run(TERMS, || {
            loop {
                charge(10);
                steps.set(steps.get() + 1);
            }
        });
        assert_eq!((outcome, steps.get()), (Err::<(), _>(Exceeded::Work), 10));
        assert_eq!(run(TERMS, || allocate(1001)).0, Err(Exceeded::Bytes));
        assert_eq!(run(TERMS, || afford(101)).0, Err(Exceeded::Work));
        assert_eq!(run(TERMS, || afford_arguments(|| 2)).0, Err(Exceeded::Work));
    }

    #[test]
    fn a_command_that_has_changed_something_finishes_and_pays() {
        let (outcome, usage) = run(TERMS, || {
            commit();
            charge(500);
            afford(500);
            allocate(5000);
        });
        assert_eq!((outcome, usage.work, usage.grown), (Ok(()), 500, 5000));
    }

    #[test]
    fn work_aside_leaves_no_trace() {
        let (outcome, usage) = run(TERMS, || {
            charge(1);
            let ((), units) = aside(|| {
                charge(500);
                allocate(5000);
                commit();
            });
            (units, is_abortable())
        });
        assert_eq!((outcome, usage.work, usage.grown), (Ok((500, true)), 1, 0));
    }

    #[test]
    fn charges_outside_a_command_have_no_effect() {
        assert_eq!(run(TERMS, || charge(101)).0, Err(Exceeded::Work));
        charge(usize::MAX);
        allocate(usize::MAX);
        assert_eq!(run(TERMS, || charge(100)).0, Ok(()));
    }

    #[test]
    #[should_panic = "a fault"]
    fn a_panic_is_not_taken_for_an_abort() {
        let _ = run(TERMS, || panic!("a fault"));
    }
}

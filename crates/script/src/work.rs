//! Counts the work of a script that Lua's instruction count misses, in units of instructions.
//!
//! A single instruction can take a second of CPU time: `s:upper()` of a large string, a sort, or a lookup among keys
//! chosen to collide. The patched Lua counts its own work (`../lua/lwork.h`), and this crate's functions count theirs
//! here. The count depends only on the script's actions, so it is equal on every replica. One unit corresponds to
//! about 10 ns.
//!
//! The counter is thread-local, because a run stays on one thread.
#![expect(unsafe_code, reason = "Lua's count is reached by calls of C")]

use std::{
    cell::{Cell, RefCell},
    ffi::{c_int, c_uint, c_ulonglong},
    ptr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use meridian_command::Limit;
use meridian_topology::Format;
use mlua::ffi::lua_State;

use crate::{legacy, raise};

unsafe extern "C" {
    fn luai_beginwork();
    fn luai_setprices(full: c_int, bounded: c_int, long_runs: c_int);
    fn luai_hashwhole(is_on: c_int);
    fn luai_isstarved() -> c_int;
    fn luai_endwork();
    fn luai_stopat(stop: c_ulonglong);
    fn luai_onlong(callback: Option<extern "C" fn()>, work: c_ulonglong);
    fn luai_reportlong();
    fn luai_runin(state: *mut lua_State);
    fn luai_addwork(count: c_ulonglong);
    fn luai_workdone() -> c_ulonglong;
    fn luai_workover() -> c_int;
    fn luai_forgetcrowd();
    fn luai_isrunning() -> c_int;
    fn luai_setserial(serial: c_uint);
    fn luai_begincompile(stop: c_ulonglong);
    fn luai_endcompile() -> c_ulonglong;
}

/// The cost of passing one value to or from a function of this crate.
pub(crate) const VALUE: usize = 12;

/// The cost of formatting a number.
pub(crate) const NUMBER: usize = 40;

/// A run with this much work takes a few milliseconds.
pub(crate) const LONG: u64 = 200_000;

/// The run has exhausted its budget, or was killed. However the caller handles this error, the script stops before its next
/// instruction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Over;

impl Over {
    fn text(self) -> &'static str {
        if is_killed() {
            "Error running script. Script killed by user with SCRIPT KILL."
        } else {
            exceed(Limit::Work);
            "script exceeded its limit of instructions"
        }
    }
}

impl From<Over> for String {
    fn from(over: Over) -> String {
        over.text().to_owned()
    }
}

impl From<Over> for mlua::Error {
    fn from(over: Over) -> mlua::Error {
        raise::table(format!("ERR {}", over.text()))
    }
}

/// Resets the counter to 0, and forgets the last run's kill flag and exceeded limit. A call of `end` must follow.
pub(crate) fn begin() {
    KILL.set(None);
    EXCEEDED.set(None);
    // SAFETY: this call, like all those below, accesses only thread-local state.
    unsafe { luai_beginwork() };
}

thread_local! {
    static FORMAT: Cell<Format> = const { Cell::new(Format::FIRST) };
    static EXCEEDED: Cell<Option<Limit>> = const { Cell::new(None) };
    /// The count at which the run has exhausted its budget.
    static END: Cell<u64> = const { Cell::new(u64::MAX) };
    static KILL: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
    static ON_LONG: Cell<Option<fn()>> = const { Cell::new(None) };
}

/// Records that the run has run into a limit, unless it has into another before.
pub(crate) fn exceed(limit: Limit) {
    EXCEEDED.set(exceeded().or(Some(limit)));
}

/// The first limit into which the run has run.
pub(crate) fn exceeded() -> Option<Limit> {
    // SAFETY: see `begin`.
    EXCEEDED.get().or_else(|| (unsafe { luai_isstarved() } != 0).then_some(Limit::LuaMemory))
}

/// Sets the flag that kills the run.
pub(crate) fn kill_by(flag: Option<Arc<AtomicBool>>) {
    KILL.set(flag);
}

/// Whether the run was killed. A run of a log entry never is.
pub(crate) fn is_killed() -> bool {
    KILL.with_borrow(|kill| kill.as_ref().is_some_and(|kill| kill.load(Ordering::Relaxed)))
}

/// Has `callback` called once, as soon as a run on this thread has done [`LONG`] work. It must not panic.
pub(crate) fn on_long(callback: Option<fn()>) {
    extern "C" fn call() {
        ON_LONG.take().into_iter().for_each(|callback| callback());
    }
    ON_LONG.set(callback);
    // SAFETY: see `begin`.
    unsafe { luai_onlong(callback.and(Some(call)), LONG) };
}

/// Calls the callback of [`on_long`] now, before long work that is only counted afterwards.
pub(crate) fn report_long() {
    // SAFETY: see `begin`.
    unsafe { luai_reportlong() };
}

/// Calls `create`. The Lua states that it creates hash all bytes of a string if `is_whole`, and otherwise at most 32.
pub(crate) fn hashing_whole_strings<T>(is_whole: bool, create: impl FnOnce() -> T) -> T {
    // SAFETY: see `begin`.
    unsafe { luai_hashwhole(is_whole.into()) };
    let created = create();
    // SAFETY: as above.
    unsafe { luai_hashwhole(0) };
    created
}

/// The format of the run's log entry.
pub(crate) fn format() -> Format {
    FORMAT.get()
}

/// Selects the prices of a log entry format for all following work.
pub(crate) fn price_for(format: Format) {
    FORMAT.set(format);
    let [full, bounded, long_runs] = legacy::prices::switches(format).map(c_int::from);
    // SAFETY: see `begin`.
    unsafe { luai_setprices(full, bounded, long_runs) };
}

/// Removes the limit at the end of a run, so that further work stops nothing.
pub(crate) fn end() {
    // SAFETY: see `begin`.
    unsafe { luai_endwork() };
}

/// Sets the count `stop` at which the running coroutine's hook is called before its next instruction, and the count
/// `end` at which the budget is exhausted. `stop` is never later.
pub(crate) fn stop_at(stop: u64, end: u64) {
    END.set(end);
    // SAFETY: see `begin`.
    unsafe { luai_stopat(stop) };
}

/// Calls `run` with `state` registered as the running coroutine, whose hook is called when the limit is reached.
///
/// # Safety
/// The state must stay alive during the call, and must have a hook.
pub(crate) unsafe fn run_in<T>(state: *mut lua_State, run: impl FnOnce() -> T) -> T {
    struct Left;
    impl Drop for Left {
        fn drop(&mut self) {
            // SAFETY: see `begin`.
            unsafe { luai_runin(ptr::null_mut()) };
        }
    }
    let _left = Left;
    // SAFETY: the caller keeps the state alive, and the guard unregisters it when this function exits.
    unsafe { luai_runin(state) };
    run()
}

/// Adds work to the counter.
pub(crate) fn add(count: usize) {
    // SAFETY: see `begin`.
    unsafe { luai_addwork(count as c_ulonglong) };
}

/// Adds work to the counter and checks the limit, for loops that may run long.
///
/// # Errors
/// If the run has exhausted its budget, or was killed.
pub(crate) fn spend(count: usize) -> Result<(), Over> {
    add(count);
    // SAFETY: see `begin`.
    if unsafe { luai_workover() } == 0 || done() < END.get() && !is_killed() { Ok(()) } else { Err(Over) }
}

/// The work counted since `begin`.
pub(crate) fn done() -> u64 {
    // SAFETY: see `begin`.
    unsafe { luai_workdone() }
}

/// Resets the surcharge that interned strings pay for hash collisions without whole hashes. Called when a Lua state is reset.
pub(crate) fn forget_crowd() {
    // SAFETY: see `begin`.
    unsafe { luai_forgetcrowd() };
}

/// Whether the code of a script is running, rather than the sandbox's own.
pub(crate) fn is_running() -> bool {
    // SAFETY: see `begin`.
    unsafe { luai_isrunning() != 0 }
}

/// Sets the serial number of the next Lua object. Objects are hashed by serial number instead of by address.
pub(crate) fn number_objects_from(first: u32) {
    // SAFETY: see `begin`.
    unsafe { luai_setserial(first) };
}

/// Runs the compiler with a separate counter, and aborts it at `limit`. Returns its result and the counted work.
pub(crate) fn compiling<T>(limit: u64, compile: impl FnOnce() -> T) -> (T, u64) {
    report_long();
    // SAFETY: see `begin`. The compiler runs no script, so calls do not nest.
    unsafe { luai_begincompile(limit) };
    let compiled = compile();
    // SAFETY: as above.
    (compiled, unsafe { luai_endcompile() })
}

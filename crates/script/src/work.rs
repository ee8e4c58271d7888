//! What scripts do that Lua's instructions do not tell, counted in instructions.
//!
//! One instruction may keep a processor for a second: `s:upper()` of a large text, a sort, a look-up among keys that were
//! chosen to collide. Lua counts its own part (`../lua/lwork.h`), functions of this crate count theirs here. What is
//! counted follows from what a script does alone, so it is the same on every replica. A unit stands for about 10 ns.
//!
//! The count belongs to the thread, as a run does.
#![expect(unsafe_code, reason = "Lua's count is reached by calls of C")]

use std::{
    cell::Cell,
    ffi::{c_int, c_uint, c_ulonglong},
    ptr,
};

use mlua::ffi::lua_State;

use crate::raise;

unsafe extern "C" {
    fn luai_beginwork();
    fn luai_setfullprices(full: c_int);
    fn luai_endwork();
    fn luai_stopat(stop: c_ulonglong);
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

/// What a call of a function of this crate takes for every value that it is given or gives.
pub(crate) const VALUE: usize = 12;

/// Earlier formats pay less for numbers as texts, for comparing and searching texts, and for replies and results.
const FORMAT_OF_FULL_PRICES: u8 = 5;
/// To write a number in digits.
pub(crate) const NUMBER: usize = 40;

/// The run has no time left. Whatever a function makes of it, the script ends before its next instruction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Over;

const OVER: &str = "script exceeded its limit of instructions";

impl From<Over> for String {
    fn from(_: Over) -> String {
        OVER.to_owned()
    }
}

impl From<Over> for mlua::Error {
    fn from(_: Over) -> mlua::Error {
        raise::table(format!("ERR {OVER}"))
    }
}

/// Counts from 0. `end` must follow.
pub(crate) fn begin() {
    // SAFETY: this and all below touch what belongs to this thread alone.
    unsafe { luai_beginwork() };
}

thread_local! {
    static FULL_PRICES: Cell<bool> = const { Cell::new(false) };
}

/// Whether the run belongs to an entry of a format with full prices.
pub(crate) fn has_full_prices() -> bool {
    FULL_PRICES.get()
}

/// Like [`spend`], for work that earlier formats do not count.
///
/// # Errors
/// If the run has no time left.
pub(crate) fn spend_if_full_prices(count: usize) -> Result<(), Over> {
    if FULL_PRICES.get() { spend(count) } else { Ok(()) }
}

/// Like [`add`], for work that earlier formats do not count.
pub(crate) fn add_if_full_prices(count: usize) {
    if FULL_PRICES.get() {
        add(count);
    }
}

/// Counts at the prices of a format from now on.
pub(crate) fn price_for(format: u8) {
    FULL_PRICES.set(format >= FORMAT_OF_FULL_PRICES);
    // SAFETY: see `begin`.
    unsafe { luai_setfullprices(c_int::from(format >= FORMAT_OF_FULL_PRICES)) };
}

/// Nothing is ended any more.
pub(crate) fn end() {
    // SAFETY: see `begin`.
    unsafe { luai_endwork() };
}

/// Chooses at which count the hook of what runs is called before its next instruction.
pub(crate) fn stop_at(stop: u64) {
    // SAFETY: see `begin`.
    unsafe { luai_stopat(stop) };
}

/// Runs something in a coroutine, whose hook is called when it has to end.
///
/// # Safety
/// The state must live, and have a hook.
pub(crate) unsafe fn run_in<T>(state: *mut lua_State, run: impl FnOnce() -> T) -> T {
    struct Left;
    impl Drop for Left {
        fn drop(&mut self) {
            // SAFETY: see `begin`.
            unsafe { luai_runin(ptr::null_mut()) };
        }
    }
    let _left = Left;
    // SAFETY: as above, until it is left.
    unsafe { luai_runin(state) };
    run()
}

/// Counts.
pub(crate) fn add(count: usize) {
    // SAFETY: see `begin`.
    unsafe { luai_addwork(count as c_ulonglong) };
}

/// Counts in a loop that may be long.
///
/// # Errors
/// If the run has no time left.
pub(crate) fn spend(count: usize) -> Result<(), Over> {
    add(count);
    // SAFETY: see `begin`.
    if unsafe { luai_workover() } == 0 { Ok(()) } else { Err(Over) }
}

/// What is counted since `begin`.
pub(crate) fn done() -> u64 {
    // SAFETY: see `begin`.
    unsafe { luai_workdone() }
}

/// A state is as good as new.
pub(crate) fn forget_crowd() {
    // SAFETY: see `begin`.
    unsafe { luai_forgetcrowd() };
}

/// Whether the code of a script is running, rather than the sandbox's own.
pub(crate) fn is_running() -> bool {
    // SAFETY: see `begin`.
    unsafe { luai_isrunning() != 0 }
}

/// Numbers the Lua objects that are created from now on, starting with `first`.
pub(crate) fn number_objects_from(first: u32) {
    // SAFETY: see `begin`.
    unsafe { luai_setserial(first) };
}

/// Runs the compiler with a count of its own, which ends it at `limit`. Returns the work that was counted.
pub(crate) fn compiling<T>(limit: u64, compile: impl FnOnce() -> T) -> (T, u64) {
    // SAFETY: see `begin`. The compiler runs no script, so calls do not nest.
    unsafe { luai_begincompile(limit) };
    let compiled = compile();
    // SAFETY: as above.
    (compiled, unsafe { luai_endcompile() })
}

//! How long a script may run: counted in instructions and in what else it does ([`work`]), so that it ends at the same
//! instruction on every replica.
#![expect(
    unsafe_code,
    reason = "the binding can only put a new hook there: the benchmark EVAL of the engine"
)]

use std::{
    cell::{Cell, RefCell},
    ffi::c_int,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use mlua::{HookTriggers, Lua, VmState, ffi};

use crate::{RunOptions, raise::table, work};

/// Instructions between two looks.
const STEP: u32 = 4096;

/// Makes the next look come after a whole step, wherever the last run has ended.
///
/// # Safety
/// The state must have a hook.
pub(crate) unsafe fn begin_step(state: *mut ffi::lua_State) {
    // SAFETY: this sets what is there already.
    unsafe { ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::lua_gethookmask(state), STEP as c_int) };
}

/// Instructions per second of `os.clock`, which has no other clock.
const PER_SECOND: f64 = 100_000_000.0;

/// A log entry of the first format was executed by programs that counted hardly more than instructions, however long those
/// took. It ends where it ended there, unless it did so much that no replica can have come to its end: this many times what
/// the limit allows today, and the usual limit at least.
const FIRST_FORMAT_TIMES: u64 = 300;
const USUAL_LIMIT: u64 = 100_000_000;

/// What can be killed looks whether it is meant after so much.
const KILL_CHECK_WORK: u64 = 5_000_000;

thread_local! {
    static TEXT_MAX: Cell<usize> = const { Cell::new(0) };
}

/// [`RunOptions::text_bytes`] of the run on this thread.
pub(crate) fn text_max() -> usize {
    TEXT_MAX.get()
}

/// What a run has used of its budget.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget {
    /// See [`RunOptions::format`](crate::RunOptions::format).
    format: Rc<Cell<u8>>,
    /// As the first format counts. The other count is that of [`work`].
    used: Rc<Cell<u64>>,
    limit: Rc<Cell<u64>>,
    over: Rc<Cell<bool>>,
    kill: Rc<RefCell<Option<Arc<AtomicBool>>>>,
}

impl Budget {
    /// Counts from now on what a state does.
    pub(crate) fn watch(&self, lua: &Lua) -> mlua::Result<()> {
        let budget = self.clone();
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEP), move |_, _| {
            // The main thread has the hook too, and its countdown runs on over all scripts of this OS thread.
            if !work::is_running() {
                return Ok(VmState::Continue);
            }
            if budget.kill.borrow().as_ref().is_some_and(|kill| kill.load(Ordering::Relaxed)) {
                budget.over.set(true);
                return Err(table("ERR Error running script. Script killed by user with SCRIPT KILL."));
            }
            budget.charge(u64::from(STEP))?;
            budget.choose_stop();
            Ok(VmState::Continue)
        })
    }

    /// Readies it for a run.
    pub(crate) fn begin(&self, terms: &RunOptions) {
        self.format.set(terms.format);
        work::price_for(terms.format);
        self.used.set(0);
        self.limit.set(terms.instructions);
        self.over.set(false);
        self.kill.replace(terms.kill.clone());
        TEXT_MAX.set(terms.text_bytes);
    }

    /// Begins to count: the code of the script comes next.
    pub(crate) fn start(&self) {
        work::begin();
        self.choose_stop();
    }

    fn choose_stop(&self) {
        let end = self.most().saturating_add(1);
        let is_mortal = self.kill.borrow().is_some();
        work::stop_at(if is_mortal { end.min(work::done() + KILL_CHECK_WORK) } else { end });
    }

    /// How much may be done, as [`work`] counts.
    fn most(&self) -> u64 {
        let limit = self.limit.get();
        if self.format.get() > 1 { limit } else { limit.max(USUAL_LIMIT).saturating_mul(FIRST_FORMAT_TIMES) }
    }

    /// Counts work that Lua does not count, as so many instructions.
    pub(crate) fn charge(&self, instructions: u64) -> mlua::Result<()> {
        self.used.set(self.used.get().saturating_add(instructions));
        work::add(usize::try_from(instructions).unwrap_or(usize::MAX));
        let limit = self.limit.get();
        let ends = self.format.get() == 1 && self.used.get() > limit;
        if ends || work::done() > self.most() {
            self.over.set(true);
            return Err(table(format!("ERR script exceeded its limit of {limit} instructions")));
        }
        Ok(())
    }

    /// How many instructions there are left.
    pub(crate) fn left(&self) -> u64 {
        let left = self.most().saturating_sub(work::done());
        let first = self.limit.get().saturating_sub(self.used.get());
        if self.format.get() > 1 { left } else { left.min(first) }
    }

    /// Whether the script has to end.
    pub(crate) fn is_over(&self) -> bool {
        self.over.get()
    }

    /// Seconds of a processor of a fixed speed.
    pub(crate) fn clock(&self) -> f64 {
        let used = if self.format.get() > 1 { work::done() } else { self.used.get() };
        used as f64 / PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_entry_ends_when_nobody_can_have_come_to_its_end() {
        let budget = Budget::default();
        let terms = |format| RunOptions { format, instructions: 1000, ..crate::tests::terms() };
        budget.begin(&terms(1));
        budget.start();
        work::add((USUAL_LIMIT * FIRST_FORMAT_TIMES - 10) as usize);
        assert!(budget.charge(10).is_ok());
        assert!(budget.charge(1).is_err() && budget.is_over());
        budget.begin(&terms(2));
        budget.start();
        work::add(900);
        assert_eq!(budget.left(), 100);
        assert!(budget.charge(101).is_err());
        work::end();
    }
}

//! Limits how long a script may run. The limit counts Lua instructions and other work ([`work`]) instead of time, so
//! that a script stops at the same instruction on every replica.
#![expect(
    unsafe_code,
    reason = "the binding can only put a new hook there: the benchmark EVAL of the engine"
)]

use std::{
    cell::{Cell, RefCell},
    ffi::c_int,
    rc::Rc,
    sync::{Arc, atomic::AtomicBool},
};

use meridian_command::Limit;
use meridian_topology::{Feature, Format};
use mlua::{HookTriggers, Lua, VmState, ffi};

use crate::{RunOptions, raise::table, work};

/// The number of instructions between two calls of the hook that checks the budget.
const STEP: u32 = 4096;

/// Resets the hook's countdown to a full step, so that the next check does not depend on where the previous run ended.
///
/// # Safety
/// The state must have a hook.
pub(crate) unsafe fn begin_step(state: *mut ffi::lua_State) {
    // SAFETY: this reinstalls the state's existing hook and mask.
    unsafe { ffi::lua_sethook(state, ffi::lua_gethook(state), ffi::lua_gethookmask(state), STEP as c_int) };
}

/// Instructions per second of `os.clock`, which is derived from the instruction count instead of a real clock.
const PER_SECOND: f64 = 100_000_000.0;

/// Entries without [`Feature::ScriptWork`] count little besides instructions, however long those take. A script
/// in such an entry must stop at the same instruction as it did there, unless it does so much work that no replica can
/// have finished it. That bound is this factor times the run's limit, or times the default limit if that is larger.
const FIRST_FORMAT_TIMES: u64 = 300;
const USUAL_LIMIT: u64 = 100_000_000;

/// A script that can be killed checks the kill flag after at most this much work, in instructions.
const KILL_CHECK_WORK: u64 = 5_000_000;

thread_local! {
    static TEXT_MAX: Cell<usize> = const { Cell::new(0) };
}

/// Whether a text exceeds the [`RunOptions::text_bytes`] of the current run on this thread. The caller must then fail.
pub(crate) fn is_too_long(text: &[u8]) -> bool {
    let is_over = text.len() > TEXT_MAX.get();
    if is_over {
        work::exceed(Limit::Memory);
    }
    is_over
}

/// The instruction budget of a run, and how much of it is used. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    /// The format of the run's log entry: [`RunOptions::format`](crate::RunOptions::format).
    format: Rc<Cell<Format>>,
    /// The instructions used, as entries without [`Feature::ScriptWork`] count them. Later formats use the counter in
    /// [`work`].
    used: Rc<Cell<u64>>,
    limit: Rc<Cell<u64>>,
    over: Rc<Cell<bool>>,
    kill: Rc<RefCell<Option<Arc<AtomicBool>>>>,
}

impl Default for Budget {
    /// Without a limit, because a new sandbox runs its prelude before its first run begins.
    fn default() -> Budget {
        Budget {
            format: Rc::default(),
            used: Rc::default(),
            limit: Rc::new(Cell::new(u64::MAX)),
            over: Rc::default(),
            kill: Rc::default(),
        }
    }
}

impl Budget {
    /// Installs the hook that charges a Lua state's instructions to this budget and checks the kill flag.
    pub(crate) fn watch(&self, lua: &Lua) -> mlua::Result<()> {
        let budget = self.clone();
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEP), move |_, _| {
            // Lua's main thread has the hook too. Its countdown carries over between all scripts of this OS thread, so
            // it must not be charged.
            if !work::is_running() {
                return Ok(VmState::Continue);
            }
            if work::is_killed() {
                budget.over.set(true);
                return Err(work::Over.into());
            }
            budget.charge(u64::from(STEP))?;
            budget.choose_stop();
            Ok(VmState::Continue)
        })
    }

    /// Resets the budget for a new run.
    pub(crate) fn begin(&self, terms: &RunOptions) {
        self.format.set(terms.format);
        work::price_for(terms.format);
        self.used.set(0);
        self.limit.set(terms.instructions);
        self.over.set(false);
        self.kill.replace(terms.kill.clone());
        TEXT_MAX.set(terms.text_bytes);
    }

    /// Starts counting work. Call it immediately before the script's code runs.
    pub(crate) fn start(&self) {
        work::begin();
        work::kill_by(self.kill.borrow().clone());
        self.choose_stop();
    }

    fn choose_stop(&self) {
        let end = self.most().saturating_add(1);
        let is_mortal = self.kill.borrow().is_some();
        work::stop_at(if is_mortal { end.min(work::done() + KILL_CHECK_WORK) } else { end }, end);
    }

    /// The format of the run's log entry.
    pub(crate) fn format(&self) -> Format {
        self.format.get()
    }

    /// Whether the limit applies to the counter in [`work`] rather than to `used`.
    fn counts_work(&self) -> bool {
        self.format.get().has(Feature::ScriptWork)
    }

    /// The run's limit on the counter in [`work`].
    fn most(&self) -> u64 {
        let limit = self.limit.get();
        if self.counts_work() { limit } else { limit.max(USUAL_LIMIT).saturating_mul(FIRST_FORMAT_TIMES) }
    }

    /// Charges `instructions` for work that Lua does not count. Fails if that exceeds the budget.
    pub(crate) fn charge(&self, instructions: u64) -> mlua::Result<()> {
        self.used.set(self.used.get().saturating_add(instructions));
        work::add(usize::try_from(instructions).unwrap_or(usize::MAX));
        let limit = self.limit.get();
        let ends = !self.counts_work() && self.used.get() > limit;
        if ends || work::done() > self.most() {
            self.over.set(true);
            work::exceed(Limit::Work);
            return Err(table(format!("ERR script exceeded its limit of {limit} instructions")));
        }
        Ok(())
    }

    /// The number of instructions left.
    pub(crate) fn left(&self) -> u64 {
        let left = self.most().saturating_sub(work::done());
        let first = self.limit.get().saturating_sub(self.used.get());
        if self.counts_work() { left } else { left.min(first) }
    }

    /// Whether the script must stop, because it exceeded its limit or was killed.
    pub(crate) fn is_over(&self) -> bool {
        self.over.get()
    }

    /// The value of `os.clock`: the work done, in seconds of a processor with a fixed speed.
    pub(crate) fn clock(&self) -> f64 {
        let used = if self.counts_work() { work::done() } else { self.used.get() };
        used as f64 / PER_SECOND
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_of_the_first_format_ends_at_a_multiple_of_the_usual_limit() {
        let budget = Budget::default();
        let terms = |format| RunOptions { format, instructions: 1000, ..crate::tests::terms() };
        budget.begin(&terms(Format::FIRST));
        budget.start();
        work::add((USUAL_LIMIT * FIRST_FORMAT_TIMES - 10) as usize);
        assert!(budget.charge(10).is_ok());
        assert!(budget.charge(1).is_err() && budget.is_over());
        budget.begin(&terms(Feature::ScriptWork.format()));
        budget.start();
        work::add(900);
        assert_eq!(budget.left(), 100);
        assert!(budget.charge(101).is_err());
        work::end();
    }
}

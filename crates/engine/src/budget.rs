//! Enforces the budget of one command: its work, its reply and temporary memory, and the data that it adds.
//!
//! A transaction or a script counts as one command. All measures are logical (elements, bytes of data), so they are
//! equal on all replicas. A command is rejected *before* it changes anything. In a transaction or script, that is a
//! [refusal](Meter::refusal), which stops its trial. [`cost`] prices arguments and replies, [`tally`] counts the work of
//! the data
//! structures, [`opened`] bounds the values that it may load from disk, and [`throttle`] bounds a whole log entry.

pub(crate) mod cost;
pub(crate) mod opened;
pub(crate) mod tally;
pub(crate) mod throttle;

use std::cell::{Cell, RefCell};

use meridian_command::{Limit, ReplyError, Steps, settings::Settings};
use meridian_topology::{Feature, Format};
use tally::{Exceeded, Terms};

use crate::trace::Tracer;

/// Maximum size of a reply in bytes: the largest possible value plus its RESP framing.
pub(crate) const REPLY_BYTES_MAX: usize = (512 << 20) + 1024;
/// Reply bytes that one database may produce in one log entry or read batch. The command that crosses this limit is
/// the last one to run.
pub(crate) const BATCH_REPLY_BYTES: usize = 8 << 20;
/// Bytes of memory that a command may always use, however small its database is.
const MEMORY_MIN: usize = 32 << 20;
/// Bytes by which the data that one command adds may exceed its database's memory limit.
const GROWTH_BEYOND_QUOTA: usize = 4 << 20;
/// A log entry may add the memory limit divided by this number, and at least [`BATCH_GROWTH_MIN`] bytes.
const BATCH_GROWTH_SHARE: usize = 16;
const BATCH_GROWTH_MIN: usize = 256 << 10;
/// Units of work that a thread with other tasks may do without yielding: about 5 ms.
const QUICK_WORK: u64 = 500_000;
/// The corresponding limit for a read. It is lower because many reads may be queued on that thread.
const QUICK_READ_WORK: u64 = 150_000;
/// Units of work for a read that has not yet been admitted as a long read: about 0.1 s.
const TRIAL_WORK: u64 = 10_000_000;
/// Pattern-matching steps per unit of work.
const STEPS_PER_UNIT: u64 = 2;

/// The limits of a database's commands. They depend only on replicated settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandLimits {
    /// Units of work per command. A unit is one Lua instruction, about 10 ns.
    pub(crate) work: u64,
    /// Units of work per script or transaction; at least `work`.
    pub(crate) script_work: u64,
    /// Bytes of a command's reply, and of its temporary memory.
    pub(crate) memory: usize,
    /// Bytes of data that a command may add.
    pub(crate) growth: usize,
    /// Units of work, and added bytes, that the database may use in one log entry or read batch.
    pub(crate) batch_work: u64,
    pub(crate) batch_growth: usize,
    /// Bytes of stored values that a command may [open](opened), and that one collection may grow to.
    pub(crate) opened: usize,
    /// The same for the database in one log entry or read batch. With `usize::MAX`, none are counted.
    pub(crate) batch_opened: usize,
}

impl CommandLimits {
    /// No limits: for log entries whose format predates budgets, and for internal commands.
    pub(crate) const NONE: CommandLimits = CommandLimits {
        work: u64::MAX,
        script_work: u64::MAX,
        memory: usize::MAX,
        growth: usize::MAX,
        batch_work: u64::MAX,
        batch_growth: usize::MAX,
        opened: usize::MAX,
        batch_opened: usize::MAX,
    };

    /// The limits of a database with a memory limit of `quota` bytes and a limit of `max_work` units; 0 means that it has
    /// none of its own. `opened` is as [`CommandLimits::opened`].
    pub(crate) fn of(
        settings: &Settings,
        format: Format,
        quota: i64,
        max_work: u64,
        opened: usize,
    ) -> CommandLimits {
        let (work, script_work) = match max_work {
            0 => (settings.max_work(), settings.max_script_work(format)),
            own => (own, own),
        };
        let bytes = |value: i64| usize::try_from(value).ok().filter(|bytes| *bytes > 0);
        let quota = bytes(quota);
        let node = bytes(settings.maxmemory);
        let memory = (bytes(settings.command_max_memory).unwrap_or(usize::MAX))
            .min(quota.map_or(usize::MAX, |quota| quota.saturating_mul(2)))
            .min(node.map_or(usize::MAX, |node| node / 2))
            .max(MEMORY_MIN);
        let growth = quota.map_or(usize::MAX, |quota| quota.saturating_add(GROWTH_BEYOND_QUOTA));
        let batch_growth = |limit: Option<usize>, least: usize| {
            limit.map_or(usize::MAX, |limit| (limit / BATCH_GROWTH_SHARE).max(least))
        };
        CommandLimits {
            opened,
            batch_opened: opened,
            work,
            script_work,
            memory,
            growth: growth.min(growth_within(memory)),
            batch_work: settings.batch_max_work.cast_unsigned(),
            batch_growth: batch_growth(quota, BATCH_GROWTH_MIN).min(batch_growth(node, BATCH_GROWTH_MIN)),
        }
    }

    /// The value of [`CommandLimits::opened`] for all databases. `of_entry` applies without `maxdata`.
    #[inline]
    pub(crate) fn opened_max(settings: &Settings, of_entry: Option<usize>) -> usize {
        let share = usize::try_from(settings.maxmemory).unwrap_or(usize::MAX) / opened::MAXMEMORY_DIVISOR;
        if settings.data_limit().is_some() {
            share.max(1)
        } else {
            of_entry.map_or(usize::MAX, |bytes| bytes.max(1))
        }
    }

    /// The limits of a read with this allowance.
    pub(crate) fn within(self, allowance: Allowance) -> CommandLimits {
        match allowance {
            Allowance::Quick => {
                CommandLimits { memory: BATCH_REPLY_BYTES, ..self.with_work(QUICK_READ_WORK) }
            }
            Allowance::Trial => self.with_work(TRIAL_WORK.min(self.work)),
            Allowance::Full => self,
        }
    }

    /// The limits of commands that have passed their trial, and are repeated within `work` units.
    pub(crate) fn for_redo(self, work: u64) -> CommandLimits {
        CommandLimits { work, growth: usize::MAX, opened: usize::MAX, ..self }
    }

    /// The same limits, with `work` units for a command and for a script alike.
    pub(crate) fn with_work(self, work: u64) -> CommandLimits {
        CommandLimits { work, script_work: work, ..self }
    }
}

/// The bytes of data that a command may add under a memory limit of `memory` bytes.
fn growth_within(memory: usize) -> usize {
    memory.saturating_mul(2).saturating_add(GROWTH_BEYOND_QUOTA)
}

/// The part of its budget that a read may use. A read that needs more ends with [`ReadError::Long`](crate::ReadError::Long).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Allowance {
    /// A few milliseconds, for a read on a thread that has other tasks.
    Quick,
    /// A tenth of a second, because an expensive write to the same database may be waiting for the read.
    Trial,
    /// The whole budget.
    #[default]
    Full,
}

/// The amount of a budget that has been used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spent {
    pub(crate) work: u64,
    /// Bytes of replies, and of messages that are buffered until the end of the entry.
    pub(crate) replied: usize,
    pub(crate) grown: usize,
    /// Bytes of the stored values that no earlier command of the entry or read batch has opened, without the database's largest.
    pub(crate) opened: usize,
}

impl Spent {
    pub(crate) fn add(&mut self, other: Spent) {
        self.work = self.work.saturating_add(other.work);
        self.replied = self.replied.saturating_add(other.replied);
        self.grown = self.grown.saturating_add(other.grown);
        self.opened = self.opened.saturating_add(other.opened);
    }

    /// Whether a database that has spent this much in one entry or read batch must yield to other databases.
    pub(crate) fn overruns(&self, limits: &CommandLimits) -> bool {
        self.work >= limits.batch_work || self.grown >= limits.batch_growth
    }

    /// Whether the database's next command must be deferred to a later entry or read batch.
    pub(crate) fn fills_batch(&self, limits: &CommandLimits) -> bool {
        self.overruns(limits) || self.replied >= BATCH_REPLY_BYTES || self.opened >= limits.batch_opened
    }
}

/// The permission to run a command's handler, from [`cost::admit`]. It is empty if the data structures do not charge
/// the command.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(crate) struct Admitted(Option<Admission>);

#[derive(Clone, Copy, Debug)]
struct Admission {
    is_light: bool,
    is_write: bool,
    arguments: usize,
    /// Bytes of data that the earlier commands of the transaction or script have added.
    grown: usize,
}

/// Measures the resources that the commands of a log entry or read batch use, one command at a time.
#[derive(Debug)]
pub(crate) struct Meter {
    limits: Cell<CommandLimits>,
    /// The format of the log entry; the newest outside the log.
    format: Format,
    /// Whether a handler is running, whose charges are in the [`tally`] and not yet in `work`.
    is_running: Cell<bool>,
    work: Cell<u64>,
    replied: Cell<usize>,
    grown: Cell<usize>,
    opened: Cell<usize>,
    opened_values: RefCell<opened::OpenedValues>,
    /// Bytes of temporary memory of the innermost command.
    scratch: Cell<usize>,
    /// Units of work of the commands before the current one.
    earlier: Cell<u64>,
    refused: Cell<bool>,
    refusal: RefCell<Option<(Limit, ReplyError)>>,
    /// Called once, when the total work exceeds [`QUICK_WORK`]. It does not affect any result.
    on_long: Cell<Option<fn()>>,
    /// Like `on_long`, it affects no result.
    pub(crate) tracer: Tracer,
}

impl Meter {
    pub(crate) fn new(format: Format, limits: CommandLimits, on_long: Option<fn()>) -> Meter {
        Meter {
            limits: Cell::new(limits),
            format,
            is_running: Cell::new(false),
            work: Cell::new(0),
            replied: Cell::new(0),
            grown: Cell::new(0),
            opened: Cell::new(0),
            opened_values: RefCell::default(),
            scratch: Cell::new(0),
            earlier: Cell::new(0),
            refused: Cell::new(false),
            refusal: RefCell::new(None),
            on_long: Cell::new(on_long),
            tracer: Tracer::default(),
        }
    }

    /// A meter without limits.
    pub(crate) fn unlimited() -> Meter {
        Meter::new(Format::NEWEST, CommandLimits::NONE, None)
    }

    pub(crate) fn limits(&self) -> CommandLimits {
        self.limits.get()
    }

    pub(crate) fn set_limits(&self, limits: CommandLimits) {
        self.limits.set(limits);
    }

    /// Runs a script or a transaction, whose commands share a budget that may be larger than that of one alone.
    #[inline]
    pub(crate) fn with_script_budget<R>(&self, run: impl FnOnce() -> R) -> R {
        let limits = self.limits();
        self.set_limits(limits.with_work(limits.script_work));
        let outcome = run();
        self.set_limits(limits);
        outcome
    }

    #[inline]
    pub(crate) fn format(&self) -> Format {
        self.format
    }

    /// Records that the current command has run into a limit, and returns `error`. Every limit that Redis does not have
    /// must pass through here, so that no script continues without one of its writes.
    #[cold]
    pub(crate) fn refuse(&self, limit: Limit, error: ReplyError) -> ReplyError {
        if self.format.has(Feature::AtomicStops) {
            self.refused.set(true);
            let mut refusal = self.refusal.borrow_mut();
            // A script's own error for the same limit says more than that of its last call.
            if refusal.as_ref().is_none_or(|(first, _)| *first == limit) {
                *refusal = Some((limit, error.clone()));
            }
        }
        error
    }

    /// The first limit into which the current command or one of its inner commands has run, and the last error for it.
    #[inline]
    pub(crate) fn refusal(&self) -> Option<(Limit, ReplyError)> {
        if self.refused.get() { self.refusal.borrow().clone() } else { None }
    }

    /// Whether any limits apply. Without limits, prices need not be calculated.
    pub(crate) fn is_enforced(&self) -> bool {
        self.limits().work != u64::MAX
    }

    /// Runs the handler of an admitted command, and charges the work and the memory of the data structures.
    ///
    /// # Errors
    /// Returns the handler's error. Also fails if the command exceeds the budget, in which case it has changed nothing.
    #[inline]
    pub(crate) fn run(
        &self,
        admitted: Admitted,
        handler: impl FnOnce() -> Result<(), ReplyError>,
    ) -> Result<(), ReplyError> {
        let Admitted(Some(admission)) = admitted else { return handler() };
        let CommandLimits { work, memory, growth, .. } = self.limits();
        let terms = Terms {
            work: if admission.is_light { with_reserve(work) } else { work }.saturating_sub(self.work.get()),
            bytes: if admission.is_write { growth.saturating_sub(admission.grown) } else { memory },
            arguments: admission.arguments,
            on_long: self.on_long.get(),
        };
        self.is_running.set(true);
        let (outcome, usage) = tally::run(terms, handler);
        self.is_running.set(false);
        // The charge that ends a command stands for work that was not done, and may be far beyond the budget.
        self.add(if outcome.is_ok() { usage.work } else { usage.work.min(terms.work) });
        if usage.grown > 0 {
            // The arguments and the handler have declared a part of the same data in advance.
            self.note_growth(usage.grown.saturating_sub(self.grown.get() - admission.grown));
        }
        outcome.unwrap_or_else(|limit| Err(self.aborted(limit, admission.is_write)))
    }

    /// The error for a command that was aborted at a limit.
    #[cold]
    fn aborted(&self, limit: Exceeded, is_write: bool) -> ReplyError {
        match limit {
            Exceeded::Work => self.exhaust(),
            Exceeded::Bytes if is_write => self.out_of_growth(),
            Exceeded::Bytes => self.out_of_memory(),
        }
    }

    /// The callback for long-running work, unless it has already been called.
    pub(crate) fn on_long(&self) -> Option<fn()> {
        self.on_long.get()
    }

    /// The bytes of data that the current command has added so far.
    pub(crate) fn grown(&self) -> u64 {
        self.grown.get() as u64
    }

    /// The usage of the current command so far.
    pub(crate) fn spent(&self) -> Spent {
        Spent {
            work: self.work(),
            replied: self.replied.get(),
            grown: self.grown.get(),
            opened: self.opened.get(),
        }
    }

    /// Ends the current command and returns its usage. The next command starts with a full budget.
    pub(crate) fn take(&self) -> Spent {
        let spent = Spent {
            work: self.work.take(),
            replied: self.replied.take(),
            grown: self.grown.take(),
            opened: self.opened.take(),
        };
        self.earlier.set(self.earlier.get().saturating_add(spent.work));
        if self.refused.get() {
            self.refusal.take();
        }
        spent
    }

    /// Charges the current command with the usage of its inner commands, which [`Meter::take`] has ended.
    pub(crate) fn resume(&self, spent: Spent) {
        self.earlier.set(self.earlier.get().saturating_sub(spent.work));
        self.work.set(spent.work);
        self.replied.set(spent.replied);
        self.grown.set(spent.grown);
        self.opened.set(spent.opened);
    }

    /// Whether any command was rejected or aborted for exceeding its budget.
    pub(crate) fn has_refused(&self) -> bool {
        self.refused.get()
    }

    /// Units of work that the current command has used so far.
    #[inline]
    pub(crate) fn work(&self) -> u64 {
        self.work.get().saturating_add(if self.is_running.get() { tally::work() } else { 0 })
    }

    /// Whether the work budget is exhausted while temporary memory is still within its limit.
    pub(crate) fn is_out_of_work(&self) -> bool {
        self.left() == 0 && self.scratch.get() <= self.limits().memory
    }

    /// Units of work that are left.
    pub(crate) fn left(&self) -> u64 {
        self.limits().work.saturating_sub(self.work())
    }

    /// Charges work that is already done or cannot be rejected.
    #[inline]
    pub(crate) fn note(&self, units: u64) {
        if self.is_running.get() {
            tally::shorten(units);
        }
        self.add(units);
    }

    /// Like [`Meter::note`], while no handler is running.
    #[inline]
    fn add(&self, units: u64) {
        let work = self.work.get().saturating_add(units);
        self.work.set(work);
        if work.saturating_add(self.earlier.get()) > QUICK_WORK
            && let Some(on_long) = self.on_long.take()
        {
            on_long();
        }
    }

    /// Charges work before it is done.
    ///
    /// # Errors
    /// Fails if the work exceeds the remaining budget. The budget is then exhausted, because calculating the price may
    /// itself have been work.
    #[inline]
    pub(crate) fn spend(&self, units: usize) -> Result<(), ReplyError> {
        if units as u64 >= self.left() && self.is_enforced() {
            return Err(self.exhaust());
        }
        self.note(units as u64);
        Ok(())
    }

    /// Like [`Meter::spend`], after a command of a trial has replied. The [refusal](Meter::refusal) stops that trial.
    pub(crate) fn spend_or_refuse(&self, units: u64) {
        if units >= self.left() && self.is_enforced() {
            self.exhaust();
        } else {
            self.note(units);
        }
    }

    /// Checks that the budget has room for work that a data structure is about to do. Without
    /// [`Feature::MeteredData`], also charges it.
    ///
    /// # Errors
    /// Fails if the work exceeds the remaining budget.
    pub(crate) fn expect(&self, units: usize) -> Result<(), ReplyError> {
        if !self.format.has(Feature::MeteredData) {
            return self.spend(units);
        }
        if units as u64 >= self.left() && self.is_enforced() { Err(self.exhaust()) } else { Ok(()) }
    }

    /// Like [`Meter::spend`], but may exceed the limit by half, so that the cheap commands of a transaction still run
    /// after an expensive one has failed, as they would in Redis.
    #[inline]
    pub(crate) fn spend_reserve(&self, units: usize) -> Result<(), ReplyError> {
        if self.work.get().saturating_add(units as u64) > with_reserve(self.limits().work) {
            return Err(self.exhaust());
        }
        self.add(units as u64);
        Ok(())
    }

    /// Uses up the remaining work budget, and returns the error for too much work.
    #[cold]
    pub(crate) fn exhaust(&self) -> ReplyError {
        self.refused.set(true);
        self.work.set(self.work.get().saturating_add(self.left()));
        self.refuse(Limit::Work, ReplyError::too_much_work(self.limits().work))
    }

    /// Charges temporary memory before it is allocated.
    ///
    /// # Errors
    /// Fails if the command's temporary memory would exceed the limit.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), ReplyError> {
        self.scratch.set(self.scratch.get().saturating_add(bytes));
        if self.scratch.get() > self.limits().memory { Err(self.out_of_memory()) } else { Ok(()) }
    }

    /// Charges memory that is held until the end of the entry, like a reply.
    ///
    /// # Errors
    /// Fails if replies have already used up the memory budget.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), ReplyError> {
        if self.replied.get() >= self.limits().memory {
            return Err(self.out_of_memory());
        }
        self.replied.set(self.replied.get().saturating_add(bytes));
        Ok(())
    }

    /// Records that a reply or temporary memory has exceeded the limit, and returns the error for it.
    #[cold]
    pub(crate) fn out_of_memory(&self) -> ReplyError {
        let error = self.refuse(Limit::Memory, ReplyError::too_much_memory(self.limits().memory));
        // The work done so far is unknown, so charge the whole budget.
        self.exhaust();
        self.replied.set(self.replied.get().max(self.limits().memory));
        error
    }

    /// Records that the added data would exceed the limit, and returns the error for it.
    #[cold]
    fn out_of_growth(&self) -> ReplyError {
        let CommandLimits { memory, growth, .. } = self.limits();
        let (limit, origin) = if growth < growth_within(memory) {
            (Limit::Quota, " The limit follows from the memory quota of the database.")
        } else {
            (Limit::Memory, " The limit follows from command-max-memory.")
        };
        self.refuse(
            limit,
            ReplyError::too_much_growth(
                growth,
                if self.format.has(Feature::AtomicStops) { origin } else { "" },
            ),
        )
    }

    /// Charges data before it is added, and the work of writing it.
    ///
    /// # Errors
    /// Fails if the command would add more data than its limit allows.
    #[inline]
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), ReplyError> {
        if self.grown.get().saturating_add(bytes) > self.limits().growth {
            return Err(self.out_of_growth());
        }
        self.note_growth(bytes);
        Ok(())
    }

    /// Charges data that has already been added.
    #[inline]
    pub(crate) fn note_growth(&self, bytes: usize) {
        self.grown.set(self.grown.get().saturating_add(bytes));
        self.note(bytes as u64 / 8);
    }

    /// Runs a closure that matches patterns, and charges its steps.
    ///
    /// # Errors
    /// Fails if the steps run out, in which case the closure's result is meaningless.
    pub(crate) fn matching<R>(&self, run: impl FnOnce(&mut Steps) -> R) -> Result<R, ReplyError> {
        let before = self.left().saturating_mul(STEPS_PER_UNIT);
        let mut steps = Steps(before);
        let result = run(&mut steps);
        self.note((before - steps.0).div_ceil(STEPS_PER_UNIT));
        if steps.is_exhausted() { Err(self.exhaust()) } else { Ok(result) }
    }

    /// Whether `text` matches a glob pattern.
    ///
    /// # Errors
    /// Fails if matching exceeds the budget.
    pub(crate) fn glob(&self, pattern: &[u8], text: &[u8], nocase: bool) -> Result<bool, ReplyError> {
        if pattern.len().saturating_mul(text.len()) as u64 > QUICK_WORK
            && let Some(on_long) = self.on_long.take()
        {
            on_long();
        }
        self.matching(|steps| steps.glob(pattern, text, nocase))
    }
}

/// The work limit for cheap commands, see [`Meter::spend_reserve`].
#[inline]
fn with_reserve(work: u64) -> u64 {
    work.saturating_add(work / 2)
}

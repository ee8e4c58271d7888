//! The budget of one command: its work, its reply and temporary memory, and the data that it adds.
//!
//! A transaction or a script is one command. All measures are logical (elements, bytes of data), so they are equal on all
//! replicas. A command is refused *before* it changes anything; in a transaction or script that is a runtime error of the
//! inner command. [`cost`] prices commands, [`throttle`] bounds a whole log entry.

pub(crate) mod cost;
pub(crate) mod throttle;

use std::cell::Cell;

use meridian_command::{ReplyError, Steps, settings::Settings};

/// The longest reply: the largest value there may be, and its frame.
pub(crate) const REPLY_BYTES_MAX: usize = (512 << 20) + 1024;
/// Replies of one database in one log entry or read batch, in bytes. The command that crosses this is the last one.
pub(crate) const BATCH_REPLY_BYTES: usize = 8 << 20;
/// A command may always use this much memory, however small its database is.
const MEMORY_MIN: usize = 32 << 20;
/// A command may add this much more than the memory limit of its database.
const GROWTH_BEYOND_QUOTA: usize = 4 << 20;
/// A log entry may add this share of a memory limit, and at least [`BATCH_GROWTH_MIN`] bytes.
const BATCH_GROWTH_SHARE: usize = 16;
const BATCH_GROWTH_MIN: usize = 256 << 10;
/// The work that a thread with other tasks may do without a break: about 5 ms.
const QUICK_WORK: u64 = 500_000;
/// The same for a read, of which many may be queued on that thread.
const QUICK_READ_WORK: u64 = 150_000;
/// The work of a read that has not been admitted as a long one: about 0.1 s.
const TRIAL_WORK: u64 = 10_000_000;
/// Steps of a pattern in a unit of work.
const STEPS_PER_UNIT: u64 = 2;

/// The limits of a database's commands. They follow from replicated settings alone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandLimits {
    /// Units of work of a command; a unit is an instruction of Lua, about 10 ns.
    pub(crate) work: u64,
    /// Bytes of its reply, and of its temporary memory.
    pub(crate) memory: usize,
    /// Bytes of data that it adds.
    pub(crate) growth: usize,
    /// Work and added bytes of the database in one log entry or read batch.
    pub(crate) batch_work: u64,
    pub(crate) batch_growth: usize,
}

impl CommandLimits {
    /// For log entries of the formats before budgets, and for the cluster's own commands.
    pub(crate) const NONE: CommandLimits = CommandLimits {
        work: u64::MAX,
        memory: usize::MAX,
        growth: usize::MAX,
        batch_work: u64::MAX,
        batch_growth: usize::MAX,
    };

    /// The limits of a database with a memory limit of `quota` bytes; 0 is none.
    pub(crate) fn of(settings: &Settings, quota: i64) -> CommandLimits {
        let bytes = |value: i64| usize::try_from(value).ok().filter(|bytes| *bytes > 0);
        let (quota, node) = (bytes(quota), bytes(settings.maxmemory));
        let memory = (bytes(settings.command_max_memory).unwrap_or(usize::MAX))
            .min(quota.map_or(usize::MAX, |quota| quota.saturating_mul(2)))
            .min(node.map_or(usize::MAX, |node| node / 2))
            .max(MEMORY_MIN);
        let growth = quota.map_or(usize::MAX, |quota| quota.saturating_add(GROWTH_BEYOND_QUOTA));
        let batch_growth = |limit: Option<usize>, least: usize| {
            limit.map_or(usize::MAX, |limit| (limit / BATCH_GROWTH_SHARE).max(least))
        };
        CommandLimits {
            work: settings.max_work(),
            memory,
            growth: growth.min(memory.saturating_mul(2).saturating_add(GROWTH_BEYOND_QUOTA)),
            batch_work: settings.batch_max_work.cast_unsigned(),
            batch_growth: batch_growth(quota, BATCH_GROWTH_MIN).min(batch_growth(node, BATCH_GROWTH_MIN)),
        }
    }

    /// The limits of a read with this allowance.
    pub(crate) fn within(self, allowance: Allowance) -> CommandLimits {
        match allowance {
            Allowance::Quick => CommandLimits { work: QUICK_READ_WORK, memory: BATCH_REPLY_BYTES, ..self },
            Allowance::Trial => CommandLimits { work: TRIAL_WORK.min(self.work), ..self },
            Allowance::Full => self,
        }
    }
}

/// The part of its budget that a read may use. A read that needs more ends with [`ReadError::Long`](crate::ReadError::Long).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Allowance {
    /// A few milliseconds, for a thread that has other tasks.
    Quick,
    /// A tenth of a second, while a heavy write of the same database may be waiting for the read.
    Trial,
    /// All of it.
    #[default]
    Full,
}

/// The use of a budget.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spent {
    pub(crate) work: u64,
    /// Bytes of replies, and of messages that wait for the end of the entry.
    pub(crate) replied: usize,
    pub(crate) grown: usize,
}

impl Spent {
    pub(crate) fn add(&mut self, other: Spent) {
        self.work = self.work.saturating_add(other.work);
        self.replied = self.replied.saturating_add(other.replied);
        self.grown = self.grown.saturating_add(other.grown);
    }

    /// Whether a database that has spent this in one entry or read batch has to let the others go first.
    pub(crate) fn overruns(&self, limits: &CommandLimits) -> bool {
        self.work >= limits.batch_work || self.grown >= limits.batch_growth
    }

    /// Whether its next command belongs in a later entry or read batch.
    pub(crate) fn fills_batch(&self, limits: &CommandLimits) -> bool {
        self.overruns(limits) || self.replied >= BATCH_REPLY_BYTES
    }
}

/// Counts what the commands of a log entry or read batch use, one command at a time.
#[derive(Debug)]
pub(crate) struct Meter {
    limits: Cell<CommandLimits>,
    work: Cell<u64>,
    replied: Cell<usize>,
    grown: Cell<usize>,
    /// Temporary memory of the innermost command.
    scratch: Cell<usize>,
    /// The work of the commands before this one.
    earlier: Cell<u64>,
    refused: Cell<bool>,
    /// Called once, when the work passes [`QUICK_WORK`]. It has no influence on any result.
    on_long: Cell<Option<fn()>>,
}

impl Meter {
    pub(crate) fn new(limits: CommandLimits, on_long: Option<fn()>) -> Meter {
        Meter {
            limits: Cell::new(limits),
            work: Cell::new(0),
            replied: Cell::new(0),
            grown: Cell::new(0),
            scratch: Cell::new(0),
            earlier: Cell::new(0),
            refused: Cell::new(false),
            on_long: Cell::new(on_long),
        }
    }

    /// A meter that refuses nothing.
    pub(crate) fn unlimited() -> Meter {
        Meter::new(CommandLimits::NONE, None)
    }

    pub(crate) fn limits(&self) -> CommandLimits {
        self.limits.get()
    }

    pub(crate) fn set_limits(&self, limits: CommandLimits) {
        self.limits.set(limits);
    }

    /// Whether there are limits at all. Without them no price has to be found out.
    pub(crate) fn is_enforced(&self) -> bool {
        self.limits().work != u64::MAX
    }

    /// The callback for long work, unless it was called already.
    pub(crate) fn on_long(&self) -> Option<fn()> {
        self.on_long.get()
    }

    /// Ends a command: its use. The next one has a whole budget.
    pub(crate) fn take(&self) -> Spent {
        let spent = Spent { work: self.work.take(), replied: self.replied.take(), grown: self.grown.take() };
        self.earlier.set(self.earlier.get().saturating_add(spent.work));
        spent
    }

    /// Whether any command was refused or cut short.
    pub(crate) fn has_refused(&self) -> bool {
        self.refused.get()
    }

    /// Units of work of the command so far.
    pub(crate) fn work(&self) -> u64 {
        self.work.get()
    }

    /// Whether work was refused while there was memory left.
    pub(crate) fn is_out_of_work(&self) -> bool {
        self.left() == 0 && self.scratch.get() <= self.limits().memory
    }

    /// Units of work that are left.
    pub(crate) fn left(&self) -> u64 {
        self.limits().work.saturating_sub(self.work.get())
    }

    /// Counts work that is done, or cannot be refused.
    #[inline]
    pub(crate) fn note(&self, units: u64) {
        let work = self.work.get().saturating_add(units);
        self.work.set(work);
        if work.saturating_add(self.earlier.get()) > QUICK_WORK
            && let Some(on_long) = self.on_long.take()
        {
            on_long();
        }
    }

    /// Counts work that is about to be done.
    ///
    /// # Errors
    /// If it does not fit. The budget is used up then: finding the price may have been work too.
    #[inline]
    pub(crate) fn spend(&self, units: usize) -> Result<(), ReplyError> {
        if units as u64 >= self.left() && self.is_enforced() {
            return Err(self.exhaust());
        }
        self.note(units as u64);
        Ok(())
    }

    /// Like [`Meter::spend`], with a reserve of half the limit: the light commands of a transaction still run after a heavy
    /// one has failed, as they would in Redis.
    #[inline]
    fn spend_reserve(&self, units: usize) -> Result<(), ReplyError> {
        let limit = self.limits().work;
        if self.work.get().saturating_add(units as u64) > limit.saturating_add(limit / 2) {
            return Err(self.exhaust());
        }
        self.note(units as u64);
        Ok(())
    }

    /// Uses up the work that is left. Returns the error that says so.
    #[cold]
    pub(crate) fn exhaust(&self) -> ReplyError {
        self.refused.set(true);
        self.work.set(self.work.get().max(self.limits().work));
        ReplyError::too_much_work(self.limits().work)
    }

    /// Counts temporary memory that is about to be allocated.
    ///
    /// # Errors
    /// If it does not fit.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), ReplyError> {
        self.scratch.set(self.scratch.get().saturating_add(bytes));
        if self.scratch.get() > self.limits().memory { Err(self.out_of_memory()) } else { Ok(()) }
    }

    /// Counts memory that stays until the end of the entry, like a reply.
    ///
    /// # Errors
    /// If the replies have used up the budget.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), ReplyError> {
        if self.replied.get() >= self.limits().memory {
            return Err(self.out_of_memory());
        }
        self.replied.set(self.replied.get().saturating_add(bytes));
        Ok(())
    }

    /// A reply or temporary memory has outgrown the limit. Returns the error that says so.
    #[cold]
    pub(crate) fn out_of_memory(&self) -> ReplyError {
        // The work that went into it is unknown.
        self.exhaust();
        self.replied.set(self.replied.get().max(self.limits().memory));
        ReplyError::too_much_memory(self.limits().memory)
    }

    /// Counts data that is about to be added, and the work of writing it.
    ///
    /// # Errors
    /// If it does not fit.
    #[inline]
    pub(crate) fn grow(&self, bytes: usize) -> Result<(), ReplyError> {
        let limit = self.limits().growth;
        if self.grown.get().saturating_add(bytes) > limit {
            return Err(ReplyError::too_much_growth(limit));
        }
        self.note_growth(bytes);
        Ok(())
    }

    /// Counts data that was added.
    #[inline]
    pub(crate) fn note_growth(&self, bytes: usize) {
        self.grown.set(self.grown.get().saturating_add(bytes));
        self.note(bytes as u64 / 8);
    }

    /// Runs something that matches patterns, and counts its steps.
    ///
    /// # Errors
    /// If the steps have run out: its result is meaningless then.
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
    /// If finding that out exceeds the budget.
    pub(crate) fn glob(&self, pattern: &[u8], text: &[u8], nocase: bool) -> Result<bool, ReplyError> {
        if pattern.len().saturating_mul(text.len()) as u64 > QUICK_WORK
            && let Some(on_long) = self.on_long.take()
        {
            on_long();
        }
        self.matching(|steps| steps.glob(pattern, text, nocase))
    }
}

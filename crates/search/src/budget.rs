//! Limits the time and the memory of a query.

use std::cell::Cell;

use meridian_command::ReplyError;

/// The clock is read after so many short steps.
const TICKS_PER_CHECK: u32 = 32;
/// Copying more bytes is no short step.
const SHORT_BYTES_MAX: usize = 4096;
/// The memory of a [quick](Budget::quick) query.
const QUICK_BYTES_MAX: usize = 8 << 20;

/// Why a query has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchError {
    /// The client gets this error.
    Refused(ReplyError),
    /// It needs more than a [quick](Budget::quick) budget.
    Long,
    /// The state from which it has begun is gone, so it must start again.
    Stale,
    /// It needs a field that is still being added to the index.
    Incomplete,
}

impl From<ReplyError> for SearchError {
    fn from(error: ReplyError) -> SearchError {
        SearchError::Refused(error)
    }
}

impl From<SearchError> for ReplyError {
    fn from(error: SearchError) -> ReplyError {
        match error {
            SearchError::Refused(error) => error,
            SearchError::Long | SearchError::Stale | SearchError::Incomplete => {
                ReplyError::new("TRYAGAIN The query was interrupted")
            }
        }
    }
}

/// The allowance of one query.
pub struct Budget<'a> {
    memory_max: usize,
    memory: Cell<usize>,
    ticks: Cell<u32>,
    is_late: &'a dyn Fn() -> bool,
    is_quick: bool,
}

impl<'a> Budget<'a> {
    /// The error of a query that has run out of time.
    pub const TIMED_OUT: ReplyError = ReplyError::new("Timeout limit was reached");

    /// A budget of so many bytes, until `is_late`.
    pub fn new(memory_max: usize, is_late: &'a dyn Fn() -> bool) -> Budget<'a> {
        Budget { memory_max, memory: Cell::new(0), ticks: Cell::new(0), is_late, is_quick: false }
    }

    /// The budget of a first try on a thread that has other tasks. It ends with [`SearchError::Long`].
    pub fn quick(memory_max: usize, is_late: &'a dyn Fn() -> bool) -> Budget<'a> {
        Budget { is_quick: true, ..Budget::new(memory_max.min(QUICK_BYTES_MAX), is_late) }
    }

    pub(crate) fn unlimited() -> Budget<'static> {
        Budget::new(usize::MAX, &|| false)
    }

    /// The bytes that the query holds.
    pub fn held(&self) -> usize {
        self.memory.get()
    }

    /// Precedes work that is known to take long.
    ///
    /// # Errors
    /// If the budget is a quick one.
    pub fn expect_long(&self) -> Result<(), SearchError> {
        if self.is_quick { Err(SearchError::Long) } else { Ok(()) }
    }

    /// Reads the clock.
    ///
    /// # Errors
    /// If the time is used up.
    pub fn check(&self) -> Result<(), SearchError> {
        if (self.is_late)() { self.expect_long().and(Err(Budget::TIMED_OUT.into())) } else { Ok(()) }
    }

    /// Like [`Budget::check`], for a step of a few microseconds at most.
    #[inline]
    pub(crate) fn tick(&self) -> Result<(), SearchError> {
        self.ticks.set(self.ticks.get().wrapping_add(1));
        if self.ticks.get().is_multiple_of(TICKS_PER_CHECK) { self.check() } else { Ok(()) }
    }

    /// Counts memory until the query ends or releases it.
    ///
    /// # Errors
    /// If the memory or the time is used up.
    #[inline]
    pub fn hold(&self, bytes: usize) -> Result<(), SearchError> {
        self.memory.set(self.memory.get().saturating_add(bytes));
        if self.memory.get() > self.memory_max {
            self.expect_long().and(Err(ReplyError::too_much_memory(self.memory_max).into()))
        } else if bytes > SHORT_BYTES_MAX {
            self.check()
        } else {
            self.tick()
        }
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.memory.set(self.memory.get().saturating_sub(bytes));
    }

    /// Like [`Budget::hold`], for memory that is freed soon.
    pub(crate) fn borrow(&self, bytes: usize) -> Result<(), SearchError> {
        self.hold(bytes).map(|()| self.release(bytes))
    }
}

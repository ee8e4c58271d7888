//! Limits the work, memory and time of a query.

use std::cell::Cell;

use meridian_command::ReplyError;

/// The deadline is checked after so many units of work.
const CHECK_EVERY: u64 = 50_000;
/// Comparing or copying so many bytes is a unit of work.
pub(crate) const BYTES_PER_UNIT: usize = 32;

/// Why a query has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchError {
    /// The client gets this error.
    Refused(ReplyError),
    /// The same, unless a larger budget is available.
    OverBudget(ReplyError),
    /// A document has changed since the index has caught up, so the query must start again.
    Stale,
}

impl From<ReplyError> for SearchError {
    fn from(error: ReplyError) -> SearchError {
        SearchError::Refused(error)
    }
}

impl From<SearchError> for ReplyError {
    fn from(error: SearchError) -> ReplyError {
        match error {
            SearchError::Refused(error) | SearchError::OverBudget(error) => error,
            SearchError::Stale => ReplyError::new("TRYAGAIN A document has changed during the query"),
        }
    }
}

/// The allowance of one query. A unit of work is about 10 ns.
pub struct Budget<'a> {
    work_max: u64,
    memory_max: usize,
    work: Cell<u64>,
    memory: Cell<usize>,
    checked_at: Cell<u64>,
    is_late: &'a dyn Fn() -> bool,
}

impl<'a> Budget<'a> {
    /// The error of a query that has exceeded its `TIMEOUT`.
    pub const TIMED_OUT: ReplyError = ReplyError::new("Timeout limit was reached");

    /// A budget of so many units of work and bytes, until `is_late`.
    pub fn new((work_max, memory_max): (u64, usize), is_late: &'a dyn Fn() -> bool) -> Budget<'a> {
        let (work, memory, checked_at) = Default::default();
        Budget { work_max, memory_max, work, memory, checked_at, is_late }
    }

    pub(crate) fn unlimited() -> Budget<'static> {
        Budget::new((u64::MAX, usize::MAX), &|| false)
    }

    /// Its units of work and bytes.
    pub fn limits(&self) -> (u64, usize) {
        (self.work_max, self.memory_max)
    }

    /// # Errors
    /// If the work or the time is used up.
    #[inline]
    pub fn spend(&self, units: usize) -> Result<(), SearchError> {
        self.work.set(self.work.get().saturating_add(units as u64));
        if self.work.get() > self.work_max.min(self.checked_at.get() + CHECK_EVERY) {
            self.check()
        } else {
            Ok(())
        }
    }

    fn check(&self) -> Result<(), SearchError> {
        self.expect(0)?;
        self.checked_at.set(self.work.get());
        if (self.is_late)() { Err(Budget::TIMED_OUT.into()) } else { Ok(()) }
    }

    /// Fails before work that cannot be finished.
    pub(crate) fn expect(&self, units: usize) -> Result<(), SearchError> {
        match self.work.get().saturating_add(units as u64) > self.work_max {
            true => Err(SearchError::OverBudget(ReplyError::too_much_work(self.work_max))),
            false => Ok(()),
        }
    }

    /// Counts memory until the query ends or releases it, and the work of filling it.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), SearchError> {
        self.memory.set(self.memory.get().saturating_add(bytes));
        if self.memory.get() > self.memory_max {
            return Err(SearchError::OverBudget(ReplyError::too_much_memory(self.memory_max)));
        }
        self.spend(bytes / BYTES_PER_UNIT)
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.memory.set(self.memory.get().saturating_sub(bytes));
    }

    /// Like [`Budget::hold`], for memory that is freed soon.
    pub(crate) fn borrow(&self, bytes: usize) -> Result<(), SearchError> {
        self.hold(bytes).map(|()| self.release(bytes))
    }

    /// Charges the choice of the first `kept` among `count` items, in order.
    pub(crate) fn sort(&self, count: usize, kept: usize) -> Result<(), SearchError> {
        let kept = kept.min(count);
        self.spend(3 * count + 2 * kept * kept.max(1).ilog2() as usize)
    }
}

//! Facts that differ between replicas of the same state: memory, access times, and scripts that run outside the log.
//!
//! Reading one takes a [`Local`]. A command gets it only as a `Handler::Local`, which cannot write, and whose reply goes to
//! the client alone. So apply cannot decide anything by such a fact.

use std::{
    iter::Sum,
    ops::{Add, AddAssign, Sub, SubAssign},
};

use crate::keyspace::Store;

/// The right to read the facts of this replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Local(());

impl Local {
    /// For code that sees the whole store, which no command does: statistics, and the choice of keys to evict.
    pub(crate) fn of(_: &Store) -> Local {
        Local(())
    }

    /// For a decision that changes neither state nor replies. Clippy asks each caller for its reason.
    pub(crate) fn unobservable() -> Local {
        Local(())
    }
}

/// Bytes of memory on this replica. They can be added up, but not compared.
#[derive(Clone, Copy, Default)]
pub(crate) struct Footprint(usize);

impl Footprint {
    pub(crate) const fn of(bytes: usize) -> Footprint {
        Footprint(bytes)
    }

    pub(crate) fn bytes(self, _: Local) -> usize {
        self.0
    }

    #[cfg(test)]
    pub(crate) fn in_test(self) -> usize {
        self.0
    }
}

impl std::fmt::Debug for Footprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Footprint")
    }
}

impl Add for Footprint {
    type Output = Footprint;

    fn add(self, other: Footprint) -> Footprint {
        Footprint(self.0 + other.0)
    }
}

impl Sub for Footprint {
    type Output = Footprint;

    fn sub(self, other: Footprint) -> Footprint {
        Footprint(self.0 - other.0)
    }
}

impl AddAssign for Footprint {
    fn add_assign(&mut self, other: Footprint) {
        self.0 += other.0;
    }
}

impl SubAssign for Footprint {
    fn sub_assign(&mut self, other: Footprint) {
        self.0 -= other.0;
    }
}

impl Sum for Footprint {
    fn sum<I: Iterator<Item = Footprint>>(all: I) -> Footprint {
        all.fold(Footprint(0), Add::add)
    }
}

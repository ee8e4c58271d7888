//! Restricts access to facts that differ between replicas of the same state: memory usage, access times, and scripts
//! that run outside the log.
//!
//! Reading such a fact requires a [`Local`]. A command gets one only as a `Handler::Local`, which cannot write, and
//! whose reply goes only to the client. Apply therefore cannot depend on these facts.

use derive_more::{Add, AddAssign, Sub, SubAssign, Sum};

use crate::keyspace::Store;

/// A token that permits reading replica-local facts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Local(());

impl Local {
    /// A token for code that sees the whole store, which no command does: statistics and the choice of keys to evict.
    pub(crate) fn of(_: &Store) -> Local {
        Local(())
    }

    /// A token for a decision that affects neither state nor replies. A Clippy lint makes each caller state its
    /// reason.
    pub(crate) fn unobservable() -> Local {
        Local(())
    }
}

/// Bytes of memory on this replica. They can be added up, but not compared.
#[derive(Clone, Copy, Default, Add, AddAssign, Sub, SubAssign, Sum, derive_more::Debug)]
#[debug("Footprint")]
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

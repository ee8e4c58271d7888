//! What must hold in every run, one file each.
//!
//! Those that watch are asked while the simulation runs and stop it at once; those that judge look at what clients saw
//! when it is over.

pub(crate) mod acknowledged_stays;
pub(crate) mod atomic_pairs;
pub(crate) mod bank;
pub(crate) mod desired_state;
pub(crate) mod equal_states;
pub(crate) mod expiry;
pub(crate) mod follower_reads;
pub(crate) mod jobs_in_order;
pub(crate) mod linearizable;
pub(crate) mod no_divergence;
pub(crate) mod no_late_writes;
pub(crate) mod one_home;
pub(crate) mod one_leader;
pub(crate) mod one_map;
pub(crate) mod one_reader;
pub(crate) mod progress;
pub(crate) mod serializable;
pub(crate) mod whole_copies;

use std::fmt;

/// Something that must not happen and did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Which invariant it breaks.
    pub invariant: &'static str,
    /// What was seen.
    pub what: String,
}

impl Violation {
    pub(crate) fn new(invariant: &'static str, what: impl Into<String>) -> Violation {
        Violation { invariant, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

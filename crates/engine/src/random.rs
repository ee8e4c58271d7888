//! Generates deterministic random numbers from a seed. Apply uses the entry's seed, so every replica draws the same
//! numbers.

use std::cell::Cell;

/// SplitMix64 (Steele, Lea, Flood: "Fast splittable pseudorandom number generators", 2014).
#[derive(Debug)]
pub(crate) struct Random {
    state: Cell<u64>,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random { state: Cell::new(seed) }
    }

    /// Reseeds for the command at `position` in an entry, so that its numbers do not depend on the draws of other
    /// commands.
    pub(crate) fn begin(&self, seed: u64, position: u64) {
        self.state.set(seed ^ position.wrapping_mul(0xd134_2543_de82_ef95));
    }

    /// The generator's state, which changes with every draw.
    pub(crate) fn state(&self) -> u64 {
        self.state.get()
    }

    /// Returns to an earlier [state](Random::state).
    pub(crate) fn restore(&self, state: u64) {
        self.state.set(state);
    }

    pub(crate) fn next(&self) -> u64 {
        let state = self.state.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.state.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `bound`, which must not be 0.
    pub(crate) fn below(&self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }
}

//! Implements `math.random` with Redis' generator (that of `drand48`), seeded from the log entry.

use std::cell::Cell;

const FACTOR: u64 = 0x5_DEEC_E66D;
const MASK: u64 = (1 << 48) - 1;

/// The generator, with 48 bits of state.
#[derive(Debug, Default)]
pub(crate) struct Random {
    state: Cell<u64>,
}

impl Random {
    /// Sets the state for a new run.
    pub(crate) fn begin(&self, seed: u64) {
        self.state.set(seed & MASK);
    }

    /// Reseeds the generator as `srand48` does.
    pub(crate) fn seed(&self, seed: i64) {
        self.state.set(((seed as u64 & 0xffff_ffff) << 16) + 0x330E);
    }

    /// Returns the next number, at least 0 and less than 1.
    pub(crate) fn next(&self) -> f64 {
        let state = self.state.get().wrapping_mul(FACTOR).wrapping_add(0xB) & MASK;
        self.state.set(state);
        let drawn = (state >> 17) % 0x7fff_ffff;
        drawn as f64 / 2_147_483_647.0
    }
}

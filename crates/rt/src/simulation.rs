//! Chooses between the machine's clocks, sockets and threads and those of a turmoil simulation.
//!
//! The feature `sim` only adds the choice, so the simulation and all other tests share one build. Releases lack the
//! feature, and the compiler removes every branch on [`is_active`].

#[cfg(feature = "sim")]
thread_local! {
    static IS_ACTIVE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Makes the calling thread a simulation for the rest of its life, with random numbers that follow from `seed`.
///
/// That includes the code between the steps of the hosts, which must not see the machine's clock either.
#[cfg(feature = "sim")]
pub fn enter(seed: u64) {
    IS_ACTIVE.set(true);
    crate::random::reseed(seed);
}

/// Whether the calling thread runs a simulation.
#[inline]
pub(crate) fn is_active() -> bool {
    #[cfg(feature = "sim")]
    return IS_ACTIVE.get();
    #[cfg(not(feature = "sim"))]
    false
}

#[cfg(test)]
#[cfg(feature = "sim")]
mod tests {
    use crate::{clock, machine};

    #[test]
    fn only_the_thread_that_entered_is_simulated() {
        let simulated = std::thread::spawn(|| {
            super::enter(1);
            [clock::wall_micros(), clock::steady_micros(), machine::memory_bytes()]
        });
        assert_eq!(simulated.join().unwrap(), [1_790_000_000_000_000, 0, 16 << 30]);
        let real = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        assert!((clock::wall_ms() / 1000).abs_diff(real) < 600);
    }
}

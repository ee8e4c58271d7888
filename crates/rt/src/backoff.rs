//! The policy of a retry: exponential backoff with jitter, or a fixed delay.

use std::time::Duration;

use crate::random;

/// Delays between retries: they double from a first delay up to a maximum.
///
/// Jitter shortens each delay by up to a quarter, so that processes that failed together do not retry together. It never
/// lengthens one: the maximum bounds how late a caller notices a recovery. The jitter is seeded in the simulation.
///
/// A loop sleeps through a [`Retry`](crate::Retry). Only a state machine that schedules its own wake-ups takes bare delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
    has_jitter: bool,
}

impl Backoff {
    /// A backoff that starts at `first` and never exceeds `max`.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, next: first, has_jitter: true }
    }

    /// Always `delay`, without jitter: for polls, and for retries that processes do not make together.
    pub const fn fixed(delay: Duration) -> Backoff {
        Backoff { first: delay, max: delay, next: delay, has_jitter: false }
    }

    /// Returns the delay before the next retry, and doubles the following one.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next.min(self.max);
        self.next = delay.saturating_mul(2);
        if !self.has_jitter {
            return delay;
        }
        let jitter = (delay / 4).mul_f64(f64::from(random::next_u64() as u32) / f64::from(u32::MAX));
        delay.saturating_sub(jitter)
    }

    /// Starts again from the first delay, after a success.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(500));

    #[test]
    fn delays_double_up_to_the_maximum_and_restart_after_a_reset() {
        for seed in 0..100 {
            random::reseed(seed);
            let mut backoff = BACKOFF;
            for _ in 0..2 {
                for full in [100, 200, 400, 500, 500].map(Duration::from_millis) {
                    let delay = backoff.next_delay();
                    assert!((full * 3 / 4..=full).contains(&delay), "{delay:?} for {full:?}");
                }
                backoff.reset();
            }
        }
    }

    #[test]
    fn jitter_differs_between_callers_and_follows_the_seed() {
        let first = |seed| {
            random::reseed(seed);
            let mut backoff = BACKOFF;
            backoff.next_delay()
        };
        assert_eq!(first(1), first(1));
        assert_eq!((0..20).map(first).collect::<BTreeSet<_>>().len(), 20);
    }
}

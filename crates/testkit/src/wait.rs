//! The one loop that polls. Tests wait on conditions through it, never for a time.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};

/// How often a condition is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until `condition` yields a value.
///
/// # Errors
/// If it has not within `limit`; the error says `what` was waited for.
pub fn within<T>(limit: Duration, what: &str, condition: impl FnMut() -> Option<T>) -> Result<T> {
    within_every(POLL_INTERVAL, limit, what, condition)
}

/// [`within`] for a condition that is expensive to check.
///
/// # Errors
/// As [`within`].
pub fn within_every<T>(
    interval: Duration,
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(value) = condition() {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            bail!("{what}: not within {limit:?}");
        }
        thread::sleep(interval);
    }
}

/// Waits until `condition` holds.
///
/// # Errors
/// If it does not within `limit`; the error says `what` was waited for.
pub fn until(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    within(limit, what, || condition().then_some(()))
}

/// Looks on for as long as `time`, and fails if `condition` does not hold all the while.
///
/// # Errors
/// Names what did not last.
pub fn lasts(time: Duration, what: &str, mut condition: impl FnMut() -> bool) -> Result<()> {
    let begun = Instant::now();
    while begun.elapsed() < time {
        ensure!(condition(), "{what} did not last: over after {:?} of {time:?}", begun.elapsed());
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Counts from 0 at a fixed rate, for a load. After a delay it catches up.
pub fn paced(interval: Duration) -> impl Iterator<Item = u32> {
    let begun = Instant::now();
    (0..).inspect(move |turn| {
        thread::sleep((begun + interval * *turn).saturating_duration_since(Instant::now()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_waited_for_and_given_up() {
        let mut left = 3;
        let counted = within(Duration::from_secs(5), "countdown", || {
            left -= 1;
            (left == 0).then_some("done")
        });
        assert_eq!(counted.expect("reached"), "done");
        let error = until(Duration::ZERO, "the impossible", || false).expect_err("never holds");
        assert!(error.to_string().starts_with("the impossible"));
    }
}

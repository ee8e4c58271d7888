//! Retries: a [`Backoff`] between the attempts, and a deadline, a number of attempts or explicitly no limit.
//!
//! [`Retry::run`] repeats a closure. A loop that keeps state between its attempts calls [`Retry::wait`] after each
//! transient error instead, or [`Retry::wait_blocking`] on a thread of its own.

use std::{thread, time::Duration};

use crate::{Backoff, clock::Instant};

/// The state of one operation's retries. The first attempt is always made, and a running attempt is never cancelled.
#[derive(Clone, Copy, Debug)]
pub struct Retry<L = Limit> {
    backoff: Backoff,
    limit: L,
}

/// The limit of a [`Retry`] that can expire.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    deadline: Option<Instant>,
    retries_left: Option<u32>,
}

/// Marks a [`Retry`] that never expires, so that its waits cannot fail.
#[derive(Clone, Copy, Debug)]
pub struct Forever;

/// The deadline has passed, or all attempts are made. The caller reports its last error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expired;

impl Retry {
    /// Retries until `deadline`, if there is one.
    pub fn new(backoff: Backoff, deadline: Option<Instant>) -> Retry {
        Retry { backoff, limit: Limit { deadline, retries_left: None } }
    }

    /// Retries until `deadline`.
    pub fn until(backoff: Backoff, deadline: Instant) -> Retry {
        Retry::new(backoff, Some(deadline))
    }

    /// Retries for `timeout` from now.
    pub fn within(backoff: Backoff, timeout: Duration) -> Retry {
        Retry::until(backoff, Instant::now() + timeout)
    }

    /// Retries at most `retries` times after the first attempt, however long that takes.
    pub fn times(backoff: Backoff, retries: u32) -> Retry {
        Retry { backoff, limit: Limit { deadline: None, retries_left: Some(retries) } }
    }

    /// Makes attempts until one succeeds.
    ///
    /// # Errors
    /// The first error that is not transient, or the last error once the retry has expired.
    pub async fn run<T, E, F>(
        mut self,
        mut attempt: impl FnMut() -> F,
        is_transient: fn(&E) -> bool,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            let error = match attempt().await {
                Err(error) if is_transient(&error) => error,
                outcome => return outcome,
            };
            self.wait().await.map_err(|Expired| error)?;
        }
    }

    /// Sleeps until the next attempt, but not past the deadline.
    ///
    /// # Errors
    /// If no further attempt may start: all are made, or the deadline has passed before or during the sleep.
    pub async fn wait(&mut self) -> Result<(), Expired> {
        self.next_poll().await?;
        self.check_deadline()
    }

    /// [`Retry::wait`] for a thread that may block.
    ///
    /// # Errors
    /// As [`Retry::wait`].
    pub fn wait_blocking(&mut self) -> Result<(), Expired> {
        self.next_poll_blocking()?;
        self.check_deadline()
    }

    /// Sleeps until the next poll of a condition. The last poll is at the deadline, so that a caller does not report an
    /// outdated state. A poll must therefore only read: a request that changes anything uses [`Retry::wait`].
    ///
    /// # Errors
    /// If the retry had expired before the call.
    pub async fn next_poll(&mut self) -> Result<(), Expired> {
        tokio::time::sleep(self.next_delay()?).await;
        Ok(())
    }

    /// [`Retry::next_poll`] for a thread that may block.
    ///
    /// # Errors
    /// As [`Retry::next_poll`].
    pub fn next_poll_blocking(&mut self) -> Result<(), Expired> {
        self.next_delay().map(thread::sleep)
    }

    /// Whether no further attempt may start.
    pub fn is_expired(&self) -> bool {
        self.limit.retries_left == Some(0) || self.remaining().is_zero()
    }

    /// The time until the deadline; [`Duration::MAX`] without one.
    pub fn remaining(&self) -> Duration {
        self.limit.deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()))
    }

    /// Sets the deadline to `timeout` from now, after progress. The delays stay as they are.
    pub fn renew(&mut self, timeout: Duration) {
        self.limit.deadline = Some(Instant::now() + timeout);
    }

    /// Moves the deadline back by `time` that does not count against it.
    pub fn postpone(&mut self, time: Duration) {
        self.limit.deadline = self.limit.deadline.map(|at| at + time);
    }

    fn check_deadline(&self) -> Result<(), Expired> {
        if self.remaining().is_zero() { Err(Expired) } else { Ok(()) }
    }

    fn next_delay(&mut self) -> Result<Duration, Expired> {
        if self.is_expired() {
            return Err(Expired);
        }
        self.limit.retries_left = self.limit.retries_left.map(|left| left - 1);
        Ok(self.backoff.next_delay().min(self.remaining()))
    }
}

impl Retry<Forever> {
    /// Retries until the caller stops, or is cancelled.
    pub const fn forever(backoff: Backoff) -> Retry<Forever> {
        Retry { backoff, limit: Forever }
    }

    /// Sleeps until the next attempt. The backoff advances only once the future is polled.
    pub async fn wait(&mut self) {
        self.wait_with(tokio::time::sleep).await;
    }

    /// Waits for the next attempt with the caller's own `sleep`, which may block or end early.
    pub fn wait_with<R>(&mut self, sleep: impl FnOnce(Duration) -> R) -> R {
        sleep(self.backoff.next_delay())
    }
}

impl<L> Retry<L> {
    /// Starts again from the first delay, after a success. The limit stays as it is.
    pub fn reset(&mut self) {
        self.backoff.reset();
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const EVERY_100_MS: Backoff = Backoff::fixed(Duration::from_millis(100));

    /// Runs attempts that fail with their number until the number `succeeds_at`. Also returns when each has started, in
    /// milliseconds.
    async fn run(
        retry: Retry,
        succeeds_at: usize,
        is_transient: fn(&usize) -> bool,
    ) -> (Result<(), usize>, Vec<u128>) {
        let begun = Instant::now();
        let mut starts = Vec::new();
        let attempt = || {
            starts.push(begun.elapsed().as_millis());
            ready(if starts.len() == succeeds_at { Ok(()) } else { Err(starts.len()) })
        };
        let outcome = retry.run(attempt, is_transient).await;
        (outcome, starts)
    }

    #[tokio::test(start_paused = true)]
    async fn transient_errors_are_retried_in_a_spawned_task_until_a_success() {
        let task = tokio::spawn(run(Retry::new(EVERY_100_MS, None), 3, |_| true));
        assert_eq!(task.await.unwrap(), (Ok(()), vec![0, 100, 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn the_deadline_ends_the_sleep_with_the_last_error() {
        for timeout in [250 * MS, 300 * MS] {
            let begun = Instant::now();
            let outcome = run(Retry::within(EVERY_100_MS, timeout), 4, |_| true).await;
            assert_eq!(outcome, (Err(3), vec![0, 100, 200]));
            assert_eq!(begun.elapsed(), timeout);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_attempt_is_made_even_after_the_deadline() {
        assert_eq!(run(Retry::within(EVERY_100_MS, Duration::ZERO), 2, |_| true).await, (Err(1), vec![0]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_permanent_error_is_returned_at_once() {
        let begun = Instant::now();
        let outcome = run(Retry::new(EVERY_100_MS, None), 3, |number| *number != 2).await;
        assert_eq!(outcome, (Err(2), vec![0, 100]));
        assert_eq!(begun.elapsed(), 100 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_retries_is_limited() {
        assert_eq!(run(Retry::times(EVERY_100_MS, 2), 4, |_| true).await, (Err(3), vec![0, 100, 200]));
    }

    #[tokio::test(start_paused = true)]
    async fn no_attempt_follows_a_sleep_that_a_stall_has_prolonged_past_the_deadline() {
        let mut retry = Retry::within(EVERY_100_MS, 200 * MS);
        let (waited, ()) = tokio::join!(retry.wait(), advance(500 * MS));
        assert_eq!(waited, Err(Expired));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_poll_is_at_the_deadline() {
        let begun = Instant::now();
        let mut retry = Retry::within(EVERY_100_MS, 250 * MS);
        let mut polls = Vec::new();
        while retry.next_poll().await.is_ok() {
            polls.push(begun.elapsed().as_millis());
        }
        assert_eq!(polls, [100, 200, 250]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reset_restarts_the_delays_and_keeps_the_deadline() {
        let begun = Instant::now();
        let mut retry = Retry::within(Backoff::new(100 * MS, 1000 * MS), 2000 * MS);
        for (resets, full) in [(false, 100), (false, 200), (false, 400), (true, 100), (false, 200)] {
            if resets {
                retry.reset();
            }
            let before = Instant::now();
            assert_eq!(retry.wait().await, Ok(()));
            assert!((full * 3 / 4..=full).contains(&before.elapsed().as_millis()), "{full}");
        }
        assert_eq!(begun.elapsed() + retry.remaining(), 2000 * MS);
    }

    #[tokio::test(start_paused = true)]
    async fn the_deadline_can_be_renewed_and_postponed() {
        let mut retry = Retry::within(EVERY_100_MS, 50 * MS);
        advance(80 * MS).await;
        assert!(retry.is_expired());
        retry.postpone(40 * MS);
        assert_eq!(retry.remaining(), 10 * MS);
        retry.renew(500 * MS);
        assert_eq!(retry.remaining(), 500 * MS);
    }

    #[test]
    fn a_blocking_wait_ends_at_the_deadline() {
        let mut retry = Retry::within(Backoff::fixed(Duration::from_secs(3600)), 5 * MS);
        assert_eq!(retry.wait_blocking(), Err(Expired));
        assert_eq!(retry.next_poll_blocking(), Err(Expired));
        let mut once = Retry::times(Backoff::fixed(MS), 1);
        assert_eq!([once.wait_blocking(), once.wait_blocking()], [Ok(()), Err(Expired)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_retry_follows_its_backoff() {
        let begun = Instant::now();
        let mut retry = Retry::forever(EVERY_100_MS);
        retry.wait().await;
        assert_eq!(begun.elapsed(), 100 * MS);
        assert_eq!(retry.wait_with(|delay| delay), 100 * MS);
    }
}

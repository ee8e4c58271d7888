//! Threads that run until they are stopped, and waits with a deadline.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use meridian_rt::{Backoff, Retry, retry::Forever};
use parking_lot::{Condvar, Mutex};

use crate::error::{MigrateError, Result};

/// How often [`wait_until`] checks its condition. It is short, because the pause of a cutover has several waits.
const POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(1));

/// Asks threads to stop. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(Arc<(Mutex<bool>, Condvar)>);

impl StopSignal {
    /// Raises the signal, for good.
    pub fn raise(&self) {
        *self.0.0.lock() = true;
        self.0.1.notify_all();
    }

    /// Fails with [`MigrateError::Interrupted`] once the signal is raised.
    pub(crate) fn check(&self) -> Result<()> {
        if *self.0.0.lock() { Err(MigrateError::Interrupted) } else { Ok(()) }
    }

    /// Sleeps for `time`, and fails as soon as the signal is raised.
    pub(crate) fn sleep(&self, time: Duration) -> Result<()> {
        self.0.1.wait_while_for(&mut self.0.0.lock(), |is_raised| !*is_raised, time);
        self.check()
    }

    /// Waits for the next attempt of `retry`, and fails as soon as the signal is raised.
    pub(crate) fn wait(&self, retry: &mut Retry<Forever>) -> Result<()> {
        retry.wait_with(|delay| self.sleep(delay))
    }
}

/// Threads with one stop signal. Dropping this stops and joins them.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    pub(crate) stop: StopSignal,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Workers {
    pub(crate) fn spawn(&mut self, work: impl FnOnce(&StopSignal) -> Result<()> + Send + 'static) {
        let stop = self.stop.clone();
        self.threads.push(thread::spawn(move || work(&stop)));
    }

    /// Returns the error of a thread that has ended by itself.
    pub(crate) fn check(&mut self) -> Result<()> {
        while let Some(at) = self.threads.iter().position(JoinHandle::is_finished) {
            match self.threads.swap_remove(at).join() {
                Ok(Ok(()) | Err(MigrateError::Interrupted)) => {}
                Ok(Err(error)) => return Err(error),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        }
        Ok(())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.raise();
        for thread in self.threads.drain(..) {
            // The work is no longer wanted, and a panic has printed its message.
            drop(thread.join());
        }
    }
}

/// Whether `condition` holds before the deadline.
pub(crate) fn wait_until(deadline: Instant, mut condition: impl FnMut() -> Result<bool>) -> Result<bool> {
    let mut retry = Retry::until(POLL_BACKOFF, deadline.into());
    while !condition()? {
        if retry.next_poll_blocking().is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The failure that a thread is retrying. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Problem(Arc<Mutex<Option<String>>>);

impl Problem {
    pub(crate) fn set(&self, problem: &impl ToString) {
        *self.0.lock() = Some(problem.to_string());
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

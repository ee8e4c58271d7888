//! Counts the [stale](super::bookkeeping) keys at the other server, for the migration's status.
//!
//! A service bills each command, and a Redis Cluster needs one for each slot. So the keys are counted only after their
//! number may have changed.

use std::time::{Duration, Instant};

use meridian_client::ServerClient;

use super::{WayBack, bookkeeping::count_stale_keys};

/// The least time before a count.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The writes wait for a count, so the next one is this many times its duration away.
const REST_FACTOR: u32 = 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct StaleCount {
    /// `None` before the first count, and after one that has failed.
    pub(super) keys: Option<u64>,
    is_outdated: bool,
    is_suspended: bool,
    not_before: Instant,
}

impl StaleCount {
    pub(super) fn new() -> StaleCount {
        StaleCount {
            keys: None,
            is_outdated: true,
            is_suspended: false,
            not_before: Instant::now() + INTERVAL_MIN,
        }
    }
}

impl WayBack {
    /// Notes that the sets of stale keys may have changed. Call it after the change.
    pub(crate) fn invalidate_stale_count(&self) {
        self.update(|progress| progress.stale.is_outdated = true);
    }

    /// Begins no count while `is_suspended`, so that none prolongs the pause of a rollback.
    pub(crate) fn suspend_stale_count(&self, is_suspended: bool) {
        self.update(|progress| progress.stale.is_suspended = is_suspended);
    }

    /// Counts the stale keys if that is due. A failure does not stop the way back.
    pub(super) fn refresh_stale_count(&self, server: &mut ServerClient) {
        let begun = Instant::now();
        let is_due = |stale: &mut StaleCount| {
            !stale.is_suspended && stale.not_before <= begun && std::mem::take(&mut stale.is_outdated)
        };
        if !self.0.progress.send_if_modified(|progress| is_due(&mut progress.stale)) {
            return;
        }
        let (keys, rest) = match count_stale_keys(server) {
            Ok(keys) => (Some(keys), INTERVAL_MIN.max(begun.elapsed() * REST_FACTOR)),
            Err(error) => {
                self.note_once("stale count", || format!("the stale keys cannot be counted: {error}"));
                self.invalidate_stale_count();
                (None, RETRY_INTERVAL)
            }
        };
        self.update(|progress| {
            (progress.stale.keys, progress.stale.not_before) = (keys, Instant::now() + rest)
        });
    }
}

//! Limits the rate at which the clients of each database add records of allowed commands. Such a command must not run
//! unrecorded, so it waits for its turn.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use meridian_rt::clock::Instant;

/// A database that has been idle may use the rate of this long at once, as when many workers load their scripts.
const BURST: Duration = Duration::from_secs(120);

/// One token bucket per database.
#[derive(Debug)]
pub(crate) struct DatabaseRates {
    /// Bytes per second; 0: no limit.
    rate: u64,
    /// For each database whose bucket is not full, the time at which it will be.
    full_at: Mutex<BTreeMap<String, Instant>>,
}

impl DatabaseRates {
    pub(crate) fn new(rate: u64) -> DatabaseRates {
        DatabaseRates { rate, full_at: Mutex::default() }
    }

    /// Charges `bytes` to a database, and returns the time from which they may be written. `None`, and nothing is charged,
    /// if that would be after `deadline`.
    pub(crate) fn reserve(
        &self,
        database: &str,
        bytes: usize,
        now: Instant,
        deadline: Instant,
    ) -> Option<Instant> {
        if self.rate == 0 {
            return Some(now);
        }
        let mut full_at = self.full_at.lock().unwrap_or_else(PoisonError::into_inner);
        full_at.retain(|_, at| *at > now);
        let debt = full_at.get(database).map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
            + Duration::from_secs_f64(bytes as f64 / self.rate as f64);
        let turn = now + debt.saturating_sub(BURST);
        (turn <= deadline.max(now)).then(|| {
            full_at.insert(database.to_owned(), now + debt);
            turn
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_waits_for_its_own_records_only() {
        let rates = DatabaseRates::new(1000);
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let turns = [120_000, 2000, 2000, 1000].map(|bytes| rates.reserve("a", bytes, now, at(3)));
        assert_eq!(turns, [Some(now), Some(at(2)), None, Some(at(3))]);
        assert_eq!(rates.reserve("b", 1000, now, now), Some(now));
        assert_eq!(rates.reserve("a", 120_000, at(123), at(123)), Some(at(123)));
    }
}

//! Writes the lines of `redis.log` to the process log: truncated, escaped, labelled with their database, and
//! rate-limited.
//!
//! A script cannot tell whether its line was written, so the rate limit is local to each replica.

use std::sync::{Arc, Mutex, PoisonError};

use meridian_command::quotes::printable;

/// Lines are truncated to this many bytes.
pub(crate) const LINE_BYTES: usize = 1024;
/// A database may log one line per `INTERVAL_MS` milliseconds on average, in bursts of up to `BURST` lines.
const INTERVAL_MS: u64 = 100;
const BURST: u64 = 100;

/// The rate limit of one database.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<LogState>);

#[derive(Debug, Default)]
struct LogState {
    name: String,
    /// The time at which the full burst is available again, in Unix milliseconds.
    refilled_ms: u64,
    dropped: u64,
}

impl LogLimit {
    /// Sets the database name that labels the lines.
    pub fn set_name(&self, name: &str) {
        name.clone_into(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner).name);
    }

    /// The database name that labels the lines; empty until it is set.
    pub fn name(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).name.clone()
    }

    /// Applies the rate limit to one line. If the line is admitted, returns the database's name and the number of
    /// lines dropped since the last admitted one.
    fn admit(&self, now_ms: u64) -> Option<(String, u64)> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let refilled_ms = state.refilled_ms.max(now_ms) + INTERVAL_MS;
        if refilled_ms > now_ms + BURST * INTERVAL_MS {
            state.dropped += 1;
            return None;
        }
        state.refilled_ms = refilled_ms;
        Some((state.name.clone(), std::mem::take(&mut state.dropped)))
    }
}

/// The destination of `redis.log` for one run.
#[derive(Clone, Debug)]
pub struct ScriptLog {
    /// The number of the script's database, shown while its name is unknown.
    pub database: u32,
    /// The rate limit of that database.
    pub limit: Arc<LogLimit>,
    /// The time of the run, in Unix milliseconds.
    pub now_ms: u64,
}

impl ScriptLog {
    /// Writes a line at one of Redis' levels, 0 to 3.
    pub(crate) fn write(&self, level: u8, line: &[u8]) {
        // Lines that the log level filters out must not count against the rate limit.
        let is_shown = match level {
            0 => tracing::enabled!(target: "script", tracing::Level::TRACE),
            1 => tracing::enabled!(target: "script", tracing::Level::DEBUG),
            _ => true,
        };
        let Some((name, dropped)) = is_shown.then(|| self.limit.admit(self.now_ms)).flatten() else { return };
        let database = if name.is_empty() { self.database.to_string() } else { name };
        if dropped > 0 {
            tracing::warn!(target: "script", %database, dropped, "lines of redis.log were dropped: rate limit");
        }
        let cut = if line.len() > LINE_BYTES { "…" } else { "" };
        let text = printable(&line[..line.len().min(LINE_BYTES)]);
        match level {
            0 => tracing::trace!(target: "script", %database, "{text}{cut}"),
            1 => tracing::debug!(target: "script", %database, "{text}{cut}"),
            2 => tracing::info!(target: "script", %database, "{text}{cut}"),
            _ => tracing::warn!(target: "script", %database, "{text}{cut}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_admitted_and_then_ten_lines_a_second() {
        let limit = LogLimit::default();
        let admitted = |now_ms| (0..1000).filter_map(|_| limit.admit(now_ms)).collect::<Vec<_>>();
        assert_eq!(admitted(50_000).len(), 100);
        let later = admitted(51_000);
        assert_eq!((later.len(), later[0].1), (10, 900));
    }
}

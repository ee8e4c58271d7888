//! Keeps the connections and command rates of one process, which reports only those that have changed.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::meta::DatabaseUsage;
use meridian_rt::{clock::Instant, random};

use crate::liveness::LIVENESS_TIMEOUT;

/// The shortest window over which rates are measured.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(500);

/// The latest figures of a process.
#[derive(Debug)]
pub(super) struct ReportedUsage {
    pub(super) reported_at: Instant,
    /// The session of its pages, and the highest sequence number in that. `None` before its first page.
    session: Option<(u64, u64)>,
    served: BTreeMap<u32, Served>,
    /// The start of the current window, and the commands in it. `None` until the process has reported all its databases: their
    /// first counts are not recent.
    window: Option<(Instant, BTreeMap<u32, u64>)>,
    /// Commands per second in the last window.
    rates: BTreeMap<u32, u64>,
}

#[derive(Debug, Default)]
struct Served {
    commands: u64,
    connections: u64,
}

/// Never 0, which a process sends while it has no session.
fn new_session() -> u64 {
    random::next_u64() | 1
}

impl ReportedUsage {
    pub(super) fn new(now: Instant) -> ReportedUsage {
        ReportedUsage {
            reported_at: now,
            session: None,
            served: BTreeMap::new(),
            window: None,
            rates: BTreeMap::new(),
        }
    }

    /// Returns the current session, and whether a page is the newest of it. A page of another session begins a new one: the
    /// process may have sent changes to another meta leader since.
    pub(super) fn admit(&mut self, session: u64, sequence: u64, now: Instant) -> (u64, bool) {
        match &mut self.session {
            Some((known, highest)) if *known == session => {
                let is_newest = sequence > *highest;
                *highest = sequence.max(*highest);
                (session, is_newest)
            }
            _ => {
                let new = new_session();
                (self.reported_at, self.session, self.window) = (now, Some((new, sequence)), None);
                (new, false)
            }
        }
    }

    /// Makes the process report everything again.
    pub(super) fn end_session(&mut self) {
        self.session = Some((new_session(), 0));
    }

    /// Whether the process has reported all its figures, and recently.
    pub(super) fn is_current(&self, now: Instant) -> bool {
        self.window.is_some() && now < self.reported_at + LIVENESS_TIMEOUT
    }

    /// Records the figures of a database.
    pub(super) fn note(&mut self, usage: &DatabaseUsage, connections: u64) {
        let served = self.served.entry(usage.database).or_default();
        if let Some((_, commands)) = self.window.as_mut()
            && usage.commands > served.commands
        {
            *commands.entry(usage.database).or_default() += usage.commands - served.commands;
        }
        *served = Served { commands: usage.commands.max(served.commands), connections };
    }

    /// Ends a page of the report, and after the last one measures the rates.
    pub(super) fn end_page(&mut self, is_last: bool, now: Instant) {
        self.reported_at = now;
        if !is_last || self.window.as_ref().is_some_and(|(at, _)| now < *at + RATE_WINDOW_MIN) {
            return;
        }
        if let Some((at, commands)) = self.window.replace((now, BTreeMap::new())) {
            let seconds = now.saturating_duration_since(at).as_secs_f64();
            self.rates =
                commands.into_iter().map(|(id, count)| (id, (count as f64 / seconds) as u64)).collect();
        }
    }

    /// Forgets a database that no longer exists.
    pub(super) fn forget(&mut self, database: u32) {
        self.served.remove(&database);
    }

    /// The databases that have a command rate.
    pub(super) fn busy(&self) -> impl Iterator<Item = u32> {
        self.rates.keys().copied()
    }

    /// The databases that the process has reported.
    pub(super) fn databases(&self) -> impl Iterator<Item = u32> {
        self.served.keys().copied()
    }

    pub(super) fn serves(&self, database: u32) -> bool {
        self.served.contains_key(&database)
    }

    pub(super) fn connections(&self, database: u32) -> u64 {
        self.served.get(&database).map_or(0, |served| served.connections)
    }

    /// Commands per second.
    pub(super) fn rate(&self, database: u32) -> u64 {
        self.rates.get(&database).copied().unwrap_or(0)
    }
}

//! Records latencies that reach `latency-monitor-threshold`: per event, at most one sample per second.

use std::collections::{BTreeMap, VecDeque};

use meridian_rt::clock::wall_micros;
use parking_lot::Mutex;

/// Maximum number of samples kept per event.
const SAMPLES_MAX: usize = 160;

/// The samples of one event.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatencySeries {
    /// Pairs of Unix time in seconds and latency in milliseconds.
    pub(crate) samples: VecDeque<(u64, u64)>,
    /// The all-time maximum, in milliseconds.
    pub(crate) longest: u64,
}

/// The latency samples of all events.
#[derive(Debug, Default)]
pub(crate) struct LatencyMonitor {
    events: Mutex<BTreeMap<&'static str, LatencySeries>>,
}

impl LatencyMonitor {
    pub(crate) fn add(&self, event: &'static str, millis: u64) {
        let now = wall_micros() / 1_000_000;
        let mut events = self.events.lock();
        let series = events.entry(event).or_default();
        series.longest = series.longest.max(millis);
        match series.samples.back_mut() {
            Some((at, longest)) if *at == now => *longest = (*longest).max(millis),
            _ => series.samples.push_back((now, millis)),
        }
        if series.samples.len() > SAMPLES_MAX {
            series.samples.pop_front();
        }
    }

    pub(crate) fn all(&self) -> Vec<(&'static str, LatencySeries)> {
        self.events.lock().iter().map(|(event, series)| (*event, series.clone())).collect()
    }

    pub(crate) fn of(&self, event: &[u8]) -> Option<LatencySeries> {
        let events = self.events.lock();
        events.get(std::str::from_utf8(event).ok()?).cloned()
    }

    /// Clears the named events, or all if none is named. Returns the number of events cleared.
    pub(crate) fn reset(&self, named: &[&[u8]]) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|event, _| {
            !named.is_empty() && !named.iter().any(|name| name.eq_ignore_ascii_case(event.as_bytes()))
        });
        before - events.len()
    }
}

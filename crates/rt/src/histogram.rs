//! A log-linear histogram of durations, with 16 buckets per power of two.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Base 2 logarithm of the number of buckets per power of two.
const PRECISION_BITS: u32 = 4;
/// Longer durations are clamped to this one, which is over an hour.
const MICROS_MAX: u64 = u32::MAX as u64;
const CLASSES: usize = ((32 - PRECISION_BITS as usize) + 1) << PRECISION_BITS;

/// A lock-free histogram of durations in microseconds.
#[derive(Debug)]
pub struct Histogram {
    classes: Box<[AtomicU64]>,
    sum_micros: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { classes: (0..CLASSES).map(|_| 0.into()).collect(), sum_micros: 0.into() }
    }
}

fn class_of(micros: u64) -> usize {
    let micros = micros.min(MICROS_MAX);
    if micros < 1 << PRECISION_BITS {
        return micros as usize;
    }
    let doublings = micros.ilog2() - PRECISION_BITS;
    let within = (micros >> doublings) - (1 << PRECISION_BITS);
    (((doublings as u64 + 1) << PRECISION_BITS) + within) as usize
}

/// The inclusive upper bound of a bucket.
fn end_of(class: usize) -> u64 {
    let class = class as u64;
    let doublings = class >> PRECISION_BITS;
    if doublings == 0 {
        return class;
    }
    let within = class & ((1 << PRECISION_BITS) - 1);
    ((((1 << PRECISION_BITS) + within + 1) << (doublings - 1)) - 1).min(MICROS_MAX)
}

impl Histogram {
    /// Counts `calls` calls that took `micros` each.
    pub fn add(&self, micros: u64, calls: u64) {
        self.classes[class_of(micros)].fetch_add(calls, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros.min(MICROS_MAX).saturating_mul(calls), Ordering::Relaxed);
    }

    /// Counts one duration.
    pub fn record(&self, took: Duration) {
        self.add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), 1);
    }

    /// The sum of several histograms, or the copy of one.
    pub fn sum<'h>(parts: impl IntoIterator<Item = &'h Histogram>) -> Histogram {
        parts.into_iter().fold(Histogram::default(), |sum, part| sum.combined(part, u64::saturating_add))
    }

    /// The calls since the copy `earlier` was taken.
    #[must_use]
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        self.combined(earlier, u64::saturating_sub)
    }

    fn combined(&self, other: &Histogram, combine: fn(u64, u64) -> u64) -> Histogram {
        let classes =
            self.counts().into_iter().zip(other.counts()).map(|(own, other)| combine(own, other).into());
        Histogram {
            classes: classes.collect(),
            sum_micros: combine(self.sum_micros(), other.sum_micros()).into(),
        }
    }

    fn counts(&self) -> Vec<u64> {
        self.classes.iter().map(|class| class.load(Ordering::Relaxed)).collect()
    }

    /// How many calls were counted.
    pub fn calls(&self) -> u64 {
        self.counts().iter().sum()
    }

    /// The sum of all durations.
    pub fn sum_micros(&self) -> u64 {
        self.sum_micros.load(Ordering::Relaxed)
    }

    /// Cumulative counts for the bounds 1, 2, 4, … microseconds, up to the longest call. Bounds that add no calls are
    /// omitted.
    pub fn cumulative(&self) -> Vec<(u64, u64)> {
        let counts = self.counts();
        let total: u64 = counts.iter().sum();
        let mut steps = Vec::new();
        let mut shown = 0;
        for power in 0..32 {
            let limit = 1 << power;
            let below: u64 = counts
                .iter()
                .enumerate()
                .filter(|(class, _)| end_of(*class) <= limit)
                .map(|(_, count)| count)
                .sum();
            if below > shown {
                shown = below;
                steps.push((limit, below));
            }
            if below == total {
                break;
            }
        }
        steps
    }

    /// Non-cumulative counts for the ascending, inclusive upper bounds `limits`, followed by the count above the last
    /// bound. Durations are rounded up to the end of their bucket.
    pub fn between(&self, limits: &[u64]) -> Vec<u64> {
        let mut found = vec![0; limits.len() + 1];
        for (class, count) in self.classes.iter().enumerate() {
            // Most buckets are empty, and this runs every second for each command of each active database.
            if let count @ 1.. = count.load(Ordering::Relaxed) {
                found[limits.partition_point(|limit| *limit < end_of(class))] += count;
            }
        }
        found
    }

    /// The duration in microseconds that `percent` per cent of the calls did not exceed.
    pub fn percentile(&self, percent: f64) -> u64 {
        let counts = self.counts();
        let total: u64 = counts.iter().sum();
        let wanted = ((total as f64 * percent / 100.0).ceil() as u64).clamp(1, total.max(1));
        let mut seen = 0;
        for (class, count) in counts.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return end_of(class);
            }
        }
        0
    }

    /// Clears all counts.
    pub fn reset(&self) {
        self.classes.iter().chain([&self.sum_micros]).for_each(|class| class.store(0, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_is_in_a_class_that_ends_no_earlier_and_hardly_later() {
        for micros in (0..5000).chain([65_535, 1 << 20, MICROS_MAX]) {
            let class = class_of(micros);
            assert!(class < CLASSES);
            let end = end_of(class);
            assert!(end >= micros && end - micros <= micros / 16, "{micros}: {end}");
            assert!(class == 0 || end_of(class - 1) < micros);
        }
    }

    #[test]
    fn shares_are_found() {
        let histogram = Histogram::default();
        for micros in 1..=100 {
            histogram.add(micros, 1);
        }
        assert!((50..=53).contains(&histogram.percentile(50.0)));
        assert_eq!(histogram.percentile(0.0), 1);
        assert_eq!(histogram.calls(), 100);
        assert!((4950..=5150).contains(&histogram.sum_micros()));
        assert_eq!(histogram.cumulative().first(), Some(&(1, 1)));
        assert_eq!(histogram.cumulative().last(), Some(&(128, 100)));
        assert_eq!(histogram.between(&[1, 15, 63]), [1, 14, 48, 37]);
    }
}

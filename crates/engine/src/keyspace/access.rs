//! Tracks the last access time (LRU) or the access frequency (LFU) of keys, in 24 bits of each record.
//!
//! `maxmemory-policy` selects their meaning: a clock in seconds (modulo 2^24), or for the LFU policies 16 bits of
//! minutes and an 8-bit counter. This is not replicated state: reads bypass the log, so each replica has its own
//! values, and the leader's values decide eviction.
//!
//! The counter grows logarithmically with the number of accesses and decays over time, by Redis' rules: an access
//! increments it with a probability of 1 / ((count - 5) * factor + 1), and every decay period decrements it.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_command::settings::{Settings, eviction::Order};

use super::StoredKey;
use crate::local::Local;

/// The initial LFU counter of a new key, so that it is not evicted first.
const NEW_KEY_USES: u8 = 5;

/// Mask of the 24 access bits.
const MASK: u32 = (1 << 24) - 1;

/// Maintains the LRU or LFU bits of records.
#[derive(Debug)]
pub(crate) struct Access {
    /// True for LFU, which counts accesses; false for LRU, which records their time.
    counts: bool,
    log_factor: u64,
    decay_minutes: u64,
    /// State of the generator that decides whether an access increments the counter.
    draws: AtomicU64,
}

impl Access {
    pub(crate) fn new(seed: u64) -> Access {
        let mut access =
            Access { counts: false, log_factor: 0, decay_minutes: 0, draws: AtomicU64::new(seed) };
        access.follow(&Settings::default());
        access
    }

    /// Adopts the eviction policy and the LFU parameters from the settings.
    pub(crate) fn follow(&mut self, settings: &Settings) {
        self.counts = settings.eviction().is_some_and(|policy| policy.order == Order::Lfu);
        self.log_factor = u64::try_from(settings.lfu_log_factor).unwrap_or_default();
        self.decay_minutes = u64::try_from(settings.lfu_decay_time).unwrap_or_default();
    }

    /// Whether accesses are counted (LFU) rather than timed (LRU).
    pub(crate) fn counts(&self) -> bool {
        self.counts
    }

    /// Records an access to a key.
    #[inline]
    pub(crate) fn touch(&self, record: &StoredKey, now_ms: u64) {
        record.set_used(if self.counts { self.counted(record.used(), now_ms) } else { seconds(now_ms) });
    }

    /// Records the insertion of a key. A record that has been accessed before keeps its LFU counter.
    pub(crate) fn put_in(&self, record: &StoredKey, now_ms: u64) {
        if self.counts && record.used() == 0 {
            record.set_used(count_bits(NEW_KEY_USES, now_ms));
        } else {
            self.touch(record, now_ms);
        }
    }

    /// A key's idle time in seconds; `None` under LFU.
    pub(crate) fn idle_s(&self, _: Local, record: &StoredKey, now_ms: u64) -> Option<u32> {
        (!self.counts).then(|| seconds(now_ms).wrapping_sub(record.used()) & MASK)
    }

    /// A key's LFU counter after decay; `None` under LRU.
    pub(crate) fn frequency(&self, _: Local, record: &StoredKey, now_ms: u64) -> Option<u8> {
        self.counts.then(|| self.decayed(record.used(), now_ms))
    }

    /// Sets a key's idle time in seconds. Does nothing under LFU.
    pub(crate) fn set_idle(&self, record: &StoredKey, idle_s: u64, now_ms: u64) {
        if !self.counts {
            record.set_used(((now_ms / 1000).saturating_sub(idle_s)) as u32 & MASK);
        }
    }

    /// Sets a key's LFU counter. Does nothing under LRU.
    pub(crate) fn set_frequency(&self, record: &StoredKey, frequency: u8, now_ms: u64) {
        if self.counts {
            record.set_used(count_bits(frequency, now_ms));
        }
    }

    fn counted(&self, used: u32, now_ms: u64) -> u32 {
        let count = self.decayed(used, now_ms);
        let odds =
            u64::from(count.saturating_sub(NEW_KEY_USES)).saturating_mul(self.log_factor).saturating_add(1);
        let counts = odds == 1 || self.draw().is_multiple_of(odds);
        count_bits(count.saturating_add(u8::from(counts)), now_ms)
    }

    fn decayed(&self, used: u32, now_ms: u64) -> u8 {
        let count = used as u8;
        let then = (used >> 8) as u16;
        let elapsed = u64::from(minutes(now_ms).wrapping_sub(then));
        let periods = elapsed.checked_div(self.decay_minutes).unwrap_or(0);
        count.saturating_sub(u8::try_from(periods).unwrap_or(u8::MAX))
    }

    /// Draws a random number with splitmix64 over a counter.
    fn draw(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut bits = self.draws.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ bits >> 31
    }
}

fn seconds(now_ms: u64) -> u32 {
    (now_ms / 1000) as u32 & MASK
}

fn minutes(now_ms: u64) -> u16 {
    (now_ms / 60_000) as u16
}

fn count_bits(count: u8, now_ms: u64) -> u32 {
    u32::from(minutes(now_ms)) << 8 | u32::from(count)
}

#[cfg(test)]
mod tests {
    use meridian_command::settings::find;

    use super::*;

    fn local() -> Local {
        Local::of(&crate::keyspace::Store::new(0))
    }
    use crate::value::StringForm;

    const MINUTE_MS: u64 = 60_000;

    fn counting(changes: &[(&str, &str)]) -> Access {
        let mut settings = Settings::default();
        for (name, value) in [("maxmemory-policy", "allkeys-lfu")].iter().chain(changes) {
            find(name.as_bytes()).unwrap().set(&mut settings, value.as_bytes()).unwrap();
        }
        let mut access = Access::new(1);
        access.follow(&settings);
        access
    }

    fn record() -> StoredKey {
        StoredKey::string(b"key", b"", StringForm::Auto, None)
    }

    #[test]
    fn an_idle_time_is_that_since_the_last_use_even_when_the_clock_wraps() {
        let access = Access::new(1);
        let record = record();
        let wrap_ms = (1_u64 << 24) * 1000;
        access.put_in(&record, wrap_ms - 5000);
        assert_eq!(access.idle_s(local(), &record, wrap_ms + 4000), Some(9));
        access.touch(&record, wrap_ms + 4000);
        assert_eq!(
            (access.idle_s(local(), &record, wrap_ms + 4000), access.frequency(local(), &record, 0)),
            (Some(0), None)
        );
        access.set_idle(&record, 100, wrap_ms + 5000);
        assert_eq!(access.idle_s(local(), &record, wrap_ms + 5000), Some(100));
    }

    #[test]
    fn a_count_grows_with_the_logarithm_of_the_uses() {
        let access = counting(&[]);
        let record = record();
        access.put_in(&record, 7 * MINUTE_MS);
        assert_eq!(access.frequency(local(), &record, 7 * MINUTE_MS), Some(NEW_KEY_USES));
        let mut last = NEW_KEY_USES;
        // Redis documents these counters for a factor of 10: about 10 after 100 accesses, 18 after 1000, 142 after 100 000.
        //
        for (uses, least, most) in [(100, 7, 15), (1000, 14, 25), (100_000, 125, 160)] {
            for _ in 0..uses {
                access.touch(&record, 7 * MINUTE_MS);
            }
            let count = access.frequency(local(), &record, 7 * MINUTE_MS).unwrap();
            assert!((least..=most).contains(&count) && count >= last, "{count} after {uses}");
            last = count;
        }
        assert_eq!(access.idle_s(local(), &record, 0), None);
    }

    #[test]
    fn a_count_falls_by_one_in_each_decay_time() {
        let record = record();
        let minutely = counting(&[]);
        let slow = counting(&[("lfu-decay-time", "10")]);
        let never = counting(&[("lfu-decay-time", "0")]);
        // The 16-bit minute clock wraps between setting and reading the counter.
        let then = (65_536 * 3 - 5) * MINUTE_MS;
        minutely.set_frequency(&record, 100, then);
        for (minutes, expected) in [(0, 100), (1, 99), (30, 70), (100, 0), (5000, 0)] {
            assert_eq!(minutely.frequency(local(), &record, then + minutes * MINUTE_MS), Some(expected));
        }
        assert_eq!(slow.frequency(local(), &record, then + 35 * MINUTE_MS), Some(97));
        assert_eq!(never.frequency(local(), &record, then + 5000 * MINUTE_MS), Some(100));
        minutely.set_idle(&record, 4, then);
        assert_eq!(minutely.frequency(local(), &record, then), Some(100));
    }

    #[test]
    fn without_a_factor_every_use_counts_up_to_the_end() {
        let access = counting(&[("lfu-log-factor", "0")]);
        let record = record();
        access.put_in(&record, 0);
        for _ in 0..300 {
            access.touch(&record, 0);
        }
        assert_eq!(access.frequency(local(), &record, 0), Some(255));
    }
}

//! Bounds the number of restored keys that have expired since they were written, so that they do not pass for evicted.

use std::collections::BTreeMap;

use super::clock::ClusterClock;

/// Keys that expire later than this after their write share one bucket, which bounds the memory.
const HORIZON_SECONDS: u64 = 24 * 3600;
/// How far the time of a shard may be ahead of the restore's clock.
const SKEW_SECONDS: u64 = 2;

/// The number of written keys by the Unix second of their expiry.
pub(super) struct ExpiryHistogram {
    clock: ClusterClock,
    horizon: u64,
    keys: BTreeMap<u64, u64>,
}

impl ExpiryHistogram {
    pub(super) fn new(clock: ClusterClock) -> ExpiryHistogram {
        ExpiryHistogram { clock, horizon: clock.now_ms() / 1000 + HORIZON_SECONDS, keys: BTreeMap::new() }
    }

    /// Adds a key with its expiry in Unix milliseconds.
    pub(super) fn add(&mut self, expires_at: Option<u64>) {
        if let Some(at) = expires_at {
            *self.keys.entry(self.horizon.min(at / 1000)).or_default() += 1;
        }
    }

    /// The most keys that can have expired by now.
    pub(super) fn possibly_expired(&self) -> u64 {
        self.keys.range(..=self.clock.now_ms() / 1000 + SKEW_SECONDS).map(|(_, keys)| keys).sum()
    }
}

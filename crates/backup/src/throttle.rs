//! Limits the rate at which a backup is written or read.

use std::{sync::Arc, time::Duration};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// A rate limit in bytes, without bursts. Its clones share it.
#[derive(Clone, Debug)]
pub struct ByteThrottle {
    /// Bytes per second.
    rate: Option<f64>,
    /// The earliest time for the next byte.
    next: Arc<Mutex<Instant>>,
}

impl ByteThrottle {
    /// A limit in bytes per second; 0 means none.
    pub fn new(bytes_per_second: u64) -> ByteThrottle {
        let rate = (bytes_per_second > 0).then_some(bytes_per_second as f64);
        ByteThrottle { rate, next: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Waits until this many bytes may pass. Idle time earns no credit.
    pub(crate) async fn wait(&mut self, bytes: usize) {
        let Some(rate) = self.rate else { return };
        let now = Instant::now();
        let begun = {
            let mut next = self.next.lock();
            let begun = now.max(*next);
            *next = begun + Duration::from_secs_f64(bytes as f64 / rate);
            begun
        };
        if begun > now {
            tokio::time::sleep_until(begun).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_rate_is_kept() {
        let begun = Instant::now();
        let mut throttle = ByteThrottle::new(1_000_000);
        for _ in 0..6 {
            throttle.wait(20_000).await;
        }
        // The last chunk waits for the time of the five before it.
        assert!(begun.elapsed() >= Duration::from_millis(99), "{:?}", begun.elapsed());
        let begun = Instant::now();
        let mut throttle = ByteThrottle::new(0);
        throttle.wait(usize::MAX).await;
        throttle.wait(usize::MAX).await;
        assert!(begun.elapsed() < Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn clones_share_the_rate() {
        let begun = Instant::now();
        let throttle = ByteThrottle::new(100);
        for _ in 0..4 {
            throttle.clone().wait(100).await;
        }
        assert_eq!(begun.elapsed().as_secs(), 3);
    }
}

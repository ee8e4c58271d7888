//! Limits the rate at which a backup is written or read.

use std::time::Duration;

use meridian_rt::clock::Instant;

/// A rate limit in bytes, without bursts.
#[derive(Debug)]
pub struct ByteThrottle {
    /// Bytes per second.
    rate: Option<f64>,
    /// The earliest time for the next byte.
    next: Instant,
}

impl ByteThrottle {
    /// A limit in bytes per second; 0 means none.
    pub fn new(bytes_per_second: u64) -> ByteThrottle {
        ByteThrottle { rate: (bytes_per_second > 0).then_some(bytes_per_second as f64), next: Instant::now() }
    }

    /// Waits until this many bytes may pass. Idle time earns no credit.
    pub(crate) async fn wait(&mut self, bytes: usize) {
        let Some(rate) = self.rate else { return };
        let now = Instant::now();
        let begun = self.next.max(now);
        if begun > now {
            tokio::time::sleep_until(begun).await;
        }
        self.next = begun + Duration::from_secs_f64(bytes as f64 / rate);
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
}

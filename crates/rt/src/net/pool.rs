//! The connection pool: one gRPC channel per address.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Channel, Dialer};

/// A channel that has not been requested for this long leaves the pool. Calls in flight on it continue.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Shares one channel per `host:port` between callers. Clones share the pool.
///
/// Idle channels are evicted when a new address is dialed, so the old addresses of moved nodes do not accumulate.
#[derive(Clone, Debug)]
pub struct Pool {
    dialer: Dialer,
    channels: Arc<Mutex<BTreeMap<String, PooledChannel>>>,
}

#[derive(Debug)]
struct PooledChannel {
    channel: Channel,
    last_used: Instant,
}

impl Pool {
    /// An empty pool that connects through `dialer`.
    pub fn new(dialer: Dialer) -> Pool {
        Pool { dialer, channels: Arc::default() }
    }

    /// The dialer, for a connection that must not be shared.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// The channel to `host:port`. It connects on first use and reconnects by itself.
    ///
    /// # Errors
    /// If the address is not a `host:port`.
    pub fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let now = Instant::now();
        let mut channels = self.channels.lock();
        if let Some(pooled) = channels.get_mut(address) {
            pooled.last_used = now;
            return Ok(pooled.channel.clone());
        }
        let channel = self.dialer.channel(address)?;
        channels.retain(|_, pooled| now.duration_since(pooled.last_used) < IDLE_TIMEOUT);
        channels.insert(address.to_owned(), PooledChannel { channel: channel.clone(), last_used: now });
        Ok(channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_address_evicts_idle_channels_only() {
        let pool = Pool::new(Dialer::direct());
        pool.channel("127.0.0.1:1").unwrap();
        pool.channel("127.0.0.1:2").unwrap();
        tokio::time::advance(IDLE_TIMEOUT).await;
        pool.channel("127.0.0.1:2").unwrap();
        pool.channel("127.0.0.1:3").unwrap();
        assert!(pool.channel("not an address").is_err());
        assert_eq!(pool.channels.lock().keys().collect::<Vec<_>>(), ["127.0.0.1:2", "127.0.0.1:3"]);
    }
}

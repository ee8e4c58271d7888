//! The proxies without a node that this node hears of, and which maps they have confirmed.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use meridian_proto::admin::ProxyState;
use meridian_rt::clock::Instant;
use tokio::sync::watch;

use crate::cluster_map::poll::LONG_POLL_TIMEOUT;

/// A proxy that has reached no node for so long is forgotten. It serves no data without one.
const PROXY_TTL: Duration = Duration::from_secs(60);
/// So many are remembered.
const PROXIES_MAX: usize = 4096;

/// The standalone proxies that this node has heard from.
#[derive(Debug, Default)]
pub(crate) struct ProxyRegistry(watch::Sender<BTreeMap<u64, (ProxyState, Instant)>>);

impl ProxyRegistry {
    /// Takes what a proxy says of itself, from that address.
    pub(crate) fn record_poll(&self, mut proxy: ProxyState, from: Option<SocketAddr>) {
        if let (Ok(listens), Some(from)) = (proxy.address.parse::<SocketAddr>(), from)
            && listens.ip().is_unspecified()
        {
            proxy.address = SocketAddr::new(from.ip().to_canonical(), listens.port()).to_string();
        }
        let now = Instant::now();
        self.0.send_modify(|proxies| {
            // One that was killed has a successor at its address, and has stopped asking.
            let timeout = |known: &ProxyState| {
                if known.address == proxy.address { 2 * LONG_POLL_TIMEOUT } else { PROXY_TTL }
            };
            proxies.retain(|_, (known, heard)| now < *heard + timeout(known));
            let known = proxies.get(&proxy.process);
            // Its last question may arrive behind its farewell.
            if known.map_or(proxies.len() < PROXIES_MAX, |(known, _)| !known.ended) {
                proxies.insert(proxy.process, (proxy, now));
            }
        });
    }

    /// All that are remembered.
    pub(crate) fn all(&self) -> Vec<ProxyState> {
        let is_recent = |(_, heard): &&(ProxyState, Instant)| heard.elapsed() < PROXY_TTL;
        self.0.borrow().values().filter(is_recent).map(|(proxy, _)| proxy.clone()).collect()
    }

    /// Waits until all of them have the map of an epoch, or have ended.
    pub(crate) async fn confirmed(&self, epoch: u64) {
        let mut changes = self.0.subscribe();
        while !self.all().iter().all(|proxy| proxy.ended || proxy.epoch >= epoch)
            && changes.changed().await.is_ok()
        {}
    }
}

//! Tracks the standalone proxies that poll this node, and the map epoch that each has acknowledged.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use meridian_proto::admin::ProxyState;
use meridian_rt::clock::Instant;
use meridian_topology::Format;
use tokio::sync::watch;

use crate::cluster_map::poll::LONG_POLL_TIMEOUT;

/// A proxy that has not polled for this long is forgotten. A proxy that reaches no node cannot serve data.
const PROXY_TTL: Duration = Duration::from_secs(60);
/// The maximum number of proxies tracked.
const PROXIES_MAX: usize = 4096;

/// The standalone proxies that this node has heard from.
#[derive(Debug, Default)]
pub(crate) struct ProxyRegistry(watch::Sender<BTreeMap<u64, (ProxyState, Instant)>>);

impl ProxyRegistry {
    /// Records the state that a proxy sent with a poll. `from`, the poll's source address, replaces an unspecified
    /// listen IP.
    pub(crate) fn record_poll(&self, mut proxy: ProxyState, from: Option<SocketAddr>) {
        if let (Ok(listens), Some(from)) = (proxy.address.parse::<SocketAddr>(), from)
            && listens.ip().is_unspecified()
        {
            proxy.address = SocketAddr::new(from.ip().to_canonical(), listens.port()).to_string();
        }
        let now = Instant::now();
        self.0.send_modify(|proxies| {
            // A proxy that has stopped polling while another polls with its address was killed and replaced: forget it
            // sooner.
            let timeout = |known: &ProxyState| {
                if known.address == proxy.address { 2 * LONG_POLL_TIMEOUT } else { PROXY_TTL }
            };
            proxies.retain(|_, (known, heard)| now < *heard + timeout(known));
            let known = proxies.get(&proxy.process);
            // A proxy's last poll may arrive after its shutdown notice, and must not revive it.
            if known.map_or(proxies.len() < PROXIES_MAX, |(known, _)| !known.ended) {
                proxies.insert(proxy.process, (proxy, now));
            }
        });
    }

    /// The proxies that have polled within `PROXY_TTL`.
    pub(crate) fn all(&self) -> Vec<ProxyState> {
        let is_recent = |(_, heard): &&(ProxyState, Instant)| heard.elapsed() < PROXY_TTL;
        self.0.borrow().values().filter(is_recent).map(|(proxy, _)| proxy.clone()).collect()
    }

    /// The addresses of the running proxies that are too old for a cluster of this format.
    pub(crate) fn too_old(&self, cluster: Format) -> Vec<String> {
        let is_too_old = |proxy: &ProxyState| !proxy.ended && !Format::from(proxy.format).includes(cluster);
        self.all().into_iter().filter(is_too_old).map(|proxy| proxy.address).collect()
    }

    /// Waits until every tracked proxy has acknowledged `epoch` or has shut down.
    pub(crate) async fn confirmed(&self, epoch: u64) {
        let mut changes = self.0.subscribe();
        while !self.all().iter().all(|proxy| proxy.ended || proxy.epoch >= epoch)
            && changes.changed().await.is_ok()
        {}
    }
}

//! Injects network partitions for drills, by cutting connections as if the network had failed or the process had died.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::sync::watch;

/// Controls which connections of a process are cut. Clones share the state.
#[derive(Clone, Debug)]
pub struct Partitions(Arc<watch::Sender<PartitionState>>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum PartitionState {
    /// Outgoing connections to these addresses are cut.
    To(BTreeSet<String>),
    /// All connections are cut, both incoming and outgoing.
    All,
}

impl PartitionState {
    fn hits(&self, address: Option<&str>) -> bool {
        match self {
            PartitionState::To(addresses) => address.is_some_and(|address| addresses.contains(address)),
            PartitionState::All => true,
        }
    }
}

impl Default for Partitions {
    /// Nothing is cut.
    fn default() -> Partitions {
        Partitions(Arc::new(watch::Sender::new(PartitionState::To(BTreeSet::new()))))
    }
}

impl Partitions {
    /// Drops the connections to these `host:port` addresses, and refuses new ones. Replaces the previous set, so
    /// addresses that are no longer listed become reachable again.
    pub fn cut_off(&self, addresses: BTreeSet<String>) {
        self.0.send_if_modified(|cut| {
            let next = PartitionState::To(addresses);
            let is_news = *cut != PartitionState::All && *cut != next;
            if is_news {
                *cut = next;
            }
            is_news
        });
    }

    /// Permanently drops all connections, and refuses new ones in both directions.
    pub fn sever(&self) {
        self.0.send_replace(PartitionState::All);
    }

    /// The guard for a new connection: an outgoing one to `address`, or an incoming one for `None`.
    ///
    /// # Errors
    /// If such connections are cut.
    pub(super) fn hold(&self, address: Option<&str>) -> io::Result<PartitionGuard> {
        let mut cuts = self.0.subscribe();
        if cuts.borrow_and_update().hits(address) {
            return Err(is_cut());
        }
        let address = address.map(str::to_owned);
        Ok(PartitionGuard(Some(Box::pin(async move {
            // If the sender is dropped before the connection, the connection can never be cut.
            if cuts.wait_for(|cut| cut.hits(address.as_deref())).await.is_err() {
                std::future::pending().await
            }
        }))))
    }
}

/// Tells a connection when it is cut. Holds `None` from then on.
#[derive(derive_more::Debug)]
#[debug("PartitionGuard(is_cut: {})", _0.is_none())]
pub(super) struct PartitionGuard(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl PartitionGuard {
    /// Fails if the connection is cut. Otherwise registers the task to be woken when that happens.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.0.as_mut().is_some_and(|cut| cut.as_mut().poll(cx).is_pending()) {
            return Ok(());
        }
        self.0 = None;
        Err(is_cut())
    }

    /// Returns once the connection is cut.
    pub(super) async fn ended(mut self) {
        poll_fn(|cx| if self.check(cx).is_err() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

fn is_cut() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "cut off by a drill")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to(address: &str) -> BTreeSet<String> {
        [address.to_owned()].into()
    }

    #[tokio::test]
    async fn a_cut_ends_connections_to_an_address_and_refuses_new_ones_until_it_is_mended() {
        let cuts = Partitions::default();
        let near = cuts.hold(Some("a:1")).unwrap();
        let far = cuts.hold(Some("b:1")).unwrap();
        let accepted = cuts.hold(None).unwrap();
        cuts.cut_off(to("b:1"));
        far.ended().await;
        assert!(cuts.hold(Some("b:1")).is_err() && cuts.hold(Some("a:1")).is_ok());
        cuts.cut_off(BTreeSet::new());
        assert!(cuts.hold(Some("b:1")).is_ok());
        cuts.sever();
        tokio::join!(near.ended(), accepted.ended());
        cuts.cut_off(BTreeSet::new());
        assert!(cuts.hold(None).is_err(), "it is for good");
    }
}

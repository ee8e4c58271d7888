//! Confirms that a node's map has every revocation, before the node acts for an administrator.
//!
//! The rules are those of a proxy's lease (`router/auth_lease.rs`). Administrators call rarely, and a node need not run a
//! proxy, so this lease is renewed on demand.

use std::time::Duration;

use futures_util::{FutureExt, future::select_ok};
use meridian_admin::ErrorKind;
use meridian_proto::{admin::AwaitEpochRequest, convert::bytes_of_u128};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{NodeId, ShardId};
use parking_lot::Mutex;
use tonic::Status;

use crate::member::Member;

/// An answer extends the lease to this long after its request was sent. A revocation waits as long for a silent node.
const LEASE_DURATION: Duration = Duration::from_secs(2);
const RENEW_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));

/// The end of the time for which the node's map counts as current.
#[derive(Debug, Default)]
pub(crate) struct MapLease(Mutex<Option<Instant>>);

impl Member {
    /// Waits until this node's map is confirmed to be current. A node that is the only voter of a data shard must be able
    /// to serve alone, so it needs no confirmation.
    ///
    /// # Errors
    /// If no other node answers in time.
    pub(crate) async fn confirm_map(&self) -> Result<(), Status> {
        let until = *self.map_lease.0.lock();
        if until.is_some_and(|until| Instant::now() < until) {
            return Ok(());
        }
        let map = self.current_map.map();
        let others: Vec<NodeId> = map
            .nodes
            .keys()
            .copied()
            .filter(|node| *node != self.id && !map.is_decommissioned(*node))
            .collect();
        let serves_alone =
            map.shards.iter().any(|(id, shard)| *id != ShardId::META && shard.voters().eq([self.id]));
        if others.is_empty() || serves_alone {
            return Ok(());
        }
        let mut retry = Retry::within(RENEW_BACKOFF, LEASE_DURATION);
        loop {
            let until = Instant::now() + LEASE_DURATION;
            let asked: Vec<_> = others.iter().map(|node| self.catch_up_with(*node).boxed()).collect();
            if matches!(tokio::time::timeout_at(until, select_ok(asked)).await, Ok(Ok(_))) {
                *self.map_lease.0.lock() = Some(until);
                return Ok(());
            }
            if retry.wait().await.is_err() {
                let reason =
                    "this node reaches no other, so it cannot confirm that the credential is still valid";
                return Err(ErrorKind::NotApplied.attach(Status::unavailable(reason)));
            }
        }
    }

    /// Waits until this node's map is as new as the one that `node` has now.
    async fn catch_up_with(&self, node: NodeId) -> Result<(), Status> {
        let request =
            AwaitEpochRequest { cluster: bytes_of_u128(self.cluster.0), ..AwaitEpochRequest::default() };
        let epoch = self.peers.node(node)?.await_epoch(request).await?.into_inner().epoch;
        let mut maps = self.current_map.watch();
        // Cannot fail: the member keeps the sender alive.
        drop(maps.wait_for(|map| map.epoch.0 >= epoch).await);
        Ok(())
    }
}

//! Tracks whether the cluster map of this process is fresh enough to authenticate tokens.
//!
//! A process that was paused or partitioned may have missed a revocation, and its clients' commands arrive before the
//! newer map does. So tokens are accepted only under a lease, which a response from any other node renews. The meta
//! group is not involved.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::{
    MessageLimits,
    admin::{self, AwaitEpochRequest},
    convert::bytes_of_u128,
};
use meridian_rt::{clock::Instant, random::mix};
use meridian_topology::{ClusterMap, Epoch, NodeId, ShardId};

use crate::Router;

/// A response extends the lease to this long after its request was sent. `meridian db token revoke` waits at least as
/// long for an unresponsive process.
const LEASE_DURATION: Duration = Duration::from_secs(2);
/// How often the other nodes are polled.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// The number of nodes that are polled while they answer.
const POLLED_NODES: usize = 3;

/// The lease under which this process accepts tokens.
#[derive(Debug)]
pub(crate) struct AuthLease {
    began: Instant,
    /// When the lease expires, in milliseconds since `began`.
    until_ms: AtomicU64,
    /// The highest map epoch that a node has reported.
    epoch: AtomicU64,
}

impl AuthLease {
    /// A process starts with a valid lease, because it fetches the newest map before it serves clients.
    pub(crate) fn new() -> AuthLease {
        let auth_lease =
            AuthLease { began: Instant::now(), until_ms: AtomicU64::new(0), epoch: AtomicU64::new(0) };
        auth_lease.renew(auth_lease.began, Epoch(0));
        auth_lease
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_millis()).unwrap_or(u64::MAX)
    }

    fn renew(&self, asked_at: Instant, epoch: Epoch) {
        self.epoch.fetch_max(epoch.0, Ordering::AcqRel);
        self.until_ms.fetch_max(self.ms(asked_at + LEASE_DURATION), Ordering::AcqRel);
    }
}

impl Router {
    /// The map epoch that this process's users must have reached before tokens are accepted. `None` if the lease has
    /// expired because no node has responded lately.
    pub fn confirmed_epoch(&self) -> Option<Epoch> {
        let auth_lease = &self.auth_lease;
        let holds = auth_lease.ms(Instant::now()) < auth_lease.until_ms.load(Ordering::Acquire);
        holds.then(|| Epoch(auth_lease.epoch.load(Ordering::Acquire)))
    }
}

/// Renews the lease for as long as the router lives.
pub(crate) async fn keep_renewed(router: Weak<Router>) {
    let mut asked_at = Instant::now();
    while let Some(held) = router.upgrade() {
        let map = held.map();
        let this = held.node();
        if needs_others(&map, this) {
            let others =
                map.nodes.keys().filter(|node| Some(**node) != this && !map.is_decommissioned(**node));
            let mut others: Vec<&NodeId> = others.collect();
            let lease = &held.auth_lease;
            // A process that was paused, or has had no answer to its last poll, asks all.
            if lease.until_ms.load(Ordering::Acquire) >= lease.ms(asked_at + LEASE_DURATION)
                && asked_at.elapsed() < 2 * RENEW_INTERVAL
            {
                others.sort_by_key(|node| mix(held.served().process() ^ node.0));
                others.truncate(POLLED_NODES);
            }
            asked_at = Instant::now();
            for node in others {
                tokio::spawn(tokio::time::timeout(LEASE_DURATION, ask(Arc::clone(&held), *node)));
            }
        } else {
            held.auth_lease.renew(Instant::now(), Epoch(0));
        }
        drop(held);
        tokio::time::sleep(RENEW_INTERVAL).await;
    }
}

/// Whether the lease needs responses from other nodes. It does not if there are no credentials to revoke, if there is
/// no other node, or if this node is the only voter of a data shard and so must be able to serve alone.
fn needs_others(map: &ClusterMap, this: Option<NodeId>) -> bool {
    let mut data = map.shards.iter().filter(|(id, _)| **id != ShardId::META);
    let has_users = map.databases.user_bytes() > 0;
    (has_users || !map.administrators.tokens.is_empty())
        && map.nodes.keys().any(|node| Some(*node) != this)
        && !this.is_some_and(|this| data.any(|(_, shard)| shard.voters().eq([this])))
}

async fn ask(router: Arc<Router>, node: NodeId) -> Option<()> {
    let asked_at = Instant::now();
    let request =
        AwaitEpochRequest { cluster: bytes_of_u128(router.map().cluster.0), ..AwaitEpochRequest::default() };
    // An error needs no handling: the lease is just not renewed.
    let answer =
        admin::Client::new(router.channel(node)?, MessageLimits::DEFAULT).await_epoch(request).await.ok()?;
    router.auth_lease.renew(asked_at, Epoch(answer.into_inner().epoch));
    Some(())
}

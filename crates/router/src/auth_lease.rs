//! Knows whether the map of this process is fresh enough to let a token in.
//!
//! A process that was paused or cut off may have missed a revocation, and its clients' commands are there before the newer map
//! is. So tokens count only under a lease, which the answer of any other node renews. The meta group plays no part in it.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::{
    admin::{AwaitEpochRequest, admin_service_client::AdminServiceClient},
    convert::bytes_of_u128,
};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, Epoch, NodeId, ShardId};

use crate::Router;

/// An answer counts for this long from its question on. `meridian db token revoke` waits at least as long for a silent process.
const LEASE_DURATION: Duration = Duration::from_secs(2);
/// How often the nodes are asked.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// The lease.
#[derive(Debug)]
pub(crate) struct AuthLease {
    began: Instant,
    /// Its end, in milliseconds since `began`.
    until_ms: AtomicU64,
    /// The newest epoch that a node has answered.
    epoch: AtomicU64,
}

impl AuthLease {
    /// A process begins with a lease: it asks for the newest map before it serves clients.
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
    /// The epoch that the users of this process must have for tokens to count. `None`: no node has answered lately.
    pub fn confirmed_epoch(&self) -> Option<Epoch> {
        let auth_lease = &self.auth_lease;
        let holds = auth_lease.ms(Instant::now()) < auth_lease.until_ms.load(Ordering::Acquire);
        holds.then(|| Epoch(auth_lease.epoch.load(Ordering::Acquire)))
    }
}

/// Renews the lease for as long as the router lives.
pub(crate) async fn keep_renewed(router: Weak<Router>) {
    while let Some(held) = router.upgrade() {
        let (map, this) = (held.map(), held.local.as_ref().map(|(node, _)| *node));
        if needs_others(&map, this) {
            for node in map.nodes.keys().filter(|node| Some(**node) != this && !map.is_decommissioned(**node)) {
                tokio::spawn(tokio::time::timeout(LEASE_DURATION, ask(Arc::clone(&held), *node)));
            }
        } else {
            held.auth_lease.renew(Instant::now(), Epoch(0));
        }
        drop(held);
        tokio::time::sleep(RENEW_INTERVAL).await;
    }
}

/// Without users there is nothing to revoke, and the only voter of a shard has to serve it alone.
fn needs_others(map: &ClusterMap, this: Option<NodeId>) -> bool {
    let mut data = map.shards.iter().filter(|(id, _)| **id != ShardId::META);
    map.databases.values().any(|database| !database.users.is_empty())
        && map.nodes.keys().any(|node| Some(*node) != this)
        && !this.is_some_and(|this| data.any(|(_, shard)| shard.voters().eq([this])))
}

async fn ask(router: Arc<Router>, node: NodeId) -> Option<()> {
    let asked_at = Instant::now();
    let request =
        AwaitEpochRequest { cluster: bytes_of_u128(router.map().cluster.0), ..AwaitEpochRequest::default() };
    // A node that does not answer just renews nothing.
    let answer = AdminServiceClient::new(router.channel(node)?).await_epoch(request).await.ok()?;
    router.auth_lease.renew(asked_at, Epoch(answer.into_inner().epoch));
    Some(())
}

//! The real time of the cluster, by which a restore judges whether a key has expired. The clock of its own machine may be wrong.

use std::time::Duration;

use meridian_admin::NodeClient;
use meridian_proto::{admin::InspectRequest, convert::bytes_of_u128};
use meridian_rt::clock::Instant;
use meridian_topology::ClusterId;

use crate::BackupError;

/// How long the node may take to answer.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// One reading of the cluster time without its lead, which a monotonic clock continues. It is never ahead of the cluster's.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterClock {
    read_ms: u64,
    read_at: Instant,
}

impl ClusterClock {
    /// Asks a node.
    pub(super) async fn read(node: &NodeClient, cluster: ClusterId) -> Result<ClusterClock, BackupError> {
        let cluster = bytes_of_u128(cluster.0);
        let request = InspectRequest { cluster, step_ms: 1000, steps: 1, ..InspectRequest::default() };
        let response = node.call(READ_TIMEOUT, request).await?;
        let read_ms = response.now_ms.saturating_sub(response.lead_ms);
        Ok(ClusterClock { read_ms, read_at: Instant::now() })
    }

    /// Whether an expiry, in Unix milliseconds, has passed.
    pub(super) fn has_passed(&self, expires_at: Option<u64>) -> bool {
        let elapsed_ms = || u64::try_from(self.read_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        expires_at.is_some_and(|at| at <= self.read_ms.saturating_add(elapsed_ms()))
    }
}

//! Probes whether this node reaches the leaders of all shards. Heartbeats show only its link to the meta leader.
//!
//! While a leader does not answer, all nodes are probed, which tells one broken link from a node that is cut off.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use meridian_proto::{admin::AwaitEpochRequest, convert::bytes_of_u128};
use meridian_topology::NodeId;
use parking_lot::Mutex;
use tokio::time::sleep;
use tonic::Code;

use crate::{Member, grpc::peers::within};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval after a failure, so that a repair shows soon.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node is unreached once this many probes in a row have failed.
const FAILURES_MIN: u32 = 3;

/// The failures in a row of each node that was probed last.
#[derive(Debug, Default)]
pub(crate) struct Reach(Mutex<BTreeMap<NodeId, u32>>);

impl Reach {
    /// The nodes that have answered their last probe.
    pub(crate) fn reached(&self) -> Vec<u64> {
        self.nodes(|failures| failures == 0)
    }

    pub(crate) fn unreached(&self) -> Vec<u64> {
        self.nodes(|failures| failures >= FAILURES_MIN)
    }

    fn nodes(&self, is_wanted: fn(u32) -> bool) -> Vec<u64> {
        self.0.lock().iter().filter(|(_, failures)| is_wanted(**failures)).map(|(node, _)| node.0).collect()
    }

    fn note(&self, node: NodeId, has_answered: bool) {
        let mut all = self.0.lock();
        let failures = all.entry(node).or_default();
        *failures = if has_answered { 0 } else { failures.saturating_add(1) };
    }
}

/// Probes for as long as the member runs.
pub(super) async fn run(member: Arc<Member>) {
    let reach = &member.local_replicas.conditions.reach;
    loop {
        let map = member.current_map.map();
        let mut nodes: BTreeSet<NodeId> = map.shards.values().filter_map(|shard| shard.leader_hint).collect();
        let has_failed =
            nodes.iter().any(|node| reach.0.lock().get(node).is_some_and(|failures| *failures > 0));
        nodes.extend(map.nodes.keys().filter(|_| has_failed));
        nodes.remove(&member.id);
        reach.0.lock().retain(|node, _| nodes.contains(node));
        let member = &member;
        join_all(nodes.iter().map(|node| async move { reach.note(*node, answers(member, *node).await) }))
            .await;
        let is_well = reach.0.lock().values().all(|failures| *failures == 0);
        sleep(if is_well { PROBE_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// Makes the cheapest call. A refusal is an answer too.
async fn answers(member: &Member, node: NodeId) -> bool {
    let request =
        AwaitEpochRequest { cluster: bytes_of_u128(member.cluster.0), ..AwaitEpochRequest::default() };
    let Ok(mut peer) = member.peers.node(node) else { return false };
    match within(PROBE_TIMEOUT, peer.await_epoch(request)).await {
        Ok(_) => true,
        Err(status) => status.code() == Code::FailedPrecondition,
    }
}

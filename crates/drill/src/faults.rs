//! Injects and heals the faults of a drill, through the admin service of each node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use meridian_admin::NodeClient;
use meridian_proto::{
    admin::{BreakRequest, CutOff, HealRequest, SlowDisk, StopNode, break_request::Fault},
    convert::bytes_of_u128,
};
use meridian_rt::net::Pool;
use meridian_topology::{ClusterMap, NodeId};
use tokio::time::timeout;
use tonic::Code;

use crate::{DrillError, DrillKind};

/// How long a node may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer a sync takes on a slow disk, in milliseconds.
const SLOW_SYNC_MS: u64 = 250;

/// The admin clients of all nodes of a cluster.
pub(crate) struct FaultInjector {
    cluster: Vec<u8>,
    nodes: BTreeMap<NodeId, NodeClient>,
}

impl FaultInjector {
    pub(crate) fn new(map: &ClusterMap, pool: &Pool) -> Result<FaultInjector, DrillError> {
        let nodes = map.nodes.values().map(|node| Ok((node.id, NodeClient::new(&node.address, pool)?)));
        Ok(FaultInjector {
            cluster: bytes_of_u128(map.cluster.0).into(),
            nodes: nodes.collect::<Result<_, DrillError>>()?,
        })
    }

    /// Checks that all nodes involved allow drills, before the first fault is injected.
    pub(crate) async fn check(&self, kind: DrillKind, nodes: &BTreeSet<NodeId>) -> Result<(), DrillError> {
        let asked = self.nodes.keys().filter(|node| kind == DrillKind::Partition || nodes.contains(node));
        try_join_all(asked.map(|node| self.request(*node, None, Duration::ZERO))).await.map(drop)
    }

    /// Injects the fault into these nodes. It is in effect when this returns.
    pub(crate) async fn inject(
        &self,
        kind: DrillKind,
        nodes: &BTreeSet<NodeId>,
        duration: Duration,
    ) -> Result<(), DrillError> {
        let others = || self.nodes.keys().filter(|node| !nodes.contains(node));
        let cut_off = |from: Vec<NodeId>| {
            Some(Fault::CutOff(CutOff { nodes: from.into_iter().map(|node| node.0).collect() }))
        };
        let faults: Vec<(NodeId, Option<Fault>)> = match kind {
            DrillKind::Partition => {
                // Each side closes its own connections to the other.
                let inside = nodes.iter().map(|node| (*node, cut_off(others().copied().collect())));
                let outside = others().map(|node| (*node, cut_off(nodes.iter().copied().collect())));
                inside.chain(outside).collect()
            }
            DrillKind::SlowDisk => {
                let slow = Fault::SlowDisk(SlowDisk { sync_ms: SLOW_SYNC_MS });
                nodes.iter().map(|node| (*node, Some(slow.clone()))).collect()
            }
            DrillKind::KillLeader
            | DrillKind::KillNode
            | DrillKind::RegionLoss
            | DrillKind::RollingRestart => {
                let stop = Fault::Stop(StopNode { graceful: kind == DrillKind::RollingRestart });
                nodes.iter().map(|node| (*node, Some(stop.clone()))).collect()
            }
        };
        try_join_all(faults.into_iter().map(|(node, fault)| self.request(node, fault, duration)))
            .await
            .map(drop)
    }

    /// Ends all faults early. Failures do not matter: a stopped node restarts by itself, and every fault expires.
    pub(crate) async fn heal(&self) {
        join_all(self.nodes.iter().map(|(node, client)| async move {
            let request = HealRequest { cluster: self.cluster.clone().into(), node: node.0 };
            if let Ok(Err(status)) = timeout(RPC_TIMEOUT, client.stub().heal(request)).await {
                tracing::debug!(%node, %status, "not healed");
            }
        }))
        .await;
    }

    /// Without a fault, the node only checks that it allows drills.
    async fn request(
        &self,
        node: NodeId,
        fault: Option<Fault>,
        duration: Duration,
    ) -> Result<(), DrillError> {
        let Some(client) = self.nodes.get(&node) else {
            return Err(DrillError::Unavailable(format!("node {node} is not known")));
        };
        let kills = matches!(fault, Some(Fault::Stop(StopNode { graceful: false })));
        let for_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let request = BreakRequest { cluster: self.cluster.clone().into(), node: node.0, for_ms, fault };
        let answer = timeout(RPC_TIMEOUT, client.stub().r#break(request)).await;
        let answer = answer.map_err(|_| DrillError::Unavailable(format!("node {node} does not answer")))?;
        let Err(status) = answer else { return Ok(()) };
        match status.code() {
            // A node that kills itself ends the connection before it answers.
            code if kills
                && !matches!(
                    code,
                    Code::FailedPrecondition
                        | Code::InvalidArgument
                        | Code::NotFound
                        | Code::PermissionDenied
                        | Code::Unauthenticated
                ) =>
            {
                Ok(())
            }
            _ => Err(meridian_admin::AdminError::from_node(client.address(), &status).into()),
        }
    }
}

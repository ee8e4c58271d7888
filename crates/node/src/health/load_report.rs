//! Reports this node's usage and sizes after each heartbeat. A slow or failing report does not delay the next heartbeat.

use std::{sync::Arc, time::Duration};

use meridian_proto::admin::{ReportLoadRequest, ReportLoadResponse};
use meridian_router::{LoadReporter, local::Replicas};
use meridian_topology::NodeId;
use tokio::sync::watch;
use tonic::{Response, Status};

use crate::{
    grpc::peers::{PeerClients, within},
    lifecycle::reconcile::LocalReplicas,
    shard::databases::FAILOVER_QUIET_PERIOD,
};

/// The timeout of one page.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Reports to each meta leader that `accepted_by` names, until its sender is gone.
pub(crate) async fn run(
    local: Arc<LocalReplicas>,
    peers: Arc<PeerClients>,
    mut accepted_by: watch::Receiver<Option<NodeId>>,
) {
    let mut reporter = LoadReporter::default();
    let mut reported = None;
    while accepted_by.changed().await.is_ok() {
        let mut has_new_leader = || {
            let now = Some((*accepted_by.borrow(), local.leading.borrow().clone()));
            std::mem::replace(&mut reported, now) != reported
        };
        // The report then has every database of a shard, or of this node.
        if has_new_leader() && local.current_map.map().databases.is_large() {
            tokio::time::sleep(FAILOVER_QUIET_PERIOD).await;
            has_new_leader();
        }
        let Some(leader) = *accepted_by.borrow_and_update() else { continue };
        let map = local.current_map.map();
        let measure = || local.shards.held(&map);
        let held =
            if map.databases.is_large() { meridian_rt::blocking::in_place(measure) } else { measure() };
        let served = local.shards.served();
        let reported = reporter.report(&served, &map, &held, |request| send(&local, &peers, leader, request));
        if let Err(status) = reported.await {
            tracing::debug!(%leader, status = status.message(), "the usage was not reported");
        }
    }
}

async fn send(
    local: &LocalReplicas,
    peers: &PeerClients,
    leader: NodeId,
    request: ReportLoadRequest,
) -> Result<ReportLoadResponse, Status> {
    if leader != local.node {
        return within(RPC_TIMEOUT, peers.node(leader)?.report_load(request)).await;
    }
    let control =
        local.control.borrow().clone().ok_or_else(|| Status::unavailable("this node has no meta replica"))?;
    let reported = async {
        control
            .report_load(&request)
            .await
            .map(Response::new)
            .map_err(|error| Status::unavailable(error.to_string()))
    };
    within(RPC_TIMEOUT, reported).await
}

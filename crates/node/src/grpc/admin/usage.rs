//! Handles admin calls about usage, and about the placement that a database would get.

use meridian_admin::ErrorKind;
use meridian_meta::{control::Control, plan};
use meridian_proto::admin::{
    ListUsageRequest, ListUsageResponse, PredictPlacementRequest, PredictPlacementResponse,
    ReportLoadRequest, ReportLoadResponse, ReportUsageRequest, ReportUsageResponse,
};
use meridian_router::local::Replicas;
use tonic::Status;

use super::{known_cluster, nodes::check_cluster};
use crate::member::Member;

/// The usage history of a month, from the meta leader.
pub(super) async fn list(member: &Member, request: ListUsageRequest) -> Result<ListUsageResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let request = &request;
    let lead = |control: Control| async move { control.usage(request) };
    member.at_meta_leader(lead, |mut leader| async move { leader.list_usage(request.clone()).await }).await
}

/// Takes the counters of another process.
pub(super) async fn report(
    member: &Member,
    mut request: ReportUsageRequest,
) -> Result<ReportUsageResponse, Status> {
    known_cluster(member, &request.cluster)?;
    member.shards.add_proxy_report(request.activity.take(), request.refused.take());
    let usage =
        request.usage.as_ref().ok_or_else(|| Status::invalid_argument("the request has no counters"))?;
    member.shards.served().relayed().insert(usage);
    if !request.is_final {
        return Ok(ReportUsageResponse {});
    }
    let request = &request;
    let lead = |control: Control| async move {
        control.record_final_usage(usage).await.map(|()| ReportUsageResponse {})
    };
    member.at_meta_leader(lead, |mut leader| async move { leader.report_usage(request.clone()).await }).await
}

/// Passes a page of a process's usage to the meta leader.
pub(super) async fn report_load(
    member: &Member,
    request: ReportLoadRequest,
) -> Result<ReportLoadResponse, Status> {
    known_cluster(member, &request.cluster)?;
    let request = &request;
    let lead = |control: Control| async move { control.report_load(request).await };
    member.at_meta_leader(lead, |mut leader| async move { leader.report_load(request.clone()).await }).await
}

/// Predicts a layout from this node's map and the nodes that it knows to be alive.
pub(super) fn predict(
    member: &Member,
    request: PredictPlacementRequest,
) -> Result<PredictPlacementResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let map = member.current_map.map();
    let silent = member.local_replicas.conditions.watch().borrow().silent.clone();
    let present = map.nodes.keys().copied().filter(|node| !silent.contains(node)).collect();
    let placement = request.placement.map(Into::into).unwrap_or_default();
    let shards = plan::predict(&map, &present, &request.name, &placement, request.spread)
        .map_err(|error| ErrorKind::Invalid.attach(Status::failed_precondition(error.to_string())))?;
    Ok(PredictPlacementResponse { shards })
}

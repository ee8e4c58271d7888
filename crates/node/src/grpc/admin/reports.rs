//! Handles the admin calls that report on a drain, the events, scaling decisions, the audit log and the stored backups.

use std::sync::Arc;

use meridian_admin::ErrorKind;
use meridian_audit::RecordFilter;
use meridian_meta::plan;
use meridian_proto::admin::{
    BrowseBackupsRequest, BrowseBackupsResponse, ForecastSplitRequest, ForecastSplitResponse,
    ListDecisionsRequest, ListDecisionsResponse, ListEventsRequest, ListEventsResponse, PredictDrainRequest,
    PredictDrainResponse, ReadAuditRequest, ReadAuditResponse,
};
use meridian_proto::meta::ScalingDecision;
use meridian_rt::blocking;
use tonic::Status;

use super::nodes::check_cluster;
use crate::{member::Member, node::NodeProcess, profile};

/// The most audit records in a response.
const RECORDS_MAX: u32 = 1000;

pub(super) fn predict_drain(
    member: &Member,
    request: &PredictDrainRequest,
) -> Result<PredictDrainResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let warnings = Vec::from_iter(plan::loss_by_drain(&member.current_map.map(), &request.nodes));
    Ok(PredictDrainResponse { warnings })
}

pub(super) fn events(member: &Member, request: &ListEventsRequest) -> Result<ListEventsResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let control = member.control().ok_or_else(|| Status::unavailable("this node has no meta replica"))?;
    Ok(control.events(request))
}

pub(super) fn decisions(
    member: &Member,
    request: &ListDecisionsRequest,
    shows_keys: bool,
) -> Result<ListDecisionsResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let control = member.control().ok_or_else(|| Status::unavailable("this node has no meta replica"))?;
    let response = control.decisions(request);
    Ok(ListDecisionsResponse { decisions: redacted(response.decisions, shows_keys), ..response })
}

pub(super) fn refused_splits(member: &Member, shows_keys: bool) -> Vec<ScalingDecision> {
    redacted(member.control().map(|control| control.refused_splits()).unwrap_or_default(), shows_keys)
}

fn redacted(mut decisions: Vec<ScalingDecision>, shows_keys: bool) -> Vec<ScalingDecision> {
    if !shows_keys {
        for decision in decisions.iter_mut() {
            decision.call.clear();
        }
    }
    decisions
}

pub(super) async fn forecast_split(
    member: &Member,
    request: &ForecastSplitRequest,
    shows_keys: bool,
) -> Result<ForecastSplitResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let mut forecast = profile::on_request(member, request).await?;
    if let Some(objection) = forecast.as_mut().and_then(|one| one.objection.as_mut())
        && !shows_keys
    {
        objection.call.clear();
    }
    Ok(ForecastSplitResponse { forecast })
}

pub(super) async fn audit(
    process: Arc<NodeProcess>,
    member: &Member,
    request: ReadAuditRequest,
) -> Result<ReadAuditResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let ReadAuditRequest { limit, before, database, user, .. } = request;
    let filter = RecordFilter { limit: limit.min(RECORDS_MAX) as usize, before, database, user };
    let records =
        blocking::offload(move || process.options.audit.recent(&*process.options.disk, &filter)).await;
    let records = records
        .map_err(|error| Status::failed_precondition(format!("the audit log cannot be read: {error}")))?;
    Ok(ReadAuditResponse { records })
}

pub(super) async fn backups(
    member: &Member,
    request: BrowseBackupsRequest,
    may_change: bool,
) -> Result<BrowseBackupsResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let schedule = member.current_map.map().backups.schedule.clone();
    let destination = match (&request.destination, schedule) {
        (Some(named), _) if may_change => named.clone(),
        // The node reads with its own rights, so the caller could probe its folders and buckets.
        (Some(_), _) => return Err(Status::permission_denied("naming a destination needs the role admin")),
        (None, Some(schedule)) if request.flushes_since_ms.is_some() && schedule.archive_ms.is_none() => {
            return Ok(BrowseBackupsResponse { destination: schedule.destination, ..Default::default() });
        }
        (None, Some(schedule)) => schedule.destination,
        (None, None) => {
            return Err(ErrorKind::NotFound.attach(Status::failed_precondition("no backups are scheduled")));
        }
    };
    let browse = member.backup_browser.get().ok_or_else(|| Status::unavailable("this node is starting"))?;
    browse(destination, request)
        .await
        .map_err(|error| ErrorKind::NotApplied.attach(Status::failed_precondition(error)))
}

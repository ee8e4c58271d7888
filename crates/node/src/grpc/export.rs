//! Serves [exports](crate::shard::export) over gRPC, with one call per shard of a database, and the [`changes`] after them.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream, stream::BoxStream};
use meridian_audit::Audit;
use meridian_engine::{ExportHandle, Verdict};
use meridian_proto::{
    MessageLimits,
    convert::range_of,
    copies::{
        ChangesRequest, ChangesResponse, CopyRequest, CopyResponse, LastChangeRequest, LastChangeResponse,
        PositionsRequest, PositionsResponse, add_service, copies_server::Copies,
    },
};
use meridian_router::limits::POSITIONS_MAX;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::{DatabaseId, ShardId, Slot};
use tonic::{Request, Response, Status, Streaming, service::Routes};

use crate::{
    grpc::{
        access::GrpcCaller,
        admin::audited,
        changes,
        cluster_id::{self, OnMismatch},
    },
    member::Member,
    shard::export::{CopyScope, Export, ExportError},
};

/// The maximum payload of one message.
pub(super) const PIECE_BYTES: usize = 1 << 20;
/// After each chunk, an export in the background rests this many times as long as the chunk took, up to a limit.
const REST_FACTOR: u32 = 4;
const REST_MAX: Duration = Duration::from_millis(10);

/// Adds the export service of a member.
pub(crate) fn add_to(routes: Routes, member: &Arc<Member>, audit: Audit) -> Routes {
    add_service(
        routes,
        Box::new(ExportHandler { member: Arc::downgrade(member), audit }),
        MessageLimits::DEFAULT,
    )
}

struct ExportHandler {
    member: Weak<Member>,
    audit: Audit,
}

impl ExportHandler {
    fn member(&self) -> Result<Arc<Member>, Status> {
        self.member.upgrade().ok_or_else(|| Status::unavailable("this process is stopping"))
    }
}

#[tonic::async_trait]
impl Copies for ExportHandler {
    type ChangesStream = BoxStream<'static, Result<ChangesResponse, Status>>;
    type CopyStream = BoxStream<'static, Result<CopyResponse, Status>>;

    async fn copy(
        &self,
        request: Request<Streaming<CopyRequest>>,
    ) -> Result<Response<Self::CopyStream>, Status> {
        let member = self.member()?;
        let caller = GrpcCaller::of(&request);
        let mut requests = request.into_inner();
        let first = requests.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("the request names no database"))?;
        let names = vec![format!("database {}", first.database), format!("shard {}", first.shard)];
        let map = member.current_map.map();
        let database = map.databases.get(&DatabaseId(first.database));
        let event = caller.event("copy database", database.map_or("", |database| &database.name), names);
        let mut copy = audited(&self.audit, event, begin(&member, first)).await?;
        let position = position(copy.position(), &copy.verdict());
        let begun = CopyResponse {
            rdb_version: copy.rdb_version().into(),
            catalog: copy.position().catalog.clone().into(),
            libraries: copy.take_libraries().into_iter().map(Into::into).collect(),
            ..position
        };
        let rest = stream::try_unfold(ExportPhase::Begun(copy, requests), step);
        Ok(Response::new(stream::iter([Ok(begun)]).chain(rest).boxed()))
    }

    async fn positions(
        &self,
        request: Request<PositionsRequest>,
    ) -> Result<Response<PositionsResponse>, Status> {
        positions(&*self.member()?, request.into_inner().copies)
            .await
            .map(|copies| Response::new(PositionsResponse { copies }))
    }

    async fn changes(
        &self,
        request: Request<ChangesRequest>,
    ) -> Result<Response<Self::ChangesStream>, Status> {
        let responses = changes::read(self.member()?, request.into_inner()).await?;
        Ok(Response::new(stream::iter(responses).map(Ok).boxed()))
    }

    async fn last_change(
        &self,
        request: Request<LastChangeRequest>,
    ) -> Result<Response<LastChangeResponse>, Status> {
        changes::last(&*self.member()?, request.into_inner()).map(Response::new)
    }
}

fn position(copying: &ExportHandle, verdict: &Verdict) -> CopyResponse {
    let ExportHandle { index, time_ms, timeline, generation, branch, revision, .. } = *copying;
    CopyResponse {
        index,
        time_ms,
        timeline,
        generation,
        branch,
        revision,
        diverged: !verdict.quarantined.is_empty(),
        equal_ms: verdict.passed_ms,
        repaired_ms: verdict.reconciled_ms.max(verdict.rebuilt_ms),
        ..CopyResponse::default()
    }
}

async fn positions(member: &Member, copies: Vec<CopyRequest>) -> Result<Vec<CopyResponse>, Status> {
    if copies.len() > POSITIONS_MAX {
        return Err(Status::invalid_argument(format!("a request has from 1 to {POSITIONS_MAX} copies")));
    }
    let Some(first) = copies.first() else {
        return Err(Status::invalid_argument(format!("a request has from 1 to {POSITIONS_MAX} copies")));
    };
    cluster_id::check(member.cluster, &first.cluster, OnMismatch::PermissionDenied)?;
    let shard = member.shards.get(ShardId(first.shard)).ok_or_else(|| status(ExportError::NotLeader))?;
    let scope = |copy: CopyRequest| {
        let slots = copy.runs.into_iter().map(range_of).collect::<Option<_>>()?;
        Some(CopyScope { database: DatabaseId(copy.database), slot_version: copy.slot_version, slots })
    };
    let scopes: Option<Vec<CopyScope>> = copies.into_iter().map(scope).collect();
    let scopes = scopes.ok_or_else(|| Status::invalid_argument("there is no such slot"))?;
    shard.confirm_lease().await.map_err(|_| status(ExportError::NotLeader))?;
    let positions = shard.copy_positions(&scopes).map_err(status)?;
    let verdict = shard.verdict();
    Ok(positions
        .iter()
        .map(|one| one.as_ref().map(|one| position(one, &verdict)).unwrap_or_default())
        .collect())
}

async fn begin(member: &Member, request: CopyRequest) -> Result<Export, Status> {
    let CopyRequest { cluster, database, shard, slot_version, runs, retained_bytes_max } = request;
    cluster_id::check(member.cluster, &cluster, OnMismatch::PermissionDenied)?;
    let numbers = runs.into_iter().flat_map(|run| run.first..=run.last);
    let slots: Option<BTreeSet<Slot>> =
        numbers.map(|number| u16::try_from(number).ok().and_then(Slot::new)).collect();
    let slots = slots.ok_or_else(|| Status::invalid_argument("there is no such slot"))?;
    let shard = member.shards.get(ShardId(shard)).ok_or_else(|| status(ExportError::NotLeader))?;
    let limit = usize::try_from(retained_bytes_max).unwrap_or(usize::MAX);
    Export::begin(shard, DatabaseId(database), slot_version, slots, limit).await.map_err(status)
}

fn status(reason: ExportError) -> Status {
    match reason {
        ExportError::NotLeader => Status::unavailable(reason.to_string()),
        ExportError::Closed => Status::failed_precondition(reason.to_string()),
        ExportError::Unreadable => Status::internal(reason.to_string()),
        ExportError::Again
        | ExportError::TooLate
        | ExportError::TooSlow
        | ExportError::Lost
        | ExportError::ViewLost => Status::aborted(reason.to_string()),
    }
}

/// The progress of an export.
enum ExportPhase {
    Begun(Export, Streaming<CopyRequest>),
    /// Streaming, with the bytes that were read but not sent yet.
    Reads(Export, Bytes),
}

async fn step(step: ExportPhase) -> Result<Option<(CopyResponse, ExportPhase)>, Status> {
    match step {
        ExportPhase::Begun(mut copy, mut requests) => {
            if requests.message().await?.is_none() {
                return Err(Status::cancelled("the caller has cancelled the export"));
            }
            copy.release().map_err(status)?;
            Ok(Some((CopyResponse::default(), ExportPhase::Reads(copy, Bytes::new()))))
        }
        ExportPhase::Reads(copy, mut items) if !items.is_empty() => {
            let piece = items.split_to(items.len().min(PIECE_BYTES));
            Ok(Some((
                CopyResponse { items: piece, ..CopyResponse::default() },
                ExportPhase::Reads(copy, items),
            )))
        }
        ExportPhase::Reads(mut copy, _) => {
            // Encoding the values would block this thread's other tasks for too long.
            let begun = Instant::now();
            let (next, copy) = blocking::offload(move || (copy.next(), copy)).await;
            if copy.may_rest() {
                tokio::time::sleep(REST_MAX.min(begun.elapsed() * REST_FACTOR)).await;
            }
            copy.check().map_err(status)?;
            let Some((items, keys)) = next.map_err(status)? else { return Ok(None) };
            let mut items = Bytes::from(items);
            let piece = items.split_to(items.len().min(PIECE_BYTES));
            let response = CopyResponse { items: piece, keys, ..CopyResponse::default() };
            Ok(Some((response, ExportPhase::Reads(copy, items))))
        }
    }
}

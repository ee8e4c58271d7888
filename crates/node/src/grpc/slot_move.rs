//! Serves the source side of a slot move: the target shard's leader calls it on the node that leads the source
//! shard.

use std::sync::{Arc, Weak};

use meridian_engine::{CopyPosition, SlotCopyError, SlotMoveOrder, SlotMoveStep};
use meridian_meta::control;
use meridian_proto::{
    MessageLimits,
    meta::{self, command::Kind},
    slots::{
        CopyChunk, EndRequest, EndResponse, Moving, PullRequest, PullResponse, ReopenRequest, ReopenResponse,
        add_service, slots_server::Slots,
    },
};
use meridian_router::{limits::MESSAGE_BYTES, local::Replica};
use meridian_topology::{Database, DatabaseId, ShardId, SlotMove};
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    grpc::cluster_id::{self, OnMismatch},
    member::Member,
    shard::{
        Shard,
        slot_move::{SlotMoveOrderError, SlotMoveOutcome},
    },
};

/// The approximate size of one chunk of moved data.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// The most bytes that one pull may ask for.
pub(crate) const PULL_BYTES_MAX: usize = 4 << 20;
/// The cutover waits until at most this many bytes are left, because no shard serves the slots while the target imports them.
const CLOSE_BYTES_MAX: usize = 2 << 20;

/// Adds the slot move service of a member.
pub(crate) fn add_to(routes: Routes, member: &Arc<Member>) -> Routes {
    add_service(routes, Box::new(SlotMoveHandler(Arc::downgrade(member))), MessageLimits::both(MESSAGE_BYTES))
}

struct SlotMoveHandler(Weak<Member>);

impl SlotMoveHandler {
    fn member(&self) -> Result<Arc<Member>, Status> {
        self.0.upgrade().ok_or_else(|| Status::unavailable("this process is stopping"))
    }
}

#[tonic::async_trait]
impl Slots for SlotMoveHandler {
    async fn pull(&self, request: Request<PullRequest>) -> Result<Response<PullResponse>, Status> {
        pull(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn reopen(&self, request: Request<ReopenRequest>) -> Result<Response<ReopenResponse>, Status> {
        reopen(&*self.member()?, request.into_inner()).await.map(Response::new)
    }

    async fn end(&self, request: Request<EndRequest>) -> Result<Response<EndResponse>, Status> {
        end(&*self.member()?, request.into_inner()).await.map(Response::new)
    }
}

/// Converts a refused order into a status for a remote caller.
pub(crate) fn status(refused: SlotMoveOrderError) -> Status {
    match refused {
        SlotMoveOrderError::Unsure => Status::unavailable(refused.to_string()),
        SlotMoveOrderError::Wrong(why) => Status::failed_precondition(why),
    }
}

/// The source shard, database and version of a move. Fails unless this node leads that shard.
fn led(member: &Member, moving: Option<Moving>) -> Result<(Arc<Shard>, DatabaseId, u64), Status> {
    let moving = moving.ok_or_else(|| Status::invalid_argument("the request names no move"))?;
    cluster_id::check(member.cluster, &moving.cluster, OnMismatch::PermissionDenied)?;
    let shard = member.shards.get(ShardId(moving.shard)).filter(|shard| shard.leads().is_ok());
    let shard = shard.ok_or_else(|| Status::unavailable("this node does not lead the shard"))?;
    Ok((shard, DatabaseId(moving.database), moving.version))
}

/// A chunk for another region. Its bytes count as usage of the database.
fn compressed(shard: &Shard, database: DatabaseId, sequence: u64, items: bytes::Bytes) -> CopyChunk {
    let owners = [meridian_topology::OwnedBytes { owner: Some(database), end: items.len() }];
    let compressed = meridian_raft::compression::for_abroad(&items, &owners, &**shard.state());
    CopyChunk { sequence, is_compressed: compressed.is_some(), items: compressed.unwrap_or(items) }
}

pub(crate) async fn pull(member: &Member, request: PullRequest) -> Result<PullResponse, Status> {
    let (shard, database, version) = led(member, request.r#move.clone())?;
    // Freeing the previous step's keys may take minutes, and is no failure of this one.
    if shard.slot_move_step(database) == Some(SlotMoveStep::Freeing) {
        return Ok(PullResponse::default());
    }
    let copy = (database, version);
    let imported = CopyPosition {
        sequence: request.imported,
        missing: request.missing as u16,
        ..CopyPosition::default()
    };
    let number = meridian_rt::random::next_u64();
    let resume =
        || shard.with_copies(|engine| engine.resume_slot_copy(copy, imported, request.received, number));
    let mut resumed = resume();
    if resumed == Err(SlotCopyError::NotLent) {
        lend(&shard, database, version, &request).await?;
        resumed = resume();
    }
    let is_abroad = request.region != member.region();
    let mut response = PullResponse::default();
    let mut bytes_max = PULL_BYTES_MAX.min(request.bytes_max as usize);
    let backlog = shard.with_copies(|engine| engine.slot_copy_backlog(database, request.received));
    let is_due = request.may_close && backlog.is_some_and(|bytes| bytes <= CLOSE_BYTES_MAX);
    if resumed.is_ok() && (is_due || shard.slot_move_step(database) == Some(SlotMoveStep::Closed)) {
        response.rest = Some(close(member, &shard, database, version).await?);
        bytes_max = bytes_max.max(CLOSE_BYTES_MAX + CHUNK_BYTES);
    }
    let read = async {
        resumed?;
        let mut after = request.received;
        while !response.is_drained && bytes_max > 0 {
            shard.read_ahead_of_copy(database, CHUNK_BYTES).await;
            let next = shard.with_copies(|engine| engine.next_slot_chunk(copy, after, CHUNK_BYTES))?;
            response.is_drained = next.is_none();
            if let Some((sequence, items)) = next {
                // Under steady writes, there is always another short chunk.
                response.is_drained = response.rest.is_none()
                    && shard
                        .with_copies(|engine| engine.slot_copy_backlog(database, sequence))
                        .is_some_and(|left| left < CHUNK_BYTES);
                bytes_max = bytes_max.saturating_sub(items.len());
                after = sequence;
                response.chunks.push(if is_abroad {
                    compressed(&shard, database, sequence, items)
                } else {
                    CopyChunk { sequence, items, is_compressed: false }
                });
                // The entries of clients take the engine between two chunks.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    };
    match read.await {
        Ok(()) => {}
        Err(SlotCopyError::Lost) => return Ok(PullResponse { is_lost: true, ..PullResponse::default() }),
        Err(error @ SlotCopyError::NotLent) => return Err(Status::failed_precondition(error.to_string())),
        Err(error) => return Ok(PullResponse { refusal: error.to_string(), ..PullResponse::default() }),
    }
    // The target must not get writes that this shard can still lose. The cutover has synced them.
    if response.rest.is_none() {
        shard.sync().await.map_err(|_| status(SlotMoveOrderError::Unsure))?;
    } else if !response.is_drained {
        response.rest = None;
    }
    Ok(response)
}

/// Makes the shard track the changes of the slots that a pull names.
async fn lend(
    shard: &Shard,
    database: DatabaseId,
    version: u64,
    request: &PullRequest,
) -> Result<(), Status> {
    if shard.slot_move_step(database).is_none() && shard.verdict().is_suspect() {
        return Err(Status::failed_precondition("the replicas of the shard have not been found equal"));
    }
    let to = request.to;
    let runs = request.runs.clone();
    let in_flight = SlotMove::try_from(meta::Move { version, runs, to, given_up: false });
    let SlotMove { to, runs, .. } = in_flight.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let order = SlotMoveOrder::TrackChanges { version, to, runs, have: 0 };
    shard.order(database, order).await.map(drop).map_err(status)
}

fn is_cancelled(database: &Database, version: u64) -> bool {
    database.moving.as_ref().is_some_and(|moving| moving.version == version && moving.given_up)
}

/// Makes the cutover, and returns the state that is not in keys.
async fn close(
    member: &Member,
    shard: &Shard,
    database: DatabaseId,
    version: u64,
) -> Result<bytes::Bytes, Status> {
    if member.current_map.map().databases.get(&database).is_some_and(|known| is_cancelled(known, version)) {
        // The target's map may lag. A recovered source has closed its slots without waiting for prepared transactions, so
        // their commits would miss the last changes, and be dropped with the slots.
        return Err(Status::failed_precondition("the move has been cancelled"));
    }
    let order = SlotMoveOrder::Close { version, have: u64::MAX };
    match shard.order(database, order).await.map_err(status)? {
        SlotMoveOutcome::Rest(rest) => Ok(rest),
        SlotMoveOutcome::Left(_) | SlotMoveOutcome::Nothing => {
            Err(Status::internal("the shard returned no result for closing the slots"))
        }
    }
}

pub(crate) async fn reopen(member: &Member, request: ReopenRequest) -> Result<ReopenResponse, Status> {
    let (shard, database, version) = led(member, request.r#move)?;
    shard.order(database, SlotMoveOrder::Reopen { version }).await.map_err(status)?;
    Ok(ReopenResponse {})
}

/// Records the outcome of a move in the cluster map, forwarding to the meta leader if necessary.
pub(crate) async fn end(member: &Member, request: EndRequest) -> Result<EndResponse, Status> {
    let moving =
        request.r#move.as_ref().ok_or_else(|| Status::invalid_argument("the request names no move"))?;
    cluster_id::check(member.cluster, &moving.cluster, OnMismatch::PermissionDenied)?;
    let database = moving.database;
    let version = moving.version;
    let over =
        meta::EndMove { database, version, arrived: request.arrived, refusal: request.refusal.clone() };
    let written = match member.control() {
        Some(control) => control.propose(Kind::EndMove(over)).await,
        None => Err(control::ControlError::NotLeader(None)),
    };
    match written {
        Ok(_) => Ok(EndResponse {}),
        Err(control::ControlError::NotLeader(_)) => {
            let leader = member.other_meta_leader()?;
            Ok(member.peers.slots(leader)?.end(request).await?.into_inner())
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{SlotMap, all_slots};

    use super::*;

    #[test]
    fn a_cancellation_stops_only_the_cutover_of_its_own_move() {
        let mut database = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        assert!(!is_cancelled(&database, 2), "the source's map may lag too");
        for given_up in [false, true] {
            database.moving = Some(SlotMove {
                version: 2,
                from: ShardId(1),
                to: ShardId(2),
                runs: vec![all_slots()],
                given_up,
            });
            assert_eq!((is_cancelled(&database, 2), is_cancelled(&database, 3)), (given_up, false));
        }
    }
}

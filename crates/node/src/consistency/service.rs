//! Serves the gRPC calls of the consistency checks.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use meridian_engine::Digest;
use meridian_proto::{
    MessageLimits,
    consistency::{
        CheckRequest, CheckResponse, DigestRequest, DigestResponse, HashesRequest, HashesResponse,
        HashesWanted, ReplaceRequest, ReplaceResponse, ReplicaHashes, SaveRequest, SaveResponse, Sum,
        add_service, consistency_server::Consistency,
    },
    convert::bytes_of_u128,
};
use meridian_topology::ShardId;
use tonic::{Request, Response, Status, service::Routes};

use super::{
    Checker,
    check::ROUTINE_BYTES_PER_SECOND,
    digests::{part_to_wire, run_from_wire, slots_from_wire},
};
use crate::{
    Shard, VERSION,
    grpc::{
        access::GrpcCaller,
        admin::audited,
        cluster_id::{self, OnMismatch},
    },
};

/// How often a replica sends a keepalive while it computes a digest.
const DIGEST_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of checksums per message.
const SUMS_PER_MESSAGE: usize = 4096;
/// Large enough for a request that lists all slot runs of thousands of databases.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

impl Checker {
    /// Adds the gRPC service for other nodes and administrators.
    pub fn add_service_to(self: &Arc<Self>, routes: Routes) -> Routes {
        let handler = Box::new(ConsistencyHandler(Arc::downgrade(self)));
        add_service(routes, handler, MessageLimits::receiving(MESSAGE_BYTES_MAX))
    }

    fn replica(&self, shard: u32) -> Result<Arc<Shard>, Status> {
        self.shards.get(ShardId(shard)).ok_or_else(|| Status::failed_precondition("the replica is not open"))
    }

    async fn own_hashes(&self, wanted: &HashesWanted) -> Option<ReplicaHashes> {
        if ShardId(wanted.shard) == ShardId::META {
            return self.meta_hash(wanted.up_to).await;
        }
        let shard = self.shards.get(ShardId(wanted.shard))?;
        let hashes = shard.hashes(wanted.count, wanted.up_to);
        Some(ReplicaHashes {
            shard: wanted.shard,
            index: hashes.index,
            hashes: hashes.values.into(),
            built_from: shard.built_from(),
        })
    }
}

struct ConsistencyHandler(Weak<Checker>);

impl ConsistencyHandler {
    fn checker(&self, cluster: &[u8]) -> Result<Arc<Checker>, Status> {
        let checker = self.0.upgrade().ok_or_else(|| Status::unavailable("this process is stopping"))?;
        cluster_id::check(checker.cluster, cluster, OnMismatch::FailedPrecondition)?;
        Ok(checker)
    }
}

#[tonic::async_trait]
impl Consistency for ConsistencyHandler {
    type DigestStream = BoxStream<'static, Result<DigestResponse, Status>>;

    async fn hashes(&self, request: Request<HashesRequest>) -> Result<Response<HashesResponse>, Status> {
        let checker = self.checker(&request.get_ref().cluster)?;
        let mut shards = Vec::new();
        for wanted in &request.get_ref().shards {
            shards.extend(checker.own_hashes(wanted).await);
        }
        Ok(Response::new(HashesResponse { shards, version: VERSION.to_owned() }))
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Result<Response<Self::DigestStream>, Status> {
        let DigestRequest { cluster, shard, id, detail, bytes_per_second, first_slot, end_slot } =
            request.into_inner();
        let slots =
            slots_from_wire(first_slot, end_slot).ok_or_else(|| Status::invalid_argument("no such slots"))?;
        if id == 0 {
            return Err(Status::invalid_argument("a check needs a nonzero id"));
        }
        let detail = detail.into_iter().filter_map(run_from_wire).collect();
        let checker = self.checker(&cluster)?;
        let is_routine = bytes_per_second <= ROUTINE_BYTES_PER_SECOND;
        let permit = is_routine.then(|| Arc::clone(&checker.routine_digests).try_acquire_owned()).transpose();
        let permit = permit.map_err(|_| Status::resource_exhausted("the node is busy with other checks"))?;
        let pending = checker.replica(shard)?.expect_check(id, slots, detail);
        let digesting = async move {
            let _permit = permit;
            pending.finish(bytes_per_second).await
        };
        let steps = stream::unfold(Some(digesting.boxed()), async |finishing| {
            let mut finishing = finishing?;
            Some(match tokio::time::timeout(DIGEST_KEEPALIVE_INTERVAL, &mut finishing).await {
                Err(_) => (vec![Ok(DigestResponse::default())], Some(finishing)),
                Ok(Ok(digest)) => (messages(&digest).into_iter().map(Ok).collect(), None),
                Ok(Err(error)) => (vec![Err(Status::failed_precondition(error.to_string()))], None),
            })
        });
        Ok(Response::new(
            stream::iter([Ok(DigestResponse::default())]).chain(steps.flat_map(stream::iter)).boxed(),
        ))
    }

    async fn save(&self, request: Request<SaveRequest>) -> Result<Response<SaveResponse>, Status> {
        let SaveRequest { cluster, shard, runs } = request.into_inner();
        let checker = self.checker(&cluster)?;
        let runs = runs.into_iter().filter_map(run_from_wire).collect();
        let files = checker.salvage.save_runs(&checker.replica(shard)?, &runs).await?;
        Ok(Response::new(SaveResponse { files }))
    }

    async fn replace(&self, request: Request<ReplaceRequest>) -> Result<Response<ReplaceResponse>, Status> {
        let local_replicas = self.checker(&request.get_ref().cluster)?.local_replicas.upgrade();
        local_replicas
            .ok_or_else(|| Status::unavailable("this process is stopping"))?
            .unfit
            .lock()
            .insert(ShardId::META);
        tracing::warn!("the replica of the meta group differs from the others: rebuilding it");
        Ok(Response::new(ReplaceResponse {}))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        let checker = self.checker(&request.get_ref().cluster)?;
        let checked = checker.check_now(request.get_ref());
        let shard = request.get_ref().shard;
        let from = request.get_ref().repair_from;
        let names =
            [format!("shard {shard}")].into_iter().chain((from != 0).then(|| format!("from node {from}")));
        let event = GrpcCaller::of(&request).event(
            if from == 0 { "check" } else { "check --repair" },
            "",
            names.collect(),
        );
        audited(&checker.audit, event, checked).await.map(Response::new)
    }
}

fn messages(digest: &Digest) -> Vec<DigestResponse> {
    let sums: Vec<Sum> = digest
        .sums
        .iter()
        .map(|(part, sum)| Sum { part: Some(part_to_wire(part)), sum: bytes_of_u128(*sum) })
        .collect();
    let pieces = sums
        .chunks(SUMS_PER_MESSAGE)
        .map(|sums| DigestResponse { sums: sums.to_vec(), ..DigestResponse::default() });
    pieces.chain([DigestResponse { last: true, cut: digest.is_cut, ..DigestResponse::default() }]).collect()
}

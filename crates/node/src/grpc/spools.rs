//! Serves the calls of a [backfill].

use std::sync::{Arc, Weak};

use meridian_proto::{
    MessageLimits,
    spools::{
        BackfillRequest, BackfillResponse, ReadRequest, ReadResponse, add_service, spools_server::Spools,
    },
};
use meridian_topology::{NodeId, ShardId};
use tonic::{Request, Response, Status, service::Routes};

use crate::{
    grpc::cluster_id::{self, OnMismatch},
    lifecycle::backfill,
    member::Member,
};

/// Adds the spool service of a member.
pub(crate) fn add_to(routes: Routes, member: &Arc<Member>) -> Routes {
    add_service(routes, Box::new(SpoolsHandler(Arc::downgrade(member))), MessageLimits::DEFAULT)
}

struct SpoolsHandler(Weak<Member>);

impl SpoolsHandler {
    fn replica(&self, cluster: &[u8], shard: u32) -> Result<backfill::SpoolReplica, Status> {
        let member = self.0.upgrade().ok_or_else(|| Status::unavailable("this process is stopping"))?;
        cluster_id::check(member.cluster, cluster, OnMismatch::PermissionDenied)?;
        backfill::SpoolReplica::of(&member.local_replicas, ShardId(shard))
            .ok_or_else(|| Status::unavailable(format!("shard {shard} is not open here")))
    }
}

#[tonic::async_trait]
impl Spools for SpoolsHandler {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let ReadRequest { cluster, shard, timeline, first } = request.into_inner();
        self.replica(&cluster, shard)?.read(timeline, first).await.map(Response::new)
    }

    async fn backfill(
        &self,
        request: Request<BackfillRequest>,
    ) -> Result<Response<BackfillResponse>, Status> {
        let BackfillRequest { cluster, shard, source, index } = request.into_inner();
        let replica = self.replica(&cluster, shard)?;
        replica.applied(index).await?;
        replica.backfill_from(NodeId(source)).await?;
        Ok(Response::new(BackfillResponse {}))
    }
}

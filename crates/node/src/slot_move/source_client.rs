//! Sends the requests of a slot move to the leader of the source shard, on this node or remote.

use std::{sync::Arc, time::Duration};

use meridian_admin::leader::{self, Resend, RetryPolicy};
use meridian_proto::slots::{self, PullRequest, PullResponse, ReopenRequest, ReopenResponse};
use meridian_topology::{NodeId, ShardId};
use tonic::{Code, Response, Status};

use crate::{
    grpc::{peers::within, slot_move as service},
    member::Member,
};

/// Timeout of an RPC to one node.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the source shard's leader.
pub(super) trait SourceRequest: Clone + Send + Sync {
    type Reply;

    /// Handles the request on this node.
    fn here(self, member: &Member) -> impl Future<Output = Result<Self::Reply, Status>> + Send;

    /// Sends the request to another node.
    fn there(
        self,
        client: &mut slots::Client,
    ) -> impl Future<Output = Result<Response<Self::Reply>, Status>> + Send;
}

macro_rules! source_requests {
    ($($request:ident => $reply:ident, $name:ident;)+) => {
        $(impl SourceRequest for $request {
            type Reply = $reply;

            async fn here(self, member: &Member) -> Result<$reply, Status> {
                service::$name(member, self).await
            }

            async fn there(self, client: &mut slots::Client) -> Result<Response<$reply>, Status> {
                client.$name(self).await
            }
        })+
    };
}

source_requests! {
    PullRequest => PullResponse, pull;
    ReopenRequest => ReopenResponse, reopen;
}

/// A client that finds and calls the source shard's leader.
pub(super) struct SourceClient {
    member: Arc<Member>,
    shard: ShardId,
    /// The node that served the last request.
    leader: Option<NodeId>,
}

impl SourceClient {
    pub(super) fn new(member: &Arc<Member>, shard: ShardId) -> SourceClient {
        SourceClient { member: Arc::clone(member), shard, leader: None }
    }

    /// Sends a request to the leader. Tries the node that served the last request, then the map's leader hint, then
    /// all other replicas.
    pub(super) async fn ask<R: SourceRequest>(&mut self, request: R) -> Result<R::Reply, Status> {
        // Orders are idempotent, and only the leader answers with `FailedPrecondition`.
        let is_final = |status: &Status| status.code() == Code::FailedPrecondition;
        let policy = RetryPolicy { is_final, ..RetryPolicy::new(Resend::Always) };
        let member = &*self.member;
        let candidates = || leader::candidates(&member.current_map.map(), self.shard, self.leader);
        match leader::call(policy, candidates, |node| send(member, node, request.clone())).await {
            Ok((node, reply)) => {
                self.leader = Some(node);
                Ok(reply)
            }
            Err(status) => {
                self.leader = if is_final(&status) { self.leader } else { None };
                Err(status)
            }
        }
    }
}

async fn send<R: SourceRequest>(member: &Member, node: NodeId, request: R) -> Result<R::Reply, Status> {
    if node == member.id {
        return request.here(member).await;
    }
    let mut client = member.peers.slots(node)?;
    within(RPC_TIMEOUT, request.there(&mut client)).await
}

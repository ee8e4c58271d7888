//! Sends migration requests to the leader of the source shard, on this node or remote.

use std::{sync::Arc, time::Duration};

use meridian_proto::slots::{
    CloseRequest, CloseResponse, LendRequest, LendResponse, ReadRequest, ReadResponse, ReopenRequest,
    ReopenResponse, slots_client::SlotsClient,
};
use meridian_rt::net::Channel;
use meridian_topology::{NodeId, ShardId};
use tonic::{Code, Response, Status};

use crate::{
    grpc::{migration as service, peers::within},
    member::Member,
};

/// Timeout of an RPC to one node.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to the source shard's leader.
pub(super) trait SourceRequest: Clone {
    type Answer;

    /// Handles the request on this node.
    fn here(self, member: &Member) -> impl Future<Output = Result<Self::Answer, Status>> + Send;

    /// Sends the request to another node.
    fn there(
        self,
        client: &mut SlotsClient<Channel>,
    ) -> impl Future<Output = Result<Response<Self::Answer>, Status>> + Send;
}

macro_rules! questions {
    ($($request:ident => $answer:ident, $name:ident;)+) => {
        $(impl SourceRequest for $request {
            type Answer = $answer;

            async fn here(self, member: &Member) -> Result<$answer, Status> {
                service::$name(member, self).await
            }

            async fn there(self, client: &mut SlotsClient<Channel>) -> Result<Response<$answer>, Status> {
                client.$name(self).await
            }
        })+
    };
}

questions! {
    LendRequest => LendResponse, lend;
    ReadRequest => ReadResponse, read;
    CloseRequest => CloseResponse, close;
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
    pub(super) async fn ask<Q: SourceRequest>(&mut self, question: Q) -> Result<Q::Answer, Status> {
        let map = self.member.current_map.map();
        let info = map.shards.get(&self.shard);
        let known = self.leader.into_iter().chain(info.and_then(|info| info.leader_hint));
        let mut nodes: Vec<NodeId> = known.collect();
        for node in info.into_iter().flat_map(|info| info.replicas.keys()) {
            if !nodes.contains(node) {
                nodes.push(*node);
            }
        }
        let mut last = Status::unavailable(format!("no node has shard {}", self.shard));
        for node in nodes {
            let answer = if node == self.member.id {
                question.clone().here(&self.member).await
            } else {
                match self.member.peers.slots(node) {
                    Ok(mut client) => within(RPC_TIMEOUT, question.clone().there(&mut client)).await,
                    Err(status) => Err(status),
                }
            };
            match answer {
                Ok(answer) => {
                    self.leader = Some(node);
                    return Ok(answer);
                }
                // The leader has refused the request, which is final.
                Err(status) if status.code() == Code::FailedPrecondition => return Err(status),
                Err(status) => last = status,
            }
        }
        self.leader = None;
        Err(last)
    }
}

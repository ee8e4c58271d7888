//! Asks the leader of another shard, wherever it is.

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

/// How long a node may take to answer.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// What the leader of a shard is asked.
pub(super) trait SourceRequest: Clone {
    type Answer;

    /// Answered by this node.
    fn here(self, member: &Member) -> impl Future<Output = Result<Self::Answer, Status>> + Send;

    /// Answered by another.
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

/// A shard of which the leader is asked.
pub(super) struct SourceClient {
    member: Arc<Member>,
    shard: ShardId,
    /// Who has answered last.
    leader: Option<NodeId>,
}

impl SourceClient {
    pub(super) fn new(member: &Arc<Member>, shard: ShardId) -> SourceClient {
        SourceClient { member: Arc::clone(member), shard, leader: None }
    }

    /// The answer of the leader: whoever answered last is asked first, then who should lead, then all others.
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
                // It leads, and has said no.
                Err(status) if status.code() == Code::FailedPrecondition => return Err(status),
                Err(status) => last = status,
            }
        }
        self.leader = None;
        Err(last)
    }
}

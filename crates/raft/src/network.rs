//! Implements openraft's network traits on the links to other nodes.
//!
//! Every failure is reported as *unreachable*, which openraft retries with a backoff. It would retry its other network
//! errors immediately.

use std::{
    future::Future,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use meridian_proto::raft as pb;
use meridian_rt::clock::Instant;
use openraft::{
    EmptyNode, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse},
};
use tokio::time::timeout;

use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    amnesia::has_all_of,
    lease::LeaderLease,
    link::{self, PeerLinks, RaftPeer, session::ReplicationSession},
    machine::StateMachine,
    progress::ApplyProgress,
    snapshot,
    timing::Timing,
    types::{
        AppendRequest, AppendResult, RaftTypeConfig, RpcError, Snapshot, Vote, VoteRequest, VoteResponse,
    },
    wire,
};

pub(crate) fn unreachable(why: &str) -> RpcError {
    RpcError::Unreachable(Unreachable::from_string(why))
}

fn refused(status: &tonic::Status) -> RpcError {
    unreachable(status.message())
}

fn malformed(error: wire::MalformedMessage) -> RpcError {
    unreachable(error.0)
}

/// Makes the connections of one replica.
pub(crate) struct ReplicaNetwork {
    pub(crate) shard: u32,
    pub(crate) links: Arc<PeerLinks>,
    pub(crate) lease: Arc<LeaderLease>,
    pub(crate) timeouts: Arc<AdaptiveTimeouts>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) snapshot_bytes_per_second: u64,
}

impl ReplicaNetwork {
    fn connection(&self, target: u64, heartbeat: bool) -> ReplicaConnection {
        ReplicaConnection {
            shard: self.shard,
            heartbeat,
            peer: self.links.peer(target),
            links: Arc::clone(&self.links),
            lease: Arc::clone(&self.lease),
            timeouts: Arc::clone(&self.timeouts),
            progress: Arc::clone(&self.progress),
            machine: Arc::clone(&self.machine),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
        }
    }
}

impl RaftNetworkFactory<RaftTypeConfig> for ReplicaNetwork {
    type Network = ReplicaConnection;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> ReplicaConnection {
        self.connection(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &EmptyNode) -> ReplicaConnection {
        self.connection(target, true)
    }
}

/// One replica's connection to one node.
pub(crate) struct ReplicaConnection {
    pub(crate) shard: u32,
    pub(crate) heartbeat: bool,
    pub(crate) peer: Arc<RaftPeer>,
    pub(crate) links: Arc<PeerLinks>,
    pub(crate) lease: Arc<LeaderLease>,
    pub(crate) timeouts: Arc<AdaptiveTimeouts>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) snapshot_bytes_per_second: u64,
}

impl ReplicaConnection {
    fn session<S: Stream<Item = AppendRequest> + Unpin>(&self, requests: S) -> ReplicationSession<S> {
        ReplicationSession::new(self, requests)
    }

    /// Sends a heartbeat, and repeats it at the usual interval until it is answered, for at most one lease.
    ///
    /// openraft keeps one heartbeat in flight. A distant follower of an idle group would then hear nothing for a round
    /// trip, plus the delays in both directions.
    async fn pipelined_heartbeat(&self, request: AppendRequest) -> Option<Result<AppendResult, RpcError>> {
        let timing = self.timeouts.timing();
        let interval = Timing::default().heartbeat;
        let mut first = self.session(stream::iter([request.clone()]));
        for _ in 0..timing.election_max.as_millis() / interval.as_millis() {
            if let Ok(result) = timeout(interval, first.next()).await {
                return result;
            }
            // The session renews the lease when the copy is answered. A rejection also reaches the next heartbeat.
            let copy = self.session(stream::iter([request.clone()]));
            tokio::spawn(timeout(timing.election_max, copy.count()));
        }
        first.next().await
    }

    fn client(&self) -> Result<link::PeerClient, RpcError> {
        let channel = self.links.channel(&self.peer).ok_or_else(|| unreachable("the node has no address"))?;
        Ok(link::client(channel))
    }

    async fn ask(
        &self,
        request: VoteRequest,
        preliminary: bool,
        option: &RPCOption,
    ) -> Result<VoteResponse, RpcError> {
        let term = request.vote.leader_id.term;
        let last = request.last_log_id;
        let unclean = self.timeouts.amnesia.is_unclean(term);
        if self.timeouts.amnesia.lasts() && !unclean {
            return Err(unreachable("a replica with amnesia cannot be elected"));
        }
        let unanimous = self.timeouts.tail_doubt.is_unanimous(term);
        if self.timeouts.tail_doubt.lasts() && !unanimous {
            return Err(unreachable("a replica that may have lost its tail cannot be elected"));
        }
        let kind = VoteKind { preliminary, unclean, unanimous };
        let (response, voter) =
            ask(&self.links, &self.peer, self.shard, request, kind, option.soft_ttl()).await?;
        // Before openraft counts the vote, and so before the first entry of the term.
        if voter.has_amnesia
            && response.vote_granted
            && !has_all_of(self.progress.log(), last, response.last_log_id)
        {
            self.timeouts.amnesia.lossy_term.fetch_max(term, Ordering::AcqRel);
        }
        Ok(response)
    }
}

/// The flags of a [`pb::VoteRequest`].
#[derive(Clone, Copy)]
pub(crate) struct VoteKind {
    pub(crate) preliminary: bool,
    pub(crate) unclean: bool,
    pub(crate) unanimous: bool,
}

/// The flags of a [`pb::VoteResponse`]: what the voter may lack.
#[derive(Clone, Copy)]
pub(crate) struct VoterState {
    pub(crate) has_amnesia: bool,
    pub(crate) doubts_tail: bool,
    pub(crate) has_lost_data: bool,
}

/// Sends a vote or pre-vote request to a voter.
pub(crate) async fn ask(
    links: &PeerLinks,
    peer: &RaftPeer,
    shard: u32,
    request: VoteRequest,
    VoteKind { preliminary, unclean, unanimous }: VoteKind,
    limit: Duration,
) -> Result<(VoteResponse, VoterState), RpcError> {
    let channel = links.channel(peer).ok_or_else(|| unreachable("the node has no address"))?;
    let request = pb::VoteRequest {
        envelope: Some(links.envelope(peer.node)),
        shard,
        vote: Some(wire::vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(wire::position_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        preliminary,
        unclean,
        unanimous,
    };
    let response = in_time(limit, link::client(channel).vote(request)).await?;
    if !links.rollback_detector.observe_all([response.mark, response.known]) {
        return Err(unreachable("the voter or this node has lost acknowledged data"));
    }
    let vote = wire::vote_from_wire(response.vote).map_err(malformed)?;
    Ok((
        VoteResponse::new(vote, response.last.map(wire::position_from_wire), response.granted),
        VoterState {
            has_amnesia: response.amnesia,
            doubts_tail: response.doubts_tail,
            has_lost_data: response.lost_data,
        },
    ))
}

async fn in_time<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RpcError> {
    match timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(refused(&status)),
        Err(_) => Err(unreachable("the Raft RPC timed out")),
    }
}

impl RaftNetworkV2<RaftTypeConfig> for ReplicaConnection {
    type SnapshotData = snapshot::SnapshotHandle;

    /// Not used: openraft appends through [`RaftNetworkV2::stream_append`].
    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let requests = stream::iter([request]);
        let mut results = self.stream_append(requests, option).await?;
        results.next().await.unwrap_or_else(|| Err(unreachable("no answer")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        let results: BoxStream<'s, _> = if self.heartbeat && !self.timeouts.timing().round_trip().is_zero() {
            let this = &*self;
            Box::pin(requests.filter_map(move |request| this.pipelined_heartbeat(request)))
        } else {
            Box::pin(self.session(requests))
        };
        Box::pin(std::future::ready(Ok(results)))
    }

    async fn vote(&mut self, request: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        let response = self.ask(request.clone(), false, &option).await?;
        // The candidate's own vote counts only once its lease has ended, and openraft has counted it already.
        let own_vote_at = *self.timeouts.own_vote_at.lock();
        if let Some(at) = own_vote_at.filter(|at| response.vote_granted && Instant::now() < *at) {
            tokio::time::sleep_until(at).await;
        }
        self.timeouts.voter_logs.voted(self.peer.node, &request, &response);
        Ok(response)
    }

    async fn pre_vote(&mut self, request: VoteRequest, option: RPCOption) -> Result<VoteResponse, RpcError> {
        self.ask(request, true, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypeConfig>, StreamingError<RaftTypeConfig>> {
        if self.progress.is_quarantined(self.links.node) {
            return Err(unreachable("a quarantined replica sends no snapshots").into());
        }
        self.timeouts.voter_logs.forget(self.peer.node, vote.leader_id.term);
        let send = snapshot::send(self, &vote, snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = send => {
                if sent.is_ok() {
                    // The follower has the snapshot on disk, but has yet to restore its state from it.
                    self.lease.restores(self.peer.node, true, Instant::now());
                }
                sent
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftTypeConfig>, RpcError> {
        let call = pb::TransferRequest {
            envelope: Some(self.links.envelope(self.peer.node)),
            shard: self.shard,
            vote: Some(wire::vote_to_wire(request.from_leader())),
            target: *request.to_node_id(),
            last: request.last_log_id().map(wire::position_to_wire),
        };
        let response = in_time(option.soft_ttl(), self.client()?.transfer(call)).await?;
        match response.status() {
            pb::TransferStatus::Ok => Ok(Ok(())),
            pb::TransferStatus::VoteChanged => {
                let expected = *request.from_leader();
                let actual = wire::vote_from_wire(response.vote).map_err(malformed)?;
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            pb::TransferStatus::LogBehind => {
                let expected = request.last_log_id().cloned();
                let actual = response.last.map(wire::position_from_wire);
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            pb::TransferStatus::Unspecified => Err(unreachable("unknown Raft response")),
        }
    }
}

//! The gRPC service for Raft requests from other nodes: replication, votes, leadership transfers and snapshots.

mod assembler;
mod inbound;

use std::{pin::Pin, sync::Arc, time::Duration};

use futures_util::Stream;
use meridian_proto::raft::{self as pb, raft_service_server::RaftService};
use meridian_topology::{ClusterId, Format, NodeId, TooOld};
use openraft::raft::{TransferLeaderError, TransferLeaderRequest};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

pub(crate) use assembler::AppendAssembler;

use crate::{
    host::OpenReplicas,
    link::AddressBook,
    network::VoterState,
    pre_vote,
    replica::RaftReplica,
    rollback_detector::RollbackDetector,
    snapshot,
    types::{Vote, VoteRequest, VoteResponse},
    wire,
};

/// Serves the Raft requests of other nodes for all replicas of this node.
#[derive(Clone)]
pub struct RaftPeerService(Arc<ServiceContext>);

pub(crate) struct ServiceContext {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) groups: Arc<OpenReplicas>,
    pub(crate) rollback_detector: Arc<RollbackDetector>,
    pub(crate) addresses: Arc<dyn AddressBook>,
    pub(crate) stop: CancellationToken,
}

impl RaftPeerService {
    pub(crate) fn new(shared: ServiceContext) -> Self {
        RaftPeerService(Arc::new(shared))
    }
}

impl ServiceContext {
    /// Validates an envelope and returns the sender's id. Rejects a message for another node or cluster, from a
    /// removed node, or whose marks show a disk rollback.
    fn sender(&self, envelope: Option<&pb::Envelope>) -> Result<u64, Status> {
        let sender = self.address(envelope)?;
        if self.observe(envelope) {
            Ok(sender)
        } else {
            Err(Status::failed_precondition("a node has lost acknowledged data"))
        }
    }

    /// Records the marks of an envelope. Returns false if the sender or this node has rolled back, see
    /// [`RollbackDetector::observe`].
    fn observe(&self, envelope: Option<&pb::Envelope>) -> bool {
        envelope.is_none_or(|envelope| self.rollback_detector.observe_all([envelope.mark, envelope.known]))
    }

    /// Returns the sender's id. Rejects a message for another node or cluster, or from a removed or too old node.
    fn address(&self, envelope: Option<&pb::Envelope>) -> Result<u64, Status> {
        let envelope = envelope.ok_or_else(|| Status::invalid_argument("a message without an envelope"))?;
        let cluster = u128::from(envelope.cluster_high) << 64 | u128::from(envelope.cluster_low);
        if cluster != self.cluster.0 {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        if envelope.to != self.node.0 {
            return Err(Status::failed_precondition(format!("this is node {}", self.node)));
        }
        if !Format::from(envelope.format).includes(Format::PREVIOUS) {
            return Err(Status::failed_precondition(TooOld(format!("node {}", envelope.from)).to_string()));
        }
        match self.addresses.refuses(NodeId(envelope.from)) {
            None => Ok(envelope.from),
            Some(reason) => Err(Status::failed_precondition(reason)),
        }
    }

    fn any_replica(&self, shard: u32) -> Result<Arc<RaftReplica>, Status> {
        self.groups.get(shard).ok_or_else(|| Status::not_found("no replica of the shard"))
    }

    /// The replica of a shard, if it takes part in its group.
    fn replica(&self, shard: u32) -> Result<Arc<RaftReplica>, Status> {
        let replica = self.any_replica(shard)?;
        if replica.is_participating() {
            Ok(replica)
        } else {
            Err(Status::unavailable("the replica has to be rebuilt"))
        }
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the replica has stopped: {error}"))
}

async fn answer_vote(
    replica: &RaftReplica,
    candidate: u64,
    vote: Vote,
    request: &pb::VoteRequest,
    state: VoterState,
) -> Result<VoteResponse, Status> {
    let last = request.last.map(wire::position_from_wire);
    // A pre-vote promises nothing, so it is granted before the lease ends. The vote waits for that end.
    let ahead = if request.preliminary { replica.timeouts.timing().pre_vote_lead() } else { Duration::ZERO };
    // A candidate with amnesia or in doubt only polls the voters, and must not hold up the others.
    let is_poll = request.preliminary && request.unclean;
    let is_unfit = state.has_amnesia && !request.unclean || state.doubts_tail && !request.unanimous;
    let abstains = state.has_lost_data || is_unfit && !request.preliminary;
    let note_rival = || {
        if request.preliminary && !is_poll {
            pre_vote::note_rival(replica, candidate, vote.leader_id.term, last);
        }
    };
    if !request.leadership_transfer {
        note_rival();
        // A candidate closer to the old leader times out slightly earlier than this voter.
        replica.wait_out_lease(ahead).await;
        // This replica's own pre-vote may have begun meanwhile.
        note_rival();
    }
    let may_be_led = || !request.leadership_transfer && (replica.owes_a_lease(ahead) || replica.is_leading());
    let mut response = if abstains || may_be_led() || last < replica.record.removed {
        VoteResponse::new(replica.with_metrics(|metrics| metrics.vote), None, false)
    } else {
        let question = VoteRequest::new(vote, last);
        if request.preliminary {
            replica.would_vote(&question)
        } else {
            replica.vote(question).await.map_err(stopped)?
        }
    };
    // The old leader may have renewed its lease while the vote was being synced. The vote is then withheld.
    response.vote_granted &= request.preliminary || !may_be_led();
    if response.vote_granted && !is_poll {
        // Give the candidate time to finish its election: two simultaneous candidates would split the vote.
        let timing = replica.timeouts.timing();
        replica.leader_contact.suppress_elections(if request.preliminary {
            timing.stagger * 2
        } else {
            timing.retry(0)
        });
    }
    Ok(response)
}

type ReplicateResponses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RaftService for RaftPeerService {
    type ReplicateStream = ReplicateResponses<pb::AppendAnswers>;

    async fn replicate(
        &self,
        request: Request<Streaming<pb::AppendBatch>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let answers = inbound::answers(Arc::clone(&self.0), request.into_inner());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        let request = request.into_inner();
        let candidate = self.0.address(request.envelope.as_ref())?;
        if !self.0.observe(request.envelope.as_ref()) {
            // Return the candidate's known mark: it may learn of its rollback from no other node.
            let known = self.0.rollback_detector.known(candidate);
            return Ok(Response::new(pb::VoteResponse { known, ..Default::default() }));
        }
        // Damaged and rolled-back replicas refuse every vote, but candidates must learn that no clean quorum can include them.
        if let Some(vote) = self.0.groups.damaged.lock().get(&request.shard).map(wire::vote_to_wire) {
            return Ok(Response::new(pb::VoteResponse {
                vote: Some(vote),
                amnesia: true,
                lost_data: true,
                ..Default::default()
            }));
        }
        let replica = self.0.any_replica(request.shard)?;
        let vote = wire::vote_from_wire(request.vote)?;
        if vote.is_committed() {
            return Err(Status::invalid_argument("a vote request with a committed vote"));
        }
        // Read before the log is compared: the amnesia or the doubt may end meanwhile.
        let lost_data = !replica.is_participating();
        let amnesia = replica.timeouts.amnesia.lasts() || lost_data;
        let doubts_tail = replica.timeouts.tail_doubt.lasts();
        let state = VoterState { has_amnesia: amnesia, doubts_tail, has_lost_data: lost_data };
        let response = answer_vote(&replica, candidate, vote, &request, state).await?;
        // A log that is shorter than its predecessor's does not tell the candidate how much may have been forgotten.
        let last = response.last_log_id.filter(|last| !amnesia || Some(*last) >= replica.record.removed);
        Ok(Response::new(pb::VoteResponse {
            vote: Some(wire::vote_to_wire(&response.vote)),
            granted: response.vote_granted,
            last: last.as_ref().map(wire::position_to_wire),
            mark: Some(self.0.rollback_detector.own()),
            known: self.0.rollback_detector.known(candidate),
            amnesia,
            doubts_tail,
            lost_data,
        }))
    }

    async fn transfer(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> Result<Response<pb::TransferResponse>, Status> {
        let request = request.into_inner();
        self.0.sender(request.envelope.as_ref())?;
        let replica = self.0.replica(request.shard)?;
        let vote = wire::vote_from_wire(request.vote)?;
        let last = request.last.map(wire::position_from_wire);
        if !replica.may_start_election() || replica.may_lack_entries() {
            return Err(Status::unavailable("the replica is not ready to lead"));
        }
        let transfer = TransferLeaderRequest::new(vote, request.target, last);
        replica.leader_contact.suppress_elections(replica.timeouts.timing().retry(0));
        let mut response = pb::TransferResponse::default();
        match replica.raft.handle_transfer_leader(transfer).await.map_err(stopped)? {
            Ok(()) => response.set_status(pb::TransferStatus::Ok),
            Err(TransferLeaderError::VoteChanged { actual, .. }) => {
                response.set_status(pb::TransferStatus::VoteChanged);
                response.vote = Some(wire::vote_to_wire(&actual));
            }
            Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
                response.set_status(pb::TransferStatus::LogBehind);
                response.last = actual.as_ref().map(wire::position_to_wire);
            }
        }
        Ok(Response::new(response))
    }

    async fn offer_snapshot(
        &self,
        request: Request<pb::SnapshotOffer>,
    ) -> Result<Response<pb::SnapshotOfferReply>, Status> {
        let offer = request.into_inner();
        self.0.sender(offer.envelope.as_ref())?;
        let replica = self.0.replica(offer.shard)?;
        let offset = snapshot::offered(&replica, &offer)?;
        Ok(Response::new(pb::SnapshotOfferReply { offset }))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotChunk>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("no snapshot"))?;
        let offer =
            first.offer.clone().ok_or_else(|| Status::invalid_argument("a snapshot without a header"))?;
        self.0.sender(offer.envelope.as_ref())?;
        let replica = self.0.replica(offer.shard)?;
        let vote = snapshot::receive(&replica, offer, first, chunks).await?;
        Ok(Response::new(pb::SnapshotResponse { vote: Some(wire::vote_to_wire(&vote)) }))
    }
}

//! The receiving end of a link: one task for all shards of a peer.
//!
//! Requests are passed to the replicas in order of arrival. Responses are sent as they become ready, batched so that
//! all those released by one log sync share a message.

use std::{collections::BTreeSet, future::Future, pin::Pin, sync::Arc, task::Poll, time::Duration};

use futures_util::{FutureExt, Stream, StreamExt, stream, stream::FuturesUnordered};
use meridian_proto::raft as pb;
use meridian_rt::clock::Instant;
use meridian_topology::{Format, NodeId};
use openraft::raft::AppendError;
use tokio::sync::watch;
use tonic::{Status, Streaming};

use super::{AppendAssembler, ServiceContext};
use crate::{
    replica::RaftReplica,
    staleness::StalenessProbes,
    types::{AppendRequest, Entry, LogId, is_volatile},
    wire,
};

/// If no response has confirmed the receipt of a message by this time, an empty one does.
const RECEIPT_DELAY: Duration = Duration::from_millis(100);
/// How often to yield while more responses are pending, so that they share a message, as the sender does.
const BATCH_YIELDS_MAX: usize = 3;

type AppendFuture = Pin<Box<dyn Future<Output = pb::AppendAnswer> + Send>>;

struct InboundLink {
    shared: Arc<ServiceContext>,
    batches: Streaming<pb::AppendBatch>,
    assembler: AppendAssembler,
    answering: FuturesUnordered<AppendFuture>,
    ready: Vec<pb::AppendAnswer>,
    /// The peer's id, from the envelope of its first message.
    peer: Option<u64>,
    /// The newest format that the peer can read.
    peer_format: Format,
    /// Shards for which an unreadable request has already been logged.
    unreadable: BTreeSet<u32>,
    /// Changes when a node may have been removed.
    removals: watch::Receiver<u64>,
    received: u64,
    /// When a receipt must be sent to the peer.
    receipt_due_at: Option<Instant>,
    questions: StalenessProbes,
}

/// Processes the batches of a peer and returns the stream of responses.
pub(super) fn answers(
    shared: Arc<ServiceContext>,
    batches: Streaming<pb::AppendBatch>,
) -> impl Stream<Item = Result<pb::AppendAnswers, Status>> + Send {
    let inbound = InboundLink {
        removals: shared.addresses.changed(),
        shared,
        batches,
        assembler: AppendAssembler::default(),
        answering: FuturesUnordered::new(),
        ready: Vec::new(),
        peer: None,
        peer_format: Format::FIRST,
        unreadable: BTreeSet::new(),
        received: 0,
        receipt_due_at: None,
        questions: StalenessProbes::default(),
    };
    stream::unfold(Some(inbound), |inbound| async move {
        let mut inbound = inbound?;
        match inbound.next().await {
            Ok(Some(answers)) => Some((Ok(answers), Some(inbound))),
            Ok(None) => None,
            Err(status) => Some((Err(status), None)),
        }
    })
}

impl InboundLink {
    async fn next(&mut self) -> Result<Option<pb::AppendAnswers>, Status> {
        let stop = self.shared.stop.clone();
        loop {
            let receipt_due_at = self.receipt_due_at;
            let tell = async {
                match receipt_due_at {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(None),
                Ok(()) = self.removals.changed() => {
                    let refused = self.peer.and_then(|peer| self.shared.addresses.refuses(NodeId(peer)));
                    if let Some(reason) = refused {
                        return Err(Status::failed_precondition(reason));
                    }
                }
                batch = self.batches.next() => match batch {
                    Some(Ok(batch)) => self.take(batch)?,
                    // The peer has closed the stream or the connection broke; it will reconnect.
                    Some(Err(_)) | None => return Ok(None),
                },
                Some(answer) = self.answering.next(), if !self.answering.is_empty() => {
                    self.ready.push(answer);
                    let yields = if self.answering.is_empty() { 0 } else { BATCH_YIELDS_MAX };
                    for _ in 0..yields {
                        tokio::task::yield_now().await;
                    }
                    while let Some(Some(answer)) = self.answering.next().now_or_never() {
                        self.ready.push(answer);
                    }
                }
                () = tell => {
                    self.receipt_due_at = None;
                    return Ok(Some(self.answer(Vec::new())));
                }
            }
            if !self.ready.is_empty() {
                self.receipt_due_at = None;
                let answers = std::mem::take(&mut self.ready);
                return Ok(Some(self.answer(answers)));
            }
        }
    }

    fn answer(&mut self, answers: Vec<pb::AppendAnswer>) -> pb::AppendAnswers {
        let asked = self.questions.ask();
        let reads = self.questions.reads(&self.shared.groups);
        let mark = Some(self.shared.rollback_detector.own());
        pb::AppendAnswers { received: self.received, answers, mark, asked, reads }
    }

    fn take(&mut self, batch: pb::AppendBatch) -> Result<(), Status> {
        if self.peer.is_none() {
            self.peer = Some(self.shared.sender(batch.envelope.as_ref())?);
            self.peer_format = batch.envelope.map_or(Format::FIRST, |envelope| envelope.format.into());
        }
        self.received = batch.sequence;
        if batch.probe {
            self.receipt_due_at = Some(Instant::now());
        }
        self.receipt_due_at.get_or_insert_with(|| Instant::now() + RECEIPT_DELAY);
        for mark in &batch.marks {
            // The rollback of a third node is no reason to reject the sender.
            if !self.shared.rollback_detector.observe(mark) && mark.node == self.shared.node.0 {
                return Err(Status::failed_precondition("this node has lost acknowledged data"));
            }
        }
        self.questions.answered(batch.asked, &batch.reached, &self.shared.groups);
        for piece in batch.requests {
            if let Some(request) = self.assembler.add(piece)? {
                self.hand_over(request);
            }
        }
        Ok(())
    }

    fn hand_over(&mut self, request: pb::AppendRequest) {
        let shard = request.shard;
        let session = request.session;
        let sequence = request.sequence;
        let lease = Duration::from_millis(request.lease_ms);
        let last_index = request.last_index;
        let append = match wire::append_from_wire(request) {
            Ok(append) => append,
            // Fail only this request, so that the other shards continue.
            Err(error) => {
                if self.unreadable.insert(shard) {
                    let theirs = self.peer_format;
                    let ours = Format::NEWEST;
                    tracing::warn!(shard, peer = self.peer, %error, %theirs, %ours, "a Raft request cannot be decoded; the nodes may use different formats");
                }
                self.ready.push(answer(session, sequence, pb::AppendStatus::Unavailable));
                return;
            }
        };
        let Some(replica) = self.shared.groups.get(shard).filter(|replica| replica.is_participating()) else {
            self.ready.push(answer(session, sequence, pb::AppendStatus::Unavailable));
            return;
        };
        let term = append.vote.leader_id.term;
        let mut answering: AppendFuture =
            Box::pin(answer_append(Arc::clone(&replica), append, last_index, session, sequence));
        let waker = futures_util::task::noop_waker();
        let mut context = std::task::Context::from_waker(&waker);
        let polled = {
            let _turn = replica.pre_vote.turn.lock();
            replica.grant_lease(term, lease);
            // The first poll enqueues the request, which preserves the order of arrival.
            answering.as_mut().poll(&mut context)
        };
        match polled {
            Poll::Ready(answer) => self.ready.push(answer),
            Poll::Pending => self.answering.push(answering),
        }
    }
}

fn answer(session: u64, sequence: u64, status: pb::AppendStatus) -> pb::AppendAnswer {
    pb::AppendAnswer { session, sequence, status: status.into(), vote: None, restoring: false }
}

fn id_of_entry(entry: &Entry) -> LogId {
    entry.log_id
}

async fn answer_append(
    replica: Arc<RaftReplica>,
    append: AppendRequest,
    last_index: u64,
    session: u64,
    sequence: u64,
) -> pb::AppendAnswer {
    let leader_last = wire::log_id(append.vote.leader_id.term, last_index);
    if let (Some(last), Some(commit)) = (append.entries.last(), append.leader_commit)
        && last.log_id.index < commit.index
    {
        replica.progress.log().bypass_cache_before(commit.index + 1);
    }
    if append.entries.iter().any(is_volatile) {
        replica.volatile.note_use();
    }
    if replica.record.was_volatile() {
        let named = append.prev_log_id.into_iter().chain(append.entries.iter().map(id_of_entry));
        if tokio::task::unconstrained(replica.meets_other_history(append.vote, named)).await {
            return answer(session, sequence, pb::AppendStatus::Unavailable);
        }
    }
    // Unconstrained: the request must be in the replica's queue after one poll.
    let response = tokio::task::unconstrained(replica.raft.append_entries(append)).await;
    match response {
        Ok(Ok(_)) => {
            replica.leader_contact.now();
            replica.timeouts.pending_syncs.until_responsive().await;
            let amnesia = &replica.timeouts.amnesia;
            if amnesia.lasts() {
                amnesia.follow(leader_last, replica.progress.last_logged());
            }
            let doubt = &replica.timeouts.tail_doubt;
            if doubt.lasts() && doubt.is_ended_by(leader_last, replica.progress.last_logged()) {
                doubt.end(&replica.record, replica.log());
            }
            if replica.record.has_unsaved_lease()
                && Box::pin(replica.record.save_lease(replica.log())).await.is_err()
            {
                return answer(session, sequence, pb::AppendStatus::Unavailable);
            }
            let restoring = !replica.progress.is_restored() || replica.may_lack_entries();
            pb::AppendAnswer { restoring, ..answer(session, sequence, pb::AppendStatus::Ok) }
        }
        Ok(Err(AppendError::Conflict { .. })) => {
            replica.leader_contact.now();
            answer(session, sequence, pb::AppendStatus::Conflict)
        }
        Ok(Err(AppendError::HigherVote(vote))) => pb::AppendAnswer {
            vote: Some(wire::vote_to_wire(&vote)),
            ..answer(session, sequence, pb::AppendStatus::HigherVote)
        },
        Err(error) => {
            tracing::debug!(shard = %replica.shard, %error, "append refused");
            answer(session, sequence, pb::AppendStatus::Unavailable)
        }
    }
}

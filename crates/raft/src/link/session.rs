//! Streams one leader's append requests for one shard to one follower, over the link between the two nodes.
//!
//! openraft passes in a stream of requests and expects a stream of results. A [`ReplicationSession`] is that stream of
//! results: it polls requests and responses in the caller's task and spawns none of its own.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt};
use meridian_proto::raft as pb;
use meridian_rt::clock::{Instant, Moment};
use openraft::raft::AppendError;
use tokio::sync::mpsc;

use super::{
    PeerLink, PeerLinks, RaftPeer,
    writer::{AppendUrgency, OutgoingAppend, entry_bytes},
};
use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    compression::{self, Distance},
    lease::LeaderLease,
    machine::StateMachine,
    network::{ReplicaConnection, unreachable},
    types::{AppendRequest, AppendResult, LogId, RpcError},
    wire,
};

/// The limit on requests in flight.
const WINDOW_REQUESTS: usize = 256;
/// No further request is sent while this many bytes are in flight. The last one may exceed it.
const WINDOW_BYTES: usize = 8 << 20;

/// A session looks up its peer's region and the cluster's format once in this many requests.
const REQUESTS_PER_DISTANCE: u64 = 64;

/// Followers that serve no reads learn of commits at most this often while entries flow, so that they apply several at
/// once. No client waits for that.
const COMMIT_INTERVAL: Duration = Duration::from_millis(5);
/// They also learn of commits after this many bytes of entries, so that applying them delays no acknowledgement for long.
const COMMIT_INTERVAL_BYTES: usize = 16 << 10;

/// Decides which commit index the requests of a session carry.
#[derive(Default)]
struct CommitAnnouncer {
    /// The commit index that was last announced, and when.
    announced: Option<(Option<LogId>, Instant)>,
    /// Bytes of entries sent since then.
    bytes: usize,
}

impl CommitAnnouncer {
    /// The commit index for a request with `bytes` bytes of entries: `committed` if it is due, otherwise the previous one.
    fn next(&mut self, committed: Option<LogId>, bytes: usize, now: Instant) -> Option<LogId> {
        self.bytes += bytes;
        match self.announced {
            Some((previous, at)) if now < at + COMMIT_INTERVAL && self.bytes < COMMIT_INTERVAL_BYTES => {
                previous
            }
            _ => {
                *self = CommitAnnouncer { announced: Some((committed, now)), bytes: 0 };
                committed
            }
        }
    }
}

/// Compresses and counts the proposals among entries for another region. Returns the bytes of all on the wire.
fn prepare_for_abroad(entries: &mut [pb::Entry], machine: &dyn StateMachine) -> usize {
    let is_proposal =
        |entry: &&mut pb::Entry| matches!(entry.kind(), pb::EntryKind::Normal | pb::EntryKind::Volatile);
    for entry in entries.iter_mut().filter(is_proposal) {
        if let Some(data) = compression::for_abroad(&entry.data, &machine.owners(&entry.data), machine) {
            (entry.data, entry.compressed) = (data, true);
        }
    }
    entries.iter().map(entry_bytes).sum()
}

/// A request that was not answered yet.
struct InFlightAppend {
    sequence: u64,
    term: u64,
    previous: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    sent_at: Moment,
    /// The lease that the request asks for.
    lease: Duration,
}

/// The session's end of the link.
struct AttachedLink {
    link: Arc<PeerLink>,
    answers: mpsc::UnboundedReceiver<pb::AppendAnswer>,
    id: u64,
}

impl Drop for AttachedLink {
    fn drop(&mut self) {
        self.link.forget(self.id);
    }
}

/// A stream of results for a stream of requests.
pub(crate) struct ReplicationSession<S> {
    peer: Arc<RaftPeer>,
    links: Arc<PeerLinks>,
    machine: Arc<dyn StateMachine>,
    distance: Distance,
    lease: Arc<LeaderLease>,
    shard: u32,
    /// Provides the lease length to request from the follower.
    timeouts: Arc<AdaptiveTimeouts>,
    heartbeat: bool,
    /// `None` after the last request.
    requests: Option<S>,
    /// Attached with the first request, which openraft releases only after its backoff.
    attached: Option<AttachedLink>,
    pending: VecDeque<InFlightAppend>,
    pending_bytes: usize,
    sequence: u64,
    ended: bool,
    /// When entries were last sent.
    last_entries_at: Option<Instant>,
    commits: CommitAnnouncer,
    /// Wakes the session when entries that are held back are due.
    timer: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl<S: Stream<Item = AppendRequest> + Unpin> ReplicationSession<S> {
    pub(crate) fn new(connection: &ReplicaConnection, requests: S) -> Self {
        ReplicationSession {
            peer: Arc::clone(&connection.peer),
            links: Arc::clone(&connection.links),
            machine: Arc::clone(&connection.machine),
            distance: Distance::Near,
            lease: Arc::clone(&connection.lease),
            shard: connection.shard,
            timeouts: Arc::clone(&connection.timeouts),
            heartbeat: connection.heartbeat,
            requests: Some(requests),
            attached: None,
            pending: VecDeque::new(),
            pending_bytes: 0,
            sequence: 0,
            ended: false,
            last_entries_at: None,
            commits: CommitAnnouncer::default(),
            timer: None,
        }
    }

    fn has_room(&self) -> bool {
        self.pending.len() < WINDOW_REQUESTS && self.pending_bytes < WINDOW_BYTES
    }

    /// Registers with the link to the peer. `None` if it is down.
    fn attach(&self) -> Option<AttachedLink> {
        let link = self.peer.link()?;
        let id = self.peer.next_session();
        let answers = link.register(id)?;
        Some(AttachedLink { link, answers, id })
    }

    /// Sends a request. Returns false if the link is down.
    fn send(&mut self, request: AppendRequest) -> bool {
        let shard = self.shard;
        let lease_ms = self.timeouts.timing().lease_ms();
        let heartbeat = self.heartbeat;
        let sequence = self.sequence + 1;
        if self.attached.is_none() {
            self.attached = self.attach();
        }
        let Some(attached) = &self.attached else {
            return false;
        };
        let serves_reads = attached.link.is_read(shard);
        let is_commit_only = !heartbeat && sequence > 1 && request.entries.is_empty();
        if is_commit_only && !serves_reads {
            // This follower serves no reads, so the commit index can wait for the next entries or heartbeat.
            return true;
        }
        let urgency = match (heartbeat, sequence, request.entries.is_empty()) {
            (true, _, _) => AppendUrgency::First,
            (false, 2.., true) => AppendUrgency::Commit,
            _ => AppendUrgency::InOrder,
        };
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let mut entries: Vec<_> = request.entries.into_iter().map(wire::entry_to_wire).collect();
        // The window bounds the follower's memory, so it counts the bytes before their compression.
        let bytes = entries.iter().map(entry_bytes).sum();
        if !heartbeat && sequence % REQUESTS_PER_DISTANCE == 1 {
            self.distance = self.links.distance(self.peer.node);
        }
        let sent_bytes = match self.distance {
            Distance::Near => bytes,
            Distance::Abroad => prepare_for_abroad(&mut entries, &*self.machine),
        };
        let sent_at = Moment::now();
        let committed = if heartbeat || serves_reads {
            request.leader_commit
        } else {
            self.commits.next(request.leader_commit, bytes, sent_at.instant)
        };
        self.lease.announced_commit.fetch_max(committed.map_or(0, |id| id.index()), Ordering::AcqRel);
        let wire = pb::AppendRequest {
            shard,
            session: attached.id,
            sequence,
            vote: Some(wire::vote_to_wire(&request.vote)),
            previous: previous.as_ref().map(wire::position_to_wire),
            committed: committed.as_ref().map(wire::position_to_wire),
            entries,
            partial: false,
            lease_ms,
            last_index: self.timeouts.amnesia.last_index.load(Ordering::Acquire),
        };
        if !attached.link.send(OutgoingAppend { request: wire, urgency, bytes: sent_bytes, started: false }) {
            return false;
        }
        if !heartbeat && bytes > 0 {
            self.last_entries_at = Some(sent_at.instant);
            self.timeouts.deferral.sent(self.peer.node, sent_at.instant);
        }
        self.sequence = sequence;
        self.pending_bytes += bytes;
        let term = request.vote.leader_id.term;
        let lease = Duration::from_millis(lease_ms);
        self.pending.push_back(InFlightAppend { sequence, term, previous, last, bytes, sent_at, lease });
        true
    }

    /// Whether new entries are held back because the quorum does not need this follower
    /// ([`crate::deferred_replication`]).
    fn is_held_back(&mut self, cx: &mut Context<'_>) -> bool {
        let deferral = &self.timeouts.deferral;
        if !deferral.is_on() {
            return false;
        }
        let Some(last) = self.last_entries_at else { return false };
        if self.attached.as_ref().is_some_and(|attached| attached.link.is_read(self.shard)) {
            return false;
        }
        while let Some(until) = deferral.holds(self.peer.node, last, Instant::now(), cx.waker()) {
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
            if timer.deadline() != until {
                timer.as_mut().reset(until);
            }
            if timer.as_mut().poll(cx).is_pending() {
                return true;
            }
        }
        false
    }

    /// Removes all requests up to `sequence` from the window. Returns that request, if it was in flight.
    fn settle(&mut self, sequence: u64) -> Option<InFlightAppend> {
        let mut settled = None;
        while self.pending.front().is_some_and(|pending| pending.sequence <= sequence) {
            settled = self.pending.pop_front();
            self.pending_bytes -= settled.as_ref().map_or(0, |pending| pending.bytes);
        }
        settled.filter(|pending| pending.sequence == sequence)
    }

    fn answered(&mut self, answer: &pb::AppendAnswer) -> Option<Result<AppendResult, RpcError>> {
        let status = answer.status();
        // A late response to an older request is ignored: a newer response has covered it.
        let settled = self.settle(answer.sequence)?;
        match status {
            pb::AppendStatus::Ok => {
                if settled.bytes > 0 {
                    let sent_at = settled.sent_at.instant;
                    let is_last = self.pending.is_empty();
                    self.timeouts.deferral.answered(self.peer.node, sent_at, is_last, Instant::now());
                }
                self.timeouts.leader_sync.answered(settled.term, settled.last.map_or(0, |last| last.index()));
                self.lease.acknowledge(settled.term, self.peer.node, settled.sent_at, settled.lease);
                self.lease.restores(self.peer.node, answer.restoring, settled.sent_at.instant);
                return Some(Ok(Ok(settled.last)));
            }
            pb::AppendStatus::Conflict => {
                self.ended = true;
                if let Some(previous) = settled.previous {
                    return Some(Ok(Err(AppendError::Conflict { log_id: previous, hint: None })));
                }
            }
            pb::AppendStatus::HigherVote => {
                self.ended = true;
                if let Ok(vote) = wire::vote_from_wire(answer.vote) {
                    return Some(Ok(Err(AppendError::HigherVote(vote))));
                }
            }
            pb::AppendStatus::Unavailable | pb::AppendStatus::Unspecified => {}
        }
        self.ended = true;
        Some(Err(unreachable("the replica is not available")))
    }
}

impl<S: Stream<Item = AppendRequest> + Unpin> Stream for ReplicationSession<S> {
    type Item = Result<AppendResult, RpcError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let session = self.get_mut();
        if session.ended {
            return Poll::Ready(None);
        }
        while session.has_room()
            && !session.is_held_back(cx)
            && let Some(requests) = &mut session.requests
        {
            match requests.poll_next_unpin(cx) {
                Poll::Pending => break,
                Poll::Ready(None) => session.requests = None,
                Poll::Ready(Some(request)) => {
                    if !session.heartbeat
                        && session.sequence == 0
                        && let Some(answer) = session.timeouts.voter_logs.answer(session.peer.node, &request)
                    {
                        session.ended = true;
                        return Poll::Ready(Some(Ok(answer)));
                    }
                    if !session.send(request) {
                        // Counts as a late acknowledgement, or the other followers' entries would wait for this one.
                        session.timeouts.deferral.sent(session.peer.node, Instant::now());
                        session.ended = true;
                        return Poll::Ready(Some(Err(unreachable("the node is unreachable"))));
                    }
                }
            }
        }
        // Responses are cumulative, so only the newest result is returned.
        let mut newest = None;
        while let Some(attached) = &mut session.attached {
            match attached.answers.poll_recv(cx) {
                Poll::Pending => break,
                Poll::Ready(Some(answer)) => {
                    if let Some(result) = session.answered(&answer) {
                        newest = Some(result);
                        if session.ended {
                            break;
                        }
                    }
                }
                Poll::Ready(None) => {
                    session.ended = true;
                    return Poll::Ready(Some(Err(unreachable("the replication stream broke"))));
                }
            }
        }
        if newest.is_some() {
            return Poll::Ready(newest);
        }
        if session.requests.is_none() && session.pending.is_empty() {
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_announced_after_an_interval_or_enough_bytes() {
        let mut commits = CommitAnnouncer::default();
        let start = Instant::now();
        let mut next = |index, bytes, after| {
            commits.next(Some(wire::log_id(1, index)), bytes, start + after).map(|id| id.index())
        };
        assert_eq!(next(1, 100, Duration::ZERO), Some(1));
        assert_eq!(next(2, 100, COMMIT_INTERVAL / 2), Some(1));
        assert_eq!(next(3, 100, COMMIT_INTERVAL), Some(3));
        assert_eq!(next(4, COMMIT_INTERVAL_BYTES - 1, COMMIT_INTERVAL), Some(3));
        assert_eq!(next(5, 1, COMMIT_INTERVAL), Some(5));
    }
}

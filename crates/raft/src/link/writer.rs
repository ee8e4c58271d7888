//! Batches the append requests of all shards for one peer into messages.
//!
//! Requests that accumulate while one message is being sent go into the next, up to about 1 MiB. A large request is
//! split into pieces, one per message, so that it blocks no other shard; heartbeats go first. Requests that carry only
//! the commit index wait briefly, since the next entries may make them redundant.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::{Stream, stream};
use meridian_proto::raft as pb;
use meridian_rt::clock::Instant;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{PeerLink, PeerLinks};
use crate::{host::OpenReplicas, rollback_detector::RollbackDetector, staleness};

/// A message takes no further requests once its entries reach this size. Heartbeats do not count.
const BATCH_BYTES: usize = 1 << 20;
/// A larger request is split into pieces of this size.
const PIECE_BYTES: usize = 256 << 10;
/// The most requests taken from the queue at once.
const BATCH_REQUESTS: usize = 4096;
/// How long a commit-only request may wait. Such requests go to followers that serve reads, where a client may read
/// its write right away.
const COMMIT_DELAY: Duration = Duration::from_millis(1);
/// How often a peer is sent all known durability marks, so that two of three nodes know the mark of the third.
const DURABILITY_MARKS_INTERVAL: Duration = Duration::from_secs(1);
/// How often the writer yields before it builds a message while several shards are active, so that all requests
/// released by one log sync share it. Each yield polls all sockets, so a single shard's request is sent at once.
const BATCH_YIELDS_MAX: usize = 3;

/// The scheduling class of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppendUrgency {
    /// A heartbeat: sent before everything else.
    First,
    InOrder,
    /// Carries only the commit index: may wait, and is dropped when the session has a newer request.
    Commit,
}

/// A request that is queued for sending.
#[derive(Debug)]
pub(super) struct OutgoingAppend {
    pub(super) request: pb::AppendRequest,
    pub(super) urgency: AppendUrgency,
    /// Bytes of the entries.
    pub(super) bytes: usize,
    /// Whether a piece of the request has been sent.
    pub(super) started: bool,
}

pub(super) struct LinkWriter {
    requests: mpsc::UnboundedReceiver<OutgoingAppend>,
    link: Arc<PeerLink>,
    end: CancellationToken,
    envelope: Option<pb::Envelope>,
    rollback_detector: Arc<RollbackDetector>,
    groups: Arc<OpenReplicas>,
    /// When the durability marks were last sent to the peer.
    marks_sent_at: Option<Instant>,
    sequence: u64,
    /// The last staleness query that was answered.
    answered: u64,
    taken: Vec<OutgoingAppend>,
    batcher: AppendBatcher,
    yields: usize,
}

impl LinkWriter {
    pub(super) fn new(
        requests: mpsc::UnboundedReceiver<OutgoingAppend>,
        links: &PeerLinks,
        peer: u64,
        link: Arc<PeerLink>,
        end: CancellationToken,
    ) -> Self {
        LinkWriter {
            requests,
            link,
            end,
            envelope: Some(links.envelope(peer)),
            rollback_detector: Arc::clone(&links.rollback_detector),
            groups: Arc::clone(&links.groups),
            marks_sent_at: None,
            sequence: 0,
            answered: 0,
            taken: Vec::new(),
            batcher: AppendBatcher::default(),
            yields: 0,
        }
    }

    pub(super) fn into_stream(self) -> impl Stream<Item = pb::AppendBatch> + Send + 'static {
        stream::unfold(self, |mut writer| async move {
            let batch = writer.next().await?;
            Some((batch, writer))
        })
    }

    async fn next(&mut self) -> Option<pb::AppendBatch> {
        // The first message identifies this node, even if there is nothing to replicate yet.
        if let Some(envelope) = self.envelope.take() {
            return Some(self.number(pb::AppendBatch {
                envelope: Some(envelope),
                probe: true,
                ..Default::default()
            }));
        }
        loop {
            if self.batcher.is_idle() && !self.wait().await {
                return None;
            }
            if self.end.is_cancelled() {
                return None;
            }
            for _ in 0..self.yields {
                tokio::task::yield_now().await;
            }
            while self.taken.len() < BATCH_REQUESTS
                && let Ok(request) = self.requests.try_recv()
            {
                self.taken.push(request);
            }
            let now = Instant::now();
            for request in self.taken.drain(..) {
                self.batcher.add(request, now);
            }
            let requests = self.batcher.batch(now);
            self.yields = if requests.len() > 1 { BATCH_YIELDS_MAX } else { 0 };
            if !requests.is_empty() {
                let marks = self.marks(now);
                let batch = self.report_reached(pb::AppendBatch { requests, marks, ..Default::default() });
                return Some(self.number(batch));
            }
            if self.link.asked() > self.answered {
                let batch = self.report_reached(pb::AppendBatch::default());
                if !batch.reached.is_empty() {
                    return Some(self.number(batch));
                }
            }
            if self.link.needs_probe() {
                return Some(self.number(pb::AppendBatch { probe: true, ..Default::default() }));
            }
        }
    }

    /// Adds the answer to the peer's newest staleness query, for the shards in the batch and those that serve follower
    /// reads there.
    fn report_reached(&mut self, batch: pb::AppendBatch) -> pb::AppendBatch {
        let asked = self.link.asked();
        if asked == 0 {
            return batch;
        }
        let reads = if asked > self.answered { self.link.reads() } else { Vec::new() };
        self.answered = asked;
        let shards = batch.requests.iter().map(|request| request.shard).chain(reads);
        let reached = staleness::reached(&self.groups, shards);
        pb::AppendBatch { asked, reached, ..batch }
    }

    /// The durability marks of all known nodes, if they are due to be sent.
    fn marks(&mut self, now: Instant) -> Vec<pb::Mark> {
        if self.marks_sent_at.is_some_and(|marks_sent_at| now < marks_sent_at + DURABILITY_MARKS_INTERVAL) {
            return Vec::new();
        }
        self.marks_sent_at = Some(now);
        self.rollback_detector.all().into_iter().chain([self.rollback_detector.own()]).collect()
    }

    fn number(&mut self, batch: pb::AppendBatch) -> pb::AppendBatch {
        self.sequence += 1;
        let entries = batch.requests.iter().flat_map(|request| &request.entries);
        self.link.sends(self.sequence, entries.map(entry_bytes).sum());
        pb::AppendBatch { sequence: self.sequence, ..batch }
    }

    /// Waits for something to send. Returns false if the link has ended.
    async fn wait(&mut self) -> bool {
        let due = self.batcher.due;
        let due = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.end.cancelled() => false,
            count = self.requests.recv_many(&mut self.taken, BATCH_REQUESTS) => count > 0,
            () = due => true,
            () = self.link.question.notified() => true,
        }
    }
}

/// Assigns queued requests to messages. Pure.
#[derive(Default)]
struct AppendBatcher {
    first: Vec<pb::AppendRequest>,
    in_order: VecDeque<OutgoingAppend>,
    /// The commit-only requests that are waiting, by session.
    held: BTreeMap<u64, pb::AppendRequest>,
    due: Option<Instant>,
}

impl AppendBatcher {
    /// Whether there is nothing that could be sent at once.
    fn is_idle(&self) -> bool {
        self.first.is_empty() && self.in_order.is_empty()
    }

    fn add(&mut self, outgoing: OutgoingAppend, now: Instant) {
        let session = outgoing.request.session;
        match outgoing.urgency {
            AppendUrgency::First => self.first.push(outgoing.request),
            AppendUrgency::Commit => {
                self.held.insert(session, outgoing.request);
                let due = now + COMMIT_DELAY;
                self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
            }
            AppendUrgency::InOrder => {
                // This request carries the commit index too, so the held one is redundant.
                self.held.remove(&session);
                self.in_order.push_back(outgoing);
            }
        }
    }

    fn batch(&mut self, now: Instant) -> Vec<pb::AppendRequest> {
        if self.due.is_some_and(|due| due <= now) {
            self.due = None;
            for (_, request) in std::mem::take(&mut self.held) {
                self.in_order.push_back(OutgoingAppend {
                    request,
                    urgency: AppendUrgency::Commit,
                    bytes: 0,
                    started: false,
                });
            }
        }
        if self.held.is_empty() {
            self.due = None;
        }
        let mut batch = std::mem::take(&mut self.first);
        let mut bytes = 0;
        // Sessions with an unfinished large request, behind which their later requests must wait.
        let mut blocked = BTreeSet::new();
        // Sessions whose large request ends in this message.
        let mut ended = BTreeSet::new();
        let mut left = Vec::new();
        while bytes < BATCH_BYTES
            && let Some(mut outgoing) = self.in_order.pop_front()
        {
            if blocked.contains(&outgoing.request.session) {
                left.push(outgoing);
                continue;
            }
            if outgoing.bytes <= PIECE_BYTES {
                bytes += outgoing.bytes;
                if outgoing.started {
                    // The last piece: later requests must not be merged into it.
                    ended.insert(outgoing.request.session);
                    batch.push(outgoing.request);
                } else if ended.contains(&outgoing.request.session) {
                    batch.push(outgoing.request);
                } else {
                    merge_or_push(&mut batch, outgoing.request);
                }
                continue;
            }
            let piece = cut(&mut outgoing);
            bytes += PIECE_BYTES;
            batch.push(piece);
            blocked.insert(outgoing.request.session);
            left.push(outgoing);
        }
        for outgoing in left.into_iter().rev() {
            self.in_order.push_front(outgoing);
        }
        batch
    }
}

/// Merges a request into the previous one of its session if their entries are consecutive; otherwise appends it to the
/// batch.
fn merge_or_push(batch: &mut Vec<pb::AppendRequest>, request: pb::AppendRequest) {
    // Queued requests of one session are usually adjacent, or nearly.
    const MERGE_WINDOW: usize = 4;
    let start = batch.len().saturating_sub(MERGE_WINDOW);
    if let Some(earlier) = batch[start..].iter_mut().rev().find(|earlier| earlier.session == request.session)
    {
        let end = match earlier.entries.last() {
            Some(entry) => Some(pb::LogPosition { term: entry.term, index: entry.index }),
            None => earlier.previous,
        };
        if !earlier.partial && earlier.vote == request.vote && end == request.previous {
            earlier.entries.extend(request.entries);
            earlier.committed = request.committed;
            earlier.sequence = request.sequence;
            return;
        }
    }
    batch.push(request);
}

/// Takes the first piece off a large request.
fn cut(outgoing: &mut OutgoingAppend) -> pb::AppendRequest {
    let rest = &mut outgoing.request;
    let mut room = PIECE_BYTES;
    let mut whole = 0;
    while let Some(entry) = rest.entries.get(whole)
        && entry_bytes(entry) <= room
    {
        room -= entry_bytes(entry);
        whole += 1;
    }
    let mut entries: Vec<pb::Entry> = rest.entries.drain(..whole).collect();
    if let Some(next) = rest.entries.first_mut() {
        let data = next.data.split_to(room.min(next.data.len()));
        entries.push(pb::Entry { data, partial: true, ..*next });
    }
    outgoing.bytes = rest.entries.iter().map(entry_bytes).sum();
    outgoing.started = true;
    pb::AppendRequest {
        shard: rest.shard,
        session: rest.session,
        sequence: rest.sequence,
        vote: rest.vote,
        previous: rest.previous,
        committed: rest.committed,
        entries,
        partial: true,
        lease_ms: rest.lease_ms,
        last_index: rest.last_index,
    }
}

/// The approximate size of an entry on the wire.
pub(super) fn entry_bytes(entry: &pb::Entry) -> usize {
    const ENTRY_OVERHEAD_BYTES: usize = 32;
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::service::AppendAssembler;

    fn entry(index: u64, size: usize) -> pb::Entry {
        let data = Bytes::from(vec![index as u8; size]);
        pb::Entry { term: 1, index, kind: pb::EntryKind::Normal.into(), data, ..Default::default() }
    }

    fn append(session: u64, sequence: u64, after: u64, sizes: &[usize]) -> OutgoingAppend {
        let entries: Vec<_> =
            sizes.iter().zip(after + 1..).map(|(size, index)| entry(index, *size)).collect();
        let bytes = entries.iter().map(entry_bytes).sum();
        let request = pb::AppendRequest {
            last_index: 0,
            shard: session as u32,
            session,
            sequence,
            vote: Some(pb::Vote { term: 1, node: 1, committed: true }),
            previous: Some(pb::LogPosition { term: 1, index: after }),
            committed: Some(pb::LogPosition { term: 1, index: after }),
            entries,
            partial: false,
            lease_ms: 0,
        };
        OutgoingAppend { request, urgency: AppendUrgency::InOrder, bytes, started: false }
    }

    fn commit(session: u64, sequence: u64, at: u64) -> OutgoingAppend {
        OutgoingAppend { urgency: AppendUrgency::Commit, ..append(session, sequence, at, &[]) }
    }

    #[test]
    fn a_commit_waits_and_gives_way_to_entries() {
        let mut batcher = AppendBatcher::default();
        let now = Instant::now();
        batcher.add(commit(1, 1, 5), now);
        batcher.add(commit(2, 1, 7), now);
        assert!(batcher.is_idle());
        assert!(batcher.batch(now).is_empty());
        batcher.add(append(1, 2, 5, &[10]), now);
        let sequences: Vec<_> = batcher.batch(now).iter().map(|r| (r.session, r.sequence)).collect();
        assert_eq!(sequences, [(1, 2)]);
        let later = now + COMMIT_DELAY;
        let sequences: Vec<_> = batcher.batch(later).iter().map(|r| (r.session, r.sequence)).collect();
        assert_eq!(sequences, [(2, 1)]);
        assert_eq!(batcher.due, None);
    }

    #[test]
    fn consecutive_requests_of_a_session_become_one() {
        let mut batcher = AppendBatcher::default();
        let now = Instant::now();
        batcher.add(append(1, 1, 0, &[10, 10]), now);
        batcher.add(append(2, 1, 0, &[10]), now);
        batcher.add(append(1, 2, 2, &[10]), now);
        batcher.add(append(1, 3, 9, &[10]), now);
        let batch = batcher.batch(now);
        let shape: Vec<_> = batch.iter().map(|r| (r.session, r.sequence, r.entries.len())).collect();
        assert_eq!(shape, [(1, 2, 3), (2, 1, 1), (1, 3, 1)]);
    }

    #[test]
    fn a_huge_entry_does_not_hold_up_heartbeats_or_other_shards() {
        let mut batcher = AppendBatcher::default();
        let now = Instant::now();
        batcher.add(append(1, 1, 0, &[10, 8 << 20, 10]), now);
        batcher.add(append(1, 2, 3, &[10]), now);
        batcher.add(append(2, 1, 0, &[10]), now);
        batcher.add(OutgoingAppend { urgency: AppendUrgency::First, ..append(3, 1, 0, &[]) }, now);
        let batch = batcher.batch(now);
        let sessions: Vec<_> = batch.iter().map(|r| r.session).collect();
        assert_eq!(sessions, [3, 1, 2]);
        let mut whole = Vec::new();
        let mut assembler = AppendAssembler::default();
        let mut messages = vec![batch];
        while !batcher.is_idle() {
            messages.push(batcher.batch(now));
        }
        assert!(messages.len() > 30);
        for message in messages {
            let bytes: usize = message.iter().flat_map(|r| &r.entries).map(entry_bytes).sum();
            assert!(bytes <= BATCH_BYTES + PIECE_BYTES);
            for request in message {
                whole.extend(assembler.add(request).unwrap());
            }
        }
        let of_first: Vec<_> = whole.into_iter().filter(|r| r.session == 1).collect();
        let sequences: Vec<_> = of_first.iter().map(|r| r.sequence).collect();
        assert_eq!(sequences, [1, 2]);
        let entries: Vec<_> = of_first.into_iter().flat_map(|r| r.entries).collect();
        let mut expected = append(1, 1, 0, &[10, 8 << 20, 10]).request.entries;
        expected.extend(append(1, 2, 3, &[10]).request.entries);
        assert!(entries == expected);
    }

    #[test]
    fn a_message_has_its_limit() {
        let mut batcher = AppendBatcher::default();
        let now = Instant::now();
        for session in 0..64 {
            batcher.add(append(session, 1, 0, &[100_000]), now);
        }
        let first = batcher.batch(now);
        assert_eq!(first.len(), 11);
        assert!(!batcher.is_idle());
    }
}

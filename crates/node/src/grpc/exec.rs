//! Executes commands from remote proxies on this node's shards. One gRPC stream per proxy carries the batches of all
//! its clients.
//!
//! The work happens when the response stream is polled: it takes a message of requests, answers the reads at once, and
//! sends those replies in one message with the writes that have completed meanwhile. No task is spawned per batch.

mod assembler;
mod backup_role;
mod follower_read;
mod tracking;

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream::BoxStream};
use meridian_command::Protocol;
use meridian_proto::exec::{
    AwaitReplicasRequest, AwaitReplicasResponse, EndScriptsRequest, EndScriptsResponse, ExecRequest,
    ExecRequests, ExecResponse, ExecResponses, ExecStatus, HotKeysRequest, HotKeysResponse,
    RunningFunctionRequest, RunningFunctionResponse, ShareRatesRequest, ShareRatesResponse,
    StatisticsRequest, StatisticsResponse, TrackingAsked,
    exec_service_server::{ExecService, ExecServiceServer},
};
use meridian_router::{
    limits::{MESSAGE_BYTES, PIECE_BYTES},
    local::{Batch, BatchOutcome, BatchTicket, Liveness, LocalReadReply, OutcomeSink, Replica, Replicas},
};
use meridian_rt::{Backoff, Retry, clock};
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotOwner};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    grpc::access::GrpcCaller,
    shard::{Shard, Shards},
};
use assembler::RequestAssembler;
use tracking::TrackedShards;

/// No more responses are added to a message once it holds this many bytes.
const RESPONSE_BYTES: usize = 1 << 20;
/// Backpressure: no requests are read while this many bytes of large responses are queued.
const LARGE_RESPONSES_BYTES_MAX: usize = 64 << 20;
/// A stream yields to other tasks after answering reads for this long.
const READ_TIME_SLICE: Duration = Duration::from_millis(5);
/// Responses report the stream's clock at most this often.
const CLOCK_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// How often the leader checks whether enough replicas have an entry.
const REPLICATION_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(1));

/// Creates the exec service for the shards of a node.
pub fn service(shards: Arc<Shards>) -> ExecServiceServer<impl ExecService> {
    ExecServiceServer::new(ExecHandler { shards })
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES)
}

struct ExecHandler {
    shards: Arc<Shards>,
}

#[tonic::async_trait]
impl ExecService for ExecHandler {
    type ExecStream = Execution;
    type ReadReplicaStream = BoxStream<'static, Result<ExecResponse, Status>>;

    async fn exec(&self, request: Request<Streaming<ExecRequests>>) -> Result<Response<Execution>, Status> {
        let (sender, completions) = mpsc::unbounded_channel();
        let opened = clock::Instant::now();
        let sink = Arc::new(StreamSink { sender, pending: Mutex::default(), opened });
        let is_backup_role = !GrpcCaller::of(&request).may_change();
        let requests = request.into_inner();
        Ok(Response::new(Execution {
            shards: Arc::clone(&self.shards),
            requests,
            taken: Vec::new().into_iter(),
            pauses: false,
            is_backup_role,
            arriving: RequestAssembler::default(),
            completions,
            sink,
            large: LargeResponses::default(),
            tracked: TrackedShards::default(),
            next_clock_report: opened,
            ended: false,
        }))
    }

    async fn statistics(
        &self,
        request: Request<StatisticsRequest>,
    ) -> Result<Response<StatisticsResponse>, Status> {
        let request = request.into_inner();
        let databases: Vec<DatabaseId> = request.databases.into_iter().map(DatabaseId).collect();
        let shards = self.shards.statistics(&databases);
        Ok(Response::new(StatisticsResponse { shards }))
    }

    async fn await_replicas(
        &self,
        request: Request<AwaitReplicasRequest>,
    ) -> Result<Response<AwaitReplicasResponse>, Status> {
        let request = request.into_inner();
        let Some(shard) = self.shards.get(ShardId(request.shard)) else {
            return Ok(Response::new(AwaitReplicasResponse { leads: false, replicas: 0 }));
        };
        let wanted = usize::try_from(request.replicas).unwrap_or(usize::MAX);
        let timeout = Some(Duration::from_millis(request.timeout_ms)).filter(|timeout| !timeout.is_zero());
        let (leads, replicas) = await_replicas(&shard, wanted, timeout).await;
        Ok(Response::new(AwaitReplicasResponse {
            leads,
            replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
        }))
    }

    async fn read_replica(
        &self,
        request: Request<ExecRequest>,
    ) -> Result<Response<Self::ReadReplicaStream>, Status> {
        Ok(Response::new(follower_read::read(&self.shards, request.into_inner()).await.boxed()))
    }

    async fn end_scripts(
        &self,
        request: Request<EndScriptsRequest>,
    ) -> Result<Response<EndScriptsResponse>, Status> {
        let EndScriptsRequest { database, functions } = request.into_inner();
        Ok(Response::new(self.shards.end_scripts(DatabaseId(database), functions)))
    }

    async fn running_function(
        &self,
        request: Request<RunningFunctionRequest>,
    ) -> Result<Response<RunningFunctionResponse>, Status> {
        let RunningFunctionRequest { database, resp3 } = request.into_inner();
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let stats = self.shards.running_function(DatabaseId(database), protocol);
        Ok(Response::new(RunningFunctionResponse { stats: stats.map(Into::into) }))
    }

    async fn share_rates(
        &self,
        request: Request<ShareRatesRequest>,
    ) -> Result<Response<ShareRatesResponse>, Status> {
        Ok(Response::new(self.shards.served().rates().share(request.get_ref())))
    }

    async fn hot_keys(&self, request: Request<HotKeysRequest>) -> Result<Response<HotKeysResponse>, Status> {
        Ok(Response::new(self.shards.hot_keys().order(request.into_inner())))
    }
}

/// Waits until `wanted` replicas besides the leader have all entries applied so far, or until `timeout`. Returns
/// whether this node still leads, and how many replicas have the entries.
pub async fn await_replicas(shard: &Shard, wanted: usize, timeout: Option<Duration>) -> (bool, usize) {
    let index = shard.group().status().applied;
    let mut retry =
        Retry::new(REPLICATION_POLL_BACKOFF, timeout.map(|timeout| clock::Instant::now() + timeout));
    loop {
        if shard.leads().is_err() {
            return (false, 0);
        }
        let replicas = shard.group().replicated_to(index);
        if replicas >= wanted || retry.is_expired() {
            return (true, replicas);
        }
        shard.group().hurry();
        if retry.next_poll().await.is_err() {
            return (true, replicas);
        }
    }
}

/// An open exec stream. Polling it for responses executes its requests.
pub struct Execution {
    shards: Arc<Shards>,
    requests: Streaming<ExecRequests>,
    /// The unprocessed requests of the last message received.
    taken: std::vec::IntoIter<ExecRequest>,
    /// Whether the next poll yields to other tasks.
    pauses: bool,
    /// The caller has only the backup role: see [`backup_role`].
    is_backup_role: bool,
    arriving: RequestAssembler,
    completions: mpsc::UnboundedReceiver<ExecResponse>,
    sink: Arc<StreamSink>,
    large: LargeResponses,
    /// The shards whose key changes the proxy has subscribed to, for client-side caching.
    tracked: TrackedShards,
    next_clock_report: clock::Instant,
    ended: bool,
}

impl Execution {
    /// The stream's clock in microseconds, from which the proxy derives its deadlines; 0 unless a report is due.
    fn report_clock(&mut self, now: clock::Instant) -> u64 {
        if now < self.next_clock_report {
            return 0;
        }
        self.next_clock_report = now + CLOCK_REPORT_INTERVAL;
        u64::try_from(now.saturating_duration_since(self.sink.opened).as_micros()).unwrap_or(0)
    }

    fn next_request(&mut self, cx: &mut Context<'_>) -> Option<ExecRequest> {
        while self.taken.len() == 0 && !self.ended {
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(message))) => self.taken = message.requests.into_iter(),
                Poll::Ready(Some(Err(_)) | None) => self.ended = true,
            }
        }
        self.taken.next()
    }
}

impl Stream for Execution {
    type Item = Result<ExecResponses, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if std::mem::take(&mut this.pauses) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut responses = Vec::new();
        let mut bytes = 0;
        while bytes < RESPONSE_BYTES {
            let Poll::Ready(Some(response)) = this.completions.poll_recv(cx) else { break };
            bytes += this.tracked.taken(&response);
            bytes += this.large.sort(response, &mut responses);
        }
        let mut begun = None;
        let mut is_tired = false;
        while bytes < RESPONSE_BYTES && this.large.bytes < LARGE_RESPONSES_BYTES_MAX && !is_tired {
            let Some(request) = this.next_request(cx) else { break };
            if this.is_backup_role && !backup_role::permits(&request) {
                return Poll::Ready(Some(Err(Status::unauthenticated(
                    "the role backup executes no commands",
                ))));
            }
            if request.rest > 0 {
                bytes += request.commands.len();
            }
            let Some(request) = this.arriving.join(request) else { continue };
            let begun = *begun.get_or_insert_with(clock::Instant::now);
            let reads = request.session == 0;
            let answer = match request.tracking() {
                TrackingAsked::Unspecified => execute(&this.shards, &this.sink, request),
                asked => this.tracked.asked(&this.shards, &this.sink.sender, asked, &request),
            };
            if let Some(response) = answer {
                bytes += this.large.sort(response, &mut responses);
            }
            is_tired = reads && begun.elapsed() > READ_TIME_SLICE;
        }
        if is_tired {
            // After a message the transport polls again immediately, without yielding to other tasks.
            this.pauses = !responses.is_empty();
        }
        responses.extend(this.large.pieces(RESPONSE_BYTES.saturating_sub(bytes)));
        if !responses.is_empty() {
            for response in &mut responses {
                let Some(shard) = this.shards.get(ShardId(response.shard)) else { continue };
                response.memory_full = shard.is_memory_full();
                // The current index is at least that of the entry that produced the response.
                response.index = shard.index();
            }
            let clock_us = this.report_clock(begun.unwrap_or_else(clock::Instant::now));
            Poll::Ready(Some(Ok(ExecResponses { responses, clock_us })))
        } else if this.ended {
            // The proxy is gone, so batches still in flight have no reader.
            Poll::Ready(None)
        } else if bytes >= RESPONSE_BYTES || is_tired {
            // The budget went to requests without a response yet, such as pieces of large ones. More may be ready:
            // yield, then continue.
            cx.waker().wake_by_ref();
            Poll::Pending
        } else {
            Poll::Pending
        }
    }
}

/// Queue of responses too large to send whole. Their pieces are sent round-robin.
#[derive(Debug, Default)]
struct LargeResponses {
    waiting: VecDeque<ExecResponse>,
    bytes: usize,
}

impl LargeResponses {
    /// Appends a small response to `responses`, or queues a large one. Returns the bytes added to the message.
    fn sort(&mut self, response: ExecResponse, responses: &mut Vec<ExecResponse>) -> usize {
        let length = response.replies.len();
        if length <= PIECE_BYTES {
            responses.push(response);
            return length;
        }
        self.bytes += length;
        self.waiting.push_back(response);
        0
    }

    /// Takes pieces totalling at most `room` bytes, but at least one piece if any is queued.
    fn pieces(&mut self, room: usize) -> Vec<ExecResponse> {
        let mut pieces = Vec::new();
        for _ in 0..(room / PIECE_BYTES).max(1) {
            let Some(mut response) = self.waiting.pop_front() else { break };
            let length = response.replies.len().min(PIECE_BYTES);
            self.bytes -= length;
            let replies = response.replies.split_to(length);
            let more = !response.replies.is_empty();
            pieces.push(ExecResponse { replies, more, ..response.clone() });
            if more {
                self.waiting.push_back(response);
            }
        }
        pieces
    }
}

/// Executes one request at once, or queues it and answers through the sink.
fn execute(shards: &Shards, sink: &Arc<StreamSink>, request: ExecRequest) -> Option<ExecResponse> {
    let shard_id = request.shard;
    let number = request.ticket;
    let Some(shard) = shards.get(ShardId(shard_id)) else {
        return Some(response(shard_id, number, BatchOutcome::NotLeader(None)));
    };
    if request.awaits {
        let target = LateReplySink { stream: Arc::clone(sink), shard: shard_id };
        let ticket = BatchTicket { sink: Arc::new(target), number };
        let asked = shard.await_reply(request.session, request.first_sequence, ticket);
        return asked.err().map(|outcome| response(shard_id, number, outcome));
    }
    if request.count == 0 {
        if request.session != 0 {
            shard.renew_claim(request.session, Arc::clone(sink) as Arc<dyn OutcomeSink>);
        }
        let outcome = match shard.leads() {
            Ok(()) => BatchOutcome::Done(bytes::Bytes::new()),
            Err(leader) => BatchOutcome::NotLeader(leader),
        };
        return Some(response(shard_id, number, outcome));
    }
    execute_commands(&shard, sink, request)
}

/// Answers a batch of commands at once, or queues it.
fn execute_commands(shard: &Shard, sink: &Arc<StreamSink>, request: ExecRequest) -> Option<ExecResponse> {
    let shard_id = request.shard;
    let number = request.ticket;
    let mut lanes = sink.pending.lock();
    let lane = lanes.lanes.entry(shard_id).or_default();
    if lane.refused_attempt >= request.attempt {
        return Some(response(shard_id, number, BatchOutcome::NotLeader(None)));
    }
    if request.commands.is_empty() {
        // Reassembly failed. Refuse here: the shard would answer a read without commands with no replies.
        return Some(response(shard_id, number, BatchOutcome::Malformed));
    }
    let database = DatabaseId(request.database);
    let client = if request.takes_deferrals { request.lane } else { 0 };
    let mut way = LocalReadReply::Queue;
    // Read directly only if that overtakes no queued read. A read with a condition (`first_sequence`) always goes
    // through the queue.
    if request.session == 0 && shard.has_cold_reads(client) {
        way = LocalReadReply::Cold;
    } else if request.session == 0 && request.first_sequence == 0 && lane.queued_reads == 0 {
        let mut replies = Vec::with_capacity(request.commands.len() * 2 + 64);
        match shard.read(database, request.slot_version, &request.commands, &mut replies) {
            LocalReadReply::Done => {
                return Some(response(shard_id, number, BatchOutcome::Done(replies.into())));
            }
            LocalReadReply::Malformed => return Some(response(shard_id, number, BatchOutcome::Malformed)),
            later => way = later,
        }
    }
    let local = lanes.note(QueuedBatch {
        ticket: number,
        shard: shard_id,
        attempt: request.attempt,
        // A search is ordered with nothing, and a cold read only with its client's. Neither must send other reads through the log.
        reads: request.session == 0
            && (way != LocalReadReply::Cold || client == 0)
            && !crate::shard::search::is_query(&request.commands),
    });
    let mut batch = Batch {
        database,
        session: request.session,
        first_sequence: request.first_sequence,
        watermark: request.watermark,
        count: request.count,
        commands: request.commands,
        lane: client,
        slot_version: request.slot_version,
        deadline: sink.deadline(request.deadline_us),
        ticket: BatchTicket { sink: Arc::clone(sink) as Arc<dyn OutcomeSink>, number: local },
    };
    let early = request.may_answer_early.then(|| shard.answer_early(&mut batch)).flatten();
    match way.submit(shard, batch) {
        Ok(()) => early.map(|reply| response(shard_id, number, BatchOutcome::Early(reply))),
        Err(outcome) => {
            lanes.settle(local, &outcome);
            Some(response(shard_id, number, outcome))
        }
    }
}

/// Receives the outcomes of one stream's queued batches.
#[derive(Debug)]
struct StreamSink {
    sender: mpsc::UnboundedSender<ExecResponse>,
    pending: Mutex<StreamLanes>,
    /// The start of the stream's clock.
    opened: clock::Instant,
}

impl StreamSink {
    /// The time of a request's `deadline_us`; `None` if it has no deadline, or one beyond the range of the clock.
    fn deadline(&self, deadline_us: u64) -> Option<clock::Instant> {
        if deadline_us == 0 { None } else { self.opened.checked_add(Duration::from_micros(deadline_us)) }
    }
}

/// A stream's queued batches, and the attempts that it has refused, per shard.
#[derive(Debug, Default)]
struct StreamLanes {
    lanes: BTreeMap<u32, StreamLane>,
    queued: BTreeMap<u64, QueuedBatch>,
    next: u64,
}

#[derive(Debug, Default)]
struct StreamLane {
    /// Requests of this attempt and earlier ones are refused.
    refused_attempt: u64,
    queued_reads: usize,
}

#[derive(Clone, Copy, Debug)]
struct QueuedBatch {
    ticket: u64,
    shard: u32,
    attempt: u64,
    reads: bool,
}

impl StreamLanes {
    fn note(&mut self, queued: QueuedBatch) -> u64 {
        self.next += 1;
        self.queued.insert(self.next, queued);
        self.lanes.entry(queued.shard).or_default().queued_reads += usize::from(queued.reads);
        self.next
    }

    /// Forgets a queued batch; after a refusal the rest of its attempt is refused too.
    fn settle(&mut self, local: u64, outcome: &BatchOutcome) -> Option<QueuedBatch> {
        let queued = self.queued.remove(&local)?;
        let lane = self.lanes.entry(queued.shard).or_default();
        lane.queued_reads -= usize::from(queued.reads);
        if !matches!(
            outcome,
            BatchOutcome::Done(_)
                | BatchOutcome::Malformed
                | BatchOutcome::Overtaken
                | BatchOutcome::Moved(_)
        ) {
            lane.refused_attempt = lane.refused_attempt.max(queued.attempt);
        }
        Some(queued)
    }
}

/// Receives the eventual reply to a blocking command.
#[derive(Debug)]
struct LateReplySink {
    stream: Arc<StreamSink>,
    shard: u32,
}

impl OutcomeSink for LateReplySink {
    fn complete(self: Arc<Self>, number: u64, outcome: BatchOutcome) {
        // Sending fails only if the stream has closed; the proxy then retries on a new one.
        drop(self.stream.sender.send(response(self.shard, number, outcome)));
    }

    fn is_gone(&self) -> bool {
        self.stream.is_gone()
    }

    fn liveness(&self) -> Liveness {
        Liveness::Heartbeats
    }
}

impl OutcomeSink for StreamSink {
    fn complete(self: Arc<Self>, number: u64, outcome: BatchOutcome) {
        let Some(queued) = self.pending.lock().settle(number, &outcome) else { return };
        // Sending fails only if the stream has closed; the proxy then retries on a new one.
        drop(self.sender.send(response(queued.shard, queued.ticket, outcome)));
    }

    fn is_gone(&self) -> bool {
        self.sender.is_closed()
    }

    fn liveness(&self) -> Liveness {
        Liveness::Heartbeats
    }
}

fn response(shard: u32, ticket: u64, outcome: BatchOutcome) -> ExecResponse {
    let mut elsewhere = SlotOwner::default();
    let (status, leader, replies) = match outcome {
        BatchOutcome::Done(replies) => (ExecStatus::Done, None, replies),
        BatchOutcome::Early(reply) => (ExecStatus::Early, None, reply),
        BatchOutcome::NotLeader(leader) => (ExecStatus::NotLeader, leader, Default::default()),
        BatchOutcome::Unknown => (ExecStatus::Unknown, None, Default::default()),
        BatchOutcome::Gap => (ExecStatus::Gap, None, Default::default()),
        BatchOutcome::SessionExpired => (ExecStatus::SessionExpired, None, Default::default()),
        BatchOutcome::Busy => (ExecStatus::Busy, None, Default::default()),
        BatchOutcome::DiskFull => (ExecStatus::DiskFull, None, Default::default()),
        BatchOutcome::Malformed => (ExecStatus::Unspecified, None, Default::default()),
        BatchOutcome::WaiterUnknown => (ExecStatus::WaiterUnknown, None, Default::default()),
        BatchOutcome::Overtaken => (ExecStatus::Overtaken, None, Default::default()),
        BatchOutcome::Moved(place) => {
            elsewhere = place;
            (ExecStatus::Elsewhere, None, Default::default())
        }
    };
    let leader = leader.map_or(0, |node: NodeId| node.0);
    ExecResponse {
        ticket,
        shard,
        status: status.into(),
        leader,
        replies,
        elsewhere: elsewhere.shard.0,
        slot_version: elsewhere.version,
        ..ExecResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_responses_pass_large_ones_by() {
        let mut large = LargeResponses::default();
        let mut message = Vec::new();
        let done =
            |ticket, length| response(1, ticket, BatchOutcome::Done(vec![ticket as u8; length].into()));
        assert_eq!(large.sort(done(1, 3 * PIECE_BYTES + 1), &mut message), 0);
        assert_eq!(large.sort(done(2, PIECE_BYTES + 1), &mut message), 0);
        assert_eq!(large.sort(done(3, 10), &mut message), 10);
        assert_eq!(message.len(), 1);
        let pieces: Vec<_> =
            std::iter::from_fn(|| Some(large.pieces(0)).filter(|some| !some.is_empty())).flatten().collect();
        let order: Vec<_> = pieces.iter().map(|piece| (piece.ticket, piece.more)).collect();
        assert_eq!(order, [(1, true), (2, true), (1, true), (2, false), (1, true), (1, false)]);
        assert_eq!(pieces.iter().map(|piece| piece.replies.len()).sum::<usize>(), 4 * PIECE_BYTES + 2);
        assert_eq!(large.bytes, 0);
    }
}

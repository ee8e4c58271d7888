//! Multiplexes the requests of all links to one node, and their responses, over one gRPC stream.
//!
//! Requests that accumulate while a message is being sent are batched into the next one. Large requests and responses
//! are sent in pieces. When the stream breaks, every link that targets the node is notified, and the stream is
//! reopened with backoff.

mod clock;
mod outgoing;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::BytesMut;
use clock::{ClockBound, micros_since};
use futures_util::stream;
use meridian_proto::{
    CLUSTER_HEADER, HEARTBEATS_HEADER,
    exec::{
        ExecRequest, ExecRequests, ExecResponse, ExecResponses, ExecStatus, Touched as WireTouched,
        exec_service_client::ExecServiceClient,
    },
};
use meridian_rt::{
    Backoff, Retry,
    clock::Instant,
    net::{Channel, Dialer},
};
use meridian_topology::{ClusterId, DatabaseId, NodeId, ShardId, SlotOwner};
use outgoing::OutgoingRequests;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, mpsc, oneshot, watch};
use tonic::{Request, Streaming, metadata::MetadataValue};

use crate::{
    limits::MESSAGE_BYTES,
    link::LeaderReport,
    local::{BatchOutcome, TouchedKeys},
};

/// How long a stream may take to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial and maximum backoff before the stream is reopened.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(250));
/// Tickets from this value on belong to leader probes.
const FIRST_PROBE_TICKET: u64 = 1 << 63;

/// The callbacks through which a peer reports to the router and reads the cluster map.
pub(crate) trait PeerEvents: Send + Sync {
    /// Delivers the response to a link's request, with the shard state that the leader has attached.
    fn answered(&self, shard: ShardId, ticket: u64, outcome: BatchOutcome, report: LeaderReport);
    /// Delivers the keys that the commands of a log entry touched.
    fn touched(&self, shard: ShardId, touched: Vec<TouchedKeys>);
    /// Reports that the stream has broken: no request sent on it will be answered.
    fn lost(&self, node: NodeId);
    /// `host:port` of the node, as far as it is known.
    fn address(&self, node: NodeId) -> Option<String>;
    /// The cluster that the peer's node must belong to.
    fn cluster(&self) -> ClusterId;
}

/// The stream to one node.
#[derive(derive_more::Debug)]
#[debug("ExecStream({node})")]
pub(crate) struct ExecStream {
    node: NodeId,
    sender: mpsc::UnboundedSender<ExecRequest>,
    up: AtomicBool,
    probes: Mutex<BTreeMap<u64, oneshot::Sender<BatchOutcome>>>,
    next_probe: AtomicU64,
    /// The deadlines of queued requests count from this time, until they are sent.
    epoch: Instant,
}

/// Unregisters a probe on drop, because callers cancel probes by timeout and a silent node never answers them.
struct ProbeGuard<'p> {
    peer: &'p ExecStream,
    ticket: u64,
}

impl Drop for ProbeGuard<'_> {
    fn drop(&mut self) {
        self.peer.probes.lock().remove(&self.ticket);
    }
}

type PeerQueue = mpsc::UnboundedReceiver<ExecRequest>;

impl ExecStream {
    /// Opens the stream in the background and keeps it open until the last handle is dropped.
    pub(crate) fn spawn(node: NodeId, dialer: Dialer, events: Weak<dyn PeerEvents>) -> Arc<ExecStream> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let peer = Arc::new(ExecStream {
            node,
            sender,
            up: AtomicBool::new(true),
            probes: Mutex::default(),
            next_probe: AtomicU64::new(FIRST_PROBE_TICKET),
            epoch: Instant::now(),
        });
        tokio::spawn(keep_open(Arc::downgrade(&peer), dialer, events, receiver));
        peer
    }

    /// `false` if the stream is known to be down.
    pub(crate) fn is_up(&self) -> bool {
        self.up.load(Ordering::Acquire)
    }

    /// Queues a request; `false` if the stream is known to be down.
    pub(crate) fn send(&self, request: ExecRequest) -> bool {
        self.is_up() && self.sender.send(request).is_ok()
    }

    /// The value for [`ExecRequest::deadline_us`] in a request for [`ExecStream::send`], which translates it.
    pub(crate) fn deadline_us(&self, deadline: Instant) -> u64 {
        micros_since(self.epoch, deadline)
    }

    /// Asks the node whether it leads a shard. `None` if the stream is down.
    pub(crate) async fn probe(&self, shard: ShardId) -> Option<BatchOutcome> {
        let ticket = self.next_probe.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.probes.lock().insert(ticket, sender);
        let _registered = ProbeGuard { peer: self, ticket };
        let request = ExecRequest { ticket, shard: shard.0, ..Default::default() };
        if self.send(request) { receiver.await.ok() } else { None }
    }

    fn received(&self, events: &dyn PeerEvents, response: ExecResponse) {
        let ticket = response.ticket;
        let shard = ShardId(response.shard);
        if response.status() == ExecStatus::Touched {
            return events.touched(shard, response.touched.into_iter().map(touched).collect());
        }
        let report = LeaderReport { memory_full: response.memory_full, index: response.index };
        let outcome = outcome_of(response);
        if ticket < FIRST_PROBE_TICKET {
            events.answered(shard, ticket, outcome, report);
        } else if let Some(probe) = self.probes.lock().remove(&ticket) {
            // The probe may have timed out.
            drop(probe.send(outcome));
        }
    }

    fn went_down(&self, queue: &mut PeerQueue) {
        self.up.store(false, Ordering::Release);
        while queue.try_recv().is_ok() {}
        self.probes.lock().clear();
    }
}

fn outcome_of(response: ExecResponse) -> BatchOutcome {
    match response.status() {
        ExecStatus::Done => BatchOutcome::Done(response.replies),
        ExecStatus::Early => BatchOutcome::Early(response.replies),
        ExecStatus::NotLeader => {
            BatchOutcome::NotLeader(Some(NodeId(response.leader)).filter(|node| node.0 != 0))
        }
        ExecStatus::Unknown => BatchOutcome::Unknown,
        ExecStatus::Gap => BatchOutcome::Gap,
        ExecStatus::SessionExpired => BatchOutcome::SessionExpired,
        ExecStatus::Busy => BatchOutcome::Busy,
        ExecStatus::DiskFull => BatchOutcome::DiskFull,
        ExecStatus::WaiterUnknown => BatchOutcome::WaiterUnknown,
        ExecStatus::Overtaken => BatchOutcome::Overtaken,
        ExecStatus::Elsewhere => BatchOutcome::Moved(SlotOwner {
            shard: ShardId(response.elsewhere),
            version: response.slot_version,
        }),
        ExecStatus::TrackingEnded | ExecStatus::Behind => BatchOutcome::NotLeader(None),
        ExecStatus::Unspecified | ExecStatus::Touched => BatchOutcome::Malformed,
    }
}

fn touched(wire: WireTouched) -> TouchedKeys {
    let WireTouched { session, sequence, changed, read, flushed, database } = wire;
    TouchedKeys { session, sequence, changed, read, flushed, database: DatabaseId(database) }
}

async fn keep_open(peer: Weak<ExecStream>, dialer: Dialer, events: Weak<dyn PeerEvents>, queue: PeerQueue) {
    let queue = Arc::new(AsyncMutex::new(queue));
    let mut retry = Retry::forever(RECONNECT_BACKOFF);
    loop {
        let (address, cluster, epoch) = {
            let (Some(peer), Some(events)) = (peer.upgrade(), events.upgrade()) else { return };
            (events.address(peer.node), events.cluster(), peer.epoch)
        };
        // Ends the request stream at the end of this iteration: dropping the response stream alone does not.
        let (_ended, stop) = watch::channel(());
        let (clock, bound) = watch::channel(None);
        let requests = requests(Arc::clone(&queue).lock_owned().await, stop, bound);
        let mut requests = with_cluster_id(cluster, requests);
        requests.metadata_mut().insert(HEARTBEATS_HEADER, MetadataValue::from_static("1"));
        if let Some(responses) = open(&dialer, address, requests).await {
            retry.reset();
            clock
                .send_replace(Some(ClockBound { local_us: micros_since(epoch, Instant::now()), node_us: 0 }));
            receive(&peer, &events, &clock, responses).await;
        }
        drop((_ended, clock));
        let Some(node) = peer.upgrade().map(|peer| peer.node) else { return };
        // The request stream releases the queue once it has seen the stop signal.
        let mut queue = queue.lock().await;
        if let Some(peer) = peer.upgrade() {
            peer.went_down(&mut queue);
        }
        if let Some(events) = events.upgrade() {
            events.lost(node);
        }
        retry.wait().await;
        if let Some(peer) = peer.upgrade() {
            peer.up.store(true, Ordering::Release);
        }
    }
}

/// Builds a request with the cluster id in a header, so that nodes of other clusters reject it.
pub(crate) fn with_cluster_id<T>(cluster: ClusterId, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let cluster = cluster.to_string().parse().expect("hexadecimal digits are a header");
    request.metadata_mut().insert(CLUSTER_HEADER, cluster);
    request
}

async fn open(
    dialer: &Dialer,
    address: Option<String>,
    requests: Request<impl futures_util::Stream<Item = ExecRequests> + Send + 'static>,
) -> Option<Streaming<ExecResponses>> {
    let address = address?;
    let channel: Channel = match dialer.channel(&address) {
        Ok(channel) => channel,
        Err(error) => {
            tracing::warn!(%address, %error, "invalid node address");
            return None;
        }
    };
    let mut client = ExecServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES);
    match tokio::time::timeout(OPEN_TIMEOUT, client.exec(requests)).await {
        Ok(Ok(response)) => Some(response.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(%address, %status, "failed to open the command stream");
            None
        }
        Err(_) => {
            tracing::debug!(%address, "timed out opening the command stream");
            None
        }
    }
}

async fn receive(
    peer: &Weak<ExecStream>,
    events: &Weak<dyn PeerEvents>,
    clock: &watch::Sender<Option<ClockBound>>,
    mut responses: Streaming<ExecResponses>,
) {
    let mut pieces = ResponseAssembler::default();
    loop {
        match responses.message().await {
            Ok(Some(message)) => {
                let (Some(peer), Some(events)) = (peer.upgrade(), events.upgrade()) else { return };
                if message.clock_us != 0 {
                    let local_us = micros_since(peer.epoch, Instant::now());
                    let reported = ClockBound { local_us, node_us: message.clock_us };
                    clock.send_modify(|bound| *bound = bound.map(|bound| bound.tightened(reported)));
                }
                for response in message.responses {
                    if let Some(response) = pieces.join(response) {
                        peer.received(&*events, response);
                    }
                }
            }
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%status, "stream broke");
                return;
            }
        }
    }
}

/// Reassembles large responses from their pieces.
#[derive(Debug, Default)]
struct ResponseAssembler(BTreeMap<(u32, u64), BytesMut>);

impl ResponseAssembler {
    /// Adds a piece, and returns the response once it is complete.
    fn join(&mut self, mut response: ExecResponse) -> Option<ExecResponse> {
        let key = (response.shard, response.ticket);
        if response.more {
            self.0.entry(key).or_default().extend_from_slice(&response.replies);
            return None;
        }
        if let Some(mut before) = self.0.remove(&key) {
            before.extend_from_slice(&response.replies);
            response.replies = before.freeze();
        }
        Some(response)
    }
}

/// The outgoing messages of one stream. Each batches the requests that have accumulated since the previous one was
/// taken.
fn requests(
    queue: OwnedMutexGuard<PeerQueue>,
    stop: watch::Receiver<()>,
    clock: watch::Receiver<Option<ClockBound>>,
) -> impl futures_util::Stream<Item = ExecRequests> + Send {
    let state = (queue, stop, clock, OutgoingRequests::default(), 0);
    stream::unfold(state, |(mut queue, mut stop, mut clock, mut outgoing, last)| async move {
        if outgoing.is_empty() {
            let first = tokio::select! {
                biased;
                _ = stop.changed() => return None,
                first = queue.recv() => first?,
            };
            outgoing.push(first);
            if last > 1 {
                // Yield, so that runnable connection tasks can add their requests to this message.
                tokio::task::yield_now().await;
            }
        } else if stop.has_changed().is_err() {
            return None;
        }
        while outgoing.has_room()
            && let Ok(request) = queue.try_recv()
        {
            outgoing.push(request);
        }
        let mut requests = outgoing.message();
        if requests.iter().any(|request| request.deadline_us != 0) {
            let known = *clock.borrow();
            let bound = match known {
                Some(bound) => bound,
                // The stream's clock starts when the node accepts the stream.
                None => (*Box::pin(clock.wait_for(Option::is_some)).await.ok()?)?,
            };
            for request in requests.iter_mut().filter(|request| request.deadline_us != 0) {
                request.deadline_us = bound.translate(request.deadline_us);
            }
        }
        let last = requests.len();
        Some((ExecRequests { requests }, (queue, stop, clock, outgoing, last)))
    })
}

#[cfg(test)]
mod tests;

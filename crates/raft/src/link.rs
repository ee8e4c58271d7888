//! Maintains the links to other nodes: one stream in each direction carries the replication of all shards.
//!
//! A [`RaftPeer`] keeps the stream to one node up while it is in use; a [`PeerLink`] is one connection of that stream.
//! When it breaks, every [`session`](session::ReplicationSession) on it fails at once, and openraft retries.

mod round_trip;
pub(crate) mod session;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use meridian_proto::{
    activity::{LinkSample, Timing as EventTimes},
    raft::{self as pb, raft_service_client::RaftServiceClient},
};
use meridian_rt::{
    Backoff, Retry,
    clock::Instant,
    net::{Channel, Dialer},
};
use meridian_topology::{ClusterId, Format, NodeId};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{Distance, host::OpenReplicas, rollback_detector::RollbackDetector, timing::Timing};
use round_trip::RoundTripEstimator;
use writer::{LinkWriter, OutgoingAppend};

/// A broken link that has not been needed for this long is not reconnected.
const LINK_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// The size limit of a message between nodes: ample for a batch of about 1 MiB and its framing.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// For every this many bytes of a message, a peer gets another half of [`Timing::receipt`] to confirm it. That allows
/// for 1 Mbit/s.
const BYTES_PER_TIMEOUT_EXTENSION: usize = 64 << 10;

/// Resolves node ids to addresses, which may change at any time.
pub trait AddressBook: Send + Sync + 'static {
    /// The node's `host:port`, if it is known.
    fn address(&self, node: NodeId) -> Option<String>;
    /// Changes whenever an address may have changed, or a node was removed.
    fn changed(&self) -> watch::Receiver<u64>;
    /// Whether two nodes are in different regions.
    fn distance(&self, from: NodeId, to: NodeId) -> Distance {
        let _ = (from, to);
        Distance::Near
    }
    /// The reason to reject a node's messages, if it was removed from the cluster.
    fn refuses(&self, node: NodeId) -> Option<String> {
        let _ = node;
        None
    }
}

/// The links of a node, created on first use.
pub(crate) struct PeerLinks {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) addresses: Arc<dyn AddressBook>,
    pub(crate) dialer: Dialer,
    pub(crate) peers: Mutex<BTreeMap<u64, Arc<RaftPeer>>>,
    pub(crate) groups: Arc<OpenReplicas>,
    pub(crate) timing: Timing,
    pub(crate) rollback_detector: Arc<RollbackDetector>,
    pub(crate) stop: CancellationToken,
}

impl PeerLinks {
    /// Returns the peer for a node and marks its link as needed.
    pub(crate) fn peer(self: &Arc<Self>, node: u64) -> Arc<RaftPeer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let peer = Arc::new(RaftPeer::new(node));
            tokio::spawn(maintain_link(Arc::clone(self), Arc::clone(&peer)));
            peer
        });
        peer.want();
        Arc::clone(peer)
    }

    pub(crate) fn distance(&self, node: u64) -> Distance {
        self.addresses.distance(self.node, NodeId(node))
    }

    /// Whether the stream to a node is up.
    pub(crate) fn is_up(&self, node: u64) -> bool {
        self.up_since(node).is_some()
    }

    /// The round-trip times to the nodes with which streams are up.
    pub(crate) fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        let peers = self.peers.lock();
        let time = |(node, peer): (&u64, &Arc<RaftPeer>)| {
            let link = peer.link.lock().clone()?;
            let time = link.round_trip.lock().get()?;
            Some((NodeId(*node), time))
        };
        peers.iter().filter_map(time).collect()
    }

    /// The stalls and drops of the streams since the last call.
    pub(crate) fn take_trouble(&self) -> Vec<LinkSample> {
        let peers = self.peers.lock();
        let all = peers.values().map(|peer| (peer.node, std::mem::take(&mut *peer.trouble.lock())));
        all.filter(|(_, trouble)| *trouble != LinkSample::default())
            .map(|(node, trouble)| LinkSample { node, ..trouble })
            .collect()
    }

    /// Measures the links that carry no traffic, such as those between followers: a new leader needs their round trips.
    pub(crate) fn probe_idle(&self) {
        let links: Vec<_> = self.peers.lock().values().filter_map(|peer| peer.link.lock().clone()).collect();
        links.iter().filter(|link| link.needs_probe()).for_each(|link| link.question.notify_one());
    }

    /// Since when the stream to a node is up, if it is.
    pub(crate) fn up_since(&self, node: u64) -> Option<Instant> {
        self.peers.lock().get(&node)?.link().map(|link| link.since)
    }

    pub(crate) fn envelope(&self, to: u64) -> pb::Envelope {
        pb::Envelope {
            cluster_high: (self.cluster.0 >> 64) as u64,
            cluster_low: self.cluster.0 as u64,
            from: self.node.0,
            to,
            mark: Some(self.rollback_detector.own()),
            known: self.rollback_detector.known(to),
            format: Format::NEWEST.number(),
        }
    }

    /// A channel to a node for calls that are not part of the stream; reused while the address stays.
    pub(crate) fn channel(&self, peer: &RaftPeer) -> Option<Channel> {
        let address = self.addresses.address(NodeId(peer.node))?;
        let mut current = peer.channel.lock();
        if let Some((known, channel)) = &*current
            && *known == address
        {
            return Some(channel.clone());
        }
        let channel = self.open_channel(&address)?;
        *current = Some((address, channel.clone()));
        Some(channel)
    }

    /// A dedicated connection, for bulk transfers that would crowd out other traffic.
    pub(crate) fn separate_channel(&self, node: u64) -> Option<Channel> {
        self.open_channel(&self.addresses.address(NodeId(node))?)
    }

    fn open_channel(&self, address: &str) -> Option<Channel> {
        let opened = self.dialer.channel(address);
        opened.inspect_err(|error| tracing::warn!(address, %error, "invalid peer address")).ok()
    }
}

pub(crate) type PeerClient = RaftServiceClient<Channel>;

pub(crate) fn client(channel: Channel) -> PeerClient {
    RaftServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// The outgoing connection state for one other node.
pub(crate) struct RaftPeer {
    pub(crate) node: u64,
    link: Mutex<Option<Arc<PeerLink>>>,
    channel: Mutex<Option<(String, Channel)>>,
    demand: Notify,
    wanted_at: Mutex<Instant>,
    sessions: AtomicU64,
    /// The last reason for which the peer rejected this node.
    refusal: Mutex<String>,
    trouble: Mutex<LinkSample>,
}

impl RaftPeer {
    fn new(node: u64) -> Self {
        RaftPeer {
            node,
            link: Mutex::default(),
            channel: Mutex::default(),
            demand: Notify::new(),
            wanted_at: Mutex::new(Instant::now()),
            sessions: AtomicU64::new(0),
            refusal: Mutex::default(),
            trouble: Mutex::default(),
        }
    }

    /// Logs why the stream failed. A rejection is logged as a warning only when its reason changes.
    fn refused(&self, status: &tonic::Status) {
        if status.code() != Code::FailedPrecondition {
            tracing::debug!(peer = self.node, %status, "no link");
            return;
        }
        let mut refusal = self.refusal.lock();
        if *refusal != status.message() {
            status.message().clone_into(&mut refusal);
            tracing::warn!(peer = self.node, reason = status.message(), "a peer rejects the Raft stream");
        }
    }

    fn want(&self) {
        *self.wanted_at.lock() = Instant::now();
        self.demand.notify_one();
    }

    /// The link, if it is up. Otherwise requests a connection.
    pub(crate) fn link(&self) -> Option<Arc<PeerLink>> {
        let link = self.link.lock().clone();
        if link.is_none() {
            self.want();
        }
        link
    }

    fn next_session(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn wanted(&self) {
        while self.wanted_at.lock().elapsed() > LINK_IDLE_TIMEOUT {
            self.demand.notified().await;
        }
    }
}

/// One connection of the stream to a peer, from connect until it breaks.
pub(crate) struct PeerLink {
    since: Instant,
    queue: mpsc::UnboundedSender<OutgoingAppend>,
    /// The response channel of each session; `None` once the link is down.
    routes: Mutex<Option<BTreeMap<u64, mpsc::UnboundedSender<pb::AppendAnswer>>>>,
    /// The sequence numbers of the last message sent, and of the last one that the peer has confirmed.
    sent: AtomicU64,
    received: AtomicU64,
    /// The size in bytes of the largest message that may still be unconfirmed.
    largest: AtomicUsize,
    /// The number of the peer's newest staleness query, see [`crate::staleness`].
    asked: AtomicU64,
    /// The shards whose replicas on the peer serve follower reads.
    reads: Mutex<BTreeSet<u32>>,
    /// Wakes the writer when a peer that serves follower reads has a new staleness query, or a probe is due.
    question: Notify,
    round_trip: Mutex<RoundTripEstimator>,
}

impl PeerLink {
    fn new(queue: mpsc::UnboundedSender<OutgoingAppend>) -> Self {
        PeerLink {
            since: Instant::now(),
            queue,
            routes: Mutex::new(Some(BTreeMap::new())),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
            largest: AtomicUsize::new(0),
            asked: AtomicU64::new(0),
            reads: Mutex::default(),
            question: Notify::new(),
            round_trip: Mutex::default(),
        }
    }

    /// The number of the peer's newest staleness query; 0 if there was none.
    fn asked(&self) -> u64 {
        self.asked.load(Ordering::Acquire)
    }

    /// Whether the link has been idle for so long that its round-trip time should be measured again.
    fn needs_probe(&self) -> bool {
        self.round_trip.lock().is_stale(Instant::now())
    }

    /// Whether the peer's replica of a shard serves follower reads.
    fn is_read(&self, shard: u32) -> bool {
        self.reads.lock().contains(&shard)
    }

    /// The shards whose replicas on the peer serve follower reads.
    fn reads(&self) -> Vec<u32> {
        self.reads.lock().iter().copied().collect()
    }

    /// Notes that message `sequence`, of `bytes` bytes, is being sent. Called only by the writer.
    fn sends(&self, sequence: u64, bytes: usize) {
        if self.unreceived_after().is_none() {
            self.largest.store(0, Ordering::Relaxed);
        }
        self.largest.fetch_max(bytes, Ordering::Relaxed);
        self.sent.store(sequence, Ordering::Relaxed);
        self.round_trip.lock().sent(sequence, Instant::now());
    }

    /// After how many consecutive checks without a new confirmation the link is dropped.
    fn timeout_extensions(&self) -> usize {
        1 + self.largest.load(Ordering::Relaxed) / BYTES_PER_TIMEOUT_EXTENSION
    }

    /// Returns the response channel for `session`, which closes when the link breaks. `None` if it is already down.
    fn register(&self, session: u64) -> Option<mpsc::UnboundedReceiver<pb::AppendAnswer>> {
        // Unbounded is safe: a session has a bounded number of requests in flight, with one response each.
        let (sender, receiver) = mpsc::unbounded_channel();
        self.routes.lock().as_mut()?.insert(session, sender);
        Some(receiver)
    }

    fn forget(&self, session: u64) {
        if let Some(routes) = self.routes.lock().as_mut() {
            routes.remove(&session);
        }
    }

    fn send(&self, message: OutgoingAppend) -> bool {
        self.queue.send(message).is_ok()
    }

    fn deliver(&self, peer: &RaftPeer, answers: pb::AppendAnswers) {
        self.received.fetch_max(answers.received, Ordering::Relaxed);
        if let Some(reads) = answers.reads {
            *self.reads.lock() = reads.shards.into_iter().collect();
        }
        if self.asked.fetch_max(answers.asked, Ordering::AcqRel) < answers.asked
            && !self.reads.lock().is_empty()
        {
            self.question.notify_one();
        }
        let stall = self.round_trip.lock().received(answers.received, Instant::now());
        // A large message is slow even without packet loss.
        if let Some(delay) = stall
            && self.timeout_extensions() == 1
        {
            let stall = EventTimes { count: 1, micros: delay.as_micros() as u64 };
            EventTimes::add_to(&mut peer.trouble.lock().stalls, Some(stall));
        }
        if let Some(routes) = self.routes.lock().as_ref() {
            for answer in answers.answers {
                if let Some(route) = routes.get(&answer.session) {
                    // The session has just ended.
                    let _ = route.send(answer);
                }
            }
        }
    }

    /// The last confirmed message, if later ones are still unconfirmed.
    fn unreceived_after(&self) -> Option<u64> {
        let received = self.received.load(Ordering::Relaxed);
        (self.sent.load(Ordering::Relaxed) > received).then_some(received)
    }

    fn break_off(&self) {
        *self.routes.lock() = None;
    }
}

/// Keeps reconnecting the stream to a peer while it is needed, until the node stops.
async fn maintain_link(links: Arc<PeerLinks>, peer: Arc<RaftPeer>) {
    let stop = links.stop.clone();
    let work = async {
        let mut changed = links.addresses.changed();
        let mut retry = Retry::forever(RECONNECT_BACKOFF);
        loop {
            peer.wanted().await;
            changed.mark_unchanged();
            let lived = match links.channel(&peer) {
                Some(channel) => live(&links, &peer, channel, &mut changed).await,
                None => false,
            };
            if lived {
                retry.reset();
            }
            tokio::select! {
                biased;
                () = address_change(&mut changed) => {}
                () = retry.wait() => {}
            }
        }
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = work => {}
    }
    if let Some(link) = peer.link.lock().take() {
        link.break_off();
    }
}

/// Connects the stream and runs it until it breaks. Returns whether it came up.
async fn live(
    links: &Arc<PeerLinks>,
    peer: &RaftPeer,
    channel: Channel,
    changed: &mut watch::Receiver<u64>,
) -> bool {
    let (queue, requests) = mpsc::unbounded_channel();
    let link = Arc::new(PeerLink::new(queue));
    // Dropping the response stream does not end the request stream, which hyper keeps polling. This token does.
    let end = CancellationToken::new();
    let _end_with_us = end.clone().drop_guard();
    let writer = LinkWriter::new(requests, links, peer.node, Arc::clone(&link), end);
    let opened =
        tokio::time::timeout(links.timing.receipt, client(channel).replicate(writer.into_stream())).await;
    let mut answers = match opened {
        Ok(Ok(answers)) => answers.into_inner(),
        Ok(Err(status)) => {
            peer.refused(&status);
            return false;
        }
        Err(_) => {
            tracing::debug!(peer = peer.node, "timed out opening the replication stream");
            return false;
        }
    };
    tracing::info!(peer = peer.node, "link up");
    *peer.link.lock() = Some(Arc::clone(&link));
    links.groups.link_is_up(peer.node);
    let why = carry(links, peer, &link, &mut answers, changed).await;
    tracing::info!(peer = peer.node, why, "link down");
    peer.trouble.lock().drops += 1;
    *peer.link.lock() = None;
    link.break_off();
    true
}

/// Delivers responses until the stream is unusable, and returns the reason.
async fn carry(
    links: &PeerLinks,
    peer: &RaftPeer,
    link: &PeerLink,
    answers: &mut tonic::Streaming<pb::AppendAnswers>,
    changed: &mut watch::Receiver<u64>,
) -> &'static str {
    let address = peer.channel.lock().as_ref().map(|(address, _)| address.clone());
    let mut check = tokio::time::interval(links.timing.receipt / 2);
    let mut stalled_at = None;
    let mut stalls = 0;
    loop {
        tokio::select! {
            biased;
            answer = answers.message() => match answer {
                // Check the peer's mark for a rollback before any acknowledgement in the message counts.
                Ok(Some(answer)) if !answer.mark.as_ref().is_none_or(|mark| links.rollback_detector.observe(mark)) => {
                    return "the peer has lost acknowledged data";
                }
                Ok(Some(answer)) => link.deliver(peer, answer),
                Ok(None) => return "the peer has closed the stream",
                Err(status) => {
                    peer.refused(&status);
                    return "connection lost";
                }
            },
            () = address_change(changed) => {
                if links.addresses.address(NodeId(peer.node)) != address {
                    return "the peer's address has changed";
                }
            }
            _ = check.tick() => {
                let received = link.unreceived_after();
                stalls = if received.is_some() && received == stalled_at { stalls + 1 } else { 0 };
                if stalls >= link.timeout_extensions() {
                    return "the peer does not confirm receipt";
                }
                stalled_at = received;
            }
        }
    }
}

async fn address_change(changed: &mut watch::Receiver<u64>) {
    if changed.changed().await.is_err() {
        // The sender is dropped, so addresses can no longer change.
        std::future::pending::<()>().await;
    }
}

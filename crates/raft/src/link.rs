//! Links to the other nodes: one stream each way carries the replication of all shards.
//!
//! A [`RaftPeer`] keeps the stream to one node up as long as somebody wants it; a [`PeerLink`] is one life of that stream.
//! When it breaks, every [`session`](session::ReplicationSession) on it fails at once, and openraft starts again.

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

use meridian_proto::raft::{self as pb, raft_service_client::RaftServiceClient};
use meridian_rt::{
    Backoff,
    clock::Instant,
    net::{Channel, Dialer},
};
use meridian_topology::{ClusterId, Format, NodeId};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{host::OpenReplicas, rollback_detector::RollbackDetector, timing::Timing};
use round_trip::RoundTripEstimator;
use writer::{LinkWriter, OutgoingAppend};

/// Nobody reconnects to a node for which there was no message for so long.
const LINK_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// What one message between nodes may hold: a batch of about a MiB, and the frame around it.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// A peer has another half of [`Timing::receipt`] for every so many bytes of a message: a megabit a second.
const BYTES_PER_TIMEOUT_EXTENSION: usize = 64 << 10;

/// Where nodes are reached. Addresses may change at any time; the identity stays.
pub trait AddressBook: Send + Sync + 'static {
    /// The node's `host:port`, if it is known.
    fn address(&self, node: NodeId) -> Option<String>;
    /// Changes whenever an address may have changed, or a node was removed.
    fn changed(&self) -> watch::Receiver<u64>;
    /// Why nothing is taken from a node any more, if it was removed from the cluster.
    fn refuses(&self, node: NodeId) -> Option<String> {
        let _ = node;
        None
    }
}

/// The links of a node, made when they are first asked for.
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
    /// The link to a node. It is wanted from now on.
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
            format: Format::NEWEST.0,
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

    /// A connection of its own, for what would crowd out everything else.
    pub(crate) fn separate_channel(&self, node: u64) -> Option<Channel> {
        self.open_channel(&self.addresses.address(NodeId(node))?)
    }

    fn open_channel(&self, address: &str) -> Option<Channel> {
        let opened = self.dialer.channel(address);
        opened.inspect_err(|error| tracing::warn!(address, %error, "not an address")).ok()
    }
}

pub(crate) type PeerClient = RaftServiceClient<Channel>;

pub(crate) fn client(channel: Channel) -> PeerClient {
    RaftServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Another node, as this one reaches it.
pub(crate) struct RaftPeer {
    pub(crate) node: u64,
    link: Mutex<Option<Arc<PeerLink>>>,
    channel: Mutex<Option<(String, Channel)>>,
    demand: Notify,
    wanted_at: Mutex<Instant>,
    sessions: AtomicU64,
    /// The last reason for which the node has refused this one.
    refusal: Mutex<String>,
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
        }
    }

    /// Notes why there is no stream. That this node was refused is said once for every reason.
    fn refused(&self, status: &tonic::Status) {
        if status.code() != Code::FailedPrecondition {
            tracing::debug!(peer = self.node, %status, "no link");
            return;
        }
        let mut refusal = self.refusal.lock();
        if *refusal != status.message() {
            status.message().clone_into(&mut refusal);
            tracing::warn!(peer = self.node, reason = status.message(), "another node refuses this one");
        }
    }

    fn want(&self) {
        *self.wanted_at.lock() = Instant::now();
        self.demand.notify_one();
    }

    /// The stream, if it is up; wanted from now on if it is not.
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

/// One life of the stream to a peer.
pub(crate) struct PeerLink {
    since: Instant,
    queue: mpsc::UnboundedSender<OutgoingAppend>,
    /// Where the answers of each session go; gone when the link is down.
    routes: Mutex<Option<BTreeMap<u64, mpsc::UnboundedSender<pb::AppendAnswer>>>>,
    /// Messages that were sent, and those that the peer said it has received.
    sent: AtomicU64,
    received: AtomicU64,
    /// Bytes of the largest message that may not be received yet.
    largest: AtomicUsize,
    /// The newest question of the peer, see [`crate::staleness`].
    asked: AtomicU64,
    /// The shards whose replicas at the peer answer reads.
    reads: Mutex<BTreeSet<u32>>,
    /// The peer has a question and replicas that answer reads.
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

    /// The newest question of the peer about how far shards are; 0 if there was none.
    fn asked(&self) -> u64 {
        self.asked.load(Ordering::Acquire)
    }

    /// Whether the peer's replica of a shard answers reads.
    fn is_read(&self, shard: u32) -> bool {
        self.reads.lock().contains(&shard)
    }

    /// The shards whose replicas at the peer answer reads.
    fn reads(&self) -> Vec<u32> {
        self.reads.lock().iter().copied().collect()
    }

    /// Message number `sequence` of so many bytes leaves now. Called by the writer only.
    fn sends(&self, sequence: u64, bytes: usize) {
        if self.unreceived_after().is_none() {
            self.largest.store(0, Ordering::Relaxed);
        }
        self.largest.fetch_max(bytes, Ordering::Relaxed);
        self.sent.store(sequence, Ordering::Relaxed);
        self.round_trip.lock().sent(sequence, Instant::now());
    }

    /// How many checks in a row may find that nothing more is received.
    fn timeout_extensions(&self) -> usize {
        1 + self.largest.load(Ordering::Relaxed) / BYTES_PER_TIMEOUT_EXTENSION
    }

    /// Where the answers of `session` will arrive; the channel ends when the link breaks.
    fn register(&self, session: u64) -> Option<mpsc::UnboundedReceiver<pb::AppendAnswer>> {
        // Not bounded here: a session has a bounded number of requests under way, and each has one answer.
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

    fn deliver(&self, answers: pb::AppendAnswers) {
        self.received.fetch_max(answers.received, Ordering::Relaxed);
        if let Some(reads) = answers.reads {
            *self.reads.lock() = reads.shards.into_iter().collect();
        }
        if self.asked.fetch_max(answers.asked, Ordering::AcqRel) < answers.asked
            && !self.reads.lock().is_empty()
        {
            self.question.notify_one();
        }
        self.round_trip.lock().received(answers.received, Instant::now());
        if let Some(routes) = self.routes.lock().as_ref() {
            for answer in answers.answers {
                if let Some(route) = routes.get(&answer.session) {
                    // The session has just ended.
                    let _ = route.send(answer);
                }
            }
        }
    }

    /// The last message that was received, if there are later ones that were not.
    fn unreceived_after(&self) -> Option<u64> {
        let received = self.received.load(Ordering::Relaxed);
        (self.sent.load(Ordering::Relaxed) > received).then_some(received)
    }

    fn break_off(&self) {
        *self.routes.lock() = None;
    }
}

/// Keeps the stream to a peer up, as long as it is wanted, until the node stops.
async fn maintain_link(links: Arc<PeerLinks>, peer: Arc<RaftPeer>) {
    let stop = links.stop.clone();
    let work = async {
        let mut changed = links.addresses.changed();
        let mut backoff = RECONNECT_BACKOFF;
        loop {
            peer.wanted().await;
            changed.mark_unchanged();
            let lived = match links.channel(&peer) {
                Some(channel) => live(&links, &peer, channel, &mut changed).await,
                None => false,
            };
            if lived {
                backoff.reset();
            }
            tokio::select! {
                biased;
                () = address_change(&mut changed) => {}
                () = tokio::time::sleep(backoff.next_delay()) => {}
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

/// One life of the stream: from connecting until it breaks. Says whether it ever was up.
async fn live(
    links: &Arc<PeerLinks>,
    peer: &RaftPeer,
    channel: Channel,
    changed: &mut watch::Receiver<u64>,
) -> bool {
    let (queue, requests) = mpsc::unbounded_channel();
    let link = Arc::new(PeerLink::new(queue));
    // Dropping the answers does not end the requests: hyper goes on pulling them. This does.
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
            tracing::debug!(peer = peer.node, "no link in time");
            return false;
        }
    };
    tracing::info!(peer = peer.node, "link up");
    *peer.link.lock() = Some(Arc::clone(&link));
    links.groups.link_is_up(peer.node);
    let why = carry(links, peer, &link, &mut answers, changed).await;
    tracing::info!(peer = peer.node, why, "link down");
    *peer.link.lock() = None;
    link.break_off();
    true
}

/// Delivers answers until the stream is of no use any more, and says why.
async fn carry(
    links: &PeerLinks,
    peer: &RaftPeer,
    link: &PeerLink,
    answers: &mut tonic::Streaming<pb::AppendAnswers>,
    changed: &mut watch::Receiver<u64>,
) -> &'static str {
    let address = peer.channel.lock().as_ref().map(|(address, _)| address.clone());
    let mut check = tokio::time::interval(links.timing.receipt / 2);
    let (mut stalled_at, mut stalls) = (None, 0);
    loop {
        tokio::select! {
            biased;
            answer = answers.message() => match answer {
                // Before anything in it counts.
                Ok(Some(answer)) if !answer.mark.as_ref().is_none_or(|mark| links.rollback_detector.observe(mark)) => {
                    return "the peer has lost what it had confirmed";
                }
                Ok(Some(answer)) => link.deliver(answer),
                Ok(None) => return "the peer has ended it",
                Err(status) => {
                    peer.refused(&status);
                    return "connection lost";
                }
            },
            () = address_change(changed) => {
                if links.addresses.address(NodeId(peer.node)) != address {
                    return "the peer has moved";
                }
            }
            _ = check.tick() => {
                let received = link.unreceived_after();
                stalls = if received.is_some() && received == stalled_at { stalls + 1 } else { 0 };
                if stalls >= link.timeout_extensions() {
                    return "the peer does not receive";
                }
                stalled_at = received;
            }
        }
    }
}

async fn address_change(changed: &mut watch::Receiver<u64>) {
    if changed.changed().await.is_err() {
        // Nobody can change an address any more.
        std::future::pending::<()>().await;
    }
}

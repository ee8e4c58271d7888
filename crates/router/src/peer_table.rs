//! Keeps a process's one table of the other nodes: whether each answers, how far it is, and which shards it leads.
//!
//! One probe fills it, which the node answers without a lock, so a busy node does not pass for a lost one.
//!
//! The answers also renew the *map lease*. A process that was paused or partitioned may have missed a revocation, and its
//! clients' commands arrive before the newer map does. So credentials are accepted only while another node has lately said
//! which epoch it has. The meta group is not involved.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::{
    MessageLimits,
    admin::{self, AwaitEpochRequest, AwaitEpochResponse},
    convert::bytes_of_u128,
};
use meridian_rt::{
    clock::Instant,
    net::{DISTANT, Pool},
};
use meridian_topology::{ClusterMap, Epoch, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Code;

/// An answer extends the lease to this long after its probe was sent. A revocation waits as long for a silent process.
pub const LEASE_DURATION: Duration = Duration::from_secs(2);
/// The interval between the probes of the nearest nodes, and of those that have not answered the last one.
const SHORT_INTERVAL: Duration = Duration::from_millis(500);
const NEAREST_NODES: usize = 2;
/// The interval for the other nodes. In a large cluster it is `INTERVAL_PER_NODE` for each node.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_PER_NODE: Duration = Duration::from_millis(50);
/// A distant node that leads no shard is probed this many times less often, because its traffic costs money.
const DISTANT_FACTOR: u32 = 6;
/// A node is lost once its probes have been unanswered for this long.
const SILENCE_MAX: Duration = Duration::from_millis(3500);

/// The other nodes, as this process reaches them.
#[derive(Debug)]
pub struct PeerTable {
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    began: Instant,
    /// When the lease expires, in milliseconds since `began`.
    lease_until_ms: AtomicU64,
    /// The highest map epoch that a node has reported.
    epoch: AtomicU64,
}

#[derive(Debug, Default)]
struct Peer {
    probed_at: Option<Instant>,
    /// When the first probe since the last answer was sent.
    unanswered_since: Option<Instant>,
    /// The outcome of the probe that has ended last.
    outcome: Outcome,
    round_trip: Option<Duration>,
    /// These come from the last probe, if it was answered.
    epoch: Option<u64>,
    leads: Vec<ShardId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outcome {
    #[default]
    NoAnswer,
    /// The network works, but the process is not a member.
    Refused,
    Answered,
}

impl Peer {
    fn is_lost(&self) -> bool {
        self.unanswered_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX)
    }

    fn is_distant(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= DISTANT)
    }

    fn is_due(&self, interval: Duration) -> bool {
        let factor = if self.is_distant() && self.leads.is_empty() { DISTANT_FACTOR } else { 1 };
        self.unanswered_since.is_some() || self.probed_at.is_none_or(|at| at.elapsed() >= interval * factor)
    }
}

impl PeerTable {
    fn new() -> PeerTable {
        let [lease_until_ms, epoch] = [0, 0].map(AtomicU64::new);
        PeerTable { peers: Mutex::default(), began: Instant::now(), lease_until_ms, epoch }
    }

    /// An empty table, and the task that probes the nodes besides `own` for as long as the table lives.
    pub fn probed(
        own: Option<NodeId>,
        maps: watch::Receiver<Arc<ClusterMap>>,
        pool: Pool,
    ) -> (Arc<PeerTable>, impl Future<Output = ()> + Send + 'static) {
        let table = Arc::new(PeerTable::new());
        let task = keep_probing(Arc::downgrade(&table), own, maps, pool);
        (table, task)
    }

    /// The epoch that this process's map must have reached before credentials are accepted. `None` without the lease.
    #[inline]
    pub fn confirmed_epoch(&self) -> Option<Epoch> {
        self.has_lease_at(Instant::now()).then(|| Epoch(self.epoch.load(Ordering::Acquire)))
    }

    /// Like [`PeerTable::confirmed_epoch`], but without the nodes that no longer answer. One may have died with a map that no
    /// other has, and an administrator must still be able to recover the cluster.
    pub fn reachable_epoch(&self) -> Option<Epoch> {
        self.confirmed_epoch()?;
        let peers = self.peers.lock();
        Some(Epoch(peers.values().filter_map(|peer| peer.epoch).max().unwrap_or(0)))
    }

    /// Whether a node has not answered for some seconds.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(Peer::is_lost)
    }

    /// Whether the round trip to a node is one between regions.
    pub(crate) fn is_distant(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(Peer::is_distant)
    }

    /// The round trip to a node, if it has answered the last probe.
    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.peers.lock().get(&node).filter(|peer| peer.outcome == Outcome::Answered)?.round_trip
    }

    /// The shards that the nodes have led at their last answers.
    pub(crate) fn leaders(&self) -> Vec<(ShardId, NodeId)> {
        let peers = self.peers.lock();
        peers.iter().flat_map(|(node, peer)| peer.leads.iter().map(|shard| (*shard, *node))).collect()
    }

    /// The nodes whose process has replied to the last probe, also with a refusal.
    pub fn reached(&self) -> Vec<u64> {
        self.nodes(|peer| peer.outcome != Outcome::NoAnswer)
    }

    /// The lost nodes from whose address nothing comes back.
    pub fn unreached(&self) -> Vec<u64> {
        self.nodes(|peer| peer.outcome == Outcome::NoAnswer && peer.is_lost())
    }

    fn nodes(&self, is_wanted: fn(&Peer) -> bool) -> Vec<u64> {
        self.peers.lock().iter().filter(|(_, peer)| is_wanted(peer)).map(|(node, _)| node.0).collect()
    }

    fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    fn has_lease_at(&self, at: Instant) -> bool {
        self.ms(at) < self.lease_until_ms.load(Ordering::Acquire)
    }

    /// Extends the lease: at `known_at`, no reachable node had a later epoch.
    pub(crate) fn renew(&self, known_at: Instant, epoch: Epoch) {
        self.epoch.fetch_max(epoch.0, Ordering::AcqRel);
        self.lease_until_ms.fetch_max(self.ms(known_at + LEASE_DURATION), Ordering::AcqRel);
    }

    /// Chooses the nodes to probe now, of `others`, and forgets all further ones.
    fn begin_probes(&self, others: &[NodeId]) -> Vec<NodeId> {
        let now = Instant::now();
        let mut peers = self.peers.lock();
        peers.retain(|node, _| others.contains(node));
        for node in others {
            peers.entry(*node).or_default();
        }
        let interval = INTERVAL.max(INTERVAL_PER_NODE * others.len() as u32);
        let is_lease_ending = !self.has_lease_at(now + SHORT_INTERVAL * 2);
        let mut by_distance: Vec<_> = peers.iter_mut().collect();
        by_distance.sort_by_key(|(_, peer)| (peer.outcome != Outcome::Answered, peer.round_trip));
        let due = by_distance.into_iter().enumerate().filter_map(|(rank, (node, peer))| {
            (rank < NEAREST_NODES || is_lease_ending || peer.is_due(interval)).then(|| {
                peer.probed_at = Some(now);
                peer.unanswered_since.get_or_insert(now);
                *node
            })
        });
        due.collect()
    }

    fn record(&self, node: NodeId, sent_at: Instant, answer: Result<AwaitEpochResponse, Code>) {
        // Another process may have taken over the address.
        let answer =
            answer.and_then(|one| if one.node == node.0 { Ok(one) } else { Err(Code::FailedPrecondition) });
        let mut peers = self.peers.lock();
        if let Ok(answer) = &answer {
            self.renew(sent_at, Epoch(answer.epoch));
        }
        let Some(peer) = peers.get_mut(&node) else { return };
        let outcome = match answer {
            // A process that serves only commands has no map to report.
            Ok(_) | Err(Code::Unimplemented) => Outcome::Answered,
            Err(Code::FailedPrecondition) => Outcome::Refused,
            Err(_) => Outcome::NoAnswer,
        };
        // The timeout of an earlier probe says nothing if a later one was answered.
        if outcome != Outcome::Answered && peer.unanswered_since.is_none_or(|since| since > sent_at) {
            return;
        }
        peer.outcome = outcome;
        peer.epoch = answer.as_ref().ok().map(|answer| answer.epoch);
        peer.leads = answer.iter().flat_map(|answer| &answer.leads).copied().map(ShardId).collect();
        if outcome == Outcome::Answered {
            let took = sent_at.elapsed();
            // One slow answer among fast ones says little about the distance.
            peer.round_trip =
                Some(peer.round_trip.map_or(took, |before| took.min(before * 3 / 2 + took / 16)));
            peer.unanswered_since = None;
        }
    }
}

async fn keep_probing(
    table: Weak<PeerTable>,
    own: Option<NodeId>,
    maps: watch::Receiver<Arc<ClusterMap>>,
    pool: Pool,
) {
    while let Some(table) = table.upgrade() {
        let map = Arc::clone(&maps.borrow());
        let others =
            map.nodes.keys().copied().filter(|node| Some(*node) != own && !map.is_decommissioned(*node));
        let others: Vec<NodeId> = others.collect();
        if others.is_empty() || own.is_some_and(|own| serves_alone(&map, own)) {
            table.renew(Instant::now(), Epoch(0));
        }
        for node in table.begin_probes(&others) {
            tokio::spawn(probe(Arc::clone(&table), Arc::clone(&map), pool.clone(), node));
        }
        drop((table, map));
        tokio::time::sleep(SHORT_INTERVAL).await;
    }
}

/// Whether a node is the only voter of a data shard, and so must be able to serve without any other.
fn serves_alone(map: &ClusterMap, node: NodeId) -> bool {
    map.shards.iter().any(|(id, shard)| *id != ShardId::META && shard.voters().eq([node]))
}

async fn probe(table: Arc<PeerTable>, map: Arc<ClusterMap>, pool: Pool, node: NodeId) {
    let sent_at = Instant::now();
    let request = AwaitEpochRequest { cluster: bytes_of_u128(map.cluster.0), ..AwaitEpochRequest::default() };
    let channel = map.nodes.get(&node).and_then(|info| pool.channel(&info.address).ok());
    drop(map);
    let call = async {
        let mut client = admin::Client::new(channel.ok_or(Code::InvalidArgument)?, MessageLimits::DEFAULT);
        client.await_epoch(request).await.map(tonic::Response::into_inner).map_err(|status| status.code())
    };
    let answer = tokio::time::timeout(LEASE_DURATION, call).await;
    table.record(node, sent_at, answer.unwrap_or(Err(Code::DeadlineExceeded)));
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Runs a round in which each node answers after its round trip, if it has one. Returns the probed nodes.
    async fn round(table: &PeerTable, round_trips: &[Option<u32>]) -> Vec<u64> {
        let others: Vec<NodeId> = (0..round_trips.len() as u64).map(NodeId).collect();
        let sent_at = Instant::now();
        let mut probed = table.begin_probes(&others);
        probed.sort();
        for node in &probed {
            let answer = round_trips[node.0 as usize].ok_or(Code::Unavailable);
            advance((sent_at + MS * answer.unwrap_or(0)).saturating_duration_since(Instant::now())).await;
            let answer = answer.map(|_| AwaitEpochResponse { node: node.0, epoch: 7, ..Default::default() });
            table.record(*node, sent_at, answer);
        }
        advance(sent_at + SHORT_INTERVAL - Instant::now()).await;
        probed.iter().map(|node| node.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn distant_nodes_are_probed_rarely_until_the_near_ones_fail() {
        let table = PeerTable::new();
        assert_eq!(table.confirmed_epoch(), None);
        let mut probes = [0; 4];
        for _ in 0..12 {
            let probed = round(&table, &[Some(1), Some(2), Some(3), Some(90)]).await;
            for node in probed.into_iter() {
                probes[node as usize] += 1;
            }
        }
        assert_eq!(probes, [12, 12, 6, 1]);
        assert!(table.is_distant(NodeId(3)) && !table.is_distant(NodeId(2)));
        for _ in 0..8 {
            round(&table, &[None, None, None, Some(90)]).await;
            assert_eq!(table.confirmed_epoch(), Some(Epoch(7)));
        }
        assert_eq!((table.reached(), table.unreached()), (vec![3], vec![0, 1, 2]));
        assert_eq!(table.round_trip(NodeId(0)), None);
        for _ in 0..4 {
            round(&table, &[None; 4]).await;
        }
        assert_eq!(table.confirmed_epoch(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn another_process_at_the_address_is_reached_but_confirms_nothing() {
        let table = PeerTable::new();
        let sent_at = Instant::now();
        table.begin_probes(&[NodeId(1)]);
        table.record(NodeId(1), sent_at, Ok(AwaitEpochResponse { node: 2, ..Default::default() }));
        assert_eq!(table.confirmed_epoch(), None);
        advance(SILENCE_MAX).await;
        assert!(table.is_lost(NodeId(1)) && table.reached() == [1] && table.unreached().is_empty());
    }
}

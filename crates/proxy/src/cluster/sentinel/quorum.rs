//! Detects that this process has no quorum for a shard, and then closes the connections that Sentinel clients depend on.
//!
//! A client that has reached a partitioned process may hear of no failover: its only subscription may be here, or it has none.
//! A closed connection makes every library ask the Sentinels again.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use meridian_router::Router;
use meridian_rt::clock::Instant;
use meridian_topology::{Epoch, NodeId, ShardId, Slot};
use parking_lot::Mutex;

use super::role;
use crate::{
    Listener, ListenerKind, ProcessState,
    clients::{ClientFlags, ConnectedClient},
};

/// The pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a shard may lack a leader before this process has no quorum for it. An election takes less, even across regions.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// The rounds that must have failed as well, so that a pause of this process does not count as a partition.
const FAILED_ROUNDS_MIN: u32 = 3;
/// Without a quorum, monitored listeners close their connections again after this many rounds. The other Sentinels notice the
/// partition later, and may have sent clients back.
const RECLOSE_ROUNDS: u32 = 5;
/// A process without listeners for Sentinel clients probes for this long after such a client has asked.
const USE_TTL: Duration = Duration::from_secs(60);

/// The shards whose leaders do not answer this process.
#[derive(Debug, Default)]
pub(crate) struct QuorumWatch(Mutex<QuorumState>);

#[derive(Debug, Default)]
struct QuorumState {
    used_at: Option<Instant>,
    outages: BTreeMap<ShardId, Outage>,
    /// The number of shards that own slots.
    shards: usize,
}

/// The failed probes of one shard since the last that succeeded.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    rounds: u32,
    /// The presumed leader at the start of the last round.
    leader: Option<NodeId>,
    has_quorum: bool,
}

/// The state besides the leaders from which Sentinel events follow.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EventInputs {
    epoch: Epoch,
    lost: Vec<NodeId>,
    /// Each with its presumed leader, and whether it has a quorum.
    outages: Vec<(ShardId, Option<NodeId>, bool)>,
    led: Vec<ShardId>,
}

impl QuorumWatch {
    /// Keeps the probes running for a Sentinel client.
    pub(super) fn note_use(&self) {
        self.0.lock().used_at = Some(Instant::now());
    }

    fn is_used(&self) -> bool {
        self.0.lock().used_at.is_some_and(|at| at.elapsed() < USE_TTL)
    }

    pub(super) fn has_quorum(&self, shard: ShardId) -> bool {
        self.0.lock().outages.get(&shard).is_none_or(|outage| outage.has_quorum)
    }

    /// Whether the node that the router takes for the shard's leader has failed its last probe.
    pub(super) fn doubts_leader(&self, router: &Router, shard: ShardId) -> bool {
        let leader = router.leader(shard);
        self.0.lock().outages.get(&shard).is_some_and(|outage| outage.leader == leader)
    }

    /// Whether this process has a quorum for no shard.
    pub(crate) fn is_cut_off(&self) -> bool {
        let state = self.0.lock();
        state.shards > 0 && state.outages.values().filter(|outage| !outage.has_quorum).count() == state.shards
    }

    /// `None` while no Sentinel client is served.
    pub(crate) fn inputs(&self, router: &Router) -> Option<EventInputs> {
        let state = self.0.lock();
        let outages = state.outages.iter().map(|(shard, outage)| (*shard, outage.leader, outage.has_quorum));
        let outages = (state.shards > 0).then(|| outages.collect())?;
        drop(state);
        let map = router.map();
        let lost = map.nodes.keys().copied().filter(|node| router.is_lost(*node)).collect();
        let led = map.shards.keys().copied().filter(|shard| router.leads(*shard)).collect();
        Some(EventInputs { epoch: map.epoch, lost, outages, led })
    }

    /// Records a round of probes that lasted from `begun` to `now`. `leaders` has every probed shard with its presumed leader.
    /// Returns the shards that have just lost their quorum.
    fn record(
        &self,
        leaders: &BTreeMap<ShardId, Option<NodeId>>,
        failed: &[ShardId],
        [begun, now]: [Instant; 2],
    ) -> Vec<ShardId> {
        let mut state = self.0.lock();
        state.shards = leaders.len();
        state.outages.retain(|shard, _| failed.contains(shard) && leaders.contains_key(shard));
        let mut lost = Vec::new();
        for (shard, leader) in leaders.iter().filter(|(shard, _)| failed.contains(shard)) {
            let first = Outage { since: begun, rounds: 0, leader: None, has_quorum: true };
            let outage = state.outages.entry(*shard).or_insert(first);
            (outage.rounds, outage.leader) = (outage.rounds.saturating_add(1), *leader);
            if outage.has_quorum && outage.rounds >= FAILED_ROUNDS_MIN && now >= outage.since + QUORUM_TIMEOUT
            {
                outage.has_quorum = false;
                lost.push(*shard);
            }
        }
        lost
    }

    /// The shards without a quorum whose monitored connections are due to be closed again.
    fn due_for_reclose(&self) -> Vec<ShardId> {
        let is_due = |outage: &Outage| !outage.has_quorum && outage.rounds.is_multiple_of(RECLOSE_ROUNDS);
        self.0.lock().outages.iter().filter(|(_, outage)| is_due(outage)).map(|(shard, _)| *shard).collect()
    }
}

/// Probes the shards' leaders while Sentinel clients may be served, until the process drains.
pub(crate) async fn watch(process: Weak<ProcessState>) {
    while let Some(process) = process.upgrade().filter(|process| !process.drain.is_cancelled()) {
        probe(&process).await;
        drop(process);
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

async fn probe(process: &ProcessState) {
    let ProcessState { router, quorum, .. } = process;
    let begun = Instant::now();
    let kinds = [ListenerKind::Sentinel, ListenerKind::Monitored];
    if !quorum.is_used() && !process.listeners().iter().any(|bound| kinds.contains(&bound.listener.kind)) {
        quorum.record(&BTreeMap::new(), &[], [begun; 2]);
        return;
    }
    let map = router.map();
    let shards = map.serving_shards();
    let leaders = shards.map(|shard| (shard, router.leader(shard))).collect();
    let failed = router.without_leader().await;
    for shard in quorum.record(&leaders, &failed, [begun, Instant::now()]) {
        close_clients(process, shard, |listener, client| {
            listener.is_sentinel() && client.flags().contains(ClientFlags::PUBSUB)
                || role::is_named(process, listener)
        });
    }
    for shard in quorum.due_for_reclose() {
        close_clients(process, shard, |listener, _| listener.kind == ListenerKind::Monitored);
    }
}

/// Closes the chosen connections of the databases whose first slot is on the shard.
fn close_clients(
    process: &ProcessState,
    shard: ShardId,
    is_chosen: impl Fn(&Listener, &ConnectedClient) -> bool,
) {
    let map = process.router.map();
    let first_shard = |database| Slot::all().next().and_then(|slot| map.shard_of(database, slot));
    let databases = process.databases.all().into_iter().filter(|db| first_shard(db.id) == Some(shard));
    let mut closed = 0_usize;
    for client in databases.flat_map(|db| db.clients.list()) {
        let Some(bound) = process.listeners().iter().find(|bound| bound.has_accepted(&client)) else {
            continue;
        };
        if is_chosen(&bound.listener, &client) {
            client.kill();
            closed += 1;
        }
    }
    if closed > 0 {
        tracing::info!(%shard, closed, "no quorum: closed connections, so that their clients ask the Sentinels again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ShardId = ShardId(1);
    const TWO: ShardId = ShardId(2);

    fn rounds() -> (QuorumWatch, impl Fn(&QuorumWatch, &[ShardId], u64) -> Vec<ShardId>) {
        let start = Instant::now();
        let leaders = BTreeMap::from([(ONE, None), (TWO, None)]);
        let round = move |watch: &QuorumWatch, failed: &[ShardId], second| {
            watch.record(&leaders, failed, [start + Duration::from_secs(second); 2])
        };
        (QuorumWatch::default(), round)
    }

    #[test]
    fn a_quorum_is_lost_once_after_the_timeout_and_regained_with_one_answer() {
        let (watch, round) = rounds();
        let lost: Vec<_> = (0..5).map(|second| round(&watch, &[ONE], second)).collect();
        assert_eq!(lost, [vec![], vec![], vec![], vec![ONE], vec![]]);
        assert!(!watch.has_quorum(ONE) && watch.has_quorum(TWO) && !watch.is_cut_off());
        (5..9).for_each(|second| drop(round(&watch, &[ONE, TWO], second)));
        assert!(watch.is_cut_off());
        round(&watch, &[TWO], 9);
        assert!(watch.has_quorum(ONE) && !watch.is_cut_off());
    }

    #[test]
    fn a_pause_of_the_process_is_no_partition() {
        let (watch, round) = rounds();
        round(&watch, &[ONE], 0);
        assert_eq!(round(&watch, &[ONE], 60), []);
    }
}

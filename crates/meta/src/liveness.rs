//! Tracks the liveness and health of nodes on the meta leader, from their reports and from probes of their addresses.

mod disks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, Epoch, Format, NodeId, NodeInfo, ShardId};

use crate::plan::{LoggedVoters, MemoryFigures, NodeTrouble, View};
use disks::SlowDiskDetector;

/// A node that has not reported for this long counts as silent. That spans three report intervals.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_millis(3500);

/// The interval between probes of a reporting node's advertised address, and the shorter one after a failed probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const UNREACHABLE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After this many consecutive failed probes, a previously reachable node is unreachable; after one more it gives up
/// its leaderships.
const FAILED_PROBES_MAX: u32 = 2;

/// The latest report and probe result of each node, as received by this meta replica.
#[derive(Default)]
pub(crate) struct Liveness {
    nodes: BTreeMap<NodeId, NodeContact>,
    /// When each node was first seen in the map: it cannot have been silent for longer.
    members_since: BTreeMap<NodeId, Instant>,
    disks: SlowDiskDetector,
    /// When this replica last became the meta leader. Silence counts from then at the earliest.
    leads_since: Option<Instant>,
    /// A node's replicas are replaced after it has been silent for this long; `None`: never.
    pub(crate) replace_after: Option<Duration>,
}

/// A node's last heartbeat, its arrival time, and the results of probes.
struct NodeContact {
    at: Instant,
    heartbeat: NodeHeartbeat,
    /// Whether the node answers at its advertised address; `None` until the first probe has finished.
    reached: Option<bool>,
    probed_at: Option<Instant>,
    /// Consecutive failed probes.
    failed_probes: u32,
    /// Since when its disk is full.
    full_since: Option<Instant>,
    /// The time of the last report while the node was reachable.
    last_reachable_at: Option<Instant>,
}

/// The status that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeHeartbeat {
    /// Increases with every start of the node.
    pub(crate) generation: u64,
    /// The newest format that the node can read.
    pub(crate) format: Format,
    pub(crate) stopping: bool,
    pub(crate) disk_full: bool,
    pub(crate) disk_stalled: bool,
    pub(crate) wrong_clock: bool,
    /// The epoch of the map that the node has put into effect.
    pub(crate) epoch: Epoch,
    /// The shards of which the node has a replica open.
    pub(crate) open: Vec<u32>,
    /// The shards whose replica on the node is building search indexes.
    pub(crate) indexing: Vec<u32>,
    /// The shards whose replica on the node has lost data that it had acknowledged.
    pub(crate) lost_acked_data: Vec<u32>,
    /// The shards whose replica on the node has stopped on an error.
    pub(crate) stopped: Vec<u32>,
    /// Voter sets in the node's Raft logs that differ from the map.
    pub(crate) logged_voters: Vec<(ShardId, BTreeSet<NodeId>)>,
    /// Slot moves whose steps keep failing on the node, each with the last error.
    pub(crate) stalled_slot_moves: BTreeMap<DatabaseId, String>,
}

/// The liveness of nodes and replicas at one moment, as input for the planner.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveNodes {
    /// Nodes that report, are reachable, and are not stopping.
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) troubles: BTreeMap<NodeId, NodeTrouble>,
    pub(crate) stopped: BTreeSet<(NodeId, ShardId)>,
    pub(crate) logged_voters: LoggedVoters,
    pub(crate) stalled_slot_moves: BTreeMap<DatabaseId, String>,
    /// Replicas that are open on live nodes and will be closed only if a later map removes them.
    pub(crate) open: BTreeSet<(NodeId, ShardId)>,
    pub(crate) indexing: BTreeSet<(NodeId, ShardId)>,
    /// Replicas that have lost data that they had acknowledged.
    pub(crate) lost_acked_data: BTreeSet<(NodeId, ShardId)>,
    /// Nodes that have been silent for so long that their replicas are to be replaced.
    pub(crate) lost: BTreeSet<NodeId>,
    /// Nodes whose disk is much slower than those of the others.
    pub(crate) slow: BTreeSet<NodeId>,
    /// Empty until the caller adds them.
    pub(crate) memory: MemoryFigures,
    /// The earliest time at which any of this changes, or a probe is due, without a new report.
    pub(crate) until: Option<Instant>,
}

impl LiveNodes {
    pub(crate) fn view<'a>(
        &'a self,
        map: &'a ClusterMap,
        busy: &'a BTreeMap<ShardId, Option<NodeId>>,
    ) -> View<'a> {
        let LiveNodes {
            nodes: present,
            troubles,
            stopped,
            logged_voters,
            open,
            indexing,
            lost_acked_data,
            lost,
            slow,
            memory,
            ..
        } = self;
        View {
            map,
            present,
            troubles,
            stopped,
            logged_voters,
            open,
            indexing,
            lost_acked_data,
            lost,
            slow,
            busy,
            memory,
        }
    }
}

/// A node's liveness as the meta leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedLiveness {
    /// The time since the node's last report, at most since this leader's election; zero while it reports.
    pub silent_for: Duration,
    /// The node reports, but does not answer at its advertised address.
    pub unreached: bool,
    /// The node has been silent for so long that its replicas are to be replaced.
    pub lost: bool,
}

impl Liveness {
    pub(crate) fn new(replace_after: Option<Duration>) -> Liveness {
        Liveness { replace_after, ..Liveness::default() }
    }

    /// Notes that this replica has become the meta leader. Earlier reports may be stale, so silence counts from now.
    pub(crate) fn begin_to_lead(&mut self, now: Instant) {
        self.leads_since = Some(now);
    }

    /// Records a heartbeat. Returns whether it differs from the previous one or ends a silence.
    pub(crate) fn note(&mut self, node: NodeId, heartbeat: NodeHeartbeat, now: Instant) -> bool {
        let before = self.nodes.remove(&node);
        let same = before
            .as_ref()
            .is_some_and(|contact| now < contact.at + LIVENESS_TIMEOUT && contact.heartbeat == heartbeat);
        // A restarted node may have a new address, so earlier probes do not count.
        let known = before.filter(|contact| contact.heartbeat.generation == heartbeat.generation);
        let reached = known.as_ref().and_then(|contact| contact.reached);
        let last_reachable_at = known.as_ref().and_then(|contact| contact.last_reachable_at);
        let full_since = known.as_ref().and_then(|contact| contact.full_since).unwrap_or(now);
        let contact = NodeContact {
            at: now,
            failed_probes: known.as_ref().map_or(0, |contact| contact.failed_probes),
            full_since: heartbeat.disk_full.then_some(full_since),
            heartbeat,
            reached,
            probed_at: known.and_then(|contact| contact.probed_at),
            last_reachable_at: if reached == Some(true) { Some(now) } else { last_reachable_at },
        };
        self.nodes.insert(node, contact);
        !same
    }

    /// Records a node's recent log sync latency. Returns whether the set of [slow](LiveNodes::slow) nodes has changed.
    pub(crate) fn note_sync(&mut self, node: NodeId, sync: Duration, now: Instant) -> bool {
        self.disks.note(node, sync, now)
    }

    /// Notes the nodes that have joined or left.
    pub(crate) fn note_members(&mut self, map: &ClusterMap, now: Instant) {
        self.members_since.retain(|node, _| map.nodes.contains_key(node));
        for node in map.nodes.keys() {
            self.members_since.entry(*node).or_insert(now);
        }
    }

    /// Returns the nodes that are due for a probe, and marks them as probed.
    pub(crate) fn nodes_to_probe(&mut self, map: &ClusterMap, now: Instant) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for (node, contact) in &mut self.nodes {
            if contact.is_reporting(now)
                && map.nodes.contains_key(node)
                && contact.next_probe_at().is_none_or(|at| at <= now)
            {
                contact.probed_at = Some(now);
                nodes.push(*node);
            }
        }
        nodes
    }

    /// Records the result of a probe. Returns whether the node's reachability has changed.
    pub(crate) fn note_reached(&mut self, node: NodeId, reached: bool) -> bool {
        let Some(contact) = self.nodes.get_mut(&node) else { return false };
        if reached {
            contact.last_reachable_at = Some(contact.at);
        }
        contact.failed_probes = if reached { 0 } else { contact.failed_probes.saturating_add(1) };
        let reached = reached || contact.reached == Some(true) && contact.failed_probes < FAILED_PROBES_MAX;
        contact.reached.replace(reached) != Some(reached)
    }

    /// Whether a node must give up its leaderships because probes keep failing. False if most probes fail, since the
    /// fault is then more likely this leader's.
    pub(crate) fn is_unreachable(&self, node: NodeId, now: Instant) -> bool {
        let reporting = self.nodes.values().filter(|contact| contact.is_reporting(now));
        let (failed, reached): (Vec<&NodeContact>, Vec<&NodeContact>) =
            reporting.partition(|contact| contact.failed_probes > 0);
        failed.len() <= reached.len()
            && self.nodes.get(&node).is_some_and(|contact| contact.failed_probes > FAILED_PROBES_MAX)
    }

    /// Whether this leader has led long enough to tell silent nodes from those whose first report is still to come.
    pub(crate) fn is_past_grace_period(&self, map: &ClusterMap, now: Instant) -> bool {
        let is_known = |node| {
            self.nodes.get(node).is_some_and(|contact| contact.is_reporting(now) && contact.reached.is_some())
        };
        self.leads_since
            .is_some_and(|since| now >= since + LIVENESS_TIMEOUT || map.nodes.keys().all(is_known))
    }

    /// Whether a node has reported recently, reachable or not.
    pub(crate) fn is_reporting(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_some_and(|contact| contact.is_reporting(now))
    }

    /// Whether a node has reported from a later start than the one of this generation.
    pub(crate) fn has_restarted(&self, node: NodeId, generation: u64) -> bool {
        self.nodes.get(&node).is_some_and(|contact| contact.heartbeat.generation > generation)
    }

    /// The newest format that all nodes in the map can read, except those declared lost.
    pub(crate) fn common_format(&self, map: &ClusterMap) -> Format {
        let nodes = map.nodes.values().filter(|node| !map.is_decommissioned(node.id));
        nodes.map(|node| self.format(node)).reduce(Format::common_with).unwrap_or_default()
    }

    fn format(&self, node: &NodeInfo) -> Format {
        match self.nodes.get(&node.id) {
            // Prefer the report: the map lacks the format if an earlier version led the meta group when the node
            // announced itself.
            Some(contact) if contact.heartbeat.generation >= node.generation => contact.heartbeat.format,
            _ => node.format,
        }
    }

    /// The replicas that were building search indexes at their nodes' last reports.
    pub(crate) fn indexing(&self) -> BTreeSet<(NodeId, ShardId)> {
        let replicas = self.nodes.iter().flat_map(|(node, contact)| {
            contact.heartbeat.indexing.iter().map(move |shard| (*node, ShardId(*shard)))
        });
        replicas.collect()
    }

    /// The nodes and replicas of `map` that the planner can rely on now.
    pub(crate) fn present(&self, map: &ClusterMap, now: Instant) -> LiveNodes {
        let mut present = LiveNodes::default();
        let mut until = Vec::new();
        for (node, contact) in self.nodes.iter().filter(|(node, _)| map.nodes.contains_key(node)) {
            let heartbeat = &contact.heartbeat;
            present
                .lost_acked_data
                .extend(heartbeat.lost_acked_data.iter().map(|shard| (*node, ShardId(*shard))));
            if !contact.is_reporting(now) {
                continue;
            }
            until.extend([contact.at + LIVENESS_TIMEOUT].into_iter().chain(contact.next_probe_at()));
            let overdue_at = contact.full_since.zip(self.replace_after).map(|(since, after)| since + after);
            until.extend(overdue_at.filter(|at| *at > now));
            present.troubles.extend(
                contact.trouble(overdue_at.is_some_and(|at| at <= now)).map(|trouble| (*node, trouble)),
            );
            if heartbeat.stopping || contact.reached != Some(true) {
                continue;
            }
            present.stopped.extend(heartbeat.stopped.iter().map(|shard| (*node, ShardId(*shard))));
            for (shard, voters) in &heartbeat.logged_voters {
                present.logged_voters.entry((*node, *shard)).or_default().push(voters.clone());
            }
            present.stalled_slot_moves.extend(heartbeat.stalled_slot_moves.clone());
            present.nodes.insert(*node);
            // A replica that cannot write acknowledges nothing, so no change of voters may rely on it.
            if heartbeat.disk_stalled {
                continue;
            }
            // If a replica was removed from a node and placed there again, the node may have seen neither map and
            // still delete it, losing the entries that it acknowledged. A voter saw its placement before it was
            // promoted, so it counts even if a full disk keeps it from saving later maps.
            let stays = |shard: &ShardId| {
                let info = map.shards.get(shard);
                info.is_some_and(|info| {
                    info.placed_at <= heartbeat.epoch
                        || heartbeat.disk_full && info.voters().any(|voter| voter == *node)
                })
            };
            let open = heartbeat.open.iter().map(|shard| ShardId(*shard)).filter(stays);
            present.open.extend(open.map(|shard| (*node, shard)));
        }
        present.indexing = self.indexing();
        present.slow = map.nodes.keys().copied().filter(|node| self.disks.is_slow(*node)).collect();
        let (lost, next) = self.lost(map, now);
        present.lost = lost;
        present.until = until.into_iter().chain(next).min();
        present
    }

    /// The nodes that have been silent for too long, and when the next one will be.
    ///
    /// Silence counts from the start of this leader's term at the earliest, and only while more than half of the nodes
    /// report: a leader that is partitioned with a minority must not declare the others lost. A silent node without
    /// replicas, because it was replaced, is left out of that count.
    fn lost(&self, map: &ClusterMap, now: Instant) -> (BTreeSet<NodeId>, Option<Instant>) {
        let (Some(since), Some(after)) = (self.leads_since, self.replace_after) else {
            return (BTreeSet::new(), None);
        };
        let counts = |node: &NodeId| {
            self.nodes
                .get(node)
                .is_some_and(|contact| contact.is_reporting(now) && contact.reached == Some(true))
        };
        let holds = |node: &NodeId| map.shards.values().any(|shard| shard.replicas.contains_key(node));
        let (contact, silent): (Vec<NodeId>, Vec<NodeId>) = map.nodes.keys().partition(|node| counts(node));
        let missed = silent.iter().filter(|node| holds(node)).count();
        if contact.len() <= missed {
            return (BTreeSet::new(), None);
        }
        let lost_at = |node: NodeId| {
            let last_reachable_at = self.nodes.get(&node).and_then(|contact| contact.last_reachable_at);
            let silent_since = last_reachable_at.max(self.members_since.get(&node).copied());
            (node, silent_since.map_or(since, |at| at.max(since)) + after)
        };
        let (lost, waited_for): (Vec<_>, Vec<_>) =
            silent.into_iter().map(lost_at).partition(|(_, at)| *at <= now);
        (lost.into_iter().map(|(node, _)| node).collect(), waited_for.into_iter().map(|(_, at)| at).min())
    }

    /// The liveness of every node in the map.
    pub(crate) fn seen(&self, map: &ClusterMap, now: Instant) -> BTreeMap<NodeId, ObservedLiveness> {
        let (lost, _) = self.lost(map, now);
        let seen = |node: &NodeId| {
            let contact = self.nodes.get(node);
            let since = contact.map(|contact| contact.at).max(self.leads_since).unwrap_or(now);
            let is_reporting = contact.is_some_and(|contact| contact.is_reporting(now));
            let silent_for = if is_reporting { Duration::ZERO } else { now.saturating_duration_since(since) };
            let unreached = is_reporting && contact.is_some_and(|contact| contact.reached == Some(false));
            (*node, ObservedLiveness { silent_for, unreached, lost: lost.contains(node) })
        };
        map.nodes.keys().map(seen).collect()
    }
}

impl NodeContact {
    fn is_reporting(&self, now: Instant) -> bool {
        now < self.at + LIVENESS_TIMEOUT
    }

    /// The node's worst fault. `is_overdue`: its disk has been full for `replace_after`.
    fn trouble(&self, is_overdue: bool) -> Option<NodeTrouble> {
        match self.heartbeat {
            _ if self.reached == Some(false) => Some(NodeTrouble::Unreachable),
            NodeHeartbeat { disk_stalled: true, .. } => Some(NodeTrouble::DiskStalled),
            NodeHeartbeat { disk_full: true, .. } if is_overdue => Some(NodeTrouble::DiskFullForLong),
            NodeHeartbeat { disk_full: true, .. } => Some(NodeTrouble::DiskFull),
            NodeHeartbeat { wrong_clock, .. } => wrong_clock.then_some(NodeTrouble::WrongClock),
        }
    }

    /// When the next probe is due; `None`: immediately.
    fn next_probe_at(&self) -> Option<Instant> {
        let pause = if self.failed_probes > 0 { UNREACHABLE_PROBE_INTERVAL } else { PROBE_INTERVAL };
        self.probed_at.map(|at| at + pause)
    }
}

#[cfg(test)]
mod tests;

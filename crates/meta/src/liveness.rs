//! Which nodes can be counted on, from what they report.

mod disks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, Epoch, Format, NodeId, NodeInfo, ShardId};

use crate::plan::{LoggedVoters, NodeTrouble, View};
use disks::SlowDiskDetector;

/// A node that has not reported for so long is not counted on; three reports may be lost.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_millis(3500);

/// How often a node that reports is asked at its address whether it is there, and how often one that was not.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const UNREACHABLE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After so many failed calls in a row, a node that was reached before is unreachable; after one more it hands over.
const FAILED_PROBES_MAX: u32 = 2;

/// What this replica of meta has heard of the nodes.
#[derive(Default)]
pub(crate) struct Liveness {
    nodes: BTreeMap<NodeId, NodeContact>,
    /// When each node was first seen in the map: it cannot have been silent for longer.
    members_since: BTreeMap<NodeId, Instant>,
    disks: SlowDiskDetector,
    /// Since when it leads the meta group: nobody can have been silent towards it for longer.
    leads_since: Option<Instant>,
    /// After such a silence others take over what a node holds.
    replace_after: Option<Duration>,
}

/// What a node said last, and when.
struct NodeContact {
    at: Instant,
    heartbeat: NodeHeartbeat,
    /// Whether it is there where it says that it is; `None`: not known yet.
    reached: Option<bool>,
    probed_at: Option<Instant>,
    /// Calls in a row that have failed.
    failed_calls: u32,
    /// Since when its disk is full.
    full_since: Option<Instant>,
    /// When it was last heard while it could be reached.
    counted_at: Option<Instant>,
}

/// What a node says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeHeartbeat {
    /// The number of its start.
    pub(crate) generation: u64,
    /// The newest format that it reads.
    pub(crate) format: Format,
    pub(crate) stopping: bool,
    pub(crate) disk_full: bool,
    pub(crate) wrong_clock: bool,
    /// The map that it carries out.
    pub(crate) epoch: Epoch,
    /// The shards of which it has a replica open.
    pub(crate) open: Vec<u32>,
    /// The shards whose replica there has lost what it had confirmed.
    pub(crate) forgetful: Vec<u32>,
    /// The shards whose replica there has stopped by an error.
    pub(crate) stopped: Vec<u32>,
    /// The sets of voters in its logs that differ from the map.
    pub(crate) logged_voters: Vec<(ShardId, BTreeSet<NodeId>)>,
    /// Moves whose steps keep failing there, with the last error.
    pub(crate) stalled_moves: BTreeMap<DatabaseId, String>,
}

/// What can be counted on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveNodes {
    /// Nodes that are alive, can be reached, and stay.
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) troubles: BTreeMap<NodeId, NodeTrouble>,
    pub(crate) stopped: BTreeSet<(NodeId, ShardId)>,
    pub(crate) logged_voters: LoggedVoters,
    pub(crate) stalled_moves: BTreeMap<DatabaseId, String>,
    /// Replicas that they have open, and close only if a later map no longer places them there.
    pub(crate) open: BTreeSet<(NodeId, ShardId)>,
    /// Replicas that have lost what they had confirmed.
    pub(crate) forgetful: BTreeSet<(NodeId, ShardId)>,
    /// Nodes that were silent for so long that others are to take over what they hold.
    pub(crate) lost: BTreeSet<NodeId>,
    /// Nodes whose disk is much slower than those of the others.
    pub(crate) slow: BTreeSet<NodeId>,
    /// When any of this changes if nobody reports.
    pub(crate) until: Option<Instant>,
}

impl LiveNodes {
    pub(crate) fn view<'a>(
        &'a self,
        map: &'a ClusterMap,
        busy: &'a BTreeMap<ShardId, Option<NodeId>>,
    ) -> View<'a> {
        let LiveNodes {
            nodes: present, troubles, stopped, logged_voters, open, forgetful, lost, slow, ..
        } = self;
        View { map, present, troubles, stopped, logged_voters, open, forgetful, lost, slow, busy }
    }
}

/// How a node looks to the leader of the meta group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObservedLiveness {
    /// How long it has not been heard of; zero while it reports.
    pub silent_for: Duration,
    /// It reports, but nobody answers at the address that it advertises.
    pub unreached: bool,
    /// It was silent for so long that others take over what it holds.
    pub lost: bool,
}

impl Liveness {
    pub(crate) fn new(replace_after: Option<Duration>) -> Liveness {
        Liveness { replace_after, ..Liveness::default() }
    }

    /// This replica begins to lead the meta group: what it knows may be old.
    pub(crate) fn begin_to_lead(&mut self, now: Instant) {
        self.leads_since = Some(now);
    }

    /// Takes a report. Returns whether it says anything new.
    pub(crate) fn note(&mut self, node: NodeId, heartbeat: NodeHeartbeat, now: Instant) -> bool {
        let before = self.nodes.remove(&node);
        let same = before
            .as_ref()
            .is_some_and(|contact| now < contact.at + LIVENESS_TIMEOUT && contact.heartbeat == heartbeat);
        // Started again, it may be elsewhere.
        let known = before.filter(|contact| contact.heartbeat.generation == heartbeat.generation);
        let reached = known.as_ref().and_then(|contact| contact.reached);
        let counted_at = known.as_ref().and_then(|contact| contact.counted_at);
        let full_since = known.as_ref().and_then(|contact| contact.full_since).unwrap_or(now);
        let contact = NodeContact {
            at: now,
            failed_calls: known.as_ref().map_or(0, |contact| contact.failed_calls),
            full_since: heartbeat.disk_full.then_some(full_since),
            heartbeat,
            reached,
            probed_at: known.and_then(|contact| contact.probed_at),
            counted_at: if reached == Some(true) { Some(now) } else { counted_at },
        };
        self.nodes.insert(node, contact);
        !same
    }

    /// Takes how long a node's log took to sync of late. Returns whether that changes who is [slow](LiveNodes::slow).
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

    /// The nodes that are to be asked now at the address that they advertise.
    pub(crate) fn nodes_to_probe(&mut self, map: &ClusterMap, now: Instant) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for (node, contact) in &mut self.nodes {
            if contact.is_there(now)
                && map.nodes.contains_key(node)
                && contact.ask_at().is_none_or(|at| at <= now)
            {
                contact.probed_at = Some(now);
                nodes.push(*node);
            }
        }
        nodes
    }

    /// Notes whether a node was there. Returns whether that is news.
    pub(crate) fn note_reached(&mut self, node: NodeId, reached: bool) -> bool {
        let Some(contact) = self.nodes.get_mut(&node) else { return false };
        if reached {
            contact.counted_at = Some(contact.at);
        }
        contact.failed_calls = if reached { 0 } else { contact.failed_calls.saturating_add(1) };
        let reached = reached || contact.reached == Some(true) && contact.failed_calls < FAILED_PROBES_MAX;
        contact.reached.replace(reached) != Some(reached)
    }

    /// Whether a node is to hand over because it cannot be called. If most cannot, the fault is rather the caller's.
    pub(crate) fn is_unreachable(&self, node: NodeId, now: Instant) -> bool {
        let reporting = self.nodes.values().filter(|contact| contact.is_there(now));
        let (failed, reached): (Vec<&NodeContact>, Vec<&NodeContact>) =
            reporting.partition(|contact| contact.failed_calls > 0);
        failed.len() <= reached.len()
            && self.nodes.get(&node).is_some_and(|contact| contact.failed_calls > FAILED_PROBES_MAX)
    }

    /// Whether this leader can tell the silent nodes from those that it has not heard of yet.
    pub(crate) fn has_judged(&self, map: &ClusterMap, now: Instant) -> bool {
        let is_known = |node| {
            self.nodes.get(node).is_some_and(|contact| contact.is_there(now) && contact.reached.is_some())
        };
        self.leads_since
            .is_some_and(|since| now >= since + LIVENESS_TIMEOUT || map.nodes.keys().all(is_known))
    }

    /// Whether a node reports, wherever it is.
    pub(crate) fn is_reporting(&self, node: NodeId, now: Instant) -> bool {
        self.nodes.get(&node).is_some_and(|contact| contact.is_there(now))
    }

    /// The newest format that all nodes of the map read, but for those that are declared lost.
    pub(crate) fn common_format(&self, map: &ClusterMap) -> Format {
        let nodes = map.nodes.values().filter(|node| !map.is_decommissioned(node.id));
        nodes.map(|node| self.format(node)).min().unwrap_or_default()
    }

    /// The nodes of the map that do not read `format`.
    pub(crate) fn older(&self, map: &ClusterMap, format: Format) -> Vec<NodeId> {
        let older =
            map.nodes.values().filter(|node| !map.is_decommissioned(node.id) && self.format(node) < format);
        older.map(|node| node.id).collect()
    }

    fn format(&self, node: &NodeInfo) -> Format {
        match self.nodes.get(&node.id) {
            // The map lacks the format where an earlier version led meta when the node announced itself.
            Some(contact) if contact.heartbeat.generation >= node.generation => contact.heartbeat.format,
            _ => node.format,
        }
    }

    /// What can be counted on to carry out this map.
    pub(crate) fn present(&self, map: &ClusterMap, now: Instant) -> LiveNodes {
        let mut present = LiveNodes::default();
        let mut until = Vec::new();
        for (node, contact) in self.nodes.iter().filter(|(node, _)| map.nodes.contains_key(node)) {
            let heartbeat = &contact.heartbeat;
            present.forgetful.extend(heartbeat.forgetful.iter().map(|shard| (*node, ShardId(*shard))));
            if !contact.is_there(now) {
                continue;
            }
            until.extend([contact.at + LIVENESS_TIMEOUT].into_iter().chain(contact.ask_at()));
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
            present.stalled_moves.extend(heartbeat.stalled_moves.clone());
            present.nodes.insert(*node);
            // A node from which a replica was taken and to which it was given back may not have heard of either, and is
            // to remove it yet: what that replica acknowledged would be lost. A voter had heard before it got its vote, and
            // counts even if its full disk keeps it from saving later maps.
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
        present.slow = map.nodes.keys().copied().filter(|node| self.disks.is_slow(*node)).collect();
        let (lost, next) = self.lost(map, now);
        present.lost = lost;
        present.until = until.into_iter().chain(next).min();
        present
    }

    /// Who was silent for too long, and when the next one will have been.
    ///
    /// Silence counts from the beginning of this leader's term at the earliest, and only while more than half of the nodes
    /// are heard: a leader that is cut off with a few of them must not take the others for lost. A node that is silent and
    /// holds nothing, because it was replaced, is none of those who are missed.
    fn lost(&self, map: &ClusterMap, now: Instant) -> (BTreeSet<NodeId>, Option<Instant>) {
        let (Some(since), Some(after)) = (self.leads_since, self.replace_after) else {
            return (BTreeSet::new(), None);
        };
        let counts = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|contact| contact.is_there(now) && contact.reached == Some(true))
        };
        let holds = |node: &NodeId| map.shards.values().any(|shard| shard.replicas.contains_key(node));
        let (contact, silent): (Vec<NodeId>, Vec<NodeId>) = map.nodes.keys().partition(|node| counts(node));
        let missed = silent.iter().filter(|node| holds(node)).count();
        if contact.len() <= missed {
            return (BTreeSet::new(), None);
        }
        let lost_at = |node: NodeId| {
            let counted_at = self.nodes.get(&node).and_then(|contact| contact.counted_at);
            let silent_since = counted_at.max(self.members_since.get(&node).copied());
            (node, silent_since.map_or(since, |at| at.max(since)) + after)
        };
        let (lost, waited_for): (Vec<_>, Vec<_>) =
            silent.into_iter().map(lost_at).partition(|(_, at)| *at <= now);
        (lost.into_iter().map(|(node, _)| node).collect(), waited_for.into_iter().map(|(_, at)| at).min())
    }

    /// How the nodes of the map look.
    pub(crate) fn seen(&self, map: &ClusterMap, now: Instant) -> BTreeMap<NodeId, ObservedLiveness> {
        let (lost, _) = self.lost(map, now);
        let seen = |node: &NodeId| {
            let contact = self.nodes.get(node);
            let since = contact.map(|contact| contact.at).max(self.leads_since).unwrap_or(now);
            let is_there = contact.is_some_and(|contact| contact.is_there(now));
            let silent_for = if is_there { Duration::ZERO } else { now.saturating_duration_since(since) };
            let unreached = is_there && contact.is_some_and(|contact| contact.reached == Some(false));
            (*node, ObservedLiveness { silent_for, unreached, lost: lost.contains(node) })
        };
        map.nodes.keys().map(seen).collect()
    }
}

impl NodeContact {
    fn is_there(&self, now: Instant) -> bool {
        now < self.at + LIVENESS_TIMEOUT
    }

    /// Its worst fault. `is_overdue`: a full disk has lasted for `replace_after`.
    fn trouble(&self, is_overdue: bool) -> Option<NodeTrouble> {
        match self.heartbeat {
            _ if self.reached == Some(false) => Some(NodeTrouble::Unreachable),
            NodeHeartbeat { disk_full: true, .. } if is_overdue => Some(NodeTrouble::DiskFullForLong),
            NodeHeartbeat { disk_full: true, .. } => Some(NodeTrouble::DiskFull),
            NodeHeartbeat { wrong_clock, .. } => wrong_clock.then_some(NodeTrouble::WrongClock),
        }
    }

    /// When it is to be asked again; `None`: at once.
    fn ask_at(&self) -> Option<Instant> {
        let pause = if self.failed_calls > 0 { UNREACHABLE_PROBE_INTERVAL } else { PROBE_INTERVAL };
        self.probed_at.map(|at| at + pause)
    }
}

#[cfg(test)]
mod tests;

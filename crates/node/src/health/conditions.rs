//! Tracks the liveness of all nodes, and which of them have a full disk.
//!
//! All nodes send heartbeats to the meta leader, which returns its view in every response. While the meta group has no
//! leader, each node contacts all others in search of one, and counts those that do not respond as silent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use meridian_proto::admin::{NodeConditions, ReportRequest};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, NodeId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::stall::StallDetector;

/// A node that has not been heard from for this long is silent. Heartbeats are sent every second, so this spans three
/// missed ones.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(3500);

/// The nodes of the map that are silent or have a full disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterCondition {
    pub(crate) silent: BTreeSet<NodeId>,
    /// May include this node.
    pub(crate) disk_full: BTreeSet<NodeId>,
}

/// One node's view of its own condition and that of the other nodes.
pub(crate) struct ConditionTracker {
    node: NodeId,
    known: watch::Sender<ClusterCondition>,
    disk_full_here: AtomicBool,
    pub(crate) stall: StallDetector,
    /// The heartbeats that this node has received as meta leader.
    reports: Mutex<ConditionReports>,
    /// When each node was last known to be alive.
    heard: Mutex<LastHeartbeats>,
}

/// When each node was last heard from. Silence is counted from `since` at the earliest.
struct LastHeartbeats {
    since: Instant,
    at: BTreeMap<NodeId, Instant>,
}

impl LastHeartbeats {
    fn since(since: Instant) -> LastHeartbeats {
        LastHeartbeats { since, at: BTreeMap::new() }
    }

    fn silent(&mut self, map: &ClusterMap, now: Instant) -> BTreeSet<NodeId> {
        let since = self.since;
        // The silence of a node that is new in the map counts from now.
        let mut last = |node: &NodeId| (*self.at.entry(*node).or_insert(now)).max(since);
        map.nodes.keys().copied().filter(|node| now >= last(node) + HEARTBEAT_TIMEOUT).collect()
    }
}

struct ConditionReports {
    /// The meta term in which the heartbeats were received.
    term: u64,
    heard: LastHeartbeats,
    disk_full: BTreeSet<NodeId>,
    /// Of the nodes that keep keys on disk.
    opened_bytes_max: BTreeMap<NodeId, u64>,
}

impl ConditionReports {
    fn new(term: u64, now: Instant) -> ConditionReports {
        let heard = LastHeartbeats::since(now);
        ConditionReports { term, heard, disk_full: BTreeSet::new(), opened_bytes_max: BTreeMap::new() }
    }
}

impl ConditionTracker {
    /// Creates a tracker that has received no heartbeats yet.
    pub(crate) fn new(node: NodeId) -> ConditionTracker {
        let now = Instant::now();
        ConditionTracker {
            node,
            known: watch::Sender::default(),
            disk_full_here: AtomicBool::new(false),
            stall: StallDetector::default(),
            reports: Mutex::new(ConditionReports::new(0, now)),
            heard: Mutex::new(LastHeartbeats::since(now)),
        }
    }

    /// Subscribes to the cluster's condition.
    pub(crate) fn watch(&self) -> watch::Receiver<ClusterCondition> {
        self.known.subscribe()
    }

    /// Whether this node's disk is full.
    pub(crate) fn is_disk_full_here(&self) -> bool {
        self.disk_full_here.load(Ordering::Relaxed)
    }

    /// Records whether this node's disk is full. The next heartbeat reports it.
    pub(crate) fn set_disk_full_here(&self, full: bool) {
        self.disk_full_here.store(full, Ordering::Relaxed);
    }

    /// Records a heartbeat that this node received as meta leader in `term`.
    pub(crate) fn note(&self, term: u64, report: &ReportRequest, now: Instant) {
        let mut reports = self.reports.lock();
        if reports.term != term {
            *reports = ConditionReports::new(term, now);
        }
        let node = NodeId(report.node);
        reports.heard.at.insert(node, now);
        reports.opened_bytes_max.remove(&node);
        reports
            .opened_bytes_max
            .extend((report.opened_bytes_max > 0).then_some((node, report.opened_bytes_max)));
        if report.disk_full {
            reports.disk_full.insert(node);
        } else {
            reports.disk_full.remove(&node);
        }
    }

    /// The conditions derived from the received heartbeats, for a heartbeat response.
    pub(crate) fn to_wire(&self, map: &ClusterMap, now: Instant) -> NodeConditions {
        let mut reports = self.reports.lock();
        let numbers = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
        let silent = reports.heard.silent(map, now);
        reports.opened_bytes_max.retain(|node, _| map.nodes.contains_key(node));
        let opened_bytes_max = reports.opened_bytes_max.values().copied().min().unwrap_or(0);
        NodeConditions { silent: numbers(&silent), disk_full: numbers(&reports.disk_full), opened_bytes_max }
    }

    /// Adopts the conditions reported by the meta leader.
    pub(crate) fn take(&self, reported: Option<NodeConditions>, map: &ClusterMap, now: Instant) {
        let NodeConditions { silent, disk_full, .. } = reported.unwrap_or_default();
        let nodes = |numbers: Vec<u64>| numbers.into_iter().map(NodeId).collect();
        let known = ClusterCondition { silent: nodes(silent), disk_full: nodes(disk_full) };
        let there = map.nodes.keys().filter(|node| !known.silent.contains(node));
        let mut heard = self.heard.lock();
        heard.at.extend(there.map(|node| (*node, now)));
        let since = heard.since;
        for node in &known.silent {
            heard.at.entry(*node).or_insert(since);
        }
        drop(heard);
        self.set(known);
    }

    /// Updates liveness locally while no meta leader is reachable. `answered` are the nodes that responded to this
    /// round of heartbeats.
    pub(crate) fn judge(&self, answered: &[NodeId], map: &ClusterMap, now: Instant) {
        let mut heard = self.heard.lock();
        heard.at.extend(answered.iter().chain([&self.node]).map(|node| (*node, now)));
        let mut silent = heard.silent(map, now);
        drop(heard);
        let ClusterCondition { silent: before, disk_full } = self.known.borrow().clone();
        // Nodes that were silent already stay so until they respond: the last leader observed them for longer than
        // this node has.
        let stays_silent =
            |node: &NodeId| *node != self.node && !answered.contains(node) && map.nodes.contains_key(node);
        silent.extend(before.into_iter().filter(stays_silent));
        self.set(ClusterCondition { silent, disk_full });
    }

    fn set(&self, known: ClusterCondition) {
        self.known.send_if_modified(|before| {
            let changed = *before != known;
            *before = known;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::alerts::tests::map;

    fn report(node: u64, disk_full: bool) -> ReportRequest {
        ReportRequest { node, disk_full, ..ReportRequest::default() }
    }

    #[test]
    fn a_leader_reports_silent_nodes_and_full_disks() {
        let conditions = ConditionTracker::new(NodeId(1));
        let grown = map(4, &[]);
        let map = map(3, &[]);
        let start = Instant::now();
        conditions.note(5, &report(1, false), start);
        conditions.note(5, &report(2, true), start);
        assert_eq!(
            conditions.to_wire(&map, start),
            NodeConditions { silent: vec![], disk_full: vec![2], opened_bytes_max: 0 }
        );
        let later = start + HEARTBEAT_TIMEOUT;
        conditions.note(5, &report(1, false), later);
        assert_eq!(conditions.to_wire(&map, later).silent, [2, 3]);
        // A node that joins later does not start out as silent.
        assert_eq!(conditions.to_wire(&grown, later).silent, [2, 3]);
        // A new term resets the state.
        conditions.note(7, &report(1, false), later);
        assert_eq!(conditions.to_wire(&map, later), NodeConditions::default());
    }

    #[test]
    fn without_a_leader_nodes_count_as_silent_after_the_heartbeat_timeout() {
        let conditions = ConditionTracker::new(NodeId(1));
        let map = map(3, &[]);
        let known = conditions.watch();
        let start = Instant::now();
        let silent = || known.borrow().silent.iter().map(|node| node.0).collect::<Vec<_>>();
        let reported = NodeConditions { silent: vec![3], disk_full: vec![2], opened_bytes_max: 0 };
        conditions.take(Some(reported), &map, start + HEARTBEAT_TIMEOUT);
        conditions.judge(&[], &map, start + HEARTBEAT_TIMEOUT);
        assert_eq!(silent(), [3]);
        conditions.judge(&[NodeId(3)], &map, start + HEARTBEAT_TIMEOUT * 2);
        assert_eq!(silent(), [2]);
        assert_eq!(known.borrow().disk_full, [NodeId(2)].into());
    }
}

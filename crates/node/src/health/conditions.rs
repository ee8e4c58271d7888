//! How the nodes are: which of them are silent, and whose disks have no room.
//!
//! All nodes report to the leader of the meta group, so that one knows, and tells everybody in its answers. While there is
//! no such leader, each node asks all others for it, and takes those for silent who do not answer.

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

/// Who was not heard for so long is silent. Nodes report every second: three reports may be lost.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(3500);

/// What is known of the nodes of the map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterCondition {
    pub(crate) silent: BTreeSet<NodeId>,
    /// Among them perhaps this node itself.
    pub(crate) disk_full: BTreeSet<NodeId>,
}

/// What a node knows of itself and the others.
pub(crate) struct ConditionTracker {
    node: NodeId,
    known: watch::Sender<ClusterCondition>,
    disk_full_here: AtomicBool,
    /// What was reported to this node as the leader of the meta group.
    reports: Mutex<ConditionReports>,
    /// When each node was last known to be there.
    heard: Mutex<LastHeartbeats>,
}

/// When nodes were last heard. Nobody was silent before `since`.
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
        // Whoever has just come into the map has not been silent yet.
        let mut last = |node: &NodeId| (*self.at.entry(*node).or_insert(now)).max(since);
        map.nodes.keys().copied().filter(|node| now >= last(node) + HEARTBEAT_TIMEOUT).collect()
    }
}

struct ConditionReports {
    /// The term in which they were taken.
    term: u64,
    heard: LastHeartbeats,
    disk_full: BTreeSet<NodeId>,
}

impl ConditionTracker {
    /// Of a node that has heard nothing yet.
    pub(crate) fn new(node: NodeId) -> ConditionTracker {
        let now = Instant::now();
        ConditionTracker {
            node,
            known: watch::Sender::default(),
            disk_full_here: AtomicBool::new(false),
            reports: Mutex::new(ConditionReports {
                term: 0,
                heard: LastHeartbeats::since(now),
                disk_full: BTreeSet::new(),
            }),
            heard: Mutex::new(LastHeartbeats::since(now)),
        }
    }

    /// Follows what is known.
    pub(crate) fn watch(&self) -> watch::Receiver<ClusterCondition> {
        self.known.subscribe()
    }

    /// Whether the disk of this node has no room.
    pub(crate) fn is_disk_full_here(&self) -> bool {
        self.disk_full_here.load(Ordering::Relaxed)
    }

    /// Says whether the disk of this node has no room; told to the others with the next report.
    pub(crate) fn set_disk_full_here(&self, full: bool) {
        self.disk_full_here.store(full, Ordering::Relaxed);
    }

    /// Takes down a report to this node, which leads the meta group in `term`.
    pub(crate) fn note(&self, term: u64, report: &ReportRequest, now: Instant) {
        let mut reports = self.reports.lock();
        if reports.term != term {
            *reports =
                ConditionReports { term, heard: LastHeartbeats::since(now), disk_full: BTreeSet::new() };
        }
        let node = NodeId(report.node);
        reports.heard.at.insert(node, now);
        if report.disk_full {
            reports.disk_full.insert(node);
        } else {
            reports.disk_full.remove(&node);
        }
    }

    /// What follows from the reports to this node.
    pub(crate) fn to_wire(&self, map: &ClusterMap, now: Instant) -> NodeConditions {
        let mut reports = self.reports.lock();
        let numbers = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
        let silent = reports.heard.silent(map, now);
        NodeConditions { silent: numbers(&silent), disk_full: numbers(&reports.disk_full) }
    }

    /// Takes over what the leader of the meta group says. One of an earlier version says nothing, and misses nobody.
    pub(crate) fn take(&self, reported: Option<NodeConditions>, map: &ClusterMap, now: Instant) {
        let NodeConditions { silent, disk_full } = reported.unwrap_or_default();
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

    /// Nobody leads the meta group; of all nodes of the map these have said so.
    pub(crate) fn judge(&self, answered: &[NodeId], map: &ClusterMap, now: Instant) {
        let mut heard = self.heard.lock();
        heard.at.extend(answered.iter().chain([&self.node]).map(|node| (*node, now)));
        let mut silent = heard.silent(map, now);
        drop(heard);
        let ClusterCondition { silent: before, disk_full } = self.known.borrow().clone();
        // The last leader has known of their silence for longer than this node.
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
    fn a_leader_tells_who_has_been_silent_towards_it_and_who_has_no_room() {
        let (conditions, grown) = (ConditionTracker::new(NodeId(1)), map(4, &[]));
        let (map, start) = (map(3, &[]), Instant::now());
        conditions.note(5, &report(1, false), start);
        conditions.note(5, &report(2, true), start);
        assert_eq!(conditions.to_wire(&map, start), NodeConditions { silent: vec![], disk_full: vec![2] });
        let later = start + HEARTBEAT_TIMEOUT;
        conditions.note(5, &report(1, false), later);
        assert_eq!(conditions.to_wire(&map, later).silent, [2, 3]);
        // Whoever joins late was not silent before.
        assert_eq!(conditions.to_wire(&grown, later).silent, [2, 3]);
        // In another term it begins anew.
        conditions.note(7, &report(1, false), later);
        assert_eq!(conditions.to_wire(&map, later), NodeConditions::default());
    }

    #[test]
    fn without_a_leader_those_are_silent_who_have_not_answered_for_a_while() {
        let (conditions, map) = (ConditionTracker::new(NodeId(1)), map(3, &[]));
        let (known, start) = (conditions.watch(), Instant::now());
        let silent = || known.borrow().silent.iter().map(|node| node.0).collect::<Vec<_>>();
        let reported = NodeConditions { silent: vec![3], disk_full: vec![2] };
        conditions.take(Some(reported), &map, start + HEARTBEAT_TIMEOUT);
        conditions.judge(&[], &map, start + HEARTBEAT_TIMEOUT);
        assert_eq!(silent(), [3]);
        conditions.judge(&[NodeId(3)], &map, start + HEARTBEAT_TIMEOUT * 2);
        assert_eq!(silent(), [2]);
        assert_eq!(known.borrow().disk_full, [NodeId(2)].into());
    }
}

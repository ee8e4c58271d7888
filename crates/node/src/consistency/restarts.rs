//! Tracks which replicas a leader has compared since they started and since its term began. Does no I/O.
//!
//! A restart rebuilds a replica from its disk, and a new leader answers clients from data that it has never served.
//! The rolling hash covers no values, so only a full check finds a wrong one. A restart shows as a new generation of
//! the node in the cluster map.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::NodeId;

/// The generation of the process of each of some nodes.
pub(super) type Generations = BTreeMap<NodeId, u64>;

/// The processes whose replicas took part in a check of this leader. It is kept in memory, so it is empty after the
/// leader's own restart.
#[derive(Debug, Default)]
pub(super) struct ComparedProcesses {
    term: u64,
    generations: Generations,
}

impl ComparedProcesses {
    /// Records a check in `term`. `generations` must have been read before it began, so that a restart during the
    /// check causes another one.
    pub(super) fn record(&mut self, term: u64, generations: Generations) {
        if std::mem::replace(&mut self.term, term) != term {
            self.generations.clear();
        }
        self.generations.extend(generations);
    }

    /// The nodes among `running` that no check in `term` has covered since they started.
    pub(super) fn lacking(&self, term: u64, running: &Generations) -> BTreeSet<NodeId> {
        let is_covered = |node: &NodeId| {
            self.term == term && self.generations.get(node).is_some_and(|known| *known >= running[node])
        };
        running.keys().copied().filter(|node| !is_covered(node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generations(all: &[u64]) -> Generations {
        (1..).map(NodeId).zip(all.iter().copied()).collect()
    }

    #[test]
    fn a_check_covers_its_term_and_the_processes_that_answered() {
        let lacking = |compared: &ComparedProcesses, term, running: &[u64]| -> Vec<u64> {
            compared.lacking(term, &generations(running)).iter().map(|node| node.0).collect()
        };
        let mut compared = ComparedProcesses::default();
        assert_eq!(lacking(&compared, 7, &[10, 20, 30]), [1, 2, 3]);
        compared.record(7, generations(&[10, 20]));
        assert_eq!(lacking(&compared, 7, &[10, 20, 30]), [3]);
        assert_eq!(lacking(&compared, 7, &[10, 21]), [2]);
        assert_eq!(lacking(&compared, 8, &[10, 20]), [1, 2]);
        compared.record(8, generations(&[10]));
        assert_eq!(lacking(&compared, 8, &[10, 20]), [2]);
    }
}

//! The dependencies between transactions, and the search for a cycle among them.

use std::collections::BTreeMap;

use super::{ListTransaction, TransactionOutcome};

/// The reason why one transaction precedes another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The other has appended after it.
    WriteWrite,
    /// The other has read its element.
    WriteRead,
    /// It has not read the other's element.
    ReadWrite,
    /// It was answered before the other was called.
    RealTime,
}

/// The first vertices are the transactions. The others are points in time, which keep the number of edges linear.
pub(super) struct DependencyGraph {
    transactions: usize,
    /// The predecessors of each vertex.
    before: Vec<Vec<(usize, Dependency)>>,
}

impl DependencyGraph {
    pub(super) fn new(transactions: usize) -> DependencyGraph {
        DependencyGraph { transactions, before: vec![Vec::new(); transactions] }
    }

    /// Ignores a dependency of a transaction on itself.
    pub(super) fn add(&mut self, first: usize, second: usize, reason: Dependency) {
        if first != second {
            self.before[second].push((first, reason));
        }
    }

    /// Orders each committed transaction before those that were called after its reply.
    pub(super) fn add_real_time(&mut self, history: &[ListTransaction]) {
        let reply = |(index, transaction): (usize, &ListTransaction)| match transaction.outcome {
            TransactionOutcome::Committed(answered) => Some((answered, index)),
            TransactionOutcome::Aborted | TransactionOutcome::Unknown => None,
        };
        let mut replies: Vec<(u64, usize)> = history.iter().enumerate().filter_map(reply).collect();
        replies.sort_unstable();
        let first_point = self.before.len();
        for (number, (_, transaction)) in replies.iter().enumerate() {
            let previous = number.checked_sub(1).map(|previous| first_point + previous);
            let before = [Some(*transaction), previous].into_iter().flatten();
            self.before.push(before.map(|vertex| (vertex, Dependency::RealTime)).collect());
        }
        for (index, transaction) in history.iter().enumerate() {
            let earlier = replies.partition_point(|(answered, _)| *answered < transaction.called);
            if let Some(last) = earlier.checked_sub(1) {
                self.add(first_point + last, index, Dependency::RealTime);
            }
        }
    }

    /// Whether each vertex lies on a cycle or after one: a topological sort leaves exactly these.
    fn unsortable(&self) -> Vec<bool> {
        let mut after = vec![Vec::new(); self.before.len()];
        for (vertex, before) in self.before.iter().enumerate() {
            for (first, _) in before.iter() {
                after[*first].push(vertex);
            }
        }
        let mut waiting: Vec<usize> = self.before.iter().map(Vec::len).collect();
        let mut ready: Vec<usize> = (0..waiting.len()).filter(|vertex| waiting[*vertex] == 0).collect();
        while let Some(vertex) = ready.pop() {
            for next in &after[vertex] {
                waiting[*next] -= 1;
                ready.extend((waiting[*next] == 0).then_some(*next));
            }
        }
        waiting.into_iter().map(|count| count > 0).collect()
    }

    /// The transactions of a cycle, each with the reason why it precedes the next. The lowest index comes first.
    pub(super) fn cycle(&self) -> Option<Vec<(usize, Dependency)>> {
        let unsortable = self.unsortable();
        let mut vertex = unsortable.iter().position(|is_left| *is_left)?;
        let mut path = Vec::new();
        let mut visited = BTreeMap::new();
        let start = loop {
            if let Some(start) = visited.insert(vertex, path.len()) {
                break start;
            }
            let edge = self.before[vertex].iter().find(|(first, _)| unsortable[*first]);
            let edge = *edge.expect("the sort has left a predecessor of each vertex that it has left");
            path.push(edge);
            vertex = edge.0;
        };
        let mut cycle: Vec<_> =
            path.drain(start..).rev().filter(|(vertex, _)| *vertex < self.transactions).collect();
        let lowest = (0..cycle.len()).min_by_key(|at| cycle[*at].0)?;
        cycle.rotate_left(lowest);
        Some(cycle)
    }
}

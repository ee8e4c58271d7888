//! Checks that transactions which append to lists and read them are strictly serializable.
//!
//! Every element is unique, so a read reveals the order of all appends before it. That gives the dependencies between the
//! transactions without a search, and the history is strictly serializable exactly if they form no cycle with the order in
//! real time. The method is that of Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from Experimental Observations".

mod graph;

use std::collections::{BTreeMap, BTreeSet};

pub use graph::Dependency;
use graph::DependencyGraph;

/// One command of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListCommand {
    /// Appends an element that no other command appends to this key.
    Append {
        /// The list's key.
        key: String,
        /// The new element.
        element: u64,
    },
    /// Reads a whole list.
    Read {
        /// The list's key.
        key: String,
        /// The reply. It is ignored unless the transaction is known to have committed.
        elements: Vec<u64>,
    },
}

/// The outcome of a transaction, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// The reply arrived at this time.
    Committed(u64),
    /// It was certainly not applied.
    Aborted,
    /// It may take effect at any time after its call, or never.
    Unknown,
}

/// A transaction on lists. All times of a history are of one clock, in any unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListTransaction {
    /// The time of the call.
    pub called: u64,
    /// Its outcome.
    pub outcome: TransactionOutcome,
    /// Its commands, in order.
    pub commands: Vec<ListCommand>,
}

/// A proof that a history is not strictly serializable. Transactions are named by their index in the history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Anomaly {
    /// Neither of two reads of a list is a prefix of the other.
    #[error("transactions {0} and {1} have read different orders of {2}")]
    IncompatibleOrder(usize, usize, String),
    /// An append was applied twice.
    #[error("{0} has the element {1} twice")]
    Duplicate(String, u64),
    /// A list has an element that no transaction has appended to it, or only an aborted one.
    #[error("{0} has the element {1}, which no transaction has committed")]
    Uncommitted(String, u64),
    /// The commands of a transaction did not take effect in their order.
    #[error("the commands of transaction {0} on {1} are out of order")]
    Internal(usize, String),
    /// Each transaction must precede the next for the given reason, and the last must precede the first.
    #[error("the dependencies form a cycle: {0:?}")]
    Cycle(Vec<(usize, Dependency)>),
}

impl Anomaly {
    /// The transactions that the anomaly names.
    pub fn transactions(&self) -> Vec<usize> {
        match self {
            Anomaly::IncompatibleOrder(one, other, _) => vec![*one, *other],
            Anomaly::Internal(one, _) => vec![*one],
            Anomaly::Cycle(cycle) => cycle.iter().map(|(one, _)| *one).collect(),
            Anomaly::Duplicate(..) | Anomaly::Uncommitted(..) => Vec::new(),
        }
    }
}

/// Checks a history of lists that were empty at its start.
///
/// # Errors
/// The first anomaly found.
pub fn check_lists(history: &[ListTransaction]) -> Result<(), Anomaly> {
    let lists = ListUses::by_key(history)?;
    let mut applied: BTreeSet<usize> = (0..history.len())
        .filter(|index| matches!(history[*index].outcome, TransactionOutcome::Committed(_)))
        .collect();
    let mut orders = Vec::new();
    for (key, list) in &lists {
        let order = list.order(key)?;
        // A transaction with an unknown outcome counts if a read has seen it. Otherwise it may never have been applied.
        applied.extend(&order.writers);
        orders.push(order);
    }
    let mut graph = DependencyGraph::new(history.len());
    for (list, order) in lists.values().zip(&orders) {
        list.add_dependencies(order, &applied, &mut graph);
    }
    graph.add_real_time(history);
    graph.cycle().map_or(Ok(()), |cycle| Err(Anomaly::Cycle(cycle)))
}

/// A read of a committed transaction.
struct ListRead<'h> {
    reader: usize,
    elements: &'h [u64],
    /// The number of elements before those that the reader has appended itself.
    foreign: usize,
}

/// The commands on one list.
#[derive(Default)]
struct ListUses<'h> {
    /// The elements of each transaction that is not aborted, in the order of its commands.
    appends: BTreeMap<usize, Vec<u64>>,
    reads: Vec<ListRead<'h>>,
}

/// The order of a list's elements, as far as reads have revealed it.
struct VersionOrder {
    /// The transaction that has appended each of them.
    writers: Vec<usize>,
    /// The transactions with an element that no read has seen.
    unseen: Vec<usize>,
}

impl<'h> ListUses<'h> {
    fn by_key(history: &'h [ListTransaction]) -> Result<BTreeMap<&'h str, ListUses<'h>>, Anomaly> {
        let mut lists: BTreeMap<&str, ListUses<'_>> = BTreeMap::new();
        for (index, transaction) in history.iter().enumerate() {
            for command in &transaction.commands {
                match (command, transaction.outcome) {
                    (_, TransactionOutcome::Aborted)
                    | (ListCommand::Read { .. }, TransactionOutcome::Unknown) => {}
                    (ListCommand::Append { key, element }, _) => {
                        lists.entry(key).or_default().appends.entry(index).or_default().push(*element);
                    }
                    (ListCommand::Read { key, elements }, TransactionOutcome::Committed(_)) => {
                        let list = lists.entry(key).or_default();
                        let own = list.appends.get(&index).map_or(&[][..], Vec::as_slice);
                        let Some(foreign) = elements.strip_suffix(own) else {
                            return Err(Anomaly::Internal(index, key.clone()));
                        };
                        list.reads.push(ListRead { reader: index, elements, foreign: foreign.len() });
                    }
                }
            }
        }
        Ok(lists)
    }

    fn order(&self, key: &str) -> Result<VersionOrder, Anomaly> {
        let longest = self.reads.iter().max_by_key(|read| read.elements.len());
        let elements = longest.map_or(&[][..], |read| read.elements);
        if let Some((one, other)) =
            longest.zip(self.reads.iter().find(|read| !elements.starts_with(read.elements)))
        {
            return Err(Anomaly::IncompatibleOrder(one.reader, other.reader, key.to_owned()));
        }
        let writer_of: BTreeMap<u64, usize> = self
            .appends
            .iter()
            .flat_map(|(writer, own)| own.iter().map(|element| (*element, *writer)))
            .collect();
        let mut positions = BTreeMap::new();
        let mut order = VersionOrder { writers: Vec::new(), unseen: Vec::new() };
        for (position, element) in elements.iter().enumerate() {
            if positions.insert(*element, position).is_some() {
                return Err(Anomaly::Duplicate(key.to_owned(), *element));
            }
            let writer =
                writer_of.get(element).ok_or_else(|| Anomaly::Uncommitted(key.to_owned(), *element))?;
            order.writers.push(*writer);
        }
        for (writer, own) in &self.appends {
            // An element that no read has seen follows all that were seen.
            let position = |element: &u64| positions.get(element).copied().unwrap_or(usize::MAX);
            if !own.iter().map(position).is_sorted() {
                return Err(Anomaly::Internal(*writer, key.to_owned()));
            }
            if own.iter().any(|element| !positions.contains_key(element)) {
                order.unseen.push(*writer);
            }
        }
        match self.reads.iter().find(|read| order.writers[..read.foreign].contains(&read.reader)) {
            Some(early) => Err(Anomaly::Internal(early.reader, key.to_owned())),
            None => Ok(order),
        }
    }

    fn add_dependencies(&self, order: &VersionOrder, applied: &BTreeSet<usize>, graph: &mut DependencyGraph) {
        let unseen: Vec<usize> =
            order.unseen.iter().copied().filter(|writer| applied.contains(writer)).collect();
        // The transactions that follow the list's first `length` elements directly, or in an unknown order.
        let after = |length: usize| order.writers.get(length..=length).unwrap_or(&unseen);
        for (position, writer) in order.writers.iter().enumerate() {
            for next in after(position + 1) {
                graph.add(*writer, *next, Dependency::WriteWrite);
            }
        }
        for read in &self.reads {
            if let Some(writer) = order.writers[..read.foreign].last() {
                graph.add(*writer, read.reader, Dependency::WriteRead);
            }
            for next in after(read.foreign) {
                graph.add(read.reader, *next, Dependency::ReadWrite);
            }
        }
    }
}

#[cfg(test)]
mod tests;

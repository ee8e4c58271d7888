//! The history of a drill's commands, and the figures derived from it. Times count from the start of the traffic.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_topology::ShardId;

use crate::connection::CommandFailure;

/// The effect of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    /// Sets a key that no other command writes.
    Set { key: String, value: String },
    /// Increments a counter that no other connection writes.
    Increment { key: String },
    /// Reads a key. The read is stale if its value is older than one that any client had received before.
    Read { is_stale: bool },
}

/// One command.
#[derive(Clone, Debug)]
pub(crate) struct TrafficOperation {
    /// The connection that sent it. A connection has one command in flight at a time.
    pub(crate) worker: usize,
    pub(crate) shard: ShardId,
    pub(crate) kind: OperationKind,
    pub(crate) sent: Duration,
    pub(crate) answered: Duration,
    /// Why it failed, if it did.
    pub(crate) failure: Option<CommandFailure>,
}

impl TrafficOperation {
    fn is_read(&self) -> bool {
        matches!(self.kind, OperationKind::Read { .. })
    }
}

/// All commands of a drill; those of each worker in their order.
#[derive(Debug, Default)]
pub(crate) struct DrillHistory {
    pub(crate) operations: Vec<TrafficOperation>,
    pub(crate) duration: Duration,
}

/// The differences between the replies to writes and the final state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteAnomalies {
    /// Acknowledged writes that are gone.
    pub(crate) lost: u64,
    /// When the first of them was acknowledged.
    pub(crate) first_lost: Option<Duration>,
    /// Writes that took effect twice, or although they were rejected.
    pub(crate) unwanted: u64,
}

impl DrillHistory {
    /// The number of reads, or else of writes.
    pub(crate) fn count(&self, reads: bool) -> u64 {
        self.operations.iter().filter(|operation| operation.is_read() == reads).count() as u64
    }

    /// The number of stale reads.
    pub(crate) fn stale(&self) -> u64 {
        let stale = self.operations.iter().filter(|one| one.kind == OperationKind::Read { is_stale: true });
        stale.count() as u64
    }

    /// The number of failed commands, by [`CommandFailure::kind`].
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        let mut errors = BTreeMap::new();
        for failure in self.operations.iter().filter_map(|operation| operation.failure.as_ref()) {
            *errors.entry(failure.kind().to_owned()).or_default() += 1;
        }
        errors
    }

    /// The longest time after `from` that a client waited for the next answer to a read, or to a write.
    pub(crate) fn longest_gap(&self, reads: bool, from: Duration) -> Duration {
        let mut last: BTreeMap<usize, Duration> = BTreeMap::new();
        let mut longest = Duration::ZERO;
        let mut see = |worker, at: Duration| {
            let before = last.insert(worker, at).unwrap_or(from).max(from);
            longest = longest.max(at.saturating_sub(before));
        };
        let of_kind = || self.operations.iter().filter(|operation| operation.is_read() == reads);
        for answered in of_kind().filter(|operation| operation.failure.is_none()) {
            see(answered.worker, answered.answered);
        }
        // The last gap of each connection lasts until the end of the traffic.
        of_kind().map(|operation| operation.worker).collect::<BTreeSet<_>>().into_iter().for_each(|worker| {
            see(worker, self.duration);
        });
        longest
    }

    /// The longest time from the start of a fault until every shard had answered a read and a write that were sent after
    /// that start.
    pub(crate) fn recovery(&self, fault_starts: &[Duration]) -> Duration {
        let times = fault_starts.iter().map(|start| {
            let mut first: BTreeMap<(ShardId, bool), Duration> = BTreeMap::new();
            for operation in self.operations.iter().filter(|operation| operation.sent >= *start) {
                let answered = if operation.failure.is_none() { operation.answered } else { self.duration };
                let first = first.entry((operation.shard, operation.is_read())).or_insert(answered);
                *first = answered.min(*first);
            }
            first.into_values().max().unwrap_or(*start).saturating_sub(*start)
        });
        times.max().unwrap_or_default()
    }

    /// The keys that were written.
    pub(crate) fn keys(&self) -> BTreeSet<&str> {
        let keys = self.operations.iter().filter_map(|operation| match &operation.kind {
            OperationKind::Set { key, .. } | OperationKind::Increment { key } => Some(key.as_str()),
            OperationKind::Read { .. } => None,
        });
        keys.collect()
    }

    /// Compares the replies to writes with the final values of the keys.
    pub(crate) fn compare(&self, now: &BTreeMap<&str, String>) -> WriteAnomalies {
        let mut anomalies = WriteAnomalies::default();
        // For each counter: the lowest and highest value that the replies allow, and the time of its last acknowledgement.
        let mut counters: BTreeMap<&str, (u64, u64, Duration)> = BTreeMap::new();
        for operation in &self.operations {
            let is_unknown = operation.failure.as_ref().is_some_and(CommandFailure::may_be_applied);
            match &operation.kind {
                OperationKind::Read { .. } => {}
                OperationKind::Increment { key } => {
                    let (least, most, last) = counters.entry(key).or_default();
                    if operation.failure.is_none() {
                        (*least, *last) = (*least + 1, operation.answered);
                    }
                    *most += u64::from(operation.failure.is_none() || is_unknown);
                }
                OperationKind::Set { key, value } => {
                    let is_present = now.get(key.as_str()) == Some(value);
                    if operation.failure.is_none() && !is_present {
                        anomalies.lose(1, operation.answered);
                    } else if operation.failure.is_some() && !is_unknown && is_present {
                        anomalies.unwanted += 1;
                    }
                }
            }
        }
        for (key, (least, most, last)) in counters {
            let count: u64 = now.get(key).and_then(|count| count.parse().ok()).unwrap_or(0);
            if count < least {
                anomalies.lose(least - count, last);
            }
            anomalies.unwanted += count.saturating_sub(most);
        }
        anomalies
    }
}

impl WriteAnomalies {
    fn lose(&mut self, count: u64, acknowledged: Duration) {
        self.lost += count;
        self.first_lost = Some(self.first_lost.map_or(acknowledged, |first| first.min(acknowledged)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLIS: fn(u64) -> Duration = Duration::from_millis;

    fn operation(worker: usize, kind: OperationKind, [sent, answered]: [u64; 2]) -> TrafficOperation {
        let sent = MILLIS(sent);
        let answered = MILLIS(answered);
        TrafficOperation { worker, shard: ShardId(1), kind, sent, answered, failure: None }
    }

    fn set(key: &str, times: [u64; 2]) -> TrafficOperation {
        operation(0, OperationKind::Set { key: key.to_owned(), value: "v".to_owned() }, times)
    }

    fn increment(times: [u64; 2]) -> TrafficOperation {
        operation(0, OperationKind::Increment { key: "n".to_owned() }, times)
    }

    fn failed(operation: TrafficOperation, failure: CommandFailure) -> TrafficOperation {
        TrafficOperation { failure: Some(failure), ..operation }
    }

    fn unknown() -> CommandFailure {
        CommandFailure::Unknown("TIMEOUT No answer".to_owned())
    }

    #[test]
    fn a_gap_is_between_two_answers_to_one_client() {
        let refused = CommandFailure::Rejected("CLUSTERDOWN no".to_owned());
        let operations = vec![
            set("a", [0, 10]),
            failed(set("b", [20, 30]), refused),
            set("c", [40, 500]),
            operation(1, OperationKind::Read { is_stale: false }, [0, 590]),
        ];
        let history = DrillHistory { operations, duration: MILLIS(600) };
        assert_eq!(history.longest_gap(false, Duration::ZERO), MILLIS(490));
        assert_eq!(history.longest_gap(false, MILLIS(400)), MILLIS(100));
        assert_eq!(history.longest_gap(true, MILLIS(100)), MILLIS(490));
        assert_eq!(history.errors(), [("CLUSTERDOWN".to_owned(), 1)].into());
    }

    #[test]
    fn a_shard_has_recovered_when_it_answers_commands_sent_after_the_fault() {
        let elsewhere = TrafficOperation { shard: ShardId(2), ..set("d", [120, 130]) };
        let operations = vec![
            set("a", [90, 110]),
            failed(set("b", [115, 200]), unknown()),
            set("c", [210, 700]),
            elsewhere,
        ];
        let history = DrillHistory { operations, duration: MILLIS(900) };
        assert_eq!(history.recovery(&[MILLIS(100)]), MILLIS(600));
        assert_eq!(history.recovery(&[MILLIS(100), MILLIS(205)]), MILLIS(600));
    }

    #[test]
    fn replies_are_compared_with_the_final_values() {
        let refused = || CommandFailure::Rejected("CLUSTERDOWN no".to_owned());
        let operations = vec![
            set("kept", [0, 1]),
            set("lost", [2, 3]),
            failed(set("open", [4, 5]), unknown()),
            failed(set("refused", [6, 7]), refused()),
            increment([8, 9]),
            failed(increment([10, 11]), unknown()),
            increment([12, 13]),
        ];
        let history = DrillHistory { operations, duration: MILLIS(20) };
        let now = |refused: &str, count: &str| -> BTreeMap<&str, String> {
            let there = [("kept", "v"), ("open", "v"), ("refused", refused), ("n", count)];
            there.into_iter().map(|(key, value)| (key, value.to_owned())).collect()
        };
        let one_lost = WriteAnomalies { lost: 1, first_lost: Some(MILLIS(3)), unwanted: 0 };
        assert_eq!(history.compare(&now("", "2")), one_lost);
        assert_eq!(history.compare(&now("", "3")), one_lost);
        assert_eq!(history.compare(&now("v", "5")), WriteAnomalies { unwanted: 3, ..one_lost });
        assert_eq!(history.compare(&now("", "1")), WriteAnomalies { lost: 2, ..one_lost });
    }
}

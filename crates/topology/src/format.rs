//! The format number: what the nodes of a cluster can read, and so what any of them may write.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// The format of all that nodes write to disk and send to each other.
///
/// Every node announces the newest that its build reads. The cluster's format rises once all have announced a newer one,
/// and never falls. Until then everybody writes what the oldest build reads, so that a node can go back to it.
///
/// | format | since |
/// |---|---|
/// | 1 | the first release |
/// | 2 | sections of log entries say with which slot map they were planned and on which lane; forgotten sessions leave a trace; nodes can be drained, taken out and declared lost; two nodes share a shard; large requests travel in pieces |
/// | 3 | there are more databases than the first, with settings of their own in their shards; shards keep the answers to writes with an idempotency key |
/// | 4 | shards and databases have placements; replicas may be there for reads only; databases move from shard to shard; there are arrays; nodes announce their named listeners; clients over HTTP may call some commands in ways that Redis refuses |
/// | 5 | commands have a budget, and shards defer those beyond the budget of an entry; large values are stored and restored in pieces; tokens have labels and expiries; databases have allow-lists; administrators have tokens; shards refuse slots that they have handed over; moves and ranges by name do not depend on memory layout; shards keep a rolling hash and the verdict of their consistency checks; idempotency records of split commands and the order of blocked clients survive moves; scripts are refused commands that see only their own shard; shards are founded with all their voters and can be abandoned; databases have revisions and are altered atomically; doubles have their shortest form; the commands and options of Redis 8.8 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u32);

impl Format {
    /// That of clusters and nodes that say nothing of a format.
    pub const FIRST: Format = Format(1);
    /// The newest that this build reads and writes. With it a cluster begins.
    pub const NEWEST: Format = Format(5);
    /// Since this one there are placements and moves.
    pub const REGIONS: Format = Format(4);
    /// Since this one the log has calls that are answered although Redis refuses them.
    pub const LENIENCE: Format = Format(4);
    /// Since this one nodes announce their named listeners.
    pub const LISTENERS: Format = Format(4);
    /// Since this one commands have a budget.
    pub const BUDGETS: Format = Format(5);
    /// Since this one the map has the details of tokens, allow-lists, and the access rules of administrators.
    pub const ACCESS: Format = Format(5);
    /// Since this one replicas are compared, and moves are safe to begin.
    pub const CONSISTENCY: Format = Format(5);
    /// Since this one shards are founded with their voters, and the desired state of a database survives failures.
    pub const CONVERGENCE: Format = Format(5);
    /// Since this one commands and replies in the log are those of Redis 8.8.
    pub const REDIS_8: Format = Format(5);
}

impl Default for Format {
    fn default() -> Format {
        Format::FIRST
    }
}

impl From<u32> for Format {
    /// As messages carry it, where 0 means that nothing was said.
    fn from(number: u32) -> Format {
        Format(number).max(Format::FIRST)
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The format that a process writes now. Clones share it.
#[derive(Clone, Debug)]
pub struct WrittenFormat(Arc<AtomicU32>);

impl Default for WrittenFormat {
    fn default() -> WrittenFormat {
        WrittenFormat(Arc::new(AtomicU32::new(Format::FIRST.0)))
    }
}

impl WrittenFormat {
    /// The format to write. Costs no more than reading a number.
    pub fn get(&self) -> Format {
        Format(self.0.load(Ordering::Relaxed))
    }

    /// From now on this one is written, unless it is a newer one already.
    pub fn raise(&self, format: Format) {
        self.0.fetch_max(format.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_nothing_has_the_first_format() {
        assert_eq!((Format::from(0), Format::from(7)), (Format::FIRST, Format(7)));
    }

    #[test]
    fn the_written_format_never_falls() {
        let written = WrittenFormat::default();
        assert_eq!(written.get(), Format::FIRST);
        written.clone().raise(Format(2));
        written.raise(Format::FIRST);
        assert_eq!(written.get(), Format(2));
    }
}

//! Defines the format version, which limits all nodes to writing data that every node of the cluster can read.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

/// The version of everything that nodes write to disk or send to each other.
///
/// Every node announces the newest format that its build can read. The cluster's format rises once all nodes have
/// announced a newer one, and never falls. Until then all nodes write the format that the oldest build reads, so that
/// a node can be rolled back to that build.
///
/// | format | introduces |
/// |---|---|
/// | 1 | the first release |
/// | 2 | sections of log entries carry their slot map version and their lane; expired sessions leave a tombstone; nodes can be drained, decommissioned and declared lost; two nodes share a shard; large requests are sent in chunks |
/// | 3 | databases other than the default one, with their own settings in their shards; shards store the replies to writes with an idempotency key |
/// | 4 | placements of shards and databases; read-only replicas; migration of databases between shards; arrays; nodes announce their named listeners; HTTP clients may call some commands in ways that Redis rejects |
/// | 5 | commands have a budget, and shards defer those beyond the budget of an entry; large values are stored and restored in chunks; tokens have labels and expiries; databases have allow-lists; administrators have tokens; shards reject slots that they have handed over; migrations and ranges by name do not depend on memory layout; shards keep a rolling hash and the verdict of their consistency checks; idempotency records of split commands and the order of blocked clients survive migrations; scripts may not call commands that would see only their own shard; shards are bootstrapped with all their voters and can be abandoned; databases have revisions and are altered atomically; doubles have their shortest form; the commands and options of Redis 8.8; regions have public endpoints; backups have a schedule, and databases recovery objectives; databases have a mode, and can follow a Redis; SENTINEL; the usage history, the price list, and the projects and monthly budgets of databases |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Format(pub u32);

impl Format {
    /// The format assumed for clusters and nodes that do not state one.
    pub const FIRST: Format = Format(1);
    /// The newest format that this build reads and writes. New clusters start with it.
    pub const NEWEST: Format = Format(5);
    /// Introduces placements and migrations.
    pub const REGIONS: Format = Format(4);
    /// Introduces log records of calls that are accepted although Redis rejects them.
    pub const LENIENCE: Format = Format(4);
    /// Introduces the announcement of named listeners.
    pub const LISTENERS: Format = Format(4);
    /// Introduces encrypted data directories. A node with a key marks its directory with this format at once, whatever
    /// the cluster's format: encryption changes nothing that is sent to other nodes.
    pub const ENCRYPTION: Format = Format(5);
    /// Introduces command budgets.
    pub const BUDGETS: Format = Format(5);
    /// Introduces token labels and times, allow-lists, public endpoints, and the access rules of administrators.
    pub const ACCESS: Format = Format(5);
    /// Introduces the usage history and the price list.
    pub const USAGE_HISTORY: Format = Format(5);
    /// Introduces the backup schedule.
    pub const BACKUPS: Format = Format(5);
    /// The first format in which replicas keep a database's changes for feeds.
    pub const FEEDS: Format = Format(5);
    /// Introduces the modes of databases.
    pub const MODES: Format = Format(5);
    /// Introduces consistency checks between replicas, and makes migrations safe to start.
    pub const CONSISTENCY: Format = Format(5);
    /// Introduces bootstrapping shards with all their voters, and makes the desired state of a database survive
    /// failures.
    pub const CONVERGENCE: Format = Format(5);
    /// Introduces the commands and replies of Redis 8.8 in the log.
    pub const REDIS_8: Format = Format(5);
}

impl Default for Format {
    fn default() -> Format {
        Format::FIRST
    }
}

impl From<u32> for Format {
    /// Converts from the wire representation, in which 0 means unset.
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
    /// The format to write. Costs one atomic load.
    pub fn get(&self) -> Format {
        Format(self.0.load(Ordering::Relaxed))
    }

    /// Raises the written format to `format`. Never lowers it.
    pub fn raise(&self, format: Format) {
        self.0.fetch_max(format.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unset_format_defaults_to_the_first() {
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

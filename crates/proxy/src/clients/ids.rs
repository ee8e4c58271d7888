//! Allocates client ids that are unique in the cluster and, as Redis promises, increasing within a process.
//!
//! Each process counts up from a random number, so allocation needs no coordination. Ids stay below 2^53, so
//! JavaScript clients can represent them. Two processes that allocate a million ids each collide with a probability of
//! 1 in 2 billion.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_topology::NodeId;

/// The possible first ids, chosen so that a process never counts up to 2^53.
const BEGIN: std::ops::Range<u64> = (1 << RANGE_BITS)..(1 << 52);
/// Ids that differ only in this many low bits form a range. The range number is used to locate the process that
/// allocated an id.
const RANGE_BITS: u32 = 32;

/// The id allocator of a process.
#[derive(Debug)]
pub(super) struct ClientIds {
    first: u64,
    next: AtomicU64,
}

impl Default for ClientIds {
    fn default() -> ClientIds {
        ClientIds::from(BEGIN.start + meridian_rt::random::next_u64() % (BEGIN.end - BEGIN.start))
    }
}

impl From<u64> for ClientIds {
    fn from(first: u64) -> ClientIds {
        ClientIds { first, next: AtomicU64::new(first) }
    }
}

impl ClientIds {
    /// The lowest id of this process.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Allocates the next id.
    pub(super) fn draw(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether this process has allocated the id.
    pub(super) fn contains(&self, id: u64) -> bool {
        (self.first..self.next.load(Ordering::Relaxed)).contains(&id)
    }

    /// Returns the range of the first id, and the range of the ids that may be allocated soon.
    pub(super) fn ranges(&self) -> (u64, u64) {
        let soon = self.next.load(Ordering::Relaxed) + (1 << (RANGE_BITS - 1));
        (self.first >> RANGE_BITS, soon >> RANGE_BITS)
    }
}

/// The range of an id.
pub(super) fn range_of(id: u64) -> u64 {
    id >> RANGE_BITS
}

/// The name under which the processes that own ids of a range receive requests.
pub(super) fn name_of(range: u64) -> Bytes {
    Bytes::from(format!("clients:{range}"))
}

/// The inverse of [`name_of`].
pub(super) fn range_named(name: &[u8]) -> Option<u64> {
    str::from_utf8(name).ok()?.strip_prefix("clients:")?.parse().ok()
}

/// Identifies a process from its start to its end. Names are ordered like the ids of the processes' clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProcessName {
    pub(crate) first_id: u64,
    pub(crate) node: Option<NodeId>,
}

impl ProcessName {
    /// The name under which the process receives requests to all processes.
    pub(super) fn encode(self) -> Bytes {
        let node = self.node.map(|node| node.0.to_string()).unwrap_or_default();
        Bytes::from(format!("process:{}:{node}", self.first_id))
    }

    /// The inverse of [`ProcessName::encode`].
    pub(super) fn parse(name: &[u8]) -> Option<ProcessName> {
        let (first_id, node) = str::from_utf8(name).ok()?.strip_prefix("process:")?.split_once(':')?;
        Some(ProcessName { first_id: first_id.parse().ok()?, node: node.parse().ok().map(NodeId) })
    }

    /// Whether the process may have counted up to this range.
    pub(super) fn may_own(self, range: u64) -> bool {
        /// Enough for two years at a thousand connections per second.
        const RANGES_MAX: u64 = 16;
        range.checked_sub(range_of(self.first_id)).is_some_and(|ahead| ahead < RANGES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_were_written() {
        for node in [None, Some(NodeId(3))] {
            let name = ProcessName { first_id: 7, node };
            assert_eq!((ProcessName::parse(&name.encode()), range_named(&name.encode())), (Some(name), None));
        }
        assert_eq!((ProcessName::parse(&name_of(7)), range_named(&name_of(7))), (None, Some(7)));
    }

    #[test]
    fn ids_grow_and_javascript_can_hold_them() {
        let ids = ClientIds::default();
        let [first, second] = [ids.draw(), ids.draw()];
        assert!(first < second && second < 1 << 53 && first > 0);
        assert!(ids.contains(first) && ids.contains(second));
        assert!(!ids.contains(first - 1) && !ids.contains(second + 1));
        assert_ne!(ClientIds::default().draw(), first, "another process, or this one started again");
    }

    #[test]
    fn a_process_answers_to_a_range_before_it_gives_out_its_ids() {
        let begin = 7_u64 << RANGE_BITS;
        assert_eq!(ClientIds::from(begin).ranges(), (7, 7));
        assert_eq!(ClientIds::from(begin + (3 << (RANGE_BITS - 2))).ranges(), (7, 8));
        assert_eq!(range_of(begin - 1), 6);
    }
}

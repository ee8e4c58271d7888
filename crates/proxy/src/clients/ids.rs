//! Ids of clients: unique in the cluster, and growing within a process, as Redis promises.
//!
//! A process begins at a random number and counts up, so nobody has to be asked for an id. Numbers stay below 2^53, which
//! clients in JavaScript can hold. Two processes that give out a million ids each meet with a chance of 1 in 2 billion.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

/// Where a process may begin, so that it can never count up to 2^53.
const BEGIN: std::ops::Range<u64> = (1 << RANGE_BITS)..(1 << 52);
/// As many ids share a range, under whose number their process is found.
const RANGE_BITS: u32 = 32;

/// The ids that a process gives out.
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
    /// Gives out the next.
    pub(super) fn draw(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether an id was given out here.
    pub(super) fn contains(&self, id: u64) -> bool {
        (self.first..self.next.load(Ordering::Relaxed)).contains(&id)
    }

    /// The range of the first id, and that of those which may come soon.
    pub(super) fn ranges(&self) -> (u64, u64) {
        let soon = self.next.load(Ordering::Relaxed) + (1 << (RANGE_BITS - 1));
        (self.first >> RANGE_BITS, soon >> RANGE_BITS)
    }
}

/// The range of an id.
pub(super) fn range_of(id: u64) -> u64 {
    id >> RANGE_BITS
}

/// The name that processes with ids of a range answer to.
pub(super) fn name_of(range: u64) -> Bytes {
    Bytes::from(format!("clients:{range}"))
}

#[cfg(test)]
mod tests {
    use super::*;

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

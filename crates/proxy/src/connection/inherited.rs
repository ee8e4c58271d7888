//! Keeps unsent replies charged to the database that produced them, after their connection has left it with RESET, AUTH or
//! HELLO.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};

use crate::{BufferLease, stats::counters::DatabaseCounters};

/// The most databases that a connection may leave while their replies are unsent.
const SHARES_MAX: usize = 64;

/// The owners of the first unsent bytes of an output, oldest first.
#[derive(Debug, Default)]
pub(super) struct InheritedReplies {
    shares: VecDeque<(Arc<DatabaseCounters>, BufferLease)>,
}

impl InheritedReplies {
    /// The unsent bytes of all earlier databases.
    pub(super) fn bytes(&self) -> usize {
        self.shares.iter().map(|(_, lease)| lease.bytes()).sum()
    }

    /// Assigns the next `bytes` to a database. Returns false if there are too many shares.
    pub(super) fn push(&mut self, stats: Arc<DatabaseCounters>, bytes: usize) -> bool {
        if bytes > 0 {
            let lease = stats.pools.replies.charge(bytes);
            self.shares.push_back((stats, lease));
        }
        self.shares.len() <= SHARES_MAX
    }

    /// Bills `bytes` that were written to the socket, at most [`InheritedReplies::bytes`].
    pub(super) fn written(&mut self, mut bytes: usize) {
        while let Some((stats, lease)) = self.shares.front_mut()
            && bytes > 0
        {
            let own = bytes.min(lease.bytes());
            stats.totals.output_bytes.fetch_add(own as u64, Ordering::Relaxed);
            lease.set(lease.bytes() - own);
            bytes -= own;
            self.shares.pop_front_if(|(_, lease)| lease.bytes() == 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_holds_and_pays_its_own_bytes() {
        let all = [(); 2].map(|()| Arc::new(DatabaseCounters::new()));
        let seen = || all.each_ref().map(|stats| (stats.pools.usage()[0].bytes, stats.load().output_bytes));
        let mut inherited = InheritedReplies::default();
        assert!(inherited.push(Arc::clone(&all[0]), 10) && inherited.push(Arc::clone(&all[1]), 5));
        inherited.written(12);
        assert_eq!((inherited.bytes(), seen()), (3, [(0, 10), (3, 2)]));
        assert!(!(0..SHARES_MAX).all(|_| inherited.push(Arc::clone(&all[0]), 1)));
        drop(inherited);
        assert_eq!(seen(), [(0, 10), (0, 2)]);
    }
}

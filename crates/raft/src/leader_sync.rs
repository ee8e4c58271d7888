//! Delays telling openraft that entries are on the leader's own disk.
//!
//! A leader with other voters commits nothing alone, and its sync usually finishes before a follower answers, so an
//! immediate notification would wake openraft for nothing. The notification waits for the first acknowledgement, or
//! the next heartbeat.

use openraft::storage::IOFlushed;
use parking_lot::Mutex;

use crate::types::RaftTypeConfig;

/// Holds the leader's pending sync notification until a follower acknowledges or the next heartbeat is due.
#[derive(Default, derive_more::Debug)]
#[debug("LeaderSyncNotifier(leads in {:?})", _0.lock().leads_in)]
pub(crate) struct LeaderSyncNotifier(Mutex<LeaderSyncState>);

#[derive(Default)]
struct LeaderSyncState {
    /// The term in which this replica leads other voters; 0 if it leads none.
    leads_in: u64,
    /// The highest index that any follower has acknowledged in that term.
    answered: u64,
    /// The pending notification and its last index. It also covers all earlier entries.
    pending: Option<(u64, IOFlushed<RaftTypeConfig>)>,
}

impl LeaderSyncNotifier {
    /// Notes that the entries up to `index`, which is of `term`, are on this node's disk. Calls may come out of order.
    pub(crate) fn done(&self, term: u64, index: u64, news: IOFlushed<RaftTypeConfig>) {
        let mut state = self.0.lock();
        // Entries of this term can only be this leader's own.
        if state.leads_in == term && state.answered < index {
            if state.pending.as_ref().is_none_or(|(known, _)| *known < index) {
                state.pending = Some((index, news));
            }
            return;
        }
        drop(state);
        news.io_completed(Ok(()));
    }

    /// Notes that a follower has acknowledged the entries up to `index` to the leader of `term`.
    pub(crate) fn answered(&self, term: u64, index: u64) {
        let mut state = self.0.lock();
        if state.leads_in == term {
            state.answered = state.answered.max(index);
            state.notify();
        }
    }

    /// Releases the pending notification at every heartbeat. `leads_in` is the term in which this replica leads other
    /// voters, or 0.
    pub(crate) fn beat(&self, leads_in: u64) {
        let mut state = self.0.lock();
        if state.leads_in != leads_in {
            (state.leads_in, state.answered) = (leads_in, 0);
        }
        state.notify();
    }
}

impl LeaderSyncState {
    fn notify(&mut self) {
        if let Some((_, news)) = self.pending.take() {
            news.io_completed(Ok(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures_util::FutureExt;
    use openraft::type_config::TypeConfigExt;

    use super::*;

    /// Reports entries as synced, and returns a function that says whether openraft has been notified.
    fn done(own: &LeaderSyncNotifier, term: u64, index: u64) -> impl FnMut() -> bool {
        let (news, mut reported) = RaftTypeConfig::oneshot::<io::Result<()>>();
        own.done(term, index, IOFlushed::signal(news));
        move || matches!((&mut reported).now_or_never(), Some(Ok(Ok(()))))
    }

    #[test]
    fn a_leader_of_others_hears_of_its_disk_with_the_first_answer() {
        let own = LeaderSyncNotifier::default();
        assert!(done(&own, 2, 1)(), "it follows");
        own.beat(2);
        let mut is_notified = done(&own, 2, 5);
        assert!(!is_notified());
        own.answered(1, 5);
        assert!(!is_notified(), "that was for an earlier leader");
        own.answered(2, 4);
        assert!(is_notified(), "entry 4 can be committed now");
        own.answered(2, 7);
        assert!(done(&own, 2, 7)(), "the answer came first");
        assert!(done(&own, 3, 8)(), "somebody else leads");
    }

    #[test]
    fn news_that_come_late_hide_no_newer_ones() {
        let own = LeaderSyncNotifier::default();
        own.beat(2);
        let mut is_notified = done(&own, 2, 6);
        assert!(!done(&own, 2, 5)());
        own.answered(2, 6);
        assert!(is_notified());
        let mut is_notified = done(&own, 2, 8);
        assert!(done(&own, 2, 6)() && !is_notified());
        own.beat(2);
        assert!(is_notified());
    }

    #[test]
    fn nothing_waits_longer_than_for_a_beat() {
        let own = LeaderSyncNotifier::default();
        own.beat(2);
        let mut is_notified = done(&own, 2, 5);
        own.beat(2);
        assert!(is_notified());
        own.beat(0);
        assert!(done(&own, 2, 6)(), "no other voters are left");
    }
}

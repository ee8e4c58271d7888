//! Keeps the order of this process's blocked clients when a shard has dropped them and they resend their commands.
//!
//! A resent command carries its rank, but it takes an element that has arrived meanwhile without looking at the queue.
//! So a client resends only after the client before it on each of its keys has done so.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::stats::held_keys::HeldKey;

/// A shard drops the clients of a session together and reports them together. An earlier client that has no report after
/// this time is still blocked there, and keeps its place by its rank.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Session and sequence of a command that a shard has registered as a waiter.
pub(super) type Origin = (u64, u64);

/// The clients of one database that are blocked through this process.
#[derive(Debug, Default)]
pub(crate) struct BlockOrder {
    next: AtomicU64,
    queues: Mutex<Queues>,
}

#[derive(Debug, Default)]
struct Queues {
    by_key: BTreeMap<HeldKey, BTreeSet<u64>>,
    by_number: BTreeMap<u64, (Stage, Arc<Notify>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The shard has registered the client, and has not reported that it dropped it.
    Blocked(Origin),
    /// The shard has dropped the client, which waits for its turn.
    Dropped,
    /// The command is on its way to the shard.
    Sent,
}

/// A client's place in the queues of its keys, which it leaves when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    order: Arc<BlockOrder>,
    number: u64,
    /// Empty until the client has blocked.
    keys: Vec<HeldKey>,
}

impl BlockOrder {
    /// The place of a command that is about to be sent for the first time.
    pub(super) fn place(self: &Arc<Self>) -> Place {
        Place { order: Arc::clone(self), number: self.next.fetch_add(1, Ordering::Relaxed), keys: Vec::new() }
    }
}

impl Place {
    /// Records that a shard has registered the client as a waiter on `keys`.
    pub(super) fn blocked(&mut self, keys: &[HeldKey], origin: Origin) {
        if self.keys.is_empty() {
            self.keys = keys.to_vec();
            let mut queues = self.order.queues.lock();
            queues.by_number.insert(self.number, (Stage::Blocked(origin), Arc::default()));
            for key in keys {
                queues.by_key.entry(key.clone()).or_default().insert(self.number);
            }
        } else {
            self.enter(Stage::Blocked(origin));
        }
    }

    /// Waits until the client, whose waiter `origin` the shard has dropped, may resend its command. The clients behind it
    /// then wait for [`Place::sent`].
    pub(super) async fn turn(&self, origin: Origin) {
        let Some(woken) = self.enter(Stage::Dropped) else { return };
        let reported_by = Instant::now() + REPORT_TIMEOUT;
        loop {
            let is_early = Instant::now() < reported_by;
            let goes_first = |stage| match stage {
                Stage::Dropped => true,
                // A later sequence, or another session, means that the client has blocked again.
                Stage::Blocked(earlier) => is_early && earlier.0 == origin.0 && earlier.1 < origin.1,
                Stage::Sent => false,
            };
            if !self.is_behind(goes_first) {
                return;
            }
            tokio::select! {
                biased;
                () = woken.notified() => {}
                () = tokio::time::sleep_until(reported_by), if is_early => {}
            }
        }
    }

    /// Records that the command is in its link's queue, which keeps the order from there on.
    pub(super) fn sent(&self) {
        self.enter(Stage::Sent);
    }

    /// Whether the stage of the previous client on any of the keys matches.
    fn is_behind(&self, matches: impl Fn(Stage) -> bool) -> bool {
        let queues = self.order.queues.lock();
        let previous =
            self.keys.iter().filter_map(|key| queues.by_key.get(key)?.range(..self.number).next_back());
        previous.filter_map(|number| queues.by_number.get(number)).any(|(stage, _)| matches(*stage))
    }

    /// Sets the stage and returns the client's wake-up signal; `None` if it has never blocked.
    fn enter(&self, stage: Stage) -> Option<Arc<Notify>> {
        if self.keys.is_empty() {
            return None;
        }
        let mut queues = self.order.queues.lock();
        self.wake_next(&queues);
        let (current, woken) = queues.by_number.get_mut(&self.number)?;
        *current = stage;
        Some(Arc::clone(woken))
    }

    fn wake_next(&self, queues: &Queues) {
        let later = (Bound::Excluded(self.number), Bound::Unbounded);
        let next = self.keys.iter().filter_map(|key| queues.by_key.get(key)?.range(later).next());
        for (stage, woken) in next.filter_map(|number| queues.by_number.get(number)) {
            if *stage == Stage::Dropped {
                woken.notify_one();
            }
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.keys.is_empty() {
            return;
        }
        let mut queues = self.order.queues.lock();
        self.wake_next(&queues);
        queues.by_number.remove(&self.number);
        for key in &self.keys {
            if queues.by_key.get_mut(key).is_some_and(|queue| queue.remove(&self.number) && queue.is_empty())
            {
                queues.by_key.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, future::join_all};

    use super::*;

    const SESSION: u64 = 7;

    /// A client for each list of keys, blocked in that order.
    fn block(order: &Arc<BlockOrder>, clients: &[&str]) -> Vec<Place> {
        let place = |keys: &&str| {
            let mut place = order.place();
            let keys: Vec<HeldKey> = keys.bytes().map(|key| (0, vec![key])).collect();
            place.blocked(&keys, (SESSION, place.number));
            place
        };
        clients.iter().map(place).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn clients_resend_in_their_order_however_they_are_told() {
        let order = Arc::default();
        let places = block(&order, &["a", "ab", "b", "bb", "ba"]);
        let sent = Mutex::new(Vec::new());
        let began = Instant::now();
        join_all(places.iter().rev().map(async |place| {
            place.turn((SESSION, place.number)).await;
            sent.lock().push(place.number);
            place.sent();
        }))
        .await;
        assert_eq!(*sent.lock(), [0, 1, 2, 3, 4]);
        assert_eq!(began.elapsed(), Duration::ZERO);
        drop(places);
        let queues = order.queues.lock();
        assert!(queues.by_key.is_empty() && queues.by_number.is_empty(), "{queues:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_waits_for_none_that_has_left_or_blocked_again_or_has_other_keys() {
        let mut places = block(&Arc::default(), &["a", "b", "c", "d", "abc"]);
        let last = places.pop().expect("five clients");
        let mut turn = Box::pin(last.turn((SESSION, 4)));
        places[0].blocked(&[], (SESSION, 5));
        places[1].blocked(&[], (SESSION + 1, 0));
        assert!(turn.as_mut().now_or_never().is_none(), "the third client is still ahead");
        drop(places.remove(2));
        assert!(turn.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_the_shard_has_kept_delays_the_next_only_until_the_timeout() {
        let places = block(&Arc::default(), &["a", "a"]);
        let began = Instant::now();
        places[1].turn((SESSION, 1)).await;
        assert_eq!(began.elapsed(), REPORT_TIMEOUT);
    }
}

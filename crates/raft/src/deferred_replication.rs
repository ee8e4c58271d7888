//! Delays and batches replication to the followers that the quorum does not need.
//!
//! A write waits only for the fastest followers that form a majority with the leader. The others cost just as much: a
//! message, a sync and an acknowledgement per entry. Unless the delay is zero, the leader chooses the fast followers at
//! every heartbeat and holds back entries for the rest until the delay is over. A write is still on the disks of a
//! majority before it is acknowledged.
//!
//! Nothing is held back while a fast follower's acknowledgement is late, during a membership change, for followers
//! that serve reads, before a leadership transfer, or while a client waits for more replicas than a majority.

use std::{
    collections::{BTreeMap, BTreeSet},
    task::Waker,
    time::Duration,
};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// An acknowledgement is late once it takes this multiple of the follower's usual latency.
const LATE_ACK_FACTOR: u32 = 3;
/// The resolution of the runtime's timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Each latency sample enters the moving average with a weight of one over this.
const LATENCY_SMOOTHING: u32 = 16;

/// Tracks the followers' latencies on a leader and decides how long entries for each may be held back.
#[derive(Debug)]
pub(crate) struct DeferredReplication {
    /// The longest time that entries are held back; zero turns deferral off.
    delay: Duration,
    /// The origin of the delay intervals. It is the same for all shards of a host, so their deferred entries share
    /// messages.
    epoch: Instant,
    state: Mutex<DeferralState>,
}

#[derive(Debug, Default)]
struct DeferralState {
    followers: BTreeMap<u64, FollowerLatency>,
    /// The fastest followers, which form a majority with the leader.
    quick: BTreeSet<u64>,
    /// The other voters, whose entries may be held back.
    deferral: BTreeSet<u64>,
    /// Nothing is held back until then.
    at_once_until: Option<Instant>,
    /// By follower, the waker of the session whose entries are held back.
    held: BTreeMap<u64, Waker>,
}

#[derive(Clone, Copy, Debug, Default)]
struct FollowerLatency {
    /// The moving average of the acknowledgement latency; zero before the first sample.
    usual: Duration,
    /// Since when an acknowledgement has been outstanding; `None` if no entries are in flight.
    since: Option<Instant>,
}

impl DeferredReplication {
    pub(crate) fn new(delay: Duration, epoch: Instant) -> DeferredReplication {
        DeferredReplication { delay, epoch, state: Mutex::default() }
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.delay.is_zero()
    }

    /// Notes that entries were sent to a follower.
    pub(crate) fn sent(&self, follower: u64, now: Instant) {
        if self.is_on() {
            self.state.lock().followers.entry(follower).or_default().since.get_or_insert(now);
        }
    }

    /// Notes that a follower has acknowledged the entries sent at `sent_at`. `is_last`: no others are in flight.
    pub(crate) fn answered(&self, follower: u64, sent_at: Instant, is_last: bool, now: Instant) {
        if self.is_on() {
            let mut state = self.state.lock();
            let follower = state.followers.entry(follower).or_default();
            let took = now.saturating_duration_since(sent_at);
            follower.usual = match follower.usual {
                Duration::ZERO => took,
                usual => (usual * (LATENCY_SMOOTHING - 1) + took) / LATENCY_SMOOTHING,
            };
            follower.since = (!is_last).then_some(now);
        }
    }

    /// Chooses the fast followers among the voter sets. Called at every heartbeat of the leader.
    pub(crate) fn choose(&self, sets: &[BTreeSet<u64>], leader: u64) {
        if !self.is_on() {
            return;
        }
        let mut state = self.state.lock();
        let before = std::mem::take(&mut state.quick);
        state.deferral.clear();
        // Joint consensus needs two majorities, so nothing is deferred during a membership change.
        let [voters] = sets else { return };
        let mut followers: Vec<u64> = voters.iter().copied().filter(|voter| *voter != leader).collect();
        let cost = |follower: &u64| match state.followers.get(follower).map(|known| known.usual) {
            None | Some(Duration::ZERO) => Duration::MAX,
            // Hysteresis: a fast follower keeps its place unless another is clearly faster.
            Some(usual) if before.contains(follower) => usual * 3 / 4,
            Some(usual) => usual,
        };
        followers.sort_by_key(|follower| (cost(follower), *follower));
        let needed = voters.len() / 2;
        if followers.iter().take(needed).any(|follower| cost(follower) == Duration::MAX) {
            return;
        }
        let deferral = followers.split_off(needed.min(followers.len()));
        (state.quick, state.deferral) = (followers.into_iter().collect(), deferral.into_iter().collect());
    }

    /// Releases the entries that are held back and suspends deferral for `time`.
    pub(crate) fn rest(&self, time: Duration) {
        let mut state = self.state.lock();
        let until = Instant::now() + time;
        state.at_once_until = state.at_once_until.max(Some(until));
        let held = std::mem::take(&mut state.held);
        drop(state);
        held.into_values().for_each(Waker::wake);
    }

    /// Releases the entries that are held back and suspends deferral for one delay.
    pub(crate) fn hurry(&self) {
        if self.is_on() {
            self.rest(self.delay);
        }
    }

    /// Until when to hold back entries for a follower that was last sent some at `last`; the caller checks again then.
    /// `None`: send now. `sender` is woken if deferral is suspended earlier.
    pub(crate) fn holds(
        &self,
        follower: u64,
        last: Instant,
        now: Instant,
        sender: &Waker,
    ) -> Option<Instant> {
        let mut state = self.state.lock();
        let until = self.held_until(&state, follower, last, now);
        if until.is_some() {
            state.held.insert(follower, sender.clone());
        }
        until
    }

    fn held_until(
        &self,
        state: &DeferralState,
        follower: u64,
        last: Instant,
        now: Instant,
    ) -> Option<Instant> {
        if !state.deferral.contains(&follower) || state.at_once_until.is_some_and(|until| now < until) {
            return None;
        }
        let delay = self.delay.as_micros().max(1);
        let turns = last.saturating_duration_since(self.epoch).as_micros() / delay + 1;
        let until = self.epoch + Duration::from_micros(u64::try_from(turns * delay).unwrap_or(u64::MAX));
        if until <= now {
            return None;
        }
        let quick = state.quick.iter().filter_map(|quick| state.followers.get(quick));
        // With nothing in flight, assume that entries are sent right now.
        let late = quick
            .map(|quick| quick.since.unwrap_or(now) + (quick.usual * LATE_ACK_FACTOR).max(TIMER_RESOLUTION));
        let late = late.min().unwrap_or(until);
        (late > now).then(|| until.min(late))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
        task::Wake,
    };

    use super::*;

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// A group of three or five voters led by node 1. Each follower's latency in milliseconds equals its id.
    fn deferral(voters: u64) -> (DeferredReplication, Instant) {
        let deferral = DeferredReplication::new(MS(10), Instant::now());
        // In the middle of a delay interval.
        let now = deferral.epoch + MS(1005);
        for follower in 2..=voters {
            deferral.sent(follower, now - MS(follower));
            deferral.answered(follower, now - MS(follower), true, now);
        }
        deferral.choose(&[(1..=voters).collect()], 1);
        (deferral, now)
    }

    fn held(deferral: &DeferredReplication, last: Instant, now: Instant) -> Vec<u64> {
        (2..6).filter(|follower| deferral.holds(*follower, last, now, Waker::noop()).is_some()).collect()
    }

    #[test]
    fn as_many_get_entries_at_once_as_make_a_majority() {
        let (three, now) = deferral(3);
        assert_eq!(held(&three, now, now), [3]);
        let (five, now) = deferral(5);
        assert_eq!(held(&five, now, now), [4, 5]);
        assert_eq!(held(&five, now - MS(6), now), [], "their turn has come");
        five.choose(&[(1..=5).collect(), (1..=3).collect()], 1);
        assert_eq!(held(&five, now, now), [], "voters change");
    }

    #[test]
    fn nothing_waits_for_a_quick_one_that_is_late() {
        let (deferral, now) = deferral(3);
        deferral.sent(2, now);
        let until = deferral.holds(3, now, now, Waker::noop());
        assert_eq!(until, Some(now + MS(5)), "the turn ends before that is known");
        deferral.sent(3, now);
        let later = now + MS(6);
        assert_eq!(held(&deferral, later, later), [], "three times 2 ms are over");
        deferral.answered(2, now, true, later);
        assert_eq!(held(&deferral, later, later), [3]);
        deferral.rest(MS(100));
        assert_eq!(held(&deferral, Instant::now(), Instant::now()), []);
    }

    #[test]
    fn who_waits_for_all_replicas_wakes_what_is_held_back() {
        let (deferral, now) = deferral(3);
        let woken = Arc::new(Woken::default());
        assert!(deferral.holds(3, now, now, &Waker::from(Arc::clone(&woken))).is_some());
        deferral.hurry();
        assert!(woken.0.load(Ordering::Relaxed));
        assert_eq!(held(&deferral, Instant::now(), Instant::now()), []);
    }

    #[test]
    fn whoever_is_not_known_to_be_quick_is_waited_for_by_nobody() {
        let deferral = DeferredReplication::new(MS(10), Instant::now());
        deferral.choose(&[[1, 2, 3].into()], 1);
        assert_eq!(held(&deferral, Instant::now(), Instant::now()), []);
        let off = DeferredReplication::new(Duration::ZERO, Instant::now());
        off.sent(2, Instant::now());
        off.choose(&[[1, 2, 3].into()], 1);
        assert!(!off.is_on() && off.state.lock().followers.is_empty());
    }
}

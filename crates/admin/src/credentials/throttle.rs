//! Limits the failed logins of each address, on any port.
//!
//! An address that has recently tried wrong passwords has one queue, however many connections it opens. Each attempt waits
//! there for its turn, and is refused unchecked if the queue is full. A correct password is treated like a wrong one, or an
//! attacker would close every connection that does not reply at once. The time per turn grows with the failures of the address
//! or of the user, whichever are more. An address without failures never waits, so an attacker cannot lock a user out.
//!
//! Correct clients behind the attacker's address skip the queue if their password is random, or has succeeded from there
//! before. Repeating a wrong password, as a program with outdated credentials does, takes no turn either.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    time::Duration,
};

use meridian_proto::activity::FailedLogins;
use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// Failures allowed without a delay, since people mistype.
const FREE_FAILURES: u32 = 3;
/// The initial delay. It doubles with every failure, up to `DELAY_MAX`.
const FIRST_DELAY: Duration = Duration::from_millis(50);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The failure count drops by one per interval.
const FAILURE_DECAY_INTERVAL: Duration = Duration::from_secs(10);
/// Cap on the failure count, so that it decays to zero within five minutes.
const FAILURES_MAX: u32 = 30;
/// The longest wait in the queue of an address.
const QUEUE_MAX: Duration = Duration::from_secs(3);
/// Number of wrong credential hashes remembered per address or user.
const ATTEMPTS_KEPT: usize = 64;
/// Number of accepted pairs of an address and a credential that are remembered at least. The maximum is twice this number.
const ACCEPTED_MIN: usize = 1 << 17;
/// A password of this many hexadecimal digits counts as random.
const RANDOM_DIGITS_MIN: usize = 32;
/// Number of addresses that are counted separately between two reports.
const REPORTED_MAX: usize = 256;
/// Number of addresses, and of users, that are remembered at least. The maximum is twice this number.
const TRACKED_MIN: usize = 8192;

/// Tracks failed logins by address and by user.
#[derive(Debug, Default)]
pub struct LoginThrottle {
    /// Randomly keyed hasher, so that the stored hashes of names, addresses and passwords are meaningless outside this
    /// process.
    hasher: RandomState,
    failures: Mutex<LoginFailures>,
}

#[derive(Debug, Default)]
struct LoginFailures {
    addresses: RecentAttempts,
    users: RecentAttempts,
    /// Hashes of an address and a credential that has succeeded from it, in two generations as in [`RecentAttempts`].
    accepted: [HashSet<u64>; 2],
    total: u64,
    /// The failures since the last report. `None` stands for the addresses that found no room.
    recent: BTreeMap<Option<IpAddr>, u64>,
}

/// The login attempts of one address, or for one user.
#[derive(Debug)]
struct LoginAttempts {
    failures: u32,
    /// Start of the current decay interval.
    since: Instant,
    /// The end of the last turn in the queue.
    busy_until: Instant,
    wrong: Vec<u64>,
}

/// A two-generation cache. When `new` is full it replaces `old`, which evicts the entries not accessed since the
/// previous rotation.
#[derive(Debug, Default)]
struct RecentAttempts {
    new: HashMap<u64, LoginAttempts>,
    old: HashMap<u64, LoginAttempts>,
}

/// The treatment of one login attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct LoginTurn {
    /// How long the reply must wait.
    pub delay: Duration,
    /// The queue of the address is full. The login must fail, and its reply must not reveal whether the password was correct.
    pub is_refused: bool,
}

impl LoginThrottle {
    /// Records an attempt, and decides on its reply.
    pub fn note(
        &self,
        address: IpAddr,
        user: &[u8],
        password: &[u8],
        is_right: bool,
        now: Instant,
    ) -> LoginTurn {
        if is_right && is_random(password) {
            return LoginTurn::default();
        }
        let attempt = self.hasher.hash_one((user, password));
        let user = self.hasher.hash_one(user);
        let address = network(address);
        let mut failures = self.failures.lock();
        let pair = self.hasher.hash_one((address, attempt));
        let was_accepted = failures.forget_accepted(pair);
        let LoginFailures { addresses, users, .. } = &mut *failures;
        let of_user = users.find(user, now).map_or(0, |tried| tried.failures);
        let tried = addresses.enter(self.hasher.hash_one(address), now);
        let turn = if was_accepted { LoginTurn::default() } else { tried.take_turn(attempt, of_user, now) };
        match (turn.is_refused, is_right) {
            (true, _) => {}
            (false, true) => {
                failures.accept(pair);
                return turn;
            }
            (false, false) => {
                tried.fail(attempt);
                users.enter(user, now).fail(attempt);
            }
        }
        failures.count(address);
        turn
    }

    /// The number of logins that have failed or were refused since the process started.
    pub fn failed(&self) -> u64 {
        self.failures.lock().total
    }

    /// The failed logins since the last call.
    pub fn take_recent(&self) -> Vec<FailedLogins> {
        let recent = std::mem::take(&mut self.failures.lock().recent).into_iter();
        let text = |address: Option<IpAddr>| address.map(|address| address.to_string()).unwrap_or_default();
        recent.map(|(address, count)| FailedLogins { address: text(address), count }).collect()
    }
}

impl LoginFailures {
    /// Returns whether the pair was remembered.
    fn forget_accepted(&mut self, pair: u64) -> bool {
        self.accepted.iter_mut().any(|generation| generation.remove(&pair))
    }

    fn accept(&mut self, pair: u64) {
        let [new, old] = &mut self.accepted;
        if new.len() >= ACCEPTED_MIN {
            *old = std::mem::take(new);
        }
        new.insert(pair);
    }

    fn count(&mut self, address: IpAddr) {
        let has_room = self.recent.len() < REPORTED_MAX || self.recent.contains_key(&Some(address));
        *self.recent.entry(has_room.then_some(address)).or_default() += 1;
        self.total += 1;
    }
}

/// Whether a password looks generated, so that it cannot be guessed.
fn is_random(password: &[u8]) -> bool {
    password.len() >= RANDOM_DIGITS_MIN && password.iter().all(u8::is_ascii_hexdigit)
}

/// Reduces an IPv6 address to its /64 prefix, since one client usually controls that whole network.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// The reply delay after this many failures.
fn delay(failures: u32) -> Duration {
    let doublings = failures.checked_sub(FREE_FAILURES);
    doublings.map_or(Duration::ZERO, |doublings| (FIRST_DELAY * (1 << doublings.min(8))).min(DELAY_MAX))
}

/// Adds `attempt` if it is new, evicting the oldest when the list is full.
fn keep(attempts: &mut Vec<u64>, attempt: u64) {
    if attempts.contains(&attempt) {
        return;
    }
    if attempts.len() >= ATTEMPTS_KEPT {
        attempts.remove(0);
    }
    attempts.push(attempt);
}

impl LoginAttempts {
    fn new(now: Instant) -> LoginAttempts {
        LoginAttempts { failures: 0, since: now, busy_until: now, wrong: Vec::new() }
    }

    /// Queues an attempt of this address. The result does not depend on whether the attempt is correct.
    fn take_turn(&mut self, attempt: u64, failures_of_user: u32, now: Instant) -> LoginTurn {
        if self.failures == 0 {
            return LoginTurn::default();
        }
        let turn = delay(self.failures.max(failures_of_user));
        if self.wrong.contains(&attempt) {
            return LoginTurn { delay: turn, is_refused: false };
        }
        let delay = self.busy_until.saturating_duration_since(now) + turn;
        if delay > QUEUE_MAX {
            return LoginTurn { delay: DELAY_MAX, is_refused: true };
        }
        self.busy_until = now + delay;
        LoginTurn { delay, is_refused: false }
    }

    /// Decays the failure count by the time that has passed.
    fn forget(&mut self, now: Instant) {
        let past = now.saturating_duration_since(self.since);
        let forgotten = u32::try_from(past.as_secs() / FAILURE_DECAY_INTERVAL.as_secs()).unwrap_or(u32::MAX);
        match self.failures.checked_sub(forgotten).filter(|left| *left > 0) {
            Some(left) => {
                self.failures = left;
                self.since += FAILURE_DECAY_INTERVAL * forgotten;
            }
            None => (self.failures, self.since) = (0, now),
        }
    }

    fn fail(&mut self, attempt: u64) {
        if !self.wrong.contains(&attempt) {
            self.failures = (self.failures + 1).min(FAILURES_MAX);
        }
        keep(&mut self.wrong, attempt);
    }
}

impl RecentAttempts {
    fn find(&mut self, key: u64, now: Instant) -> Option<&mut LoginAttempts> {
        if let Some(tried) = self.old.remove(&key) {
            self.make_room();
            self.new.insert(key, tried);
        }
        let tried = self.new.get_mut(&key)?;
        tried.forget(now);
        Some(tried)
    }

    fn enter(&mut self, key: u64, now: Instant) -> &mut LoginAttempts {
        if self.find(key, now).is_none() {
            self.make_room();
        }
        self.new.entry(key).or_insert_with(|| LoginAttempts::new(now))
    }

    fn make_room(&mut self) {
        if self.new.len() >= TRACKED_MIN {
            self.old = std::mem::take(&mut self.new);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const BAD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const GOOD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    /// Makes `count` wrong guesses over one connection, which waits for each reply. Returns the delays in milliseconds.
    fn guess(
        throttle: &LoginThrottle,
        address: IpAddr,
        user: &str,
        count: u32,
        now: &mut Instant,
    ) -> Vec<u128> {
        let guesses = (0..count).map(|guess| {
            let password = format!("{address} {guess} {now:?}");
            let turn = throttle.note(address, user.as_bytes(), password.as_bytes(), false, *now);
            assert!(!turn.is_refused);
            *now += turn.delay;
            turn.delay.as_millis()
        });
        guesses.collect()
    }

    #[test]
    fn guesses_are_slowed_more_and_more_and_forgotten_with_time() {
        let throttle = LoginThrottle::default();
        let mut now = Instant::now();
        assert_eq!(guess(&throttle, BAD, "a", 10, &mut now), [0, 0, 0, 50, 100, 200, 400, 800, 1000, 1000]);
        let delay = |is_right| throttle.note(BAD, b"a", b"right", is_right, now).delay;
        assert_eq!(delay(true), DELAY_MAX, "nobody can tell by the time");
        assert_eq!(delay(true), Duration::ZERO, "it is known by now");
        assert_eq!([delay(false), delay(false)], [Duration::ZERO, DELAY_MAX], "it was changed");
        assert_eq!(guess(&throttle, BAD, "a", 1, &mut (now + FAILURE_DECAY_INTERVAL * 7)), [100]);
        assert_eq!(guess(&throttle, BAD, "a", 1, &mut (now + FAILURE_DECAY_INTERVAL * 99)), [0]);
    }

    #[test]
    fn more_connections_make_no_more_guesses_and_lock_no_client_out_for_good() {
        let throttle = LoginThrottle::default();
        let start = Instant::now();
        let log_in = |password: &str, now| throttle.note(BAD, b"a", password.as_bytes(), true, now);
        assert_eq!(log_in("known", start), LoginTurn::default());
        let at = |tick: u32| start + Duration::from_millis(10) * tick;
        let turns =
            (0..6000).map(|tick| throttle.note(BAD, b"a", tick.to_string().as_bytes(), false, at(tick)));
        let checked = turns.filter(|turn| !turn.is_refused).count();
        assert!((60..=72).contains(&checked), "{checked} guesses in a minute");
        let end = at(5999);
        assert_eq!([log_in("known", end), log_in(&"0f".repeat(24), end)], [LoginTurn::default(); 2]);
        assert!(log_in("new", end).is_refused, "a full queue reveals nothing");
        assert!(!log_in("new", end + DELAY_MAX).is_refused);
        assert_eq!(throttle.take_recent(), [FailedLogins { address: BAD.to_string(), count: 6001 }]);
        assert_eq!((throttle.failed(), throttle.take_recent().len()), (6001, 0));
    }

    #[test]
    fn a_valid_login_is_not_throttled_by_failures_from_other_addresses() {
        let throttle = LoginThrottle::default();
        let mut now = Instant::now();
        guess(&throttle, BAD, "a", 20, &mut now);
        assert_eq!(throttle.note(GOOD, b"a", b"right", true, now), LoginTurn::default());
        // From an address's second guess on, the user's failures count too, so spreading guesses over addresses does
        // not help.
        assert_eq!(guess(&throttle, GOOD, "a", 2, &mut now), [0, 1000]);
        assert_eq!(guess(&throttle, GOOD, "b", 1, &mut now), [0]);
    }

    #[test]
    fn many_users_behind_one_address_skip_its_queue() {
        let throttle = LoginThrottle::default();
        let mut now = Instant::now();
        let all_pass = |now| {
            let log_in = |user: u32| throttle.note(BAD, &user.to_le_bytes(), b"right", true, now);
            (0..1000).all(|user| log_in(user) == LoginTurn::default())
        };
        assert!(all_pass(now));
        guess(&throttle, BAD, "a", 10, &mut now);
        assert!(all_pass(now));
    }

    #[test]
    fn an_outdated_password_is_no_guess() {
        let throttle = LoginThrottle::default();
        let now = Instant::now();
        for _ in 0..100 {
            assert_eq!(throttle.note(BAD, b"a", b"old", false, now), LoginTurn::default());
        }
    }

    #[test]
    fn a_network_counts_as_one_address_and_not_all_are_remembered() {
        let address = |text: &str| network(text.parse().expect("an address"));
        assert_eq!(address("2001:db8::1"), address("2001:db8::ffff:1:2:3"));
        assert_ne!(address("2001:db8::1"), address("2001:db8:0:1::1"));
        assert_eq!(address("::ffff:192.0.2.1"), BAD);
        let login_throttle = LoginThrottle::default();
        let now = Instant::now();
        for number in 0..5 * TRACKED_MIN as u32 {
            assert!(!login_throttle.note(IpAddr::V4(number.into()), b"a", b"b", false, now).is_refused);
        }
        let failures = login_throttle.failures.lock();
        assert!(failures.addresses.new.len() + failures.addresses.old.len() <= 2 * TRACKED_MIN);
        assert_eq!(failures.recent.len(), REPORTED_MAX + 1);
    }
}

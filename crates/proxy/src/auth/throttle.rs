//! Throttles logins to slow down password guessing.
//!
//! The reply to a login is delayed if the same address has recently tried wrong passwords. The delay grows with the
//! failures of that address or of that user, whichever are more. An address without failures is never delayed, so an
//! attacker cannot lock a user out. A correct password is delayed as long as a wrong one; otherwise an attacker could
//! skip the delay by closing any connection that does not reply at once. Repeating the same wrong password, as a
//! program with outdated credentials does, counts as one failure. Credentials that have succeeded from an address are
//! not delayed there again.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    time::Duration,
};

use futures_util::future::BoxFuture;
use meridian_rt::clock::Instant;
use parking_lot::Mutex;

use crate::{DatabaseState, admission::audit::failed_login, clients::ConnectedClient};

/// Failures allowed without a delay, since people mistype.
const FREE_FAILURES: u32 = 3;
/// The initial delay. It doubles with every failure, up to `DELAY_MAX`.
const FIRST_DELAY: Duration = Duration::from_millis(50);
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The failure count drops by one per interval.
const FAILURE_DECAY_INTERVAL: Duration = Duration::from_secs(10);
/// Cap on the failure count, so that it decays to zero within five minutes.
const FAILURES_MAX: u32 = 30;
/// Number of wrong and of correct credential hashes remembered per address or user.
const WRONG_KEPT: usize = 4;
const RIGHT_KEPT: usize = 64;
/// Number of addresses, and of users, that are remembered at least. The maximum is twice this number.
const TRACKED_MIN: usize = 8192;

/// Tracks failed logins by address and by user.
#[derive(Debug, Default)]
pub(crate) struct LoginThrottle {
    /// Randomly keyed hasher, so that the stored hashes of names, addresses and passwords are meaningless outside this
    /// process.
    hasher: RandomState,
    failures: Mutex<LoginFailures>,
}

#[derive(Debug, Default)]
struct LoginFailures {
    addresses: RecentAttempts,
    users: RecentAttempts,
}

/// The login attempts of one address, or for one user.
#[derive(Debug)]
struct LoginAttempts {
    failures: u32,
    /// Start of the current decay interval.
    since: Instant,
    wrong: Vec<u64>,
    right: Vec<u64>,
}

/// A two-generation cache. When `new` is full it replaces `old`, which evicts the entries not accessed since the
/// previous rotation.
#[derive(Debug, Default)]
struct RecentAttempts {
    new: HashMap<u64, LoginAttempts>,
    old: HashMap<u64, LoginAttempts>,
}

/// Returns the future that the reply to a login attempt must wait for: the audit record if the login failed, then the
/// throttling delay. `None` if the reply can be sent at once. `called` is the command name.
pub(crate) fn hold_back(
    db: &DatabaseState,
    client: &ConnectedClient,
    user: &[u8],
    password: &[u8],
    is_right: bool,
    called: &[u8],
) -> Option<BoxFuture<'static, ()>> {
    let delay = db.process.login_throttle.note(client.address.ip(), user, password, is_right, Instant::now());
    let failed = !is_right && db.process.audit.scope().is_some();
    if delay.is_zero() && !failed {
        return None;
    }
    let events = if failed { vec![failed_login(client, db, user, called)] } else { Vec::new() };
    let audit = db.process.audit.clone();
    let deadline = db.process.router.deadline();
    Some(Box::pin(async move {
        if !events.is_empty() {
            // The login is refused whether or not the record reaches the disk now. If it does not, it is written
            // later.
            let _ = tokio::time::timeout_at(deadline, audit.record(events)).await;
        }
        tokio::time::sleep(delay).await;
    }))
}

impl LoginThrottle {
    /// Records an attempt and returns how long to delay its reply.
    pub(crate) fn note(
        &self,
        address: IpAddr,
        user: &[u8],
        password: &[u8],
        is_right: bool,
        now: Instant,
    ) -> Duration {
        let attempt = self.hasher.hash_one((user, password));
        let user = self.hasher.hash_one(user);
        let address = self.hasher.hash_one(network(address));
        let mut failures = self.failures.lock();
        let LoginFailures { addresses, users } = &mut *failures;
        let delay = match addresses.find(address, now) {
            Some(tried) if tried.right.contains(&attempt) => Duration::ZERO,
            Some(tried) if tried.failures > 0 => {
                let of_user = users.find(user, now).map_or(0, |tried| tried.failures);
                delay(tried.failures.max(of_user))
            }
            _ => Duration::ZERO,
        };
        if is_right {
            if let Some(tried) = addresses.find(address, now) {
                keep(&mut tried.right, attempt, RIGHT_KEPT);
            }
        } else {
            addresses.enter(address, now).fail(attempt);
            users.enter(user, now).fail(attempt);
        }
        delay
    }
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

/// Adds `attempt` if it is new, evicting the oldest when there are already `most`.
fn keep(attempts: &mut Vec<u64>, attempt: u64, most: usize) {
    if attempts.contains(&attempt) {
        return;
    }
    if attempts.len() >= most {
        attempts.remove(0);
    }
    attempts.push(attempt);
}

impl LoginAttempts {
    fn new(now: Instant) -> LoginAttempts {
        LoginAttempts { failures: 0, since: now, wrong: Vec::new(), right: Vec::new() }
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
        self.right.retain(|right| *right != attempt);
        if !self.wrong.contains(&attempt) {
            self.failures = (self.failures + 1).min(FAILURES_MAX);
        }
        keep(&mut self.wrong, attempt, WRONG_KEPT);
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

    /// Makes `count` wrong guesses from an address and returns the delays in milliseconds.
    fn guess(
        login_throttle: &LoginThrottle,
        address: IpAddr,
        user: &str,
        count: u32,
        now: Instant,
    ) -> Vec<u128> {
        let guesses = (0..count).map(|guess| {
            let password = format!("{address} {guess} {now:?}");
            login_throttle.note(address, user.as_bytes(), password.as_bytes(), false, now).as_millis()
        });
        guesses.collect()
    }

    #[test]
    fn guesses_are_slowed_more_and_more_and_forgotten_with_time() {
        let login_throttle = LoginThrottle::default();
        let now = Instant::now();
        assert_eq!(guess(&login_throttle, BAD, "a", 10, now), [0, 0, 0, 50, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(
            login_throttle.note(BAD, b"a", b"right", true, now),
            DELAY_MAX,
            "nobody can tell by the time"
        );
        assert_eq!(login_throttle.note(BAD, b"a", b"right", true, now), Duration::ZERO, "it is known by now");
        assert_eq!(login_throttle.note(BAD, b"a", b"right", false, now), Duration::ZERO);
        assert_eq!(login_throttle.note(BAD, b"a", b"right", false, now), DELAY_MAX, "it was changed");
        assert_eq!(guess(&login_throttle, BAD, "a", 1, now + FAILURE_DECAY_INTERVAL * 7), [100]);
        assert_eq!(guess(&login_throttle, BAD, "a", 1, now + FAILURE_DECAY_INTERVAL * 99), [0]);
    }

    #[test]
    fn a_valid_login_is_not_throttled_by_failures_from_other_addresses() {
        let login_throttle = LoginThrottle::default();
        let now = Instant::now();
        guess(&login_throttle, BAD, "a", 20, now);
        assert_eq!(login_throttle.note(GOOD, b"a", b"right", true, now), Duration::ZERO);
        // From an address's second guess on, the user's failures count too, so spreading guesses over addresses does
        // not help.
        assert_eq!(guess(&login_throttle, GOOD, "a", 2, now), [0, 1000]);
        assert_eq!(guess(&login_throttle, GOOD, "b", 1, now), [0]);
    }

    #[test]
    fn an_outdated_password_is_no_guess() {
        let login_throttle = LoginThrottle::default();
        let now = Instant::now();
        for _ in 0..100 {
            assert_eq!(login_throttle.note(BAD, b"a", b"old", false, now), Duration::ZERO);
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
            login_throttle.note(IpAddr::V4(number.into()), b"a", b"b", false, now);
        }
        let failures = login_throttle.failures.lock();
        assert!(failures.addresses.new.len() + failures.addresses.old.len() <= 2 * TRACKED_MIN);
    }
}

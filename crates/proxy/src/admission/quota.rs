//! Enforces the quotas of a database: commands per second and per day, request size, and number of connections.
//!
//! The limits apply to the whole cluster. Each process gets a share of the rate limit ([`meridian_router::RateShares`]).
//! For the daily and connection limits it may use the remainder that the other processes leave, which it learns about
//! once a second.

use std::{
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

use meridian_command::{Command, ProxyCommand, ReplyError};
use meridian_router::{DatabaseLoad, LimitShare, RateLimited};
use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::{Limits, Money};
use parking_lot::Mutex;

use crate::Rejection;
use crate::transaction::Transaction;

/// The way in which a command is charged to the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaRole {
    /// An ordinary command, which can be refused on its own.
    Alone,
    /// A command that changes how later commands run, or finds the master. Rate limits never refuse it, because the
    /// rest of a pipeline would then run in the wrong mode, or the client could not fail over.
    Setup,
    /// A command that continues an admitted transaction. It may use a second burst, which later commands have to wait
    /// out.
    Queued,
    /// The EXEC of an admitted transaction. It is charged for MULTI too.
    Exec,
}

impl QuotaRole {
    pub(crate) fn of(command: Command, transaction: Option<&Transaction>) -> QuotaRole {
        use ProxyCommand as C;
        let goes_on =
            transaction.is_some_and(|transaction| transaction.len() > 0 && !transaction.has_failed());
        match command {
            Command::Proxy(C::Exec) if goes_on => QuotaRole::Exec,
            Command::Proxy(C::Multi | C::Exec | C::Discard | C::Reset | C::Quit) => QuotaRole::Setup,
            _ if goes_on => QuotaRole::Queued,
            Command::Proxy(
                C::Select
                | C::Auth
                | C::Hello
                | C::Unwatch
                | C::Readonly
                | C::Readwrite
                | C::Asking
                | C::ClientIdempotency
                | C::ClientConsistency
                | C::ClientMaintNotifications
                | C::ClientReply
                | C::ClientTracking
                | C::ClientCaching
                | C::ClientNoTouch
                | C::ClientCapa
                | C::SentinelGetMasterAddrByName
                | C::SentinelMaster
                | C::SentinelSentinels
                | C::SentinelReplicas
                | C::SentinelSlaves
                | C::SentinelMasters,
            ) if transaction.is_none() => QuotaRole::Setup,
            _ => QuotaRole::Alone,
        }
    }
}

/// The command quota that is closest to exhaustion, as seen by this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaAllowance {
    /// Commands per second, or per day.
    pub limit: u64,
    /// Commands that would be admitted now.
    pub remaining: u64,
    /// Seconds until the whole limit is available again.
    pub reset_seconds: u64,
}

/// A token bucket.
#[derive(Debug, Default)]
struct TokenBucket {
    /// Commands per second and burst size for the whole database. A rate of 0 means unlimited.
    limit: u64,
    limit_burst: u64,
    /// This process's share of the rate and of the burst size.
    rate: f64,
    burst: f64,
    /// Tokens consumed and not yet refilled, as of `at`.
    debt: f64,
    at: Duration,
    /// Demand since the last report: commands admitted or refused.
    asked: u64,
}

impl TokenBucket {
    fn pay_off(&mut self, now: Duration) {
        self.debt = (self.debt - now.saturating_sub(self.at).as_secs_f64() * self.rate).max(0.0);
        self.at = self.at.max(now);
    }

    fn share(&mut self, share: LimitShare) {
        let burst = (self.limit_burst as f64 * share.burst).max(1.0);
        if burst < self.burst {
            // When the burst shrinks, tokens consumed under the old burst must not be charged to the following
            // seconds.
            self.debt = self.debt.min(burst.max(self.debt - self.burst + burst));
        }
        (self.rate, self.burst) = (self.limit as f64 * share.rate, burst);
    }
}

/// Enforces the quotas of one database in this process.
#[derive(Debug)]
pub(crate) struct QuotaLimiter {
    /// Set if any command limit is configured. Otherwise the checks are skipped.
    is_on: AtomicBool,
    began: Instant,
    bucket: Mutex<TokenBucket>,
    per_day: AtomicU64,
    /// Commands used today by all processes, as last reported.
    used_today: AtomicU64,
    /// The day of that report.
    day: AtomicU64,
    left_today: AtomicI64,
    request_bytes: AtomicU64,
    connections: AtomicU64,
    connections_elsewhere: AtomicU64,
    rejections: AtomicU64,
}

impl Default for QuotaLimiter {
    fn default() -> QuotaLimiter {
        let zero = || AtomicU64::new(0);
        QuotaLimiter {
            is_on: AtomicBool::new(false),
            began: Instant::now(),
            bucket: Mutex::default(),
            per_day: zero(),
            used_today: zero(),
            day: zero(),
            left_today: AtomicI64::new(0),
            request_bytes: zero(),
            connections: zero(),
            connections_elsewhere: zero(),
            rejections: zero(),
        }
    }
}

impl QuotaLimiter {
    /// Applies limits. `load` is the last known usage of all processes; `connections` counts the connections of this
    /// process.
    pub(crate) fn set(&self, limits: &Limits, load: Option<&DatabaseLoad>, connections: u64) {
        let set = |what: &AtomicU64, value| what.store(value, Ordering::Relaxed);
        let mut limit = limits.commands_per_second;
        let mut burst = limits.burst;
        let is_spent = limits.is_over_budget(Money(load.map_or(0, |load| load.month_cost)));
        if is_spent && limits.budget_throttle > 0 && (limit == 0 || limits.budget_throttle < limit) {
            (limit, burst) = (limits.budget_throttle, 0);
        }
        let burst = if burst == 0 { limit } else { burst };
        let mut bucket = self.bucket.lock();
        if (bucket.limit, bucket.limit_burst) != (limit, burst) {
            bucket.pay_off(self.began.elapsed());
            (bucket.limit, bucket.limit_burst) = (limit, burst);
            bucket.share(LimitShare::WHOLE);
        }
        drop(bucket);
        let used = load.and_then(|load| load.today).map_or(0, |today| today.commands);
        self.set_day(limits.commands_per_day, used, load.map_or(0, |load| load.day));
        set(&self.request_bytes, limits.request_bytes);
        set(&self.connections, limits.connections);
        let all = load.map_or(0, |load| load.connections);
        set(&self.connections_elsewhere, all.saturating_sub(connections));
        let is_on = limit > 0 || limits.commands_per_day > 0 || limits.request_bytes > 0;
        self.is_on.store(is_on, Ordering::Release);
    }

    /// Updates the daily quota. The reported usage lacks the commands that this process has admitted since, so a
    /// report can only lower the remaining quota. It is reset if the limit changes, a new day begins or the usage falls.
    fn set_day(&self, limit: u64, used: u64, day: u64) {
        let left = i64::try_from(limit.saturating_sub(used)).unwrap_or(i64::MAX);
        let is_other_limit = self.per_day.swap(limit, Ordering::Relaxed) != limit;
        let is_other_day = (1..day).contains(&self.day.swap(day, Ordering::Relaxed));
        if self.used_today.swap(used, Ordering::Relaxed) > used || is_other_limit || is_other_day {
            self.left_today.store(left, Ordering::Relaxed);
        } else {
            self.left_today.fetch_min(left, Ordering::Relaxed);
        }
    }

    /// Whether any command limit is configured. Costs one atomic load.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// The number of commands and connections that the rate, daily and connection limits have rejected.
    pub(crate) fn rejections(&self) -> u64 {
        self.rejections.load(Ordering::Relaxed)
    }

    fn reject(&self, error: ReplyError) -> Result<(), ReplyError> {
        self.rejections.fetch_add(1, Ordering::Relaxed);
        Err(error)
    }

    /// Checks whether another connection is allowed, given `here` open connections in this process.
    ///
    /// # Errors
    /// Fails if the database's connection limit is reached.
    pub(crate) fn connect(&self, here: usize) -> Result<(), ReplyError> {
        let limit = self.connections.load(Ordering::Relaxed);
        let all = here as u64 + self.connections_elsewhere.load(Ordering::Relaxed);
        if limit > 0 && all >= limit {
            return self.reject(ReplyError::new(Rejection::ConnectionLimit.prefix()));
        }
        Ok(())
    }

    /// Checks the size of a request. `words` is the whole call.
    ///
    /// # Errors
    /// Fails if the request is too large.
    pub(crate) fn check_size(&self, words: &[&[u8]]) -> Result<(), ReplyError> {
        let limit = self.request_bytes.load(Ordering::Relaxed);
        let bytes: usize = words.iter().map(|word| word.len()).sum();
        if limit > 0 && bytes as u64 > limit {
            let text = format!("ERR max request size exceeded. Limit: {limit} bytes, Actual: {bytes} bytes");
            return Err(ReplyError::from_text(text));
        }
        Ok(())
    }

    /// Charges a request to the quotas.
    ///
    /// # Errors
    /// Fails if the rate limit or the daily limit is exceeded.
    pub(crate) fn charge(&self, role: QuotaRole) -> Result<(), ReplyError> {
        self.take_tokens(self.began.elapsed(), role)?;
        let limit = self.per_day.load(Ordering::Relaxed);
        if limit > 0
            && self.left_today.fetch_sub(1, Ordering::Relaxed) <= 0
            && matches!(role, QuotaRole::Alone | QuotaRole::Queued)
        {
            return self.reject(Rejection::DailyLimit.reply(format_args!("Limit: {limit}, Usage: {limit}.")));
        }
        Ok(())
    }

    /// Charges a request to the rate limit alone.
    ///
    /// # Errors
    /// Fails if the rate limit is exceeded.
    pub(crate) fn charge_rate(&self) -> Result<(), ReplyError> {
        self.take_tokens(self.began.elapsed(), QuotaRole::Alone)
    }

    /// Charges work that is done already to the rate limit, as so many commands. Later commands have to wait for it.
    pub(crate) fn charge_work(&self, commands: u64) {
        let mut bucket = self.bucket.lock();
        if bucket.limit > 0 {
            bucket.pay_off(self.began.elapsed());
            bucket.asked += commands;
            bucket.debt += commands as f64;
        }
    }

    fn take_tokens(&self, now: Duration, role: QuotaRole) -> Result<(), ReplyError> {
        let mut bucket = self.bucket.lock();
        let (cost, most) = match role {
            _ if bucket.limit == 0 => return Ok(()),
            QuotaRole::Setup => return Ok(()),
            QuotaRole::Alone => (1_u8, bucket.burst),
            QuotaRole::Queued => (1, bucket.burst + bucket.limit_burst as f64),
            QuotaRole::Exec => (2, f64::INFINITY),
        };
        bucket.asked += u64::from(cost);
        bucket.pay_off(now);
        // The margin is for rounding.
        if bucket.debt + f64::from(cost) > most + 1e-6 {
            let limit = bucket.limit;
            return self.reject(Rejection::RateLimit.reply(format_args!("Limit: {limit}")));
        }
        bucket.debt += f64::from(cost);
        Ok(())
    }

    /// Returns the current [`QuotaAllowance`], or `None` if there is neither a rate limit nor a daily limit.
    pub(crate) fn allowance(&self) -> Option<QuotaAllowance> {
        const SECONDS_PER_DAY: u64 = 24 * 60 * 60;
        if !self.is_on() {
            return None;
        }
        let mut bucket = self.bucket.lock();
        bucket.pay_off(self.began.elapsed());
        let per_second = QuotaAllowance {
            limit: bucket.limit,
            remaining: (bucket.burst - bucket.debt) as u64,
            reset_seconds: (bucket.debt / bucket.rate).ceil() as u64,
        };
        let per_day = QuotaAllowance {
            limit: self.per_day.load(Ordering::Relaxed),
            remaining: self.left_today.load(Ordering::Relaxed).try_into().unwrap_or(0),
            reset_seconds: SECONDS_PER_DAY - wall_ms() / 1000 % SECONDS_PER_DAY,
        };
        [per_day, per_second].into_iter().filter(|one| one.limit > 0).min_by_key(|one| one.remaining)
    }
}

impl RateLimited for QuotaLimiter {
    fn take_asked(&self) -> Option<(u64, u64)> {
        let mut bucket = self.bucket.lock();
        (bucket.limit > 0).then(|| (std::mem::take(&mut bucket.asked), bucket.limit))
    }

    fn set_share(&self, share: LimitShare) {
        let mut bucket = self.bucket.lock();
        bucket.pay_off(self.began.elapsed());
        bucket.share(share);
    }
}

#[cfg(test)]
mod tests {
    use meridian_router::DatabaseUsage;

    use super::*;

    fn limiter(limits: Limits, load: Option<&DatabaseLoad>) -> QuotaLimiter {
        let limiter = QuotaLimiter::default();
        limiter.set(&limits, load, 0);
        limiter
    }

    fn admitted(limiter: &QuotaLimiter, now_ms: u64, tries: usize) -> usize {
        (0..tries)
            .filter(|_| limiter.take_tokens(Duration::from_millis(now_ms), QuotaRole::Alone).is_ok())
            .count()
    }

    #[test]
    fn as_many_commands_pass_as_a_second_has() {
        let limits = Limits { commands_per_second: 100, burst: 10, ..Limits::default() };
        let limiter = limiter(limits, None);
        assert!(limiter.is_on());
        assert_eq!(admitted(&limiter, 1000, 500), 10, "the burst");
        assert_eq!(admitted(&limiter, 1050, 500), 5, "and what has come back since");
        let second: usize = (0..1000).map(|ms| admitted(&limiter, 2000 + ms, 3)).sum();
        assert!((100..=111).contains(&second), "{second}");
    }

    #[test]
    fn a_process_keeps_to_its_share() {
        let limiter = limiter(Limits { commands_per_second: 100, ..Limits::default() }, None);
        assert_eq!(admitted(&limiter, 1000, 500), 100);
        limiter.set_share(LimitShare { rate: 0.25, burst: 0.25 });
        assert_eq!([1000, 1400, 9000].map(|now_ms| admitted(&limiter, now_ms, 500)), [0, 10, 25]);
    }

    #[test]
    fn a_transaction_that_has_begun_is_finished_and_paid_for() {
        let limiter = limiter(Limits { commands_per_second: 10, ..Limits::default() }, None);
        assert_eq!(admitted(&limiter, 1000, 10), 10);
        for role in
            [QuotaRole::Setup, QuotaRole::Queued, QuotaRole::Queued, QuotaRole::Queued, QuotaRole::Exec]
        {
            assert_eq!(limiter.take_tokens(Duration::from_secs(1), role), Ok(()), "{role:?}");
        }
        assert_eq!([1500, 1600].map(|now_ms| admitted(&limiter, now_ms, 10)), [0, 1]);
    }

    #[test]
    fn a_day_and_a_request_have_their_limits() {
        let today = DatabaseUsage { commands: 8, ..DatabaseUsage::default() };
        let load = DatabaseLoad { today: Some(today), connections: 2, ..DatabaseLoad::default() };
        let limits = Limits { commands_per_day: 10, request_bytes: 5, connections: 3, ..Limits::default() };
        let limiter = limiter(limits, Some(&load));
        let text = |words: &[&[u8]]| {
            limiter
                .check_size(words)
                .and_then(|()| limiter.charge(QuotaRole::Alone))
                .err()
                .map(|error| error.text().into_owned())
        };
        assert_eq!(
            text(&[b"GET", b"abc"]).as_deref(),
            Some("ERR max request size exceeded. Limit: 5 bytes, Actual: 6 bytes")
        );
        assert_eq!((text(&[b"PING"]), text(&[b"PING"])), (None, None));
        assert_eq!(
            text(&[b"PING"]).as_deref(),
            Some("ERR max daily request limit exceeded. Limit: 10, Usage: 10.")
        );
        assert!(limiter.connect(0).is_ok() && limiter.connect(1).is_err());
    }

    #[test]
    fn a_day_gives_nothing_back_before_the_next_one() {
        let limits = Limits { commands_per_day: 10, ..Limits::default() };
        let limiter = limiter(limits.clone(), None);
        let admitted = || (0..20).filter(|_| limiter.charge(QuotaRole::Alone).is_ok()).count();
        assert_eq!(admitted(), 10);
        for (heard, left) in [(4, 0), (10, 0), (3, 7)] {
            let today = DatabaseUsage { commands: heard, ..DatabaseUsage::default() };
            let load = DatabaseLoad { today: Some(today), ..DatabaseLoad::default() };
            limiter.set(&limits, Some(&load), 0);
            assert_eq!(admitted(), left, "{heard} were heard of");
        }
    }

    #[test]
    fn a_quota_that_unbilled_commands_have_used_up_returns_the_next_day() {
        let limits = Limits { commands_per_day: 10, ..Limits::default() };
        let limiter = limiter(limits.clone(), None);
        for (day, left) in [(5, 10), (5, 0), (6, 10)] {
            limiter.set(&limits, Some(&DatabaseLoad { day, ..DatabaseLoad::default() }), 0);
            assert_eq!(
                (0..20).filter(|_| limiter.charge(QuotaRole::Alone).is_ok()).count(),
                left,
                "day {day}"
            );
        }
    }

    #[test]
    fn without_limits_nothing_is_looked_at() {
        assert!(!limiter(Limits::default(), None).is_on());
    }
}

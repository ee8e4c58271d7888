//! Tracks the proxies that this leader has recently heard from, so that only their blocked clients are served.
//!
//! A proxy *claims* its session with a blocking command, a request for a late reply, or a heartbeat. A claim holds only
//! in the term in which it was made. Every log entry names the claimed sessions, so all replicas serve the same clients.
//!
//! A proxy that returns, or that finds a new leader, may have blocked clients that have left meanwhile. Its claim is therefore
//! on *probation* until their cancellations are in the log, and no entry names it before. A resent command starts a
//! probation too, in which the other clients of its keys get back to their places, whichever process they use.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use meridian_engine::entry::Builder;
use meridian_raft::Leadership;
use meridian_router::local::{Liveness, OutcomeSink};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a claim lasts without a heartbeat.
const CLAIM_TTL: Duration = Duration::from_secs(1);
/// The shortest probation. It covers a round trip between regions, and a thawed process's look at its sockets.
pub(super) const PROBATION: Duration = Duration::from_millis(500);

/// The message with which a proxy claims its session.
#[derive(Clone, Copy, Debug)]
pub(super) enum Heard {
    /// A heartbeat, or a request for a late reply.
    Alive,
    /// A new blocking command, at this log time.
    Command { now_ms: u64 },
    /// A blocking command that a shard had forgotten.
    Resent,
}

#[derive(Clone, Copy, Debug)]
struct Probation {
    since: Instant,
    /// The log time of the new command that made the claim. If the session has no older waiter, none can have left
    /// unnoticed, and the probation ends at once.
    first_ms: Option<u64>,
}

#[derive(Debug)]
struct Claim {
    term: u64,
    probation: Option<Probation>,
    heard_at: Instant,
    /// Stands for the proxy's stream.
    sink: Arc<dyn OutcomeSink>,
}

impl Claim {
    fn is_fresh(&self) -> bool {
        self.heard_at.elapsed() < CLAIM_TTL
    }

    fn holds_in(&self, term: u64) -> bool {
        self.sink.liveness() == Liveness::Local
            || self.term == term && !self.sink.is_gone() && self.is_fresh()
    }
}

/// The claims that a replica has received, by session.
#[derive(Debug, Default)]
pub(super) struct SessionClaims {
    claims: Mutex<BTreeMap<u64, Claim>>,
    leadership: OnceLock<watch::Receiver<Leadership>>,
}

impl SessionClaims {
    /// Sets the source of the current term. Call it before the first claim.
    pub(super) fn follow(&self, leadership: watch::Receiver<Leadership>) {
        self.leadership.get_or_init(|| leadership);
    }

    fn term(&self) -> u64 {
        self.leadership.get().map_or(0, |leadership| leadership.borrow().term)
    }

    /// Records that the proxy of `session` has just been heard through `sink`.
    pub(super) fn renew(&self, session: u64, sink: Arc<dyn OutcomeSink>, heard: Heard) {
        let term = self.term();
        let now = Instant::now();
        let mut claims = self.claims.lock();
        let unbroken = claims.get(&session).filter(|claim| claim.term == term && claim.holds_in(term));
        let probation = match (unbroken, heard) {
            (Some(claim), Heard::Alive | Heard::Command { .. }) => claim.probation,
            (None, Heard::Command { now_ms }) => Some(Probation { since: now, first_ms: Some(now_ms) }),
            (None, Heard::Alive) | (_, Heard::Resent) => Some(Probation { since: now, first_ms: None }),
        };
        claims.insert(session, Claim { term, probation, heard_at: now, sink });
    }

    /// Whether the proxy of a session counts as alive, even if its claim is on probation.
    pub(super) fn holds(&self, session: u64) -> bool {
        self.claims.lock().get(&session).is_some_and(|claim| claim.holds_in(self.term()))
    }

    /// Ends the probation of new claims whose session has no waiter from before a log time, which `has_older` tells.
    pub(super) fn confirm_new(&self, has_older: impl Fn(u64, u64) -> bool) {
        for (session, claim) in self.claims.lock().iter_mut() {
            if let Some(probation) = &mut claim.probation
                && self.is_ready()
                && probation.first_ms.take().is_some_and(|first_ms| !has_older(*session, first_ms))
            {
                claim.probation = None;
            }
        }
    }

    /// Ends the probations that have lasted long enough, if `is_polled` says that the session's proxy asks for all its waiters.
    pub(super) fn confirm_returned(&self, is_polled: impl Fn(u64) -> bool) {
        let term = self.term();
        for (session, claim) in self.claims.lock().iter_mut() {
            // This process sends no heartbeats to itself, so its claim passes into the next term.
            if claim.term != term && claim.holds_in(term) {
                claim.term = term;
                claim.probation = Some(Probation { since: Instant::now(), first_ms: None });
            }
            let is_over = |probation: &mut Probation| probation.since.elapsed() >= PROBATION;
            claim.probation.take_if(|probation| is_over(probation) && self.is_ready() && is_polled(*session));
        }
    }

    /// Whether this replica has applied the entries of earlier terms, and so knows their waiters.
    fn is_ready(&self) -> bool {
        self.leadership.get().is_some_and(|leadership| leadership.borrow().ready)
    }

    /// The sessions whose blocked clients may be served now.
    fn served<'a>(&'a self, claims: &'a BTreeMap<u64, Claim>) -> impl Iterator<Item = u64> + 'a {
        let serves = |claim: &Claim| {
            let term = self.term();
            claim.probation.is_none() && claim.term == term && claim.holds_in(term)
        };
        claims.iter().filter(move |(_, claim)| serves(claim)).map(|(session, _)| *session)
    }

    /// Names the claimed sessions in an entry that has no sections yet.
    pub(super) fn stamp(&self, entry: &mut Builder) {
        entry.claim(self.served(&self.claims.lock()));
    }

    /// Drops the old claims of sessions that no longer poll for a reply. Returns whether any claim is left.
    pub(super) fn prune(&self, polls: impl Fn(u64) -> bool) -> bool {
        let mut claims = self.claims.lock();
        claims.retain(|session, claim| claim.is_fresh() || polls(*session));
        !claims.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use meridian_router::local::BatchOutcome;

    use super::*;

    #[derive(Debug)]
    struct Proxy(Liveness, AtomicBool);

    impl OutcomeSink for Proxy {
        fn complete(self: Arc<Self>, _: u64, _: BatchOutcome) {}

        fn is_gone(&self) -> bool {
            self.1.load(Ordering::Relaxed)
        }

        fn liveness(&self) -> Liveness {
            self.0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_ends_with_its_heartbeats_its_term_or_its_stream() {
        let (leadership, seen) =
            watch::channel(Leadership { term: 1, leader: None, ready: true, ..Leadership::default() });
        let claims = SessionClaims::default();
        claims.follow(seen);
        let proxies = [Liveness::Local, Liveness::Heartbeats]
            .map(|liveness| Arc::new(Proxy(liveness, AtomicBool::new(false))));
        let renew = || {
            (0..)
                .zip(&proxies)
                .for_each(|(session, proxy)| claims.renew(session, Arc::clone(proxy) as _, Heard::Alive))
        };
        let held = || [0, 1].map(|session| claims.holds(session));
        assert_eq!(held(), [false; 2]);
        renew();
        assert_eq!(held(), [true; 2]);
        tokio::time::advance(CLAIM_TTL).await;
        assert_eq!(held(), [true, false]);
        renew();
        leadership.send_modify(|leadership| leadership.term += 1);
        assert_eq!(held(), [true, false]);
        renew();
        proxies[1..].iter().for_each(|proxy| proxy.1.store(true, Ordering::Relaxed));
        assert_eq!(held(), [true, false]);
        tokio::time::advance(CLAIM_TTL).await;
        assert!(claims.prune(|session| session == 0) && !claims.prune(|_| false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_with_earlier_waiters_is_served_only_after_its_probation() {
        let (leadership, seen) =
            watch::channel(Leadership { term: 1, leader: None, ready: true, ..Leadership::default() });
        let claims = SessionClaims::default();
        claims.follow(seen);
        let renew = |session, heard| {
            claims.renew(session, Arc::new(Proxy(Liveness::Local, AtomicBool::new(false))), heard);
        };
        let served = || claims.served(&claims.claims.lock()).collect::<Vec<_>>();
        renew(1, Heard::Command { now_ms: 7 });
        renew(2, Heard::Command { now_ms: 7 });
        renew(3, Heard::Alive);
        claims.confirm_new(|session, _| session == 2);
        claims.confirm_returned(|_| true);
        assert_eq!(served(), [1]);

        tokio::time::advance(PROBATION).await;
        claims.confirm_returned(|session| session != 3);
        assert_eq!(served(), [1, 2], "a client of the third has left, and is not cancelled yet");
        renew(1, Heard::Resent);
        renew(2, Heard::Alive);
        claims.confirm_new(|_, _| false);
        claims.confirm_returned(|_| true);
        assert_eq!(served(), [2, 3]);

        leadership.send_modify(|leadership| leadership.term += 1);
        assert!(served().is_empty());
        claims.confirm_returned(|_| true);
        tokio::time::advance(PROBATION).await;
        claims.confirm_returned(|_| true);
        assert_eq!(served(), [1, 2, 3]);
    }
}

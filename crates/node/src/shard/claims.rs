//! Tracks the proxies that this leader has recently heard from, so that only their blocked clients are served.
//!
//! A proxy *claims* its session with a blocking command, a request for a late reply, or a heartbeat. A claim holds only
//! in the term in which it was made. Every log entry names the claimed sessions, so all replicas serve the same clients.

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

#[derive(Debug)]
struct Claim {
    term: u64,
    heard_at: Instant,
    /// Stands for the proxy's stream.
    sink: Arc<dyn OutcomeSink>,
}

impl Claim {
    fn is_fresh(&self) -> bool {
        self.heard_at.elapsed() < CLAIM_TTL
    }

    fn holds_in(&self, term: u64) -> bool {
        let is_open = self.term == term && !self.sink.is_gone();
        match self.sink.liveness() {
            Liveness::Local => true,
            Liveness::Heartbeats => is_open && self.is_fresh(),
            Liveness::OpenStream => is_open,
        }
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
    pub(super) fn renew(&self, session: u64, sink: Arc<dyn OutcomeSink>) {
        let claim = Claim { term: self.term(), heard_at: Instant::now(), sink };
        self.claims.lock().insert(session, claim);
    }

    /// Whether the blocked clients of a session may be served now.
    pub(super) fn holds(&self, session: u64) -> bool {
        self.claims.lock().get(&session).is_some_and(|claim| claim.holds_in(self.term()))
    }

    /// Names the claimed sessions in an entry that has no sections yet.
    pub(super) fn stamp(&self, entry: &mut Builder) {
        let claims = self.claims.lock();
        let claimed = claims.iter().filter(|(_, claim)| claim.holds_in(self.term()));
        entry.claim(claimed.map(|(session, _)| *session));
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
        let (leadership, seen) = watch::channel(Leadership { term: 1, leader: None, ready: true });
        let claims = SessionClaims::default();
        claims.follow(seen);
        let proxies = [Liveness::Local, Liveness::Heartbeats, Liveness::OpenStream]
            .map(|liveness| Arc::new(Proxy(liveness, AtomicBool::new(false))));
        let renew =
            || (0..).zip(&proxies).for_each(|(session, proxy)| claims.renew(session, Arc::clone(proxy) as _));
        let held = || [0, 1, 2].map(|session| claims.holds(session));
        assert_eq!(held(), [false; 3]);
        renew();
        assert_eq!(held(), [true; 3]);
        tokio::time::advance(CLAIM_TTL).await;
        assert_eq!(held(), [true, false, true]);
        renew();
        leadership.send_modify(|leadership| leadership.term += 1);
        assert_eq!(held(), [true, false, false]);
        renew();
        proxies[1..].iter().for_each(|proxy| proxy.1.store(true, Ordering::Relaxed));
        assert_eq!(held(), [true, false, false]);
        tokio::time::advance(CLAIM_TTL).await;
        assert!(claims.prune(|session| session == 0) && !claims.prune(|_| false));
    }
}

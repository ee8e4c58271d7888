//! Delivers invalidation messages to a REDIRECT target that is connected to another process.
//!
//! Delivery is retried until that process acknowledges it. Invalidations that arrive in the meantime are merged into
//! the next message. If a message may have been lost, the next one invalidates everything, so a lost message never
//! leaves a stale value in the cache.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use meridian_router::pubsub::QueryOutcome;
use meridian_rt::{Backoff, Retry, clock::Instant, retry::Forever};

use super::{TrackedClient, Tracking, flight::Invalidation, message};
use crate::clients::{ClientFlags, ConnectedClient};

/// Pending keys beyond this many bytes are replaced by an invalidation of everything.
const KEYS_BYTES_MAX: usize = 1 << 20;
/// Initial and maximum backoff between attempts to reach the target's process.
const REDIRECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(10));
/// How long the target's process may be unreachable before the client gets `tracking-redir-broken`.
const BROKEN_REDIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pending invalidations of one client, for its redirect target.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: PendingInvalidation,
    /// A task is draining the outbox.
    is_sent: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum PendingInvalidation {
    #[default]
    Nothing,
    Keys {
        keys: BTreeSet<Bytes>,
        bytes: usize,
    },
    All,
}

impl Outbox {
    /// Merges an invalidation into the pending one. Returns true if the caller must start a sender task.
    fn add(&mut self, invalid: &Invalidation) -> bool {
        let (mut keys, mut bytes) = match mem::take(&mut self.waiting) {
            PendingInvalidation::Nothing => (BTreeSet::new(), 0),
            PendingInvalidation::Keys { keys, bytes } => (keys, bytes),
            PendingInvalidation::All => (BTreeSet::new(), KEYS_BYTES_MAX + 1),
        };
        match invalid {
            Invalidation::All => bytes = KEYS_BYTES_MAX + 1,
            Invalidation::Keys(more) => {
                bytes += more.iter().map(Bytes::len).sum::<usize>();
                keys.extend(more.iter().cloned());
            }
        }
        self.waiting = if bytes > KEYS_BYTES_MAX {
            PendingInvalidation::All
        } else {
            PendingInvalidation::Keys { keys, bytes }
        };
        !mem::replace(&mut self.is_sent, true)
    }

    /// Takes the next invalidation to send. After `None` the sender task must end.
    fn take(&mut self) -> Option<Invalidation> {
        match mem::take(&mut self.waiting) {
            PendingInvalidation::Nothing => {
                self.is_sent = false;
                None
            }
            PendingInvalidation::Keys { keys, .. } => Some(Invalidation::Keys(keys.into_iter().collect())),
            PendingInvalidation::All => Some(Invalidation::All),
        }
    }
}

impl Tracking {
    /// Queues an invalidation for a redirect target in another process.
    pub(super) fn deliver_remote(&self, tracked: &Arc<TrackedClient>, invalid: &Invalidation) {
        if tracked.outbox().add(invalid) {
            tokio::spawn(send(Weak::clone(&self.this), Arc::clone(tracked)));
        }
    }

    /// Delivers an invalidation from another process to its redirect target in this one. `keys` is `None` for all
    /// keys. Returns false if the target is gone or closing.
    pub(crate) fn deliver_redirected(&self, client: &Arc<ConnectedClient>, keys: Option<Vec<Bytes>>) -> bool {
        if client.is_leaving() {
            return false;
        }
        let Some(output) = client.output() else { return false };
        let mut bytes = Vec::new();
        message(client, true, &keys.map_or(Invalidation::All, Invalidation::Keys), &mut bytes);
        if !bytes.is_empty() {
            self.put_out(client, &output, &bytes);
        }
        true
    }
}

/// Sends until the outbox is empty.
async fn send(tracking: Weak<Tracking>, tracked: Arc<TrackedClient>) {
    let client = tracked.client();
    let mut silence = RedirectRetry::new(client.redirect());
    loop {
        let Some(invalid) = tracked.outbox().take() else { return };
        let Some(tracking) = tracking.upgrade() else { return };
        let redirect = client.redirect();
        if redirect != silence.redirect {
            silence = RedirectRetry::new(redirect);
        }
        let target =
            u64::try_from(redirect).ok().filter(|id| *id > 0 && !tracking.registry.has_given_out(*id));
        let Some(target) = target else {
            // The client has changed its redirect target in the meantime.
            if tracked.is_on() {
                tracking.deliver(&tracked, &invalid);
            }
            continue;
        };
        match tracking.remote_clients.ask(target, &question(&invalid, &target.to_string())).await {
            QueryOutcome::Given(_) => {
                if silence.since.is_some() {
                    client.set(ClientFlags::BROKEN_REDIRECT, false);
                }
                silence = RedirectRetry::new(redirect);
            }
            QueryOutcome::NoSuchClient => tracking.report_broken_redirect(&tracked, redirect),
            QueryOutcome::NoSuchProcess | QueryOutcome::Unknown => {
                tracked.outbox().add(&Invalidation::All);
                let since = *silence.since.get_or_insert_with(Instant::now);
                let is_notified = client.flags().contains(ClientFlags::BROKEN_REDIRECT);
                if since.elapsed() >= BROKEN_REDIRECT_TIMEOUT && !is_notified && client.redirect() == redirect
                {
                    tracking.report_broken_redirect(&tracked, redirect);
                }
                drop(tracking);
                // Retry after the backoff, or as soon as the client changes its redirect target.
                drop(silence.retry.wait_with(|delay| tokio::time::timeout(delay, tracked.chosen())).await);
            }
        }
    }
}

/// The retry state for a redirect target: since when its process is unreachable, and the backoff.
struct RedirectRetry {
    redirect: i64,
    since: Option<Instant>,
    retry: Retry<Forever>,
}

impl RedirectRetry {
    fn new(redirect: i64) -> RedirectRetry {
        RedirectRetry { redirect, since: None, retry: Retry::forever(REDIRECT_BACKOFF) }
    }
}

fn question<'a>(invalid: &'a Invalidation, target: &'a str) -> Vec<&'a [u8]> {
    match invalid {
        Invalidation::All => vec![b"INVALIDATE-ALL", target.as_bytes()],
        Invalidation::Keys(keys) => {
            let words = [&b"INVALIDATE"[..], target.as_bytes()].into_iter();
            words.chain(keys.iter().map(|key| &key[..])).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &[&'static str]) -> Invalidation {
        Invalidation::Keys(names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect())
    }

    #[test]
    fn pending_invalidations_are_coalesced_and_have_one_sender() {
        let mut outbox = Outbox::default();
        assert!(outbox.add(&keys(&["b"])));
        assert_eq!(outbox.take(), Some(keys(&["b"])));
        assert!(!outbox.add(&keys(&["b", "a"])) && !outbox.add(&keys(&["a"])));
        assert_eq!(outbox.take(), Some(keys(&["a", "b"])));
        assert!(!outbox.add(&Invalidation::All) && !outbox.add(&keys(&["a"])));
        assert_eq!(outbox.take(), Some(Invalidation::All));
        assert_eq!(outbox.take(), None);
        assert!(outbox.add(&keys(&["a"])), "nobody sends any more");
    }

    #[test]
    fn too_many_keys_are_everything() {
        let mut outbox = Outbox::default();
        let long = Bytes::from(vec![b'x'; KEYS_BYTES_MAX]);
        outbox.add(&Invalidation::Keys(vec![long]));
        assert!(matches!(outbox.waiting, PendingInvalidation::Keys { .. }));
        outbox.add(&keys(&["a"]));
        assert_eq!(outbox.waiting, PendingInvalidation::All);
    }
}

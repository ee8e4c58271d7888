//! Subscribes to the key changes of a shard, for client-side caching (`CLIENT TRACKING`).
//!
//! While tracking is on, the link subscribes at a leader before it sends anything else there. So a change to a key
//! that was read there can be missed only if the leader is lost. In that case, and again when a new leader is found,
//! all cached keys of the shard are invalidated.

use std::{collections::BTreeSet, fmt, sync::Arc};

use meridian_proto::exec::{ExecRequest, TrackingAsked};
use meridian_topology::{DatabaseId, ShardId};
use tokio::sync::watch;

use super::{LeaderReport, Link, LinkState, LinkTarget, blocked};
use crate::local::{BatchOutcome, TouchedKeys, Tracker};

/// The bit that marks tracking tickets, together with [`blocked::TICKET`].
pub(super) const TICKET: u64 = 1 << 61;

/// Receives invalidations for the clients of this process that cache keys. Called with link locks held, so it must not
/// call the router.
pub trait ClientCaches: Send + Sync + fmt::Debug {
    /// Reports the keys that the commands of a log entry touched, before the commands are answered. `clients` has, for
    /// each command, the client of this process that sent it, or 0.
    fn touched(&self, shard: ShardId, clients: &[u64], touched: &[TouchedKeys]);

    /// Reports that any key of the shard may have changed.
    fn lost(&self, shard: ShardId);
}

/// The databases that have tracking clients in this process.
pub(crate) type TrackedDatabases = Arc<BTreeSet<DatabaseId>>;

#[derive(Debug, Default)]
pub(super) struct LinkTracking {
    wanted: bool,
    databases: TrackedDatabases,
    /// The current subscription is at another node, and names its databases.
    is_selective: bool,
    /// The requests of the current subscription that are not confirmed yet.
    unconfirmed: usize,
    /// The ticket of the current subscription; 0 for none.
    asked: u64,
    next: u64,
    /// The tracker registered with the local replica, if this process leads the shard.
    here: Option<Arc<dyn Tracker>>,
    begun: watch::Sender<bool>,
}

impl LinkTracking {
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted
    }

    fn next_ticket(&mut self) -> u64 {
        self.next = (self.next + 1) & (TICKET - 1);
        self.asked = blocked::TICKET | TICKET | self.next;
        self.asked
    }
}

/// Forwards the key changes of a leader in this process to the link.
#[derive(derive_more::Debug)]
#[debug("LocalInvalidations({ticket})")]
struct LocalInvalidations {
    link: std::sync::Weak<Link>,
    ticket: u64,
}

impl Tracker for LocalInvalidations {
    fn touched(&self, touched: &[TouchedKeys]) {
        if let Some(link) = self.link.upgrade() {
            link.touched(touched);
        }
    }

    fn ended(&self) {
        if let Some(link) = self.link.upgrade() {
            link.complete(self.ticket, BatchOutcome::NotLeader(None), LeaderReport::default());
        }
    }
}

impl Link {
    /// Subscribes to the key changes of these databases. Only `changed` has been added or removed since the last call.
    pub(crate) fn track(&self, databases: &TrackedDatabases, changed: Option<DatabaseId>) {
        let wanted = !databases.is_empty();
        let mut state = self.state.lock();
        state.tracking.databases = Arc::clone(databases);
        if state.tracking.wanted == wanted {
            if let Some(database) = changed
                && state.tracking.is_selective
            {
                self.change_tracking(&mut state, database);
            }
            return;
        }
        if !wanted {
            self.stop_tracking(&mut state);
        }
        state.tracking.wanted = wanted;
        self.begin_tracking(&mut state);
    }

    fn change_tracking(&self, state: &mut LinkState, database: DatabaseId) {
        let Some((_, LinkTarget::Remote(peer))) = state.target.clone() else { return };
        let is_added = state.tracking.databases.contains(&database);
        if is_added {
            state.tracking.unconfirmed += 1;
            state.tracking.begun.send_replace(false);
        }
        let asked = if is_added { TrackingAsked::Add } else { TrackingAsked::Remove };
        if !peer.send(ExecRequest { database: database.0, ..self.asking(state.tracking.asked, asked) }) {
            self.search(state, None);
        }
    }

    /// Returns once the leader has confirmed the subscription to key changes.
    pub(crate) async fn tracked(&self) {
        let mut begun = self.state.lock().tracking.begun.subscribe();
        // The sender lives as long as the link.
        drop(begun.wait_for(|begun| *begun).await);
    }

    /// Subscribes to key changes at the leader, if tracking is on.
    pub(super) fn begin_tracking(&self, state: &mut LinkState) {
        if !state.tracking.wanted {
            return;
        }
        let Some((_, target)) = state.target.clone() else { return self.search(state, None) };
        let ticket = state.tracking.next_ticket();
        match target {
            LinkTarget::Remote(peer) => {
                let tracked_databases = state.tracking.databases.iter().map(|id| id.0).collect();
                state.tracking.is_selective = true;
                state.tracking.unconfirmed = 1;
                if !peer.send(ExecRequest { tracked_databases, ..self.asking(ticket, TrackingAsked::Begin) })
                {
                    self.search(state, None);
                }
            }
            LinkTarget::Local(replica) => {
                let tracker: Arc<dyn Tracker> =
                    Arc::new(LocalInvalidations { link: std::sync::Weak::clone(&self.this), ticket });
                match replica.track(Arc::clone(&tracker)) {
                    Ok(()) => {
                        state.tracking.here = Some(tracker);
                        state.tracking.begun.send_replace(true);
                    }
                    Err(leader) => self.search(state, leader),
                }
            }
        }
    }

    /// Called when the target is dropped: if there was a subscription, ends it and invalidates the cached keys.
    pub(super) fn give_up_tracking(&self, state: &mut LinkState) {
        if state.tracking.asked != 0 {
            self.end_tracking(state);
        }
    }

    /// Called when the target changes: ends the subscription and invalidates the cached keys, which may be stale.
    pub(super) fn end_tracking(&self, state: &mut LinkState) {
        if !state.tracking.wanted {
            return;
        }
        self.stop_tracking(state);
        if let Some(caches) = self.finder.caches() {
            caches.lost(self.shard);
        }
    }

    /// Unsubscribes from the target and invalidates the subscription's ticket.
    fn stop_tracking(&self, state: &mut LinkState) {
        state.tracking.begun.send_replace(false);
        let ticket = std::mem::replace(&mut state.tracking.asked, 0);
        state.tracking.is_selective = false;
        let here = state.tracking.here.take();
        match (&state.target, here) {
            (Some((_, LinkTarget::Local(replica))), Some(here)) => replica.untrack(&here),
            // The send may fail: a broken stream ends the subscription too.
            (Some((_, LinkTarget::Remote(peer))), _) if ticket != 0 => {
                peer.send(self.asking(ticket, TrackingAsked::End));
            }
            _ => {}
        }
    }

    fn asking(&self, ticket: u64, asked: TrackingAsked) -> ExecRequest {
        ExecRequest { ticket, shard: self.shard.0, tracking: asked.into(), ..ExecRequest::default() }
    }

    /// Handles the leader's confirmation of the subscription, or its notice that the subscription has ended.
    pub(super) fn settle_tracking(&self, state: &mut LinkState, ticket: u64, outcome: BatchOutcome) {
        if ticket != state.tracking.asked || !state.tracking.wanted {
            return;
        }
        match outcome {
            BatchOutcome::Done(_) => {
                state.tracking.unconfirmed = state.tracking.unconfirmed.saturating_sub(1);
                state.tracking.begun.send_replace(state.tracking.unconfirmed == 0);
            }
            BatchOutcome::NotLeader(hint) => self.search(state, hint),
            _ => self.search(state, None),
        }
    }

    /// Passes the keys that the commands of a log entry touched on to the caches.
    pub(crate) fn touched(&self, touched: &[TouchedKeys]) {
        let clients: Vec<u64> = {
            let state = self.state.lock();
            if !state.tracking.wanted {
                return;
            }
            touched.iter().map(|touched| state.client_of(touched.session, touched.sequence)).collect()
        };
        if let Some(caches) = self.finder.caches() {
            caches.touched(self.shard, &clients, touched);
        }
    }
}

impl LinkState {
    /// The client of this process that sent a command, if the command is in flight or blocked; otherwise 0.
    fn client_of(&self, session: u64, sequence: u64) -> u64 {
        let waits = self.waiting.client(session, sequence);
        if waits != 0 || session != self.session {
            return waits;
        }
        let holds = |first: u64, count: u32| (first..first + u64::from(count)).contains(&sequence);
        let logged = self.items.iter().filter(|item| item.first_sequence != 0);
        let item = logged
            .take_while(|item| item.first_sequence <= sequence)
            .find(|item| holds(item.first_sequence, item.count));
        item.map_or(0, |item| {
            item.waiter.as_ref().and_then(|waiter| waiter.target.on_behalf_of()).unwrap_or(item.client)
        })
    }
}

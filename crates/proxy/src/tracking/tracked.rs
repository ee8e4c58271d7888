//! Holds the tracking state of one client: its mode, prefixes and in-flight batches.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use bitflags::bitflags;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{
    InFlightGuard, Tracking,
    flight::{InFlightReads, Invalidation},
    redirected::Outbox,
};
use crate::{
    BufferLease,
    clients::{ClientFlags, ConnectedClient},
    connection::Output,
};

bitflags! {
    /// The options of CLIENT TRACKING.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct TrackingMode: u32 {
        const ON = 1 << 0;
        /// Invalidate all keys with the given prefixes, whether the client has read them or not.
        const BCAST = 1 << 1;
        /// Track only keys that are read right after CLIENT CACHING YES.
        const OPTIN = 1 << 2;
        /// Do not track keys that are read right after CLIENT CACHING NO.
        const OPTOUT = 1 << 3;
        /// Send no invalidations for the client's own writes.
        const NOLOOP = 1 << 4;
        /// CLIENT CACHING was called and applies to the next command.
        const CACHING = 1 << 5;
    }
}

/// The tracking state of one client, shared between its connection and the tasks that send invalidations.
#[derive(Debug)]
pub(crate) struct TrackedClient {
    client: Arc<ConnectedClient>,
    output: Arc<Output>,
    mode: AtomicU32,
    prefixes: Mutex<BTreeMap<Bytes, BufferLease>>,
    /// The in-flight batches, oldest first.
    flights: Mutex<InFlightQueue>,
    /// The client has read nothing since its whole cache was last invalidated.
    clean: AtomicBool,
    /// Pending invalidations for a redirect target in another process.
    outbox: Mutex<Outbox>,
    /// Notified when the redirect target is set or cleared.
    chosen: Notify,
}

#[derive(Debug, Default)]
struct InFlightQueue {
    last: u64,
    in_flight: Vec<InFlightReads>,
}

impl TrackedClient {
    fn new(client: Arc<ConnectedClient>, output: Arc<Output>) -> TrackedClient {
        TrackedClient {
            client,
            output,
            mode: AtomicU32::new(0),
            prefixes: Mutex::default(),
            flights: Mutex::default(),
            clean: AtomicBool::new(true),
            outbox: Mutex::default(),
            chosen: Notify::new(),
        }
    }

    pub(crate) fn client(&self) -> &Arc<ConnectedClient> {
        &self.client
    }

    pub(super) fn output(&self) -> &Arc<Output> {
        &self.output
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Waits until the redirect target may have changed.
    pub(super) async fn chosen(&self) {
        self.chosen.notified().await;
    }

    pub(crate) fn mode(&self) -> TrackingMode {
        TrackingMode::from_bits_truncate(self.mode.load(Ordering::Acquire))
    }

    pub(crate) fn is_on(&self) -> bool {
        self.mode().contains(TrackingMode::ON)
    }

    pub(super) fn set(&self, mode: TrackingMode, redirect: u64) {
        let caching = self.mode() & TrackingMode::CACHING;
        self.mode.store((mode | TrackingMode::ON | caching).bits(), Ordering::Release);
        self.client.set_redirect(i64::try_from(redirect).unwrap_or(i64::MAX));
        self.client.set(ClientFlags::TRACKING, true);
        self.client.set(ClientFlags::BROKEN_REDIRECT, false);
        self.client.set(ClientFlags::BCAST, mode.contains(TrackingMode::BCAST));
        self.chosen.notify_one();
    }

    /// Turns tracking off and returns the prefixes that the client had.
    pub(super) fn clear(&self) -> impl Iterator<Item = Bytes> + use<> {
        self.mode.store(0, Ordering::Release);
        self.client.set_redirect(-1);
        for what in [ClientFlags::TRACKING, ClientFlags::BROKEN_REDIRECT, ClientFlags::BCAST] {
            self.client.set(what, false);
        }
        self.chosen.notify_one();
        mem::take(&mut *self.prefixes.lock()).into_keys()
    }

    /// Sets or clears the CLIENT CACHING flag.
    pub(crate) fn set_caching(&self, caching: bool) {
        if caching {
            self.mode.fetch_or(TrackingMode::CACHING.bits(), Ordering::AcqRel);
        } else {
            self.mode.fetch_and(!TrackingMode::CACHING.bits(), Ordering::AcqRel);
        }
    }

    /// Whether the client may cache the keys that the next command reads.
    pub(crate) fn remembers(&self) -> bool {
        let mode = self.mode();
        let caching = mode.contains(TrackingMode::CACHING);
        mode.contains(TrackingMode::ON)
            && (caching || !mode.contains(TrackingMode::OPTIN))
            && !(caching && mode.contains(TrackingMode::OPTOUT))
    }

    pub(super) fn add_prefix(&self, prefix: Bytes, lease: BufferLease) {
        self.prefixes.lock().insert(prefix, lease);
    }

    pub(crate) fn prefixes(&self) -> Vec<Bytes> {
        self.prefixes.lock().keys().cloned().collect()
    }

    /// Sets the `clean` flag and returns its previous value. A `BCAST` client never counts as clean, because other
    /// connections may fill its cache.
    pub(super) fn set_clean(&self, clean: bool) -> bool {
        self.clean.swap(clean, Ordering::AcqRel) && !self.mode().contains(TrackingMode::BCAST)
    }

    pub(super) fn begin_flight(&self, reads: Vec<Bytes>, scripts: bool, lease: BufferLease) -> u64 {
        let mut flights = self.flights.lock();
        flights.last += 1;
        let number = flights.last;
        flights.in_flight.push(InFlightReads::new(number, reads, scripts, lease));
        number
    }

    /// Ends a batch's flight and returns the invalidations to send after its replies.
    pub(super) fn end_flight(&self, number: u64) -> Vec<Invalidation> {
        let mut flights = self.flights.lock();
        let at = flights.in_flight.iter().position(|flight| flight.number == number);
        at.map(|at| flights.in_flight.remove(at).into_deferred_invalidations()).unwrap_or_default()
    }

    /// Whether an in-flight batch reads the key.
    pub(super) fn is_reading(&self, key: &Bytes) -> bool {
        self.flights.lock().in_flight.iter().any(|flight| flight.is_reading(key))
    }

    /// Adds keys that a script has read to the in-flight batches that call scripts. Returns whether there are any, in
    /// which case the client may cache the keys.
    pub(super) fn add_reads(&self, keys: &[Bytes]) -> bool {
        let mut any = false;
        for flight in &mut self.flights.lock().in_flight {
            any |= flight.add_reads(keys);
        }
        any
    }

    /// Defers an invalidation until after the replies of the newest in-flight batch. Returns false if none is in
    /// flight.
    pub(super) fn defer_invalidation(&self, invalid: &Invalidation) -> bool {
        let mut flights = self.flights.lock();
        let Some(newest) = flights.in_flight.last_mut() else { return false };
        newest.invalidate_after(invalid.clone());
        true
    }

    /// Schedules a repeat of an invalidation after each in-flight batch that it affects.
    pub(super) fn repeat_invalidation(&self, invalid: &Invalidation) {
        for flight in &mut self.flights.lock().in_flight {
            if let Some(part) = flight.part_of(invalid) {
                flight.invalidate_after(part);
            }
        }
    }
}

/// Owns a connection's tracking state, and turns tracking off when dropped.
#[derive(Debug)]
pub(crate) struct TrackingGuard {
    tracking: Arc<Tracking>,
    tracked: Arc<TrackedClient>,
}

impl TrackingGuard {
    pub(crate) fn new(
        tracking: Arc<Tracking>,
        client: Arc<ConnectedClient>,
        output: Arc<Output>,
    ) -> TrackingGuard {
        TrackingGuard { tracking, tracked: Arc::new(TrackedClient::new(client, output)) }
    }

    pub(crate) fn tracked(&self) -> &Arc<TrackedClient> {
        &self.tracked
    }

    /// Registers a batch that is about to be sent as in flight.
    pub(crate) fn begin(&self, reads: Vec<Bytes>, scripts: bool) -> Option<InFlightGuard> {
        self.tracking.begin(&self.tracked, reads, scripts)
    }
}

impl Drop for TrackingGuard {
    fn drop(&mut self) {
        self.tracking.disable(&self.tracked);
    }
}

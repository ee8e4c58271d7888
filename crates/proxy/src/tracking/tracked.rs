//! A client that is told which keys change.

use std::{
    collections::BTreeSet,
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
    clients::{Client, ClientFlags},
    connection::Output,
};

bitflags! {
    /// How a client is told.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct TrackingMode: u32 {
        const ON = 1 << 0;
        /// Of all keys with certain prefixes, read or not.
        const BCAST = 1 << 1;
        /// Only of keys that are read behind CLIENT CACHING YES.
        const OPTIN = 1 << 2;
        /// Not of keys that are read behind CLIENT CACHING NO.
        const OPTOUT = 1 << 3;
        /// Not of its own changes.
        const NOLOOP = 1 << 4;
        /// CLIENT CACHING was called, for the next command.
        const CACHING = 1 << 5;
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct TrackedClient {
    client: Arc<Client>,
    output: Arc<Output>,
    mode: AtomicU32,
    prefixes: Mutex<BTreeSet<Bytes>>,
    /// Oldest first.
    flights: Mutex<InFlightQueue>,
    /// It has read nothing since it was last told that everything may have changed.
    clean: AtomicBool,
    /// For the client of another process to which its messages go.
    outbox: Mutex<Outbox>,
    /// It has chosen where its messages go.
    chosen: Notify,
}

#[derive(Debug, Default)]
struct InFlightQueue {
    last: u64,
    in_flight: Vec<InFlightReads>,
}

impl TrackedClient {
    fn new(client: Arc<Client>, output: Arc<Output>) -> TrackedClient {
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

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(super) fn output(&self) -> &Arc<Output> {
        &self.output
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Returns when the client may have chosen anew where its messages go.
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

    /// As if it had never been told anything; the prefixes that it had.
    pub(super) fn clear(&self) -> BTreeSet<Bytes> {
        self.mode.store(0, Ordering::Release);
        self.client.set_redirect(-1);
        for what in [ClientFlags::TRACKING, ClientFlags::BROKEN_REDIRECT, ClientFlags::BCAST] {
            self.client.set(what, false);
        }
        self.chosen.notify_one();
        mem::take(&mut *self.prefixes.lock())
    }

    /// CLIENT CACHING, and its end.
    pub(crate) fn set_caching(&self, caching: bool) {
        if caching {
            self.mode.fetch_or(TrackingMode::CACHING.bits(), Ordering::AcqRel);
        } else {
            self.mode.fetch_and(!TrackingMode::CACHING.bits(), Ordering::AcqRel);
        }
    }

    /// Whether what the next command reads may be cached.
    pub(crate) fn remembers(&self) -> bool {
        let mode = self.mode();
        let caching = mode.contains(TrackingMode::CACHING);
        mode.contains(TrackingMode::ON)
            && (caching || !mode.contains(TrackingMode::OPTIN))
            && !(caching && mode.contains(TrackingMode::OPTOUT))
    }

    pub(super) fn add_prefix(&self, prefix: Bytes) {
        self.prefixes.lock().insert(prefix);
    }

    pub(crate) fn prefixes(&self) -> Vec<Bytes> {
        self.prefixes.lock().iter().cloned().collect()
    }

    /// What it was before. With `BCAST` it never is: others may read for it.
    pub(super) fn set_clean(&self, clean: bool) -> bool {
        self.clean.swap(clean, Ordering::AcqRel) && !self.mode().contains(TrackingMode::BCAST)
    }

    pub(super) fn begin_flight(&self, reads: Vec<Bytes>, scripts: bool) -> u64 {
        let mut flights = self.flights.lock();
        flights.last += 1;
        let number = flights.last;
        flights.in_flight.push(InFlightReads::new(number, reads, scripts));
        number
    }

    /// What is to be told now that the replies are put out.
    pub(super) fn end_flight(&self, number: u64) -> Vec<Invalidation> {
        let mut flights = self.flights.lock();
        let at = flights.in_flight.iter().position(|flight| flight.number == number);
        at.map(|at| flights.in_flight.remove(at).land()).unwrap_or_default()
    }

    /// Whether replies under way may hold the key.
    pub(super) fn is_reading(&self, key: &Bytes) -> bool {
        self.flights.lock().in_flight.iter().any(|flight| flight.is_reading(key))
    }

    /// Adds keys that a script has read to what replies under way may hold; whether the client may cache them.
    pub(super) fn add_reads(&self, keys: &[Bytes]) -> bool {
        let mut any = false;
        for flight in &mut self.flights.lock().in_flight {
            any |= flight.add_reads(keys);
        }
        any
    }

    /// Tells it behind the newest replies under way; whether there are any.
    pub(super) fn defer_invalidation(&self, invalid: &Invalidation) -> bool {
        let mut flights = self.flights.lock();
        let Some(newest) = flights.in_flight.last_mut() else { return false };
        newest.invalidate_after(invalid.clone());
        true
    }

    /// Tells it behind those replies under way that may hold any of it.
    pub(super) fn repeat_invalidation(&self, invalid: &Invalidation) {
        for flight in &mut self.flights.lock().in_flight {
            if let Some(part) = flight.part_of(invalid) {
                flight.invalidate_after(part);
            }
        }
    }
}

/// A connection's tracking; over when it is dropped.
#[derive(Debug)]
pub(crate) struct TrackingGuard {
    tracking: Arc<Tracking>,
    tracked: Arc<TrackedClient>,
}

impl TrackingGuard {
    pub(crate) fn new(tracking: Arc<Tracking>, client: Arc<Client>, output: Arc<Output>) -> TrackingGuard {
        TrackingGuard { tracking, tracked: Arc::new(TrackedClient::new(client, output)) }
    }

    pub(crate) fn tracked(&self) -> &Arc<TrackedClient> {
        &self.tracked
    }

    /// Commands are about to be sent.
    pub(crate) fn begin(&self, reads: Vec<Bytes>, scripts: bool) -> Option<InFlightGuard> {
        self.tracking.begin(&self.tracked, reads, scripts)
    }
}

impl Drop for TrackingGuard {
    fn drop(&mut self) {
        self.tracking.disable(&self.tracked);
    }
}

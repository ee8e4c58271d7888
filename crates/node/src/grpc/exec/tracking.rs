//! Sends key invalidations for client-side caching to a remote proxy. They travel on its exec stream, ahead of the
//! replies to the commands that caused them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use meridian_proto::exec::{ExecRequest, ExecResponse, ExecStatus, Touched as WireTouched, TrackingAsked};
use meridian_router::local::{BatchOutcome, Replica, TouchedKeys, Tracker};
use meridian_topology::ShardId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::response;
use crate::shard::{Shard, Shards};

/// When more bytes of keys are queued for a proxy, its subscription ends. The proxy resubscribes and treats all keys
/// as changed.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Approximate memory per key in addition to its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// The shards whose key changes one stream has subscribed to.
#[derive(Debug, Default)]
pub(super) struct TrackedShards {
    shards: BTreeMap<u32, (Weak<Shard>, Arc<InvalidationSender>)>,
    waiting: Arc<AtomicUsize>,
}

/// Sends one shard's invalidations to the proxy.
#[derive(Debug)]
struct InvalidationSender {
    sender: mpsc::UnboundedSender<ExecResponse>,
    shard: u32,
    ticket: u64,
    /// `None`: all.
    databases: Option<Mutex<BTreeSet<u32>>>,
    waiting: Arc<AtomicUsize>,
    cut: AtomicBool,
}

impl InvalidationSender {
    fn send(&self, status: ExecStatus, touched: Vec<WireTouched>) {
        let ticket = self.ticket;
        let shard = self.shard;
        let status = status.into();
        // Sending fails only if the stream has closed, which the proxy notices on its own.
        drop(self.sender.send(ExecResponse { ticket, shard, status, touched, ..ExecResponse::default() }));
    }
}

impl Tracker for InvalidationSender {
    fn touched(&self, touched: &[TouchedKeys]) {
        if self.cut.load(Ordering::Acquire) {
            return;
        }
        let touched: Vec<WireTouched> = {
            let databases = self.databases.as_ref().map(Mutex::lock);
            let is_wanted =
                |one: &&TouchedKeys| databases.as_ref().is_none_or(|ids| ids.contains(&one.database.0));
            touched.iter().filter(is_wanted).map(wire).collect()
        };
        if touched.is_empty() {
            return;
        }
        let bytes = weight(&touched);
        if self.waiting.fetch_add(bytes, Ordering::AcqRel) > WAITING_BYTES_MAX {
            self.waiting.fetch_sub(bytes, Ordering::AcqRel);
            self.cut.store(true, Ordering::Release);
            tracing::info!(
                shard = self.shard,
                "a proxy is too slow: ending its subscription to key invalidations"
            );
            return self.send(ExecStatus::TrackingEnded, Vec::new());
        }
        self.send(ExecStatus::Touched, touched);
    }

    fn ended(&self) {
        self.send(ExecStatus::TrackingEnded, Vec::new());
    }
}

fn wire(touched: &TouchedKeys) -> WireTouched {
    let TouchedKeys { session, sequence, changed, read, flushed, database } = touched.clone();
    WireTouched { session, sequence, changed, read, flushed, database: database.0 }
}

fn weight(touched: &[WireTouched]) -> usize {
    let keys = touched.iter().flat_map(|touched| touched.changed.iter().chain(&touched.read));
    keys.map(|key| key.len() + KEY_OVERHEAD_BYTES).sum()
}

impl TrackedShards {
    /// Starts, changes or ends the subscription to a shard. Only a request to start or to add gets a response.
    pub(super) fn asked(
        &mut self,
        shards: &Shards,
        sender: &mpsc::UnboundedSender<ExecResponse>,
        asked: TrackingAsked,
        request: &ExecRequest,
    ) -> Option<ExecResponse> {
        let id = request.shard;
        let ticket = request.ticket;
        let outlet = self.shards.get(&id).map(|(_, outlet)| outlet).filter(|outlet| outlet.ticket == ticket);
        let databases = outlet.and_then(|outlet| outlet.databases.as_ref());
        match asked {
            TrackingAsked::Unspecified | TrackingAsked::Begin => {}
            TrackingAsked::Add => {
                let Some(databases) = databases else {
                    return Some(response(id, ticket, BatchOutcome::NotLeader(None)));
                };
                databases.lock().insert(request.database);
                return Some(response(id, ticket, BatchOutcome::Done(bytes::Bytes::new())));
            }
            TrackingAsked::Remove => {
                databases?.lock().remove(&request.database);
                return None;
            }
            TrackingAsked::End => {
                if outlet.is_some() {
                    self.end(id);
                }
                return None;
            }
        }
        let databases: BTreeSet<u32> = request.tracked_databases.iter().copied().collect();
        self.end(id);
        let Some(shard) = shards.get(ShardId(id)) else {
            return Some(response(id, ticket, BatchOutcome::NotLeader(None)));
        };
        let outlet = Arc::new(InvalidationSender {
            sender: sender.clone(),
            shard: id,
            ticket,
            databases: (!databases.is_empty()).then(|| Mutex::new(databases)),
            waiting: Arc::clone(&self.waiting),
            cut: AtomicBool::new(false),
        });
        // Invalidations cannot overtake this response: the stream drains its queue only afterwards.
        if let Err(leader) = shard.track(Arc::clone(&outlet) as _) {
            return Some(response(id, ticket, BatchOutcome::NotLeader(leader)));
        }
        self.shards.insert(id, (Arc::downgrade(&shard), outlet));
        Some(response(id, ticket, BatchOutcome::Done(bytes::Bytes::new())))
    }

    /// Accounts for a response that leaves the queue. Returns the size of its keys in bytes.
    pub(super) fn taken(&self, response: &ExecResponse) -> usize {
        if response.touched.is_empty() {
            return 0;
        }
        let bytes = weight(&response.touched);
        self.waiting.fetch_sub(bytes, Ordering::AcqRel);
        bytes
    }

    fn end(&mut self, id: u32) {
        let Some((shard, outlet)) = self.shards.remove(&id) else { return };
        if let Some(shard) = shard.upgrade() {
            shard.untrack(&(outlet as Arc<dyn Tracker>));
        }
    }
}

impl Drop for TrackedShards {
    fn drop(&mut self) {
        for id in self.shards.keys().copied().collect::<Vec<_>>() {
            self.end(id);
        }
    }
}

//! Reports a sample of the keys read from followers to the shard leaders.
//!
//! Leaders choose keys to evict by recency and frequency of access. They do not see follower reads, so without these
//! samples they would evict the most-read keys. The samples are sent as `TOUCH` commands that bypass the Raft log.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use meridian_command::{
    EngineCommand, Protocol,
    wire::{Head, encode, first_keys},
};
use meridian_router::{Link, Router, ShardCall};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

/// Maximum number of keys per report, over all shards.
const SAMPLE_KEYS: usize = 256;

/// The keys of one database that were sampled from follower reads since the last report, by shard.
#[derive(Debug, Default)]
pub(crate) struct AccessSamples {
    /// Number of keys sampled since the last report.
    taken: AtomicUsize,
    samples: Mutex<BTreeMap<ShardId, ShardSample>>,
}

#[derive(Debug)]
struct ShardSample {
    link: Arc<Link>,
    count: u32,
    /// One encoded `TOUCH` per sampled key.
    commands: Vec<u8>,
}

impl AccessSamples {
    /// Samples the first key of each of these encoded commands, which a replica has executed.
    pub(crate) fn note(&self, link: &Arc<Link>, commands: &[u8]) {
        if self.taken.load(Ordering::Relaxed) >= SAMPLE_KEYS {
            return;
        }
        let mut samples = self.samples.lock();
        let sample = samples.entry(link.shard()).or_insert_with(|| ShardSample {
            link: Arc::clone(link),
            count: 0,
            commands: Vec::new(),
        });
        for (db_index, key) in first_keys(commands) {
            if self.taken.fetch_add(1, Ordering::Relaxed) >= SAMPLE_KEYS {
                return;
            }
            let head = Head { command: EngineCommand::Touch, protocol: Protocol::Resp2, db_index };
            encode(&mut sample.commands, head, [key].into_iter());
            sample.count += 1;
        }
    }

    /// Sends the samples to the shard leaders in the background and starts a new sample.
    pub(crate) fn report(&self, router: &Arc<Router>, database: DatabaseId) {
        if self.taken.load(Ordering::Relaxed) == 0 {
            return;
        }
        let samples = std::mem::take(&mut *self.samples.lock());
        self.taken.store(0, Ordering::Relaxed);
        for ShardSample { link, count, commands } in samples.into_values().filter(|sample| sample.count > 0) {
            let router = Arc::clone(router);
            tokio::spawn(async move {
                // Errors are ignored: the next sample makes up for a lost one.
                let _ = router.execute(&link, ShardCall::encoded(database, false, count, commands)).await;
            });
        }
    }
}

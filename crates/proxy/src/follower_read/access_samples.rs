//! Keys that replicas have been read for.
//!
//! Which keys are evicted the leaders decide, by when and how often each was used. Of what replicas answer they would hear
//! nothing, and evict what is read most. So they are told of a sample, outside the log.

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

/// Keys that the leaders are told of each time, those of all shards together.
const SAMPLE_KEYS: usize = 256;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct AccessSamples {
    /// How many keys were taken since the leaders were last told.
    taken: AtomicUsize,
    samples: Mutex<BTreeMap<ShardId, ShardSample>>,
}

#[derive(Debug)]
struct ShardSample {
    link: Arc<Link>,
    count: u32,
    /// `TOUCH` of every key.
    commands: Vec<u8>,
}

impl AccessSamples {
    /// A replica has executed these commands.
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

    /// Tells the leaders.
    pub(crate) fn report(&self, router: &Arc<Router>, database: DatabaseId) {
        if self.taken.load(Ordering::Relaxed) == 0 {
            return;
        }
        let samples = std::mem::take(&mut *self.samples.lock());
        self.taken.store(0, Ordering::Relaxed);
        for ShardSample { link, count, commands } in samples.into_values().filter(|sample| sample.count > 0) {
            let router = Arc::clone(router);
            tokio::spawn(async move {
                // Of a sample that is lost the next one makes up.
                let _ = router.execute(&link, ShardCall::encoded(database, false, count, commands)).await;
            });
        }
    }
}

//! The cache of a twin that spills at its own pace: its checkpoints take several entries or fail, its fetches come late, and it
//! restarts from its checkpoints.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::Protocol;
use meridian_engine::{Checkpoint, Engine, FetchedRows, MemoryTree, Restorer, SpilledRecords};
use meridian_topology::{DatabaseId, Rows};
use rand::{RngExt, rngs::StdRng};

use super::{
    HASH_SEED,
    log::{record, texts},
};
use crate::random::KEYS;

struct Running {
    checkpoint: Checkpoint,
    file: Vec<Vec<u8>>,
    /// The view of its last commit, once that is made.
    committed: Option<Arc<dyn Rows>>,
    /// The entries since it began, with their indexes.
    entries: Vec<(u64, Bytes)>,
}

#[derive(Default)]
pub(super) struct BusyCache {
    tree: MemoryTree,
    checkpoints: u64,
    running: Option<Running>,
    fetched: Vec<FetchedRows>,
}

impl BusyCache {
    /// Does some work after an entry. It may replace the engine by an equal one.
    pub(super) fn step(&mut self, engine: &mut Engine, random: &mut StdRng, index: u64, entry: &Bytes) {
        if !engine.is_spilled() {
            self.tree = MemoryTree::default();
            self.running = None;
            engine.spill_to(self.tree.commit(Vec::new()));
        }
        match self.running.take() {
            Some(mut running) => {
                running.entries.push((index, entry.clone()));
                self.advance(running, engine, random);
            }
            None if random.random_bool(0.3) => {
                self.checkpoints += 1;
                let checkpoint = engine.begin_checkpoint(self.checkpoints << 32).expect("it has a tree");
                self.running =
                    Some(Running { checkpoint, file: Vec::new(), committed: None, entries: Vec::new() });
            }
            None => {}
        }
        if random.random_bool(0.5) {
            engine.trim_cache(random.random_range(0..3) * 500, usize::MAX, 0);
        }
        let key = KEYS[random.random_range(0..KEYS.len())];
        let (_, read) =
            record(0, Protocol::Resp2, &texts(&["EXISTS", key, "tickets"])).expect("a command of the engine");
        self.fetched.extend(
            engine.plan_fetch(DatabaseId::DEFAULT, &read).map(|fetch| fetch.run(usize::MAX, usize::MAX)),
        );
        if self.fetched.len() > 12 {
            engine.lend(self.fetched.swap_remove(random.random_range(0..self.fetched.len())));
        }
    }

    fn advance(&mut self, mut running: Running, engine: &mut Engine, random: &mut StdRng) {
        if let Some(rows) = running.committed.take() {
            engine.finish_checkpoint(running.checkpoint, Arc::clone(&rows));
            if random.random_bool(0.3) {
                let mut restarted = restore(running.file, rows, random.random_bool(0.2));
                restarted.succeed(engine);
                for (index, entry) in &running.entries {
                    restarted.apply(*index, entry).expect("the leader has applied it");
                }
                *engine = restarted;
            }
            return;
        }
        if random.random_bool(0.05) {
            return engine.abandon_checkpoint();
        }
        for _ in 0..random.random_range(0..8) {
            let Some(mut chunk) = engine.checkpoint_chunk(256) else {
                running.committed =
                    Some(self.tree.commit(running.checkpoint.last_rows().expect("readable rows")));
                break;
            };
            running
                .checkpoint
                .add(&mut chunk, &mut |rows| Ok(self.tree.commit(rows)))
                .expect("readable rows");
            running.file.push(chunk.file);
        }
        self.running = Some(running);
    }
}

/// The state of a checkpoint: as after a restart, or as a replica gets it that `is_sent` the checkpoint.
fn restore(mut chunks: Vec<Vec<u8>>, rows: Arc<dyn Rows>, is_sent: bool) -> Engine {
    let mut restorer = Restorer::new(HASH_SEED);
    if is_sent {
        let mut records =
            SpilledRecords::new(&chunks.remove(0), rows).expect("the first chunk of a checkpoint");
        chunks.retain(|chunk| !records.takes_over_at(chunk));
        chunks.extend(
            std::iter::from_fn(|| records.next_chunk(256).expect("readable rows")).map(|(chunk, _)| chunk),
        );
    } else {
        restorer.spill_to(rows);
    }
    for chunk in &chunks {
        restorer.feed(chunk).expect("a whole chunk");
    }
    restorer.finish().expect("a whole checkpoint")
}

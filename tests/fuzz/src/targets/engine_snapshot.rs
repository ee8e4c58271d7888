//! Any bytes as the contents of a shard's snapshot. An engine that is restored from them must write a snapshot of the same
//! state, and execute commands.

use meridian_engine::{CorruptSnapshot, Engine, Restorer};

use crate::{samples, shard::Shard};

/// Log indexes and times above this are never reached, so the engine need not count on from them.
const COUNTER_MAX: u64 = 1 << 62;

pub(crate) fn run(bytes: &[u8]) {
    let Ok(engine) = restore(bytes) else { return };
    if engine.index().max(engine.time_ms()) > COUNTER_MAX {
        return;
    }
    let mut shard = Shard { engine };
    let digest = shard.engine.digest();
    let copy = restore(&shard.snapshot()).expect("an engine reads its own snapshot");
    assert_eq!(copy.digest(), digest, "the state has changed on its way through a snapshot");
    shard.exercise_key();
}

fn restore(bytes: &[u8]) -> Result<Engine, CorruptSnapshot> {
    let mut restorer = Restorer::new(7);
    restorer.feed(bytes)?;
    restorer.finish()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    samples::shards_with_scripts().map(|mut shard| shard.snapshot()).collect()
}

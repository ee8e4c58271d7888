//! The engine of all tests. They run a second time with a cache that drops every key after each entry.

use std::{
    env,
    ops::{Deref, DerefMut},
    process::Command,
};

use meridian_engine::{Applied, CorruptEntry, CorruptSnapshot, EmptyCache};

const EMPTY_CACHE: &str = "MERIDIAN_EMPTY_CACHE";

#[derive(Debug)]
pub(crate) struct Engine {
    engine: meridian_engine::Engine,
    cache: Option<EmptyCache>,
}

impl Engine {
    pub(crate) fn new(hash_seed: u128) -> Engine {
        Engine::of(meridian_engine::Engine::new(hash_seed))
    }

    /// An engine that never spills, for tests of what keys in memory cost.
    pub(crate) fn resident(hash_seed: u128) -> Engine {
        Engine { cache: None, ..Engine::new(hash_seed) }
    }

    #[expect(clippy::disallowed_methods, reason = "the test's own switch")]
    fn of(engine: meridian_engine::Engine) -> Engine {
        Engine { engine, cache: env::var(EMPTY_CACHE).is_ok().then(EmptyCache::default) }
    }

    pub(crate) fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied, CorruptEntry> {
        let applied = self.engine.apply(index, entry)?;
        if let Some(cache) = &mut self.cache {
            cache.drop_keys(&mut self.engine);
        }
        Ok(applied)
    }
}

impl Deref for Engine {
    type Target = meridian_engine::Engine;

    fn deref(&self) -> &meridian_engine::Engine {
        &self.engine
    }
}

impl DerefMut for Engine {
    fn deref_mut(&mut self) -> &mut meridian_engine::Engine {
        &mut self.engine
    }
}

pub(crate) struct Restorer(meridian_engine::Restorer);

impl Restorer {
    pub(crate) fn new(hash_seed: u128) -> Restorer {
        Restorer(meridian_engine::Restorer::new(hash_seed))
    }

    pub(crate) fn feed(&mut self, chunk: &[u8]) -> Result<(), CorruptSnapshot> {
        self.0.feed(chunk)
    }

    pub(crate) fn finish(self) -> Result<Engine, CorruptSnapshot> {
        self.0.finish().map(Engine::of)
    }
}

mod long_running {
    use super::*;

    /// Left out are the tests that measure time, and those that choose their own caches.
    #[test]
    fn all_tests_pass_with_an_empty_cache() {
        let skipped = ["support::", "spill::", "timed::"].into_iter().flat_map(|name| ["--skip", name]);
        let output =
            Command::new(env::current_exe().unwrap()).args(skipped).env(EMPTY_CACHE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && !said.contains(" 0 passed"), "{said}");
    }
}

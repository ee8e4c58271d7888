//! Lets tests run real processes with small caches. Works only in builds with debug assertions.

use meridian_engine::{EmptyCache, Engine};
use parking_lot::Mutex;

/// Either a number of bytes, beyond which the node's replicas spill into trees on its disk, or `empty`.
const VARIABLE: &str = "TEST_KEY_CACHE";

fn setting() -> Option<String> {
    if cfg!(debug_assertions) { std::env::var(VARIABLE).ok() } else { None }
}

/// The size of the node's cache in bytes, if the variable gives one.
pub(crate) fn bytes() -> Option<u64> {
    setting()?.parse().ok()
}

/// With `empty`, drops all keys of a replica after every entry. Their tree is in memory, so that no entry waits for a sync.
#[derive(Debug)]
pub(super) struct TestCache(Option<Mutex<EmptyCache>>);

impl TestCache {
    pub(super) fn from_environment() -> TestCache {
        TestCache((setting().as_deref() == Some("empty")).then(Mutex::default))
    }

    #[inline]
    pub(super) fn drop_keys(&self, engine: &mut Engine) {
        if let Some(cache) = &self.0 {
            cache.lock().drop_keys(engine);
        }
    }
}

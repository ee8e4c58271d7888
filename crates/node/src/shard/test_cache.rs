//! Lets tests run real processes with a cache that keeps nothing. Works only in builds with debug assertions.

use meridian_engine::{EmptyCache, Engine};
use parking_lot::Mutex;

/// Its only value is `empty`.
const VARIABLE: &str = "TEST_KEY_CACHE";

/// With `empty`, drops all keys of a replica after every entry. Their tree is in memory, so that no entry waits for a sync.
#[derive(Debug)]
pub(super) struct TestCache(Option<Mutex<EmptyCache>>);

impl TestCache {
    pub(super) fn from_environment() -> TestCache {
        let is_on =
            cfg!(debug_assertions) && std::env::var_os(VARIABLE).is_some_and(|value| value == "empty");
        TestCache(is_on.then(Mutex::default))
    }

    #[inline]
    pub(super) fn drop_keys(&self, engine: &mut Engine) {
        if let Some(cache) = &self.0 {
            cache.lock().drop_keys(engine);
        }
    }
}

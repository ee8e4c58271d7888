//! Watches the documents of an index between the two rounds of a query over shards, and finds the changes that matter to it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_engine::{DocumentPin, Projection, Version};
use meridian_rt::{clock::Instant, random};
use meridian_search::{Budget, Index, SearchError, Source};
use parking_lot::Mutex;

use super::source::{PinnedSource, VersionSource};

/// A watch ends after this time, or so many bytes of versions. Its query then counts as changed.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const WATCHED_BYTES_MAX: usize = 8 << 20;
/// A larger version takes over a millisecond to index.
const QUICK_BYTES_MAX: usize = 8 << 10;

/// The watches of one index, by their numbers.
#[derive(Debug)]
pub(super) struct Watches(Mutex<Open>);

#[derive(Debug)]
struct Open {
    pins: BTreeMap<u64, (Instant, DocumentPin)>,
    /// Begins at random, so that no other replica knows a number.
    last_number: u64,
}

impl Watches {
    pub(super) fn new() -> Watches {
        Watches(Mutex::new(Open { pins: BTreeMap::new(), last_number: random::next_u64() / 2 }))
    }

    /// Returns the number of the watch, which is not 0.
    pub(super) fn begin(&self, pin: DocumentPin) -> u64 {
        self.end_overdue();
        let Open { pins, last_number } = &mut *self.0.lock();
        *last_number += 1;
        pins.insert(*last_number, (Instant::now() + WATCH_TIMEOUT, pin));
        *last_number
    }

    pub(super) fn end(&self, number: u64) {
        self.0.lock().pins.remove(&number);
    }

    /// Ends the watches whose queries have not come.
    pub(super) fn end_overdue(&self) {
        let pins = &mut self.0.lock().pins;
        while let Some(oldest) = pins.first_entry().filter(|oldest| oldest.get().0 < Instant::now()) {
            oldest.remove();
        }
    }

    /// The changes from the beginning of a watch up to `pin`. `None` if it has ended.
    pub(super) fn changes(&self, number: u64, pin: &DocumentPin) -> Option<Changes> {
        let open = self.0.lock();
        let (_, watch) = open.pins.get(&number)?;
        Some(Changes { since_ms: watch.time_ms, earlier: watch.changes_until(pin).ok()? })
    }
}

/// The keys that have changed during a watch.
pub(super) struct Changes {
    /// The Unix time in milliseconds at which it began.
    since_ms: u64,
    earlier: BTreeMap<Arc<[u8]>, Vec<Version>>,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.earlier.is_empty()
    }

    /// For each key, the results of `ask` on every state that it has had, alone in the `scratch` index. Leaves out the keys
    /// whose results are all equal.
    pub(super) fn effects<T: PartialEq>(
        self,
        (mut scratch, projection): (Index, &Projection),
        pinned: PinnedSource<'_>,
        budget: &Budget<'_>,
        ask: impl Fn(&Index, &dyn Source) -> Result<T, SearchError>,
    ) -> Result<Vec<Vec<T>>, SearchError> {
        let mut all = Vec::new();
        for (key, mut versions) in self.earlier {
            versions.push(pinned.version(&key)?);
            let mut effects = Vec::new();
            for version in &versions {
                if version.bytes() > QUICK_BYTES_MAX {
                    budget.expect_long()?;
                }
                // Each expiry gives it another state.
                let mut next_ms = Some(self.since_ms);
                while let Some(at_ms) = next_ms {
                    budget.check()?;
                    let copy = version.copy(&key, projection, at_ms);
                    next_ms = copy.due_ms.filter(|due_ms| *due_ms <= pinned.pin.time_ms);
                    scratch.put(copy);
                    effects.push(ask(&scratch, &VersionSource { pinned, version, at_ms })?);
                }
            }
            scratch = scratch.emptied();
            effects.dedup();
            if effects.len() > 1 {
                all.push(effects);
            }
        }
        Ok(all)
    }
}

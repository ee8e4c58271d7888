//! The backoff between retries of a rejected move.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::{ClusterMap, DatabaseId};

/// Initial and maximum delay. They are long because an attempt may copy the whole database.
const SLOT_MOVE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(120));

/// The databases whose last move was rejected.
#[derive(Default)]
pub(super) struct RefusedSlotMoves(BTreeMap<DatabaseId, RefusedSlotMove>);

struct RefusedSlotMove {
    /// The database's version at the rejection; a different one means another attempt.
    version: u64,
    backoff: Backoff,
    retry_at: Instant,
}

impl RefusedSlotMoves {
    /// The databases that must not move now, each with the end of its backoff.
    pub(super) fn backoffs(&mut self, map: &ClusterMap, now: Instant) -> BTreeMap<DatabaseId, Instant> {
        let refused = map.databases.exceptional().filter(|(_, database)| database.refusal.is_some());
        let refusals = refused.map(|(id, database)| {
            let mut backoff = match self.0.remove(&id) {
                Some(known) if known.version == database.version => return (id, known),
                Some(earlier) => earlier.backoff,
                None => SLOT_MOVE_BACKOFF,
            };
            let retry_at = now + backoff.next_delay();
            (id, RefusedSlotMove { version: database.version, backoff, retry_at })
        });
        self.0 = refusals.collect();
        self.0.iter().map(|(id, refusal)| (*id, refusal.retry_at)).filter(|(_, at)| *at > now).collect()
    }
}

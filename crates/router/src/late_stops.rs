//! Keeps the stops of scripts and transactions whose clients had timed out or left, until the proxy reports them.

use meridian_command::{Stop, acl::ScriptReport, wire::Replies};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

/// Further stops are dropped until these are taken.
const STOPS_MAX: usize = 256;

/// The stops in replies that no client has got.
#[derive(Debug, Default)]
pub struct LateStops(Mutex<Vec<(DatabaseId, Stop)>>);

impl LateStops {
    /// Keeps the stops in these length-prefixed replies.
    pub(crate) fn note(&self, database: DatabaseId, replies: &[u8]) {
        let stops = Replies::new(replies).filter_map(|reply| ScriptReport::split(reply)?.0.stop);
        let mut kept = self.0.lock();
        let room = STOPS_MAX.saturating_sub(kept.len());
        kept.extend(stops.take(room).map(|stop| (database, stop)));
    }

    /// Takes the stops since the last call.
    pub fn take(&self) -> Vec<(DatabaseId, Stop)> {
        std::mem::take(&mut self.0.lock())
    }
}

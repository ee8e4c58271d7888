//! Watches the shards' leaders, for the subscribers of shard channels and for Sentinel clients.
//!
//! Like Redis, a cluster listener ends a subscription when another node takes over the slot. Otherwise the client,
//! which resubscribes at the new master, would get every message twice.

use std::{sync::Arc, time::Duration};

use meridian_topology::{NodeId, slot_of};
use tokio::sync::watch;

use crate::{DatabaseState, ProcessState};

/// How often to poll for leader changes.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a receiver that is notified when slots move, a shard's leader changes or Sentinel clients may have an event, and
/// again at the next poll. One task polls for all connections, until the last receiver is dropped.
pub(crate) fn leader_changes(process: Arc<ProcessState>) -> watch::Receiver<()> {
    let (changed, changes) = watch::channel(());
    tokio::spawn(async move {
        let router = &process.router;
        let mut before = None;
        let mut had_changed = false;
        while tokio::time::timeout(LEADER_POLL_INTERVAL, changed.closed()).await.is_err() {
            process.departure.note_leaders(router);
            let version = router.version();
            let leaders: Vec<_> = router
                .data_links()
                .iter()
                .map(|link| (router.leader(link.shard()), router.remote_leader(link)))
                .collect();
            let now = Some((version, leaders, process.quorum.inputs(router)));
            let has_changed = now != before;
            if has_changed || had_changed {
                changed.send_replace(());
            }
            (before, had_changed) = (now, has_changed);
        }
    });
    changes
}

/// The leader of a channel's slot, if that is another node and has a listener of this name.
pub(crate) fn other_leader(db: &DatabaseState, listener: &str, channel: &[u8]) -> Option<NodeId> {
    let table = db.process.router.table();
    let leader = db.process.router.remote_leader(table.link(table.owner(db.id, slot_of(channel))?))?;
    db.process.router.map().nodes.get(&leader)?.listeners.contains_key(listener).then_some(leader)
}

//! Notifies trackers of key changes. A tracker is a process whose clients use client-side caching.
//!
//! A tracker is notified of every entry that this replica applies, regardless of which node proposed it. It can be
//! added only while this node leads. Its subscription ends as soon as this node loses the leadership, or has been
//! unable to confirm it for a while. The tracker then subscribes at the new leader and treats all keys as changed.
//! Without trackers the engine collects no changes.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use meridian_engine::{Effect, KeyAt};
use meridian_router::local::{Replica, TouchedKeys, Tracker};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Shard;

/// How often a leader with trackers or running scripts checks that it still leads.
pub(super) const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After this many consecutive failed checks the node assumes that it is partitioned, and that another leader may have
/// changed keys.
pub(super) const FAILED_LEASE_POLLS_MAX: u32 = 4;

/// The trackers of a replica.
#[derive(Debug, Default)]
pub(crate) struct Trackers {
    all: Mutex<Vec<Arc<dyn Tracker>>>,
    any: watch::Sender<bool>,
}

impl Trackers {
    pub(super) fn add(&self, tracker: Arc<dyn Tracker>) {
        let mut all = self.all.lock();
        all.push(tracker);
        self.any.send_replace(true);
    }

    pub(super) fn remove(&self, tracker: &Arc<dyn Tracker>) {
        let mut all = self.all.lock();
        all.retain(|known| !Arc::ptr_eq(known, tracker));
        self.any.send_replace(!all.is_empty());
    }

    /// Whether there are any.
    pub(super) fn any(&self) -> bool {
        *self.any.borrow()
    }

    /// Removes and returns all trackers. The caller must notify them outside the engine lock, because they take locks
    /// of their own.
    pub(super) fn take(&self) -> Vec<Arc<dyn Tracker>> {
        let mut all = self.all.lock();
        self.any.send_replace(false);
        std::mem::take(&mut *all)
    }

    /// Sends an entry's key changes to all trackers.
    pub(super) fn invalidate(&self, effects: &[Effect]) {
        if effects.is_empty() || !self.any() {
            return;
        }
        let touched = touched(effects);
        if touched.is_empty() {
            return;
        }
        let all = self.all.lock().clone();
        for tracker in all {
            tracker.touched(&touched);
        }
    }
}

/// Groups an entry's key reads and changes by command, omitting commands that touched no keys.
fn touched(effects: &[Effect]) -> Vec<TouchedKeys> {
    let mut all = Vec::new();
    let mut one = TouchedKeys::default();
    let bytes = |key: &KeyAt| Bytes::copy_from_slice(&key.key);
    for effect in effects {
        if let Effect::Read(key) | Effect::Changed(key) | Effect::Removed(key) | Effect::Expired(key) = effect
        {
            note_database(&mut all, &mut one, key.database);
        } else if let Effect::Flushed { database, .. } = effect {
            note_database(&mut all, &mut one, *database);
        }
        match effect {
            Effect::By { session, sequence } => {
                let next = TouchedKeys { session: *session, sequence: *sequence, ..TouchedKeys::default() };
                push(&mut all, std::mem::replace(&mut one, next));
            }
            Effect::Read(key) => one.read.push(bytes(key)),
            Effect::Changed(key) | Effect::Removed(key) | Effect::Expired(key) => {
                one.changed.push(bytes(key))
            }
            Effect::Flushed { .. } => one.flushed = true,
            Effect::Event { .. } | Effect::Published { .. } => {}
        }
    }
    push(&mut all, one);
    all
}

/// Starts a new group when the database changes: keys of several databases may expire with no command between them.
fn note_database(all: &mut Vec<TouchedKeys>, one: &mut TouchedKeys, database: DatabaseId) {
    if one.database != database {
        let next =
            TouchedKeys { session: one.session, sequence: one.sequence, database, ..TouchedKeys::default() };
        push(all, std::mem::replace(one, next));
    }
}

fn push(all: &mut Vec<TouchedKeys>, mut one: TouchedKeys) {
    one.read.dedup();
    one.changed.dedup();
    if !one.changed.is_empty() || !one.read.is_empty() || one.flushed {
        all.push(one);
    }
}

/// Ends all subscriptions whenever the replica stops leading.
pub(super) async fn while_leading(shard: Weak<Shard>) {
    let (mut leadership, mut any, node) = {
        let Some(shard) = shard.upgrade() else { return };
        (shard.group.leadership(), shard.state.trackers().any.subscribe(), shard.node)
    };
    let mut doubts = 0;
    loop {
        let tracked = *any.borrow_and_update();
        let on = tokio::select! {
            changed = leadership.changed() => changed.is_ok(),
            changed = any.changed() => changed.is_ok(),
            () = tokio::time::sleep(LEASE_POLL_INTERVAL), if tracked => true,
        };
        if !on {
            return;
        }
        let Some(shard) = shard.upgrade() else { return };
        if !shard.state.trackers().any() {
            doubts = 0;
            continue;
        }
        let leader = leadership.borrow_and_update().leader;
        doubts = if shard.leads().is_ok() { 0 } else { doubts + 1 };
        if leader != Some(node) || doubts >= FAILED_LEASE_POLLS_MAX {
            doubts = 0;
            shard.state.end_tracking();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> KeyAt {
        KeyAt { database: DatabaseId::DEFAULT, db_index: 0, key: name.as_bytes().into() }
    }

    #[test]
    fn changes_belong_to_the_command_before_them() {
        let effects = [
            Effect::Expired(key("old")),
            Effect::By { session: 7, sequence: 1 },
            Effect::By { session: 7, sequence: 2 },
            Effect::Changed(key("a")),
            Effect::Changed(key("a")),
            Effect::Read(key("b")),
            Effect::By { session: 9, sequence: 5 },
            Effect::Flushed { database: DatabaseId::DEFAULT, db_index: 0 },
        ];
        let bytes = |name: &'static str| vec![Bytes::from_static(name.as_bytes())];
        let expected = [
            TouchedKeys { changed: bytes("old"), ..TouchedKeys::default() },
            TouchedKeys {
                session: 7,
                sequence: 2,
                changed: bytes("a"),
                read: bytes("b"),
                ..TouchedKeys::default()
            },
            TouchedKeys { session: 9, sequence: 5, flushed: true, ..TouchedKeys::default() },
        ];
        assert_eq!(touched(&effects), expected);
    }
}

//! Keeps the latest change records of [recorded](meridian_topology::Recording) databases in memory, for feeds.
//!
//! Every replica has its own backlog of each recorded database, and knows from which log index on it is complete. Readers
//! keep their own positions, so nothing waits for them. At the node's limit, the largest backlog loses its oldest batches.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_engine::{ChangeBatch, DataChange, Engine};
use meridian_topology::{ClusterMap, DatabaseId, DatabaseMode, SlotRange};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Shard;

/// A read ends with the batch that reaches this many bytes.
const READ_BYTES: u64 = 1 << 20;
/// The memory of a batch besides its bytes.
const BATCH_OVERHEAD_BYTES: u64 = 96;
/// A batch may have as much spare capacity as it has bytes. Up to this size, a copy without it is kept.
const COPIED_BYTES_MAX: usize = 256 << 10;
/// How long a leader waits for a change before it answers without one.
const READ_WAIT: Duration = Duration::from_millis(500);

/// The backlogs of all replicas of a node.
#[derive(Debug, Default)]
pub struct NodeBacklogs(Mutex<Backlogs>);

#[derive(Debug, Default)]
struct Backlogs {
    bytes_max: u64,
    bytes: u64,
    /// The number of the replica that was opened last.
    opened: u64,
    /// By the number of the replica, since a shard's closed replica may outlive the opening of the next.
    all: BTreeMap<(u64, DatabaseId), Backlog>,
}

#[derive(Debug, Default)]
struct Backlog {
    recording: u64,
    /// The last loss of the shard in a map that has the recording. A later one ends the recording.
    loss_term: u64,
    /// The backlog has all batches after this log index.
    since: u64,
    batches: VecDeque<(u64, Bytes)>,
    /// The log index and the slot version of each batch that opens slots.
    openings: VecDeque<(u64, u64)>,
    bytes: u64,
    changed: Arc<Notify>,
}

/// The first batch of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadStart {
    /// The first after this log index.
    After(u64),
    /// The first that opens slots above `version_min`, provided that one opens slots at `version`.
    Opening { version: u64, version_min: u64 },
}

/// All batches of the log entries after `after`, up to and including `through`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BacklogRead {
    pub(crate) after: u64,
    pub(crate) through: u64,
    pub(crate) batches: Vec<Bytes>,
    /// Whether the backlog has no later batches.
    pub(crate) is_all: bool,
}

/// Why a replica cannot answer a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BacklogError {
    #[error("this replica does not record the database")]
    NotRecorded,
    #[error("this replica has diverged")]
    Diverged,
    #[error("this node does not lead the shard, or the slots have migrated")]
    NotLeader,
    #[error("the backlog does not have these changes")]
    Lacks,
}

fn size(batch: &Bytes) -> u64 {
    batch.len() as u64 + BATCH_OVERHEAD_BYTES
}

impl Backlog {
    /// Discards the batches up to a log index, and returns their size.
    fn discard_through(&mut self, index: u64) -> u64 {
        let count = self.batches.partition_point(|(of_batch, _)| *of_batch <= index);
        let bytes = self.batches.drain(..count).map(|(_, batch)| size(&batch)).sum();
        self.openings.retain(|(of_batch, _)| *of_batch > index);
        (self.since, self.bytes) = (self.since.max(index), self.bytes - bytes);
        bytes
    }

    /// `applied` is the replica's last log index, as of a moment before the call.
    fn read(&self, start: ReadStart, applied: u64) -> Result<BacklogRead, BacklogError> {
        let after = match start {
            ReadStart::After(after) => Some(after).filter(|after| *after >= self.since),
            ReadStart::Opening { version, version_min } => {
                let first = self.openings.iter().find(|(_, opened)| *opened > version_min);
                let has_wanted = self.openings.iter().any(|(_, opened)| *opened == version);
                if has_wanted { first.map(|(index, _)| index - 1) } else { None }
            }
        };
        let after = after.ok_or(BacklogError::Lacks)?;
        let mut read = BacklogRead { after, through: after, batches: Vec::new(), is_all: false };
        let mut bytes = 0;
        for (index, batch) in self.batches.range(self.batches.partition_point(|(index, _)| *index <= after)..)
        {
            if bytes >= READ_BYTES {
                return Ok(read);
            }
            read.batches.push(batch.clone());
            (read.through, bytes) = (*index, bytes + size(batch));
        }
        Ok(BacklogRead { through: read.through.max(applied), is_all: true, ..read })
    }
}

impl Backlogs {
    fn of(&mut self, replica: u64) -> impl Iterator<Item = (DatabaseId, &mut Backlog)> {
        let range = (replica, DatabaseId(0))..=(replica, DatabaseId(u32::MAX));
        self.all.range_mut(range).map(|((_, database), backlog)| (*database, backlog))
    }

    /// Removes the backlogs of a replica that are not `wanted`.
    fn retain(&mut self, replica: u64, mut wanted: impl FnMut(DatabaseId, &Backlog) -> bool) {
        self.all.retain(|(number, database), backlog| *number != replica || wanted(*database, backlog));
        self.bytes = self.all.values().map(|backlog| backlog.bytes).sum();
    }

    fn push(&mut self, key: (u64, DatabaseId), index: u64, batch: Bytes, opened: Option<u64>) {
        let Some(backlog) = self.all.get_mut(&key) else { return };
        backlog.bytes += size(&batch);
        self.bytes += size(&batch);
        backlog.batches.push_back((index, batch));
        backlog.openings.extend(opened.map(|version| (index, version)));
        backlog.changed.notify_waiters();
        while self.bytes > self.bytes_max {
            let Some(largest) = self.all.values_mut().max_by_key(|backlog| backlog.bytes) else { return };
            let Some(&(oldest, _)) = largest.batches.front() else { return };
            self.bytes -= largest.discard_through(oldest);
        }
    }
}

impl NodeBacklogs {
    pub(super) fn new(bytes_max: u64) -> NodeBacklogs {
        NodeBacklogs(Mutex::new(Backlogs { bytes_max, ..Backlogs::default() }))
    }

    /// The size of all backlogs.
    pub fn bytes(&self) -> u64 {
        self.0.lock().bytes
    }
}

/// A replica's part of its node's backlogs, which is freed with it. The methods that change it need the engine's lock.
#[derive(Debug)]
pub(super) struct ReplicaBacklogs {
    node: Arc<NodeBacklogs>,
    number: u64,
    /// Whether it has a backlog, which spares most proposals the lock.
    has_any: AtomicBool,
}

fn recordings(map: &ClusterMap) -> impl Iterator<Item = (DatabaseId, u64)> {
    map.databases.exceptional().filter_map(|(id, database)| Some((id, database.recording?.id)))
}

impl ReplicaBacklogs {
    pub(super) fn new(node: &Arc<NodeBacklogs>) -> ReplicaBacklogs {
        let backlogs = &mut *node.0.lock();
        backlogs.opened += 1;
        ReplicaBacklogs { node: Arc::clone(node), number: backlogs.opened, has_any: AtomicBool::new(false) }
    }

    /// Whether the replica keeps the changes of a database.
    #[inline]
    pub(super) fn records(&self, database: DatabaseId) -> bool {
        self.has_any.load(Ordering::Relaxed) && self.node.0.lock().all.contains_key(&(self.number, database))
    }

    /// Whether there are backlogs for exactly the recordings of `map`.
    pub(super) fn agree_with(&self, map: &ClusterMap, loss_term: u64) -> bool {
        let wanted: Vec<_> = recordings(map).map(|(database, id)| (database, id, loss_term)).collect();
        self.node
            .0
            .lock()
            .of(self.number)
            .map(|(database, backlog)| (database, backlog.recording, backlog.loss_term))
            .eq(wanted)
    }

    /// Begins and ends backlogs, and makes the engine record their databases.
    pub(super) fn follow(&self, map: &ClusterMap, loss_term: u64, engine: &mut Engine) {
        let wanted: BTreeMap<DatabaseId, u64> = recordings(map).collect();
        self.has_any.store(!wanted.is_empty(), Ordering::Relaxed);
        let backlogs = &mut *self.node.0.lock();
        backlogs.retain(self.number, |database, backlog| {
            engine.record_changes(database, false);
            wanted.get(&database) == Some(&backlog.recording)
        });
        for (database, recording) in wanted {
            engine.record_changes(database, true);
            let begun = || Backlog { recording, since: engine.index(), ..Backlog::default() };
            backlogs.all.entry((self.number, database)).or_insert_with(begun).loss_term = loss_term;
        }
    }

    /// Takes the batches of the entry that `engine` has just applied.
    pub(super) fn applied(&self, engine: &Engine, batches: &[ChangeBatch]) {
        for batch in batches {
            let key = (self.number, batch.database());
            {
                let backlogs = &mut *self.node.0.lock();
                let Some(backlog) = backlogs.all.get_mut(&key) else { continue };
                // No feed may show a database that a restore is loading.
                if engine.fence(batch.database()).mode == DatabaseMode::Loading {
                    backlogs.bytes -= backlog.discard_through(batch.index());
                    continue;
                }
            }
            let opened = batch.records().find_map(|record| match record.change {
                DataChange::Opened { version, .. } => Some(version),
                _ => None,
            });
            let bytes = batch.bytes();
            let kept =
                if bytes.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(bytes) } else { bytes.clone() };
            self.node.0.lock().push(key, batch.index(), kept, opened);
        }
    }

    /// Continues after a snapshot, which skips the entries up to `index`.
    pub(super) fn restored(&self, index: u64) {
        let backlogs = &mut *self.node.0.lock();
        let bytes: u64 = backlogs.of(self.number).map(|(_, backlog)| backlog.discard_through(index)).sum();
        backlogs.bytes -= bytes;
    }

    fn with<R>(&self, database: DatabaseId, recording: u64, look: impl FnOnce(&Backlog) -> R) -> Option<R> {
        let backlogs = self.node.0.lock();
        backlogs.all.get(&(self.number, database)).filter(|backlog| backlog.recording == recording).map(look)
    }
}

impl Drop for ReplicaBacklogs {
    fn drop(&mut self) {
        self.node.0.lock().retain(self.number, |_, _| false);
    }
}

impl Shard {
    fn with_backlog<R>(
        &self,
        database: DatabaseId,
        recording: u64,
        look: impl FnOnce(&Backlog) -> R,
    ) -> Result<R, BacklogError> {
        if self.verdict().quarantined.contains(&self.node) {
            return Err(BacklogError::Diverged);
        }
        let look = |backlog: &Backlog| self.is_in_history_of(backlog.loss_term).then(|| look(backlog));
        let looked = self.state.backlogs().and_then(|backlogs| backlogs.with(database, recording, look));
        looked.flatten().ok_or(BacklogError::NotRecorded)
    }

    /// Reads the next batches of a database. If there are none, a leader waits briefly.
    pub(crate) async fn read_changes(
        &self,
        database: DatabaseId,
        recording: u64,
        start: ReadStart,
    ) -> Result<BacklogRead, BacklogError> {
        let read = || {
            // An entry's batches are in the backlog before its index is published.
            let applied = self.state.index();
            self.with_backlog(database, recording, |backlog| backlog.read(start, applied))?
        };
        let changes = self.with_backlog(database, recording, |backlog| Arc::clone(&backlog.changed))?;
        let changed = changes.notified();
        let first = read()?;
        if !first.batches.is_empty() || !self.group.can_propose() {
            return Ok(first);
        }
        tokio::select! {
            biased;
            () = changed => {}
            () = tokio::time::sleep(READ_WAIT) => {}
        }
        read()
    }

    /// The last applied log index, and one after which the database has not changed. They include every acknowledged write
    /// to `slots`, which the shard must serve as of `slot_version`.
    pub(crate) fn last_change(
        &self,
        database: DatabaseId,
        recording: u64,
        slot_version: u64,
        slots: &[SlotRange],
    ) -> Result<(u64, u64), BacklogError> {
        let led = self.group.can_read();
        let last = self.state.try_with_engine(|engine| {
            let serves = engine.fence_of_slots(database, slots).is_some()
                && !engine.sends_away(database, slot_version, &[]);
            let changed =
                |backlog: &Backlog| backlog.batches.back().map_or(backlog.since, |(index, _)| *index);
            serves.then(|| Ok((self.state.index(), self.with_backlog(database, recording, changed)?)))
        });
        let last = if led && self.group.can_read() { last.flatten() } else { None };
        last.ok_or(BacklogError::NotLeader)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: (u64, DatabaseId) = (1, DatabaseId(1));
    const LARGE: (u64, DatabaseId) = (1, DatabaseId(2));

    fn backlogs(bytes_max: u64) -> Backlogs {
        let all = [SMALL, LARGE].map(|key| (key, Backlog { since: 10, ..Backlog::default() }));
        Backlogs { bytes_max, all: all.into(), ..Backlogs::default() }
    }

    /// The log indexes that a read covers, and the number of its batches.
    fn read(backlogs: &Backlogs, key: (u64, DatabaseId), start: ReadStart) -> Option<(u64, u64, usize)> {
        let read = backlogs.all[&key].read(start, 100).ok()?;
        Some((read.after, read.through, read.batches.len()))
    }

    #[test]
    fn a_busy_database_loses_only_its_own_changes_and_its_reader_is_told() {
        let mut backlogs = backlogs(3 << 20);
        backlogs.push(SMALL, 11, Bytes::from_static(b"small"), None);
        for index in 12..20 {
            backlogs.push(LARGE, index, vec![0; 600 << 10].into(), None);
        }
        assert!(backlogs.bytes <= 3 << 20);
        assert_eq!(read(&backlogs, SMALL, ReadStart::After(9)), None);
        assert_eq!(read(&backlogs, SMALL, ReadStart::After(10)), Some((10, 100, 1)));
        assert_eq!(read(&backlogs, SMALL, ReadStart::After(200)), Some((200, 200, 0)), "the replica lags");
        assert_eq!(read(&backlogs, LARGE, ReadStart::After(13)), None);
        assert_eq!(read(&backlogs, LARGE, ReadStart::After(14)), Some((14, 16, 2)));
        assert_eq!(read(&backlogs, LARGE, ReadStart::After(18)), Some((18, 100, 1)));
        backlogs.retain(1, |database, _| database == SMALL.1);
        assert_eq!(backlogs.bytes, 5 + BATCH_OVERHEAD_BYTES);
    }

    #[test]
    fn a_new_shard_is_read_from_its_first_opening_that_the_feed_has_not_merged() {
        let mut backlogs = backlogs(1 << 20);
        for (index, version) in [(20, 2), (30, 5), (40, 6)] {
            backlogs.push(SMALL, index, Bytes::new(), Some(version));
        }
        let opening = |version| ReadStart::Opening { version, version_min: 2 };
        assert_eq!(read(&backlogs, SMALL, opening(6)), Some((29, 100, 2)));
        assert_eq!(read(&backlogs, SMALL, opening(7)), None);
        backlogs.all.get_mut(&SMALL).unwrap().discard_through(30);
        assert_eq!(read(&backlogs, SMALL, opening(5)), None);
    }
}

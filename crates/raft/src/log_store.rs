//! Implements openraft's log storage on one shard's part of the node's shared log.

use std::{
    fmt::Debug,
    io, mem,
    ops::{Bound, RangeBounds},
    sync::{Arc, atomic::Ordering},
    time::Duration,
    vec,
};

use futures_util::{Stream, StreamExt, stream};
use meridian_storage::{GroupLog, LogPosition, SyncCallback};
use meridian_topology::{Durability, NodeId};
use openraft::{
    EntryPayload, LogState, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::oneshot;

use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    machine::StateMachine,
    types::{Entry, LogId, Proposal, RaftTypeConfig, Vote, is_volatile},
    volatile::VolatileAppends,
    vote_record::VoteRecord,
    wire,
};

/// The most bytes read at once: enough for one message to a follower, or one round of applying.
const READ_BYTES_MAX: usize = 1 << 20;
/// Entries are appended together up to this size; a larger one by itself.
const APPEND_BYTES_MAX: usize = 64 << 20;
/// The commit index is saved only every this many entries. It just speeds up a restart: entries up to it are applied
/// at once, later ones when a leader confirms them.
const COMMIT_INDEX_SAVE_ENTRIES: u64 = 64;
/// How long an entry without a waiting client may wait to share a sync with other entries of any shard. Its own sync
/// would delay writes that clients wait for: with 100,000 keys expiring per second, such syncs add 5 to 7 ms to the
/// 99th percentile of SET, against 1 ms without them.
const LAZY_SYNC_DELAY: Duration = Duration::from_millis(10);

/// The log of one shard.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: GroupLog,
    machine: Arc<dyn StateMachine>,
    /// The last commit index that was saved.
    committed: u64,
    /// The index of the last membership entry that was appended since the start.
    membership_index: u64,
    record: Arc<VoteRecord>,
    timeouts: Arc<AdaptiveTimeouts>,
    pub(crate) volatile: Arc<VolatileAppends>,
    node: NodeId,
    /// The term of the last saved vote, if that is for this node.
    own_term: Option<u64>,
}

impl LogStore {
    pub(crate) fn new(
        node: NodeId,
        log: GroupLog,
        machine: Arc<dyn StateMachine>,
        record: Arc<VoteRecord>,
        timeouts: Arc<AdaptiveTimeouts>,
    ) -> Self {
        timeouts.amnesia.set(record.may_forget());
        timeouts.tail_doubt.load(&record);
        let volatile =
            Arc::new(VolatileAppends::new(log.clone(), Arc::clone(&record), Arc::clone(&timeouts)));
        LogStore {
            log,
            machine,
            committed: 0,
            membership_index: 0,
            record,
            timeouts,
            volatile,
            node,
            own_term: None,
        }
    }

    /// Replaces this leader's blank first entry after an unclean election that may have lost entries, and returns whether it
    /// was one. Replication and apply read entries from the log.
    fn mark_unclean(&self, first: &mut Entry) -> bool {
        let term = wire::term_of(&first.log_id);
        let is_unclean = self.own_term == Some(term) && self.timeouts.amnesia.may_have_lost(term);
        if is_unclean {
            tracing::warn!(
                shard = self.log.id(),
                term,
                "elected without a majority that has kept running: the last writes may be lost"
            );
            if let Some(proposal) = self.machine.resumption(term) {
                first.payload = EntryPayload::Normal(Proposal(proposal, Durability::Disk));
            }
        }
        is_unclean
    }

    fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.log.entries(start..end, READ_BYTES_MAX)?;
        entries.into_iter().map(|entry| Ok(wire::entry_from_log(entry)?)).collect()
    }

    /// The entry that `entry` stands for. `following` entries are applied after it; `read` holds those that were read ahead.
    ///
    /// A placeholder is a blank entry with the real log id. An entry that is really blank is read once more.
    ///
    /// # Errors
    /// If the log cannot be read, or lacks the entry.
    pub(crate) fn load(
        &self,
        entry: Entry,
        following: usize,
        read: &mut vec::IntoIter<Entry>,
    ) -> io::Result<Entry> {
        if !matches!(entry.payload, EntryPayload::Blank) {
            return Ok(entry);
        }
        if let Some(loaded) = read.find(|loaded| loaded.log_id == entry.log_id) {
            return Ok(loaded);
        }
        let index = entry.log_id.index();
        *read = self.read(index, index + 1 + following as u64)?.into_iter();
        read.next().filter(|loaded| loaded.log_id == entry.log_id).ok_or_else(|| lost(index))
    }

    fn may_wait(&self, entry: &Entry) -> bool {
        matches!(&entry.payload, EntryPayload::Normal(proposal) if self.machine.may_wait(&proposal.0))
    }

    fn bounds(&self, range: &impl RangeBounds<u64>) -> (u64, u64) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let state = self.log.state();
        let first = state.purged.map_or(0, |purged| purged.index + 1);
        let next = state.last.map_or(first, |last| last.index + 1);
        (start.max(first), end.min(next))
    }
}

/// Runs an operation of the log and waits until it is done.
pub(crate) async fn wait(operation: impl FnOnce(SyncCallback)) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    operation(Box::new(move |result| {
        // The receiver is gone if the replica has stopped.
        let _ = sender.send(result);
    }));
    receiver.await.unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))
}

pub(crate) fn lost(index: u64) -> io::Error {
    io::Error::other(format!("the log has lost entry {index}"))
}

pub(crate) fn id_of(position: &LogPosition) -> LogId {
    wire::log_id(position.term, position.index)
}

impl RaftLogReader<RaftTypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (mut start, end) = self.bounds(&range);
        let mut entries = Vec::new();
        while start < end {
            let some = self.read(start, end)?;
            if some.is_empty() {
                return Err(lost(start));
            }
            start += some.len() as u64;
            entries.extend(some);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end)
    }

    /// Yields placeholders, which [`LogStore::load`] replaces. openraft collects all entries that wait to be applied before
    /// it applies the first. After a long restore that would be the whole log, in memory and read without a break.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + Send
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let (start, end) = self.bounds(&range);
        let log = &self.log;
        stream::iter(start..end).map(move |index| {
            let term = log.term(index).ok_or_else(|| lost(index))?;
            Ok(Entry::new_blank(wire::log_id(term, index)))
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(VoteRecord::load(&self.log)?.0)
    }
}

impl RaftLogStorage<RaftTypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypeConfig>> {
        let state = self.log.state();
        let purged = state.purged.as_ref().map(id_of);
        let last = state.last.as_ref().map(id_of).or(purged);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.own_term = (vote.leader_id.voted_for == self.node.0).then_some(vote.leader_id.term);
        wait(|done| self.record.save(&self.log, vote, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // After a restart, openraft takes the last membership but one for committed, and expects the commit index to cover it.
        let interval = if self.committed < self.membership_index { 1 } else { COMMIT_INDEX_SAVE_ENTRIES };
        if let Some(committed) = committed
            && committed.index() >= self.committed + interval
        {
            self.committed = committed.index();
            self.log.save_committed(wire::position_to_log(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.state().committed.map(|bytes| Ok(wire::position_from_log(&bytes)?)).transpose()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<RaftTypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut some = Vec::new();
        let mut bytes = 0;
        let mut all_may_wait = true;
        let mut all_are_volatile = true;
        let mut is_unclean = false;
        for mut entry in entries {
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                self.membership_index = entry.log_id.index();
            }
            if matches!(entry.payload, EntryPayload::Blank) {
                is_unclean |= self.mark_unclean(&mut entry);
            }
            if is_volatile(&entry) {
                self.volatile.note_use()
            } else {
                all_are_volatile = false
            }
            all_may_wait &= self.may_wait(&entry);
            if let EntryPayload::Normal(proposal) = &entry.payload {
                self.machine.prepare(entry.log_id.index(), &proposal.0);
            }
            let entry = wire::entry_to_log(entry);
            bytes += entry.data.len();
            // openraft passes all pending entries, which may be more than the log accepts in one append.
            if bytes > APPEND_BYTES_MAX && !some.is_empty() {
                // The result can be ignored: after one failed append, all later ones fail too.
                self.log.append(mem::take(&mut some), Box::new(|_| ()));
                bytes = entry.data.len();
            }
            some.push(entry);
        }
        let sync_delay = if all_may_wait { LAZY_SYNC_DELAY } else { Duration::ZERO };
        let last = some.last().map_or((0, 0), |last| (last.term, last.index));
        let timeouts = Arc::clone(&self.timeouts);
        timeouts.pending_syncs.begin();
        let acknowledge = move |timeouts: &AdaptiveTimeouts, result: io::Result<()>| match result {
            Ok(()) => timeouts.leader_sync.done(last.0, last.1, callback),
            Err(_) => callback.io_completed(result),
        };
        timeouts.amnesia.last_index.store(last.1, Ordering::Release);
        if self.record.was_volatile() {
            let done = Box::new(move |result| acknowledge(&timeouts, result));
            self.volatile.append(some, all_are_volatile, sync_delay, done);
        } else {
            let done = move |result| {
                timeouts.pending_syncs.end();
                acknowledge(&timeouts, result);
            };
            self.log.append_within(some, sync_delay, Box::new(done));
        }
        if is_unclean {
            self.timeouts.amnesia.set(false);
        }
        if self.timeouts.tail_doubt.lasts()
            && self.own_term == Some(last.0)
            && self.timeouts.tail_doubt.is_unanimous(last.0)
        {
            self.timeouts.tail_doubt.end(&self.record, &self.log);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        wait(|done| self.log.truncate_after(last.map(|last| last.index()), done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let upto = LogPosition { term: wire::term_of(&upto), index: upto.index() };
        wait(|done| self.log.purge(upto, done)).await
    }
}

//! The entry points of a replica that keeps its keys in a tree. None of them changes the replicated state.

use std::{collections::BTreeMap, io, sync::Arc};

use meridian_topology::{DatabaseId, Rows};

use super::Engine;
use crate::{
    entry::Entry,
    indexes::ScanCursor,
    keyspace::{CacheTerms, CacheUse},
    lazy_free::LazyFree,
    local::Local,
    snapshot::Walk,
    spill::{self, Checkpoint, CheckpointChunk, Commit, Fetch, FetchedRows, Overflow, ReadAhead, View},
};

impl Engine {
    /// Whether this replica has a tree.
    #[inline]
    pub fn is_spilled(&self) -> bool {
        self.store.is_spilled()
    }

    /// Gives a replica without a tree an empty one. The next checkpoint writes the keys into it.
    pub fn spill_to(&mut self, rows: Arc<dyn Rows>) {
        self.store.spill_to(View::new(rows));
    }

    /// The memory of the keys. Takes constant time.
    pub fn cache_use(&self) -> CacheUse {
        self.store.cache_use()
    }

    /// The part of [`Engine::data_bytes`] that may leave memory, or has: the keys of databases that evict nothing. Takes constant time.
    pub fn spillable_bytes(&self) -> usize {
        self.store.spillable_bytes()
    }

    /// How many rows with keys were read from the tree for commands.
    pub fn disk_reads(&self) -> u64 {
        self.store.view().map_or(0, |view| view.reads(None))
    }

    /// How many rows the commands of each database have read under the engine's lock since the last call.
    pub fn take_unforeseen_reads(&self) -> impl Iterator<Item = (DatabaseId, u32)> + use<> {
        let reads = self.store.view().map(View::take_unforeseen).unwrap_or_default();
        reads.into_iter().map(|(id, count)| (DatabaseId(id), count))
    }

    /// Like [`Builder::limit_opened`](crate::entry::Builder::limit_opened), for this replica's reads outside the log.
    pub fn limit_opened_by_reads(&mut self, bytes: Option<usize>) {
        self.store.shared.read_opened_max = bytes;
    }

    /// Moves the keys into a scratch tree if they exceed the memory that `overflow` allows. Not for a replica.
    ///
    /// # Errors
    /// If that tree fails. The engine must then be discarded.
    pub fn overflow_into(&mut self, overflow: &mut Overflow) -> io::Result<()> {
        overflow.relieve(&mut self.store)
    }

    /// Sets how the next calls of [`Engine::trim_cache`] choose. Without it, all keys may leave, and any database may return.
    pub fn set_cache_terms(&mut self, terms: CacheTerms) {
        self.store.set_cache_terms(terms);
    }

    /// The spaces that hold keys, each with its counted bytes. Visits all databases.
    pub fn spaces(&self) -> BTreeMap<u64, u64> {
        self.store.spaces().map(|(space, _, bytes, _)| (space, bytes as u64)).collect()
    }

    /// Whether [`Engine::trim_cache`] has work.
    pub fn needs_trim(&self, bytes_max: usize) -> bool {
        self.store.needs_trim(bytes_max)
    }

    /// Admits the loans, drops idle clean keys while more than `bytes_max` are resident, and loads those of databases with an
    /// eviction policy. Looks at about `looks_max` keys at most.
    pub fn trim_cache(&mut self, bytes_max: usize, looks_max: usize, now_ms: u64) -> LazyFree {
        let now_ms = now_ms.max(self.time_ms);
        // After a failed read, the next entry stops the replica.
        spill::unless_unreadable(|| self.store.trim_cache(bytes_max, looks_max, now_ms));
        self.store.shared.lazy_free.take()
    }

    /// The rows that the declared keys of these commands may need; `None` if there are none.
    pub fn plan_fetch(&self, database: DatabaseId, commands: &[u8]) -> Option<Fetch> {
        Fetch::plan(&self.store, [(database, commands)].into_iter(), None)
    }

    /// Like [`Engine::plan_fetch`], for the documents of a search.
    pub fn plan_fetch_of_documents(&self, database: DatabaseId, keys: &[&[u8]]) -> Option<Fetch> {
        Fetch::of_keys(&self.store, database, keys)
    }

    /// Like [`Engine::plan_fetch`], for the next `count` keys of a [scan of documents](crate::DocumentView::scan).
    pub fn plan_fetch_for_scan(&self, database: DatabaseId, from: ScanCursor, count: usize) -> Option<Fetch> {
        let keyspace = self.store.databases.get(&database.0)?.keyspace(0)?;
        let mut ahead = ReadAhead::default();
        ahead.add_names(Local::of(&self.store), keyspace, from.place(), count);
        Fetch::ahead(&self.store, ahead)
    }

    /// Like [`Engine::plan_fetch`], for the [next chunk](Engine::next_slot_chunk) of about `budget` bytes.
    pub fn plan_fetch_for_slot_copy(&self, database: DatabaseId, budget: usize) -> Option<Fetch> {
        Fetch::ahead(&self.store, self.store.ahead_of_copy(database.0, budget)?)
    }

    /// Like [`Engine::plan_fetch`], for the commands of an entry and the keys that it will reclaim.
    pub fn plan_fetch_for_entry(&self, entry: &[u8]) -> Option<Fetch> {
        let entry = Entry::parse(entry).ok()?;
        let mut sections = entry.sections();
        let sections = std::iter::from_fn(|| sections.next().ok().flatten());
        let now_ms = entry.header.time_ms.max(self.time_ms);
        let reclaimed = (now_ms, super::reclaim_budget(now_ms - self.time_ms));
        Fetch::plan(&self.store, sections.map(|(head, commands)| (head.database, commands)), Some(reclaimed))
    }

    /// Takes fetched rows as loans, unless their view has been replaced, or their locations have been loaded or changed.
    pub fn lend(&self, fetched: FetchedRows) {
        fetched.lend(&self.store);
    }

    /// Begins a checkpoint of the current state, and abandons any that is in progress. `None` without a tree.
    ///
    /// New spaces get numbers from `first_space` on, which this tree must never have had. The caller [adds](Checkpoint::add)
    /// every chunk, makes the file durable, commits the [last rows](Checkpoint::last_rows), and then finishes or abandons it.
    pub fn begin_checkpoint(&mut self, first_space: u64) -> Option<Checkpoint> {
        self.store.view()?;
        self.store.begin_snapshot();
        let walk =
            Walk::begin(self.time_ms, self.index, &self.store.databases, &self.store.shared, &self.sessions);
        let walk = walk.in_pieces().into_checkpoint(Local::of(&self.store));
        Checkpoint::begin(&mut self.store, first_space, walk)
    }

    /// The next chunk of the checkpoint, of about `budget` bytes; `None` after the last. Entries may be applied between chunks.
    pub fn checkpoint_chunk(&mut self, budget: usize) -> Option<CheckpointChunk> {
        Checkpoint::next_chunk(&mut self.store, budget)
    }

    /// Switches to the view of the checkpoint's last commit. The keys that have not changed since it began are clean.
    pub fn finish_checkpoint(&mut self, checkpoint: Checkpoint, rows: Arc<dyn Rows>) -> LazyFree {
        checkpoint.finish(&mut self.store, rows);
        self.store.shared.lazy_free.take()
    }

    /// Abandons the checkpoint in progress, whose last commit must not have taken effect.
    pub fn abandon_checkpoint(&mut self) {
        Checkpoint::abandon(&mut self.store);
    }

    /// Makes a whole checkpoint without a file, so the tree must be one that no file names.
    ///
    /// # Errors
    /// If the replica has no tree, or that fails.
    pub fn write_rows(&mut self, first_space: u64, commit: &mut Commit<'_>) -> io::Result<()> {
        spill::write_rows(&mut self.store, first_space, commit)
    }

    /// Whether a read of the tree has failed. The state may be half changed then, and nothing of it must be shown or stored.
    #[inline]
    pub fn is_unreadable(&self) -> bool {
        self.store.view().is_some_and(View::has_failed)
    }

    /// The outcome of [`spill::unless_unreadable`], unless any read has failed so far.
    #[inline]
    pub(super) fn if_readable<R>(&self, outcome: Option<R>) -> Option<R> {
        if self.is_unreadable() { None } else { outcome }
    }
}

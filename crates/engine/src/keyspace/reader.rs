//! Provides a read-only command's view of one numbered database.
//!
//! A reader has two times, because leaders' clocks differ and an expired key must not reappear under the next leader.
//! Data that expired at or before the time of the last entry is absent. Data that expires between that time and the
//! reader's own clock may be neither shown nor hidden: the reader flags it, and the caller must retry after a later
//! entry. Inside an entry, both times are equal.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    sync::Arc,
};

use meridian_command::{
    CommandSpec, ReplyError,
    acl::ScriptReport,
    wire::{FollowState, TransactionId},
};
use meridian_script::ScriptLog;
use meridian_topology::{DatabaseId, Feature, Format, Slot, SlotRange, have_slot};

use super::{
    Access, Database, KeyLocation, KeyName, Keyspace, OwnSettings, Placing, ScratchStore, SlotKeys,
    StoreContext, StoredKey, Visited, prefetch_keys,
};
use crate::{
    budget::{Meter, opened::Identity, tally},
    effect::{Effect, EventClass, KeyAt, is_wanted},
    local::Local,
    random::Random,
    real_time::ShardTime,
    running::RunningScripts,
    scripts::DatabaseScripts,
    settings::EngineSettings,
    slot_move::Ownership,
    value::{Collection, ValueRef},
};

/// A read-only command's view of one numbered database.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    /// The database's id. The database may not exist on this shard yet.
    id: u32,
    database: Option<&'a Database>,
    db_index: u8,
    shared: &'a StoreContext,
    entry_ms: u64,
    now_ms: u64,
    random: &'a Random,
    meter: &'a Meter,
    needs_tick: Cell<bool>,
    replaces_log: bool,
    /// A script may try to write, which sends it to the log.
    pub(crate) is_dry_run: bool,
    /// The format that decides whether stray keys are visible.
    visibility: Format,
    /// If set, lookups do not update access times or frequencies.
    untouched: bool,
    /// Key miss events and the keys that scripts have read, as far as these effects are enabled.
    misses: RefCell<Vec<Effect>>,
    /// The ACL denials of the current command's scripts.
    report: RefCell<ScriptReport>,
    /// Whether a script was killed.
    killed: Cell<bool>,
    /// A key whose location is already known, see [`Reader::expect_key`].
    expected: Option<(&'a [u8], KeyLocation)>,
}

/// In a slot of up to this many keys, a random key is picked by exact rank; in a larger one, by a random hash.
const RANK_WALK_MAX: usize = 256;

/// Maximum number of random draws when the drawn keys turn out to be expired or hidden.
const RANDOM_TRIES: usize = 100;
/// Units of work to find the slot of a random rank.
const RANDOM_TRY: usize = 40;
/// Units of work to look for stray keys in one run of slots.
const STRAY_SEARCH: usize = 40;

impl<'a> Reader<'a> {
    pub(crate) fn new(
        id: u32,
        database: Option<&'a Database>,
        shared: &'a StoreContext,
        random: &'a Random,
        meter: &'a Meter,
        entry_ms: u64,
        now_ms: u64,
    ) -> Reader<'a> {
        Reader {
            id,
            database,
            db_index: 0,
            shared,
            entry_ms,
            now_ms,
            random,
            meter,
            needs_tick: Cell::new(false),
            replaces_log: false,
            is_dry_run: false,
            visibility: shared.format,
            untouched: false,
            misses: RefCell::default(),
            report: RefCell::default(),
            killed: Cell::new(false),
            expected: None,
        }
    }

    /// Records that a script was killed.
    pub(crate) fn note_killed(&self) {
        self.killed.set(true);
    }

    /// The database's slot move state, if the shard's log has ever mentioned the database.
    pub(crate) fn ownership(&self) -> Option<&Ownership> {
        self.database.map(|database| &database.ownership)
    }

    /// The state of a server that the database follows.
    pub(crate) fn source(&self, source: u16) -> Option<&'a FollowState> {
        self.database?.sources.get(&source)
    }

    /// Whether a script was killed.
    pub(crate) fn was_killed(&self) -> bool {
        self.killed.get()
    }

    /// Counts a command that a script has called.
    pub(crate) fn called_by_script(&self, spec: &CommandSpec, failed: bool) {
        if let Some(database) = self.database {
            database.counts.script_calls.count(spec, failed);
        }
    }

    /// Records a script's ACL denials.
    pub(crate) fn tell(&self, report: ScriptReport) {
        self.report.borrow_mut().merge(report);
    }

    /// Whether scripts have recorded anything for [`Reader::take_script_report`].
    pub(crate) fn has_script_report(&self) -> bool {
        !self.report.borrow().is_empty()
    }

    /// Supplies the location of a key, so that looking up this very slice need not hash it again.
    pub(crate) fn expect_key(&mut self, located: Option<(&'a [u8], KeyLocation)>) {
        self.expected = located;
    }

    /// Takes the recorded ACL denials of scripts.
    pub(crate) fn take_script_report(&self) -> ScriptReport {
        self.report.take()
    }

    /// Switches to another numbered database.
    pub(crate) fn select(&mut self, db_index: u8) {
        self.db_index = db_index;
    }

    /// A new reader of the same state, which can select other numbered databases independently.
    pub(crate) fn again(&self) -> Reader<'a> {
        let mut again = Reader::new(
            self.id,
            self.database,
            self.shared,
            self.random,
            self.meter,
            self.entry_ms,
            self.now_ms,
        );
        again.select(self.db_index);
        again.leave_untouched(self.untouched);
        again.replaces_log = self.replaces_log;
        again.is_dry_run = self.is_dry_run;
        again.visibility = self.visibility;
        again
    }

    /// Hides stray keys in every format. Only for reads outside the log.
    pub(crate) fn hide_strays(&mut self) {
        self.visibility = Format::NEWEST;
    }

    /// Sets whether lookups leave access times and frequencies unchanged.
    pub(crate) fn leave_untouched(&mut self, untouched: bool) {
        self.untouched = untouched;
    }

    /// The selected numbered database.
    pub(crate) fn db_index(&self) -> u8 {
        self.db_index
    }

    /// Requests that this read go through the log, as if it had found a newly expired key, because it cannot be
    /// answered outside it.
    pub(crate) fn ask_for_log(&self) {
        self.needs_tick.set(!self.replaces_log);
    }

    /// The database's scripts and functions, if it has ever had any.
    pub(crate) fn scripts(&self) -> Option<&'a DatabaseScripts> {
        self.shared.scripts.of(self.id)
    }

    /// The scripts that are running outside the log, and the id of this reader's database.
    pub(crate) fn running(&self, _: Local) -> (&'a RunningScripts, u32) {
        (&self.shared.scripts.running, self.id)
    }

    /// Marks this read as standing in for a command of a log entry. It cannot fall back to the log, so it is answered
    /// as it is.
    pub(crate) fn in_place_of_log(&mut self) {
        self.replaces_log = true;
    }

    /// Whether [`Reader::ask_for_log`] has no effect.
    pub(crate) fn replaces_log(&self) -> bool {
        self.replaces_log
    }

    /// Whether the read needs a log entry first, as when it found data that expires between the last entry and the
    /// reader's clock.
    pub(crate) fn needs_tick(&self) -> bool {
        self.needs_tick.get()
    }

    /// The reader's clock, with the conversion of absolute times.
    pub(crate) fn time(&self) -> ShardTime {
        ShardTime { now_ms: self.now_ms, real_time: self.shared.real_time }
    }

    /// The reader's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time of the last entry. Data that had expired by then is absent.
    pub(crate) fn entry_ms(&self) -> u64 {
        self.entry_ms
    }

    /// The selected numbered database's keys, if it has any.
    pub(crate) fn keyspace(&self) -> Option<&'a Keyspace> {
        self.database?.keyspace(self.db_index)
    }

    /// Number of keys in served slots, including those that have expired but are not yet reclaimed.
    pub(crate) fn keys(&self) -> usize {
        self.charge_for_strays();
        self.database.map_or(0, |database| database.visible_keys(self.db_index, self.visibility))
    }

    fn charge_for_strays(&self) {
        if let Some(ownership) = self.ownership()
            && self.visibility.has(Feature::StaleSurvivors)
        {
            tally::charge(STRAY_SEARCH * ownership.away.iter().len());
        }
    }

    fn invisible_slots(&self) -> Cow<'a, [SlotRange]> {
        self.charge_for_strays();
        self.database
            .map(|database| database.invisible_slots(self.db_index, self.visibility))
            .unwrap_or_default()
    }

    /// The slots that hold keys from `first` on, without invisible ones.
    pub(crate) fn slots_from(&self, first: Slot) -> impl Iterator<Item = SlotKeys<'a>> + use<'a> {
        let invisible = self.invisible_slots();
        let slots = self.keyspace().into_iter().flat_map(move |keyspace| keyspace.slots_from(first));
        slots.filter(move |keys| !have_slot(&invisible, keys.slot))
    }

    /// The keys of all visible slots, even expired ones.
    pub(crate) fn all_keys(&self) -> impl Iterator<Item = Visited<'a>> + use<'a> {
        self.slots_from(Slot::default()).flat_map(SlotKeys::iter)
    }

    /// Like [`Reader::is_visible`]. It looks at the value only if the key or a part of it is due.
    #[inline]
    pub(crate) fn shows(&self, record: &Visited<'_>) -> bool {
        let latest_ms = self.now_ms.max(self.entry_ms);
        record.dues().into_iter().flatten().all(|at_ms| at_ms > latest_ms) || self.is_visible(record)
    }

    /// Whether a record was unexpired at the last entry. If it, or a part of it, has expired since, this flags the
    /// read as needing a tick.
    pub(crate) fn is_visible(&self, record: &StoredKey) -> bool {
        if let Some(at_ms) = record.part_due()
            && at_ms <= self.now_ms
        {
            // The earliest part may be expired but not yet reclaimed, so look past it for parts that have expired
            // since the last entry.
            let since = || record.part_due_after(self.entry_ms).filter(|at_ms| *at_ms <= self.now_ms);
            if self.now_ms > self.entry_ms && since().is_some() {
                self.needs_tick.set(true);
            } else if !record.has_parts(self.entry_ms) {
                return false;
            }
        }
        match record.expiry() {
            None => true,
            Some(at_ms) if at_ms <= self.entry_ms => false,
            Some(at_ms) => {
                if at_ms <= self.now_ms {
                    self.needs_tick.set(true);
                }
                true
            }
        }
    }

    /// Prefetches keys that are about to be looked up.
    pub(crate) fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(keyspace) = self.keyspace() {
            prefetch_keys(&self.shared.placing, keys.map(|key| (keyspace, key)));
        }
    }

    /// Looks up a key without recording an access, a hit or a miss.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<&'a StoredKey> {
        self.lookup(key).filter(|record| self.is_visible(record))
    }

    /// Like [`Reader::peek`], but keeps no cold value in memory, so it suits any number of keys.
    pub(crate) fn glance<R>(&self, key: &[u8], look: impl FnOnce(&StoredKey) -> R) -> Option<R> {
        tally::charge(Placing::price(key));
        let look = |record: &StoredKey| self.is_visible(record).then(|| look(record));
        self.keyspace()?.glance(self.shared.placing.of(key), key, look).flatten()
    }

    /// A key, even an expired one, if this replica has it in memory.
    pub(crate) fn resident(&self, local: Local, key: &[u8]) -> Option<&'a StoredKey> {
        self.keyspace()?.resident_at(local, self.shared.placing.of(key)).find(|record| record.key() == key)
    }

    /// A key of a numbered database, even an expired one.
    pub(crate) fn stored(&self, db_index: u8, key: &[u8]) -> Option<&'a StoredKey> {
        self.database?.stored(db_index, self.shared.placing.of(key), key)
    }

    /// Whether a key is stored, and it or a part of it is due. A cold key stays on disk, so this suits any number of keys.
    pub(crate) fn is_due(&self, key: &[u8]) -> bool {
        let dues = self.keyspace().and_then(|keyspace| keyspace.dues_of(self.shared.placing.of(key), key));
        dues.into_iter().flatten().flatten().any(|at_ms| at_ms <= self.now_ms.max(self.entry_ms))
    }

    /// Like [`Reader::stored`], with the identity under which the key counts as [opened](crate::budget::opened).
    pub(crate) fn identified(&self, db_index: u8, key: &[u8]) -> Option<(Identity, &'a StoredKey)> {
        let place = self.shared.placing.of(key);
        Some(((self.id, db_index, place), self.database?.stored(db_index, place, key)?))
    }

    /// See [`Placing::identity`](super::Placing::identity).
    pub(crate) fn identity_of(&self, key: &[u8]) -> u64 {
        self.shared.placing.identity(self.db_index, key)
    }

    /// The moment at which a watch can begin without a log entry, if it can.
    pub(crate) fn unlogged_watch_start(&self) -> Option<u64> {
        self.shared.key_watch.watched.unlogged_start(self.id)
    }

    /// Whether a client is blocked on a key of this name, in any numbered database.
    pub(crate) fn is_awaited(&self, key: &[u8]) -> bool {
        (0..super::DB_COUNT).any(|db_index| self.shared.key_watch.waiters.is_awaited(self.id, db_index, key))
    }

    /// Whether this attempt of a transaction holds its locks.
    pub(crate) fn has_locks_of(&self, id: TransactionId) -> bool {
        self.shared.transactions.of(self.id).is_some_and(|locks| locks.get(id).is_some())
    }

    /// The prepared transactions of all databases.
    pub(crate) fn prepared_ids(&self) -> Vec<TransactionId> {
        self.shared.transactions.prepared().map(|(_, prepared)| prepared.head.id).collect()
    }

    /// The `SCAN` cursor at which a key is found.
    pub(crate) fn cursor_of(&self, key: &[u8]) -> u64 {
        crate::transaction::lock_name(self.shared.placing.of(key))
    }

    /// An empty store with this database's settings, scripts and fence, and with its reply under an idempotency key.
    pub(crate) fn scratch(&self, idempotency_key: Option<&[u8]>) -> ScratchStore {
        ScratchStore::new(self.id, self.database, self.shared, idempotency_key, self.now_ms)
            .with_scripts(self.shared)
    }

    /// Like [`Reader::scratch`], without scripts and replies.
    pub(crate) fn bare_scratch(&self) -> ScratchStore {
        ScratchStore::new(self.id, self.database, self.shared, None, self.now_ms)
    }

    /// Appends the database's record under an idempotency key. Returns whether there is one.
    pub(crate) fn encode_answer(&self, idempotency_key: &[u8], out: &mut Vec<u8>) -> bool {
        let name = crate::idempotency::IdempotencyKey::new(self.id, idempotency_key);
        let answer = self.shared.answers.get(&name, self.now_ms);
        answer.inspect(|answer| crate::idempotency::encode(out, &name, answer)).is_some()
    }

    /// The [version](crate::transaction::KeyVersions) of a key. It differs between replicas.
    pub(crate) fn version_of(&self, key: &[u8]) -> [u64; 2] {
        self.shared.versions.of(self.shared.placing.of(key))
    }

    /// Looks up a key, and records the access and the hit or miss.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&'a StoredKey> {
        let Some(record) = self.peek(key) else {
            self.count_lookup(false);
            self.missed(key);
            return None;
        };
        self.count_lookup(true);
        if !self.untouched {
            self.access().touch(record, self.now_ms);
        }
        Some(record)
    }

    /// Looks up a key and counts the hit or miss, but does not record an access.
    pub(crate) fn look(&self, key: &[u8]) -> Option<&'a StoredKey> {
        let found = self.peek(key);
        self.count_lookup(found.is_some());
        if found.is_none() {
            self.missed(key);
        }
        found
    }

    /// Counts the hits and misses of commands that have run on copies of the keys.
    pub(crate) fn add_lookups(&self, counts: (u64, u64)) {
        self.database.inspect(|database| database.counts.lookups.add(counts));
    }

    fn count_lookup(&self, found: bool) {
        if let Some(database) = self.database {
            database.counts.lookups.count(found);
        }
    }

    fn missed(&self, key: &[u8]) {
        let wanted = self.database.map_or(0, |database| database.events(&self.shared.settings));
        if is_wanted(wanted, EventClass::Missed) {
            let key = KeyAt { database: DatabaseId(self.id), db_index: self.db_index, key: key.into() };
            let miss = Effect::Event {
                class: EventClass::Missed,
                name: "keymiss",
                key,
                subkeys: Vec::new(),
                wanted,
            };
            self.misses.borrow_mut().push(miss);
        }
    }

    /// Adds the effects of a script that runs inside this read.
    pub(crate) fn note(&self, misses: Vec<Effect>) {
        self.misses.borrow_mut().extend(misses);
    }

    /// Whether the keys that scripts read are reported, for client tracking.
    pub(crate) fn tells_reads(&self) -> bool {
        self.shared.effects.is_wanted()
    }

    /// Reports keys that a script has read. Call this only if [`Reader::tells_reads`].
    pub(crate) fn read_by_script<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let database = DatabaseId(self.id);
        let read = |key: &[u8]| Effect::Read(KeyAt { database, db_index: self.db_index, key: key.into() });
        self.misses.borrow_mut().extend(keys.map(read));
    }

    /// Takes the collected effects: key miss events, and the keys that scripts have read.
    pub(crate) fn take_misses(&self) -> Vec<Effect> {
        self.misses.take()
    }

    /// A key's string value; `WRONGTYPE` if it holds another type.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&'a [u8]>, ReplyError> {
        match self.find(key).map(StoredKey::value) {
            None => Ok(None),
            Some(ValueRef::Str { bytes, .. }) => Ok(Some(bytes)),
            Some(_) => Err(ReplyError::WRONG_TYPE),
        }
    }

    /// A key's collection; `WRONGTYPE` if it holds another type.
    pub(crate) fn collection<T: Collection>(
        &self,
        key: &[u8],
    ) -> Result<Option<T::CollectionRef<'a>>, ReplyError> {
        match self.find(key) {
            None => Ok(None),
            Some(record) => record.collection::<T>().map(Some).ok_or(ReplyError::WRONG_TYPE),
        }
    }

    /// The replicated settings.
    pub(crate) fn settings(&self) -> &'a EngineSettings {
        &self.shared.settings
    }

    /// The LRU or LFU tracking that applies to this database.
    pub(crate) fn access(&self) -> &'a Access {
        let own = self.database.and_then(|database| database.access.as_ref());
        own.unwrap_or(&self.shared.access)
    }

    /// The database's own settings; `None` for the default database.
    pub(crate) fn own_settings(&self) -> Option<OwnSettings> {
        let own = || self.database.and_then(|database| database.own_settings()).unwrap_or_default();
        (self.id != DatabaseId::DEFAULT.0).then(own)
    }

    /// The source of random numbers. Inside an entry, it is the same on all replicas.
    pub(crate) fn random(&self) -> &'a Random {
        self.random
    }

    /// The format of the entry that is being applied, or was applied last.
    pub(crate) fn format(&self) -> Format {
        self.shared.format
    }

    /// Whether the database has its own limit of work, which overrides the settings.
    pub(crate) fn has_max_work(&self) -> bool {
        self.database.is_some_and(|database| database.max_work > 0)
    }

    /// The budget meter of the current command.
    pub(crate) fn meter(&self) -> &'a Meter {
        self.meter
    }

    /// The log for `redis.log`. A database that has never been written to has none.
    pub(crate) fn script_log(&self) -> Option<ScriptLog> {
        let limit = Arc::clone(&self.database?.script_log);
        Some(ScriptLog { database: self.id, limit, now_ms: self.now_ms })
    }

    /// Merges in the effects and flags of a reader created by [`Reader::again`].
    pub(crate) fn absorb(&self, inner: &Reader<'_>) {
        self.note(inner.take_misses());
        self.tell(inner.take_script_report());
        self.killed.set(self.killed.get() || inner.was_killed());
        if inner.needs_tick() {
            self.ask_for_log();
        }
    }

    /// A random key. The choice depends only on the keys and the random numbers.
    pub(crate) fn random_key(&self) -> Option<KeyName<'a>> {
        let keyspace = self.keyspace()?;
        let invisible = self.invisible_slots();
        for _ in 0..RANDOM_TRIES {
            tally::charge(RANDOM_TRY);
            let rank = self.random.below(keyspace.keys() as u64) as usize;
            let (slot, rank) = keyspace.slot_of_rank(rank)?;
            let record = self.draw(keyspace.slot(slot), rank)?;
            if !have_slot(&invisible, slot) && self.shows(&record) {
                return Some(record.into_name());
            }
        }
        self.all_keys().find(|record| self.shows(record)).map(Visited::into_name)
    }

    fn draw(&self, keys: SlotKeys<'a>, rank: usize) -> Option<Visited<'a>> {
        if keys.len() <= RANK_WALK_MAX {
            return keys.iter().nth(rank);
        }
        let hash = self.random.next() as u32;
        keys.iter_from(hash).next().or_else(|| keys.iter().next())
    }

    fn lookup(&self, key: &[u8]) -> Option<&'a StoredKey> {
        let place = match self.expected {
            Some((expected, location)) if std::ptr::eq(expected, key) => location,
            _ => {
                tally::charge(Placing::price(key));
                self.shared.placing.of(key)
            }
        };
        self.keyspace()?.get(place, key)
    }
}

//! What a command that only reads sees of one numbered database.
//!
//! Two times matter, because the clocks of leaders differ and an expired key must not come back under the next leader.
//! What expired at or before the time of the last entry is absent. What expires between that and the reader's own clock
//! may be neither shown nor hidden: the reader notes it, and the caller must read again after a later entry. Inside an
//! entry both times are the same.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use meridian_command::{CommandSpec, ReplyError, acl::ScriptReport};
use meridian_script::ScriptLog;
use meridian_topology::{DatabaseId, Slot, have_slot};

use super::{
    Access, Database, KeyLocation, Keyspace, OwnSettings, Position, Record, StoreContext, Table,
    prefetch_keys,
};
use crate::{
    budget::Meter,
    effect::{Effect, EventClass, KeyAt, is_wanted},
    local::Local,
    migration::Home,
    random::Random,
    running::RunningScripts,
    scripts::DatabaseScripts,
    settings::EngineSettings,
    value::{Collection, ValueRef},
};

/// A read-only command's view of one numbered database.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    /// The number of the database, which need not have held anything yet.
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
    /// Keys that are looked up do not count as used.
    untouched: bool,
    /// Keys that were looked up and not there, if somebody wants to hear of that.
    misses: RefCell<Vec<Effect>>,
    /// What was refused to scripts of the command under way.
    report: RefCell<ScriptReport>,
    /// Somebody has ended a script.
    killed: Cell<bool>,
}

/// A slot of up to so many keys gives a random key by exact rank; a bigger one by a random hash.
const RANK_WALK_MAX: usize = 256;

/// How often a random key is drawn anew because the one drawn has expired.
const RANDOM_TRIES: usize = 100;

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
            untouched: false,
            misses: RefCell::default(),
            report: RefCell::default(),
            killed: Cell::new(false),
        }
    }

    /// Notes that somebody has ended a script.
    pub(crate) fn note_killed(&self) {
        self.killed.set(true);
    }

    /// Where the database is, if the shard's log has ever had to do with it.
    pub(crate) fn home(&self) -> Option<&Home> {
        self.database.map(|database| &database.home)
    }

    /// Whether somebody has ended a script.
    pub(crate) fn was_killed(&self) -> bool {
        self.killed.get()
    }

    /// Counts what a script has called.
    pub(crate) fn called_by_script(&self, spec: &CommandSpec, failed: bool) {
        if let Some(database) = self.database {
            database.counts.script_calls.count(spec, failed);
        }
    }

    /// Notes what was refused to a script.
    pub(crate) fn tell(&self, report: ScriptReport) {
        self.report.borrow_mut().merge(report);
    }

    /// Takes what was refused to scripts.
    pub(crate) fn take_script_report(&self) -> ScriptReport {
        self.report.take()
    }

    /// Reads another numbered database from now on.
    pub(crate) fn select(&mut self, db_index: u8) {
        self.db_index = db_index;
    }

    /// A reader of the same state that may go to other numbered databases.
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
        again
    }

    /// Whether keys that are looked up from now on do not count as used.
    pub(crate) fn leave_untouched(&mut self, untouched: bool) {
        self.untouched = untouched;
    }

    /// The numbered database that is read.
    pub(crate) fn db_index(&self) -> u8 {
        self.db_index
    }

    /// What cannot be answered outside the log goes through it, as if a key had fallen due.
    pub(crate) fn ask_for_log(&self) {
        self.needs_tick.set(!self.replaces_log);
    }

    /// The scripts and functions that the database knows, if it ever learned one.
    pub(crate) fn scripts(&self) -> Option<&'a DatabaseScripts> {
        self.shared.scripts.of(self.id)
    }

    /// The scripts that run outside the log, and the database that is read.
    pub(crate) fn running(&self, _: Local) -> (&'a RunningScripts, u32) {
        (&self.shared.scripts.running, self.id)
    }

    /// There is no log behind this read: what asks for it is answered as it is.
    pub(crate) fn in_place_of_log(&mut self) {
        self.replaces_log = true;
    }

    /// Whether [`Reader::ask_for_log`] is in vain.
    pub(crate) fn replaces_log(&self) -> bool {
        self.replaces_log
    }

    /// Whether something was met whose expiry lies between the last entry and the reader's clock.
    pub(crate) fn needs_tick(&self) -> bool {
        self.needs_tick.get()
    }

    /// The reader's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time of the last entry: what is due then is gone.
    pub(crate) fn entry_ms(&self) -> u64 {
        self.entry_ms
    }

    /// The keys, if there are any.
    pub(crate) fn keyspace(&self) -> Option<&'a Keyspace> {
        self.database?.keyspace(self.db_index)
    }

    /// How many keys there are, those included that are due but not yet reclaimed.
    pub(crate) fn keys(&self) -> usize {
        let Some((database, keyspace)) = self.database.zip(self.keyspace()) else { return 0 };
        keyspace.keys() - database.hidden_keys(self.db_index)
    }

    /// The tables from a slot on that hold keys, in slot order, of the slots that are served here.
    pub(crate) fn tables_from(&self, first: Slot) -> impl Iterator<Item = (Slot, &'a Table)> + use<'a> {
        let hidden = self.database.map_or(&[][..], |database| database.home.hidden());
        let tables = self.keyspace().into_iter().flat_map(move |keyspace| keyspace.tables_from(first));
        tables.filter(move |(slot, _)| !have_slot(hidden, *slot))
    }

    /// Whether a record is there as far as its expiry goes.
    pub(crate) fn is_visible(&self, record: &Record) -> bool {
        if let Some(at_ms) = record.part_due()
            && at_ms <= self.now_ms
        {
            // What is due and not yet reclaimed may stand before what has fallen due since the last entry.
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

    /// Says which keys will be looked up next.
    pub(crate) fn prefetch_keys<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(keyspace) = self.keyspace() {
            prefetch_keys(&self.shared.placing, keys.map(|key| (keyspace, key)));
        }
    }

    /// Looks a key up without noting that it was used.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<&'a Record> {
        let (table, position) = self.position(key)?;
        Some(table.at(position)).filter(|record| self.is_visible(record))
    }

    /// Looks a key up.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&'a Record> {
        let found = self.position(key).map(|(table, position)| table.at(position));
        let Some(record) = found.filter(|record| self.is_visible(record)) else {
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

    /// Looks a key up that does not count as used.
    pub(crate) fn look(&self, key: &[u8]) -> Option<&'a Record> {
        let found = self.peek(key);
        self.count_lookup(found.is_some());
        if found.is_none() {
            self.missed(key);
        }
        found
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
            let miss = Effect::Event { class: EventClass::Missed, name: "keymiss", key, wanted };
            self.misses.borrow_mut().push(miss);
        }
    }

    /// Takes what a script that runs inside this read has to tell.
    pub(crate) fn note(&self, misses: Vec<Effect>) {
        self.misses.borrow_mut().extend(misses);
    }

    /// Whether anybody hears what scripts read.
    pub(crate) fn tells_reads(&self) -> bool {
        self.shared.effects.is_wanted()
    }

    /// A script has read the keys. To be told only if [`Reader::tells_reads`].
    pub(crate) fn read_by_script<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let database = DatabaseId(self.id);
        let read = |key: &[u8]| Effect::Read(KeyAt { database, db_index: self.db_index, key: key.into() });
        self.misses.borrow_mut().extend(keys.map(read));
    }

    /// The keys that were looked up and not there, as events, and those that scripts have read.
    pub(crate) fn take_misses(&self) -> Vec<Effect> {
        self.misses.take()
    }

    /// A key's string; an error if it holds something else.
    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&'a [u8]>, ReplyError> {
        match self.find(key).map(Record::value) {
            None => Ok(None),
            Some(ValueRef::Str { bytes, .. }) => Ok(Some(bytes)),
            Some(_) => Err(ReplyError::WRONG_TYPE),
        }
    }

    /// A key's collection; an error if it holds something else.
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

    /// What is known of the uses of keys.
    pub(crate) fn access(&self) -> &'a Access {
        let own = self.database.and_then(|database| database.access.as_ref());
        own.unwrap_or(&self.shared.access)
    }

    /// The settings that the database has for itself; `None` for the first.
    pub(crate) fn own_settings(&self) -> Option<OwnSettings> {
        let own = || self.database.and_then(|database| database.own_settings()).unwrap_or_default();
        (self.id != DatabaseId::DEFAULT.0).then(own)
    }

    /// What is drawn at random: in an entry the same on all replicas.
    pub(crate) fn random(&self) -> &'a Random {
        self.random
    }

    /// The format of the entry that is being applied, or was applied last.
    pub(crate) fn format(&self) -> u8 {
        self.shared.format
    }

    /// The budget of the command under way.
    pub(crate) fn meter(&self) -> &'a Meter {
        self.meter
    }

    /// The log for `redis.log`. A database that has never been written to has none.
    pub(crate) fn script_log(&self) -> Option<ScriptLog> {
        let limit = Arc::clone(&self.database?.script_log);
        Some(ScriptLog { database: self.id, limit, now_ms: self.now_ms })
    }

    /// Takes over what a reader from [`Reader::again`] has noted.
    pub(crate) fn absorb(&self, inner: &Reader<'_>) {
        self.note(inner.take_misses());
        self.tell(inner.take_script_report());
        self.killed.set(self.killed.get() || inner.was_killed());
        if inner.needs_tick() {
            self.ask_for_log();
        }
    }

    /// A random key. Where it falls depends on the keys and the draw alone.
    pub(crate) fn random_key(&self) -> Option<&'a [u8]> {
        let keyspace = self.keyspace()?;
        for _ in 0..RANDOM_TRIES {
            let rank = self.random.below(keyspace.keys() as u64) as usize;
            let (slot, rank) = keyspace.slot_of_rank(rank)?;
            let record = self.draw(keyspace.table(slot)?, rank)?;
            let is_hidden = self.home().is_some_and(|home| have_slot(home.hidden(), slot));
            if !is_hidden && self.is_visible(record) {
                return Some(record.key());
            }
        }
        let records = self.tables_from(Slot::default()).flat_map(|(_, table)| table.iter());
        let mut records = records.map(|(_, record)| record);
        records.find(|record| self.is_visible(record)).map(Record::key)
    }

    fn draw(&self, table: &'a Table, rank: usize) -> Option<&'a Record> {
        if table.len() <= RANK_WALK_MAX {
            return table.iter().nth(rank).map(|(_, record)| record);
        }
        let hash = self.random.next() as u32;
        table.iter_from(hash).next().or_else(|| table.iter().next()).map(|(_, record)| record)
    }

    fn position(&self, key: &[u8]) -> Option<(&'a Table, Position)> {
        let KeyLocation { slot, hash } = self.shared.placing.of(key);
        let table = self.keyspace()?.table(slot)?;
        let position = table.locate(hash, key).ok()?;
        Some((table, position))
    }
}

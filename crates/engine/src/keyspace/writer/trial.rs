//! Implements the writer's support for [trials](crate::trial). Each hook costs one branch while none is running.

use std::{mem, ops::Range};

use meridian_command::{
    Args, ReplyError,
    acl::ScriptReport,
    wire::{ExecutionMode, Head},
};
use meridian_topology::{Feature, Format};

use super::{Database, Fill, Key, Placing, StoreContext, StoredKey, Writer, key_watch::Contents};
use crate::{
    budget::tally,
    changes::Recorder,
    effect::Effects,
    key_watch::KeyWatch,
    keyspace::{ExpiryIndex, undo::UndoLog},
    scripts::{DatabaseScripts, Loadable},
    snapshot::Walks,
    trial::Redo,
    value::{CopyPrice, StringForm},
};

/// Units of work to keep a key's original, and to bring it back.
const KEEP_KEY: usize = 60;
/// Units of work to keep a command for the redo, and to dispatch it again.
const REDO_CALL: u64 = 50;
/// Units of work to copy a script's or a function's entry in the cache.
const COPY_SCRIPT: usize = 20;

/// A running trial.
#[derive(Debug)]
pub(crate) struct Trial {
    undo: UndoLog,
    redo: Redo,
    real: Bystanders,
    /// The database's scripts and functions, once the trial has changed them.
    scripts: Option<DatabaseScripts>,
    /// The new ones that it has loaded before that. They need no copy of all others.
    loaded: Vec<Loadable>,
    /// The reason why the trial cannot go on.
    stop: Option<ReplyError>,
    /// Whether a script that needs another shard stops it, because its proxy can run it over several.
    may_stray: bool,
    /// The coming change is an [edit](Writer::try_edit), so its key needs no copy.
    is_editing: bool,
    format: Format,
    /// The database's count of changes before the trial.
    changes: u64,
    /// The [price of unsharing](CopyPrice::unsharing) the copies that is not charged yet.
    unsharing: u64,
    /// The work before the current command, and that of its copies. Only its other work unshares chunks.
    work: u64,
}

/// The parts of a shard that learn of changes. A trial has its own, which it drops.
#[derive(Debug)]
struct Bystanders {
    expiries: [ExpiryIndex; 2],
    walks: Walks,
    effects: Effects,
    changes: Recorder,
    key_watch: KeyWatch,
    /// The database's counters of expired keys and expired parts.
    counts: [u64; 2],
}

impl Bystanders {
    fn exchange(&mut self, database: &mut Database, shared: &mut StoreContext) {
        mem::swap(&mut self.expiries, &mut shared.expiries);
        mem::swap(&mut self.walks, &mut shared.walks);
        mem::swap(&mut self.effects, &mut shared.effects);
        mem::swap(&mut self.changes, &mut shared.changes);
        mem::swap(&mut self.key_watch, &mut shared.key_watch);
        let counts = &mut database.counts;
        let real = [&mut counts.expired, &mut counts.expired_parts];
        self.counts.iter_mut().zip(real).for_each(|(own, real)| mem::swap(own, real));
    }
}

/// A write to a copy also copies the chunks that it changes. That takes at most this many times its own work.
const UNSHARING_FACTOR: u64 = 64;

impl Writer<'_> {
    /// Sets whether the script or transaction that is about to run asks for a trial.
    #[inline]
    pub(crate) fn want_trial(&mut self, is_wanted: bool) {
        self.wants_trial = is_wanted;
    }

    /// Tells `SCRIPT KILL` whether a script from the log is running.
    #[inline]
    pub(crate) fn note_script(&self, is_running: bool) {
        self.shared.scripts.running.set_logged(is_running.then_some(self.database.id));
    }

    /// Whether a script or a transaction needs a trial, and none is running. Every one that `may_write` does, because a
    /// limit may stop it.
    #[inline]
    pub(crate) fn wants_trial(&self, may_write: bool) -> bool {
        let format = self.format();
        self.shared.trial.is_none()
            && (self.wants_trial && format.has(Feature::Trials)
                || may_write && format.has(Feature::AtomicStops))
    }

    /// Begins a trial if one is [needed](Writer::wants_trial). Returns whether it has.
    #[inline]
    pub(crate) fn begin_wanted_trial(&mut self, may_write: bool) -> bool {
        let begins = self.wants_trial(may_write);
        let may_stray = mem::take(&mut self.wants_trial);
        if begins {
            self.begin_trial_that(may_stray);
        }
        begins
    }

    /// Begins the trial of a transaction over shards. None may be running.
    pub(crate) fn begin_trial(&mut self) {
        self.begin_trial_that(true);
    }

    fn begin_trial_that(&mut self, may_stray: bool) {
        let mut real = Bystanders {
            expiries: ExpiryIndex::of_each_kind(),
            walks: Walks::default(),
            effects: self.shared.effects.for_trial(),
            changes: self.shared.changes.for_trial(self.database),
            key_watch: KeyWatch::default(),
            counts: [0; 2],
        };
        real.exchange(self.database, self.shared);
        let trial = Trial {
            undo: UndoLog::default(),
            redo: Redo::default(),
            real,
            scripts: None,
            loaded: Vec::new(),
            stop: None,
            may_stray,
            is_editing: false,
            format: self.format(),
            changes: self.database.counts.changes,
            unsharing: 0,
            work: 0,
        };
        self.shared.trial = Some(Box::new(trial));
    }

    /// Undoes the running trial, and returns its redo.
    ///
    /// # Errors
    /// Returns the reason for which the trial has stopped.
    pub(crate) fn end_trial(&mut self) -> Result<Redo, ReplyError> {
        let stop = self.stop_if_guessed().or_else(|| self.trial_stop());
        let Some(trial) = self.shared.trial.take() else { return Ok(Redo::default()) };
        let Trial { undo, mut redo, mut real, scripts, loaded, changes, .. } = *trial;
        redo.note_effects(self.shared.effects.take());
        real.exchange(self.database, self.shared);
        undo.roll_back(self.database, &mut self.shared.lazy_free);
        if let Some(scripts) = scripts {
            *self.shared.scripts.of_mut(self.database.id) = scripts;
        }
        for one in loaded.iter() {
            self.shared.scripts.of_mut(self.database.id).unload(one);
        }
        let Some(reason) = stop else { return Ok(redo) };
        (self.shared.changed, self.database.counts.changes) = (false, changes);
        self.report = ScriptReport::of_stop(self.report.stop.take());
        if self.meter.refusal().is_some() {
            // Its writes have copied chunks that they were about to drop, which only the drop would have paid for.
            self.meter.note(self.meter.limits().batch_work.min(self.meter.left()));
        }
        Err(reason)
    }

    /// Runs a redo. It cannot block, finds no memory full, and its lookups and changes are not counted a second time.
    pub(crate) fn redoing<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        let db_index = self.db_index;
        let fill = mem::replace(&mut self.database.fill, Fill::Room);
        let changes = self.database.counts.changes;
        let (outcome, _) =
            self.with_own_lookups(|writer| writer.uncounted(|writer| writer.without_blocking(run)));
        self.database.counts.changes = changes;
        self.database.fill = fill;
        self.select(db_index);
        outcome
    }

    /// Returns the hits and misses of `run` instead of adding them to the database's.
    pub(crate) fn with_own_lookups<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> (R, (u64, u64)) {
        let earlier = mem::take(&mut self.database.counts.lookups);
        let outcome = run(self);
        (outcome, mem::replace(&mut self.database.counts.lookups, earlier).counts())
    }

    /// Whether a trial is running.
    pub(crate) fn is_trying(&self) -> bool {
        self.shared.trial.is_some()
    }

    /// Stops the running trial, if there is one: none of its commands takes effect.
    pub(crate) fn stop_trial(&mut self, reason: &ReplyError) {
        if let Some(trial) = &mut self.shared.trial {
            trial.stop.get_or_insert_with(|| reason.clone());
        }
    }

    /// The reason for which the running trial has stopped: that of [`Writer::stop_trial`], or a limit.
    #[inline]
    pub(crate) fn trial_stop(&self) -> Option<ReplyError> {
        self.shared.trial.as_ref()?.stop.clone().or_else(|| Some(self.meter.refusal()?.1))
    }

    /// Whether a trial is running that a script stops if it needs another shard.
    pub(super) fn may_stray(&self) -> bool {
        self.shared.trial.as_ref().is_some_and(|trial| trial.may_stray)
    }

    /// Begins a command of a script or a transaction that calls no other commands.
    #[inline]
    pub(crate) fn begin_call(&mut self) {
        if let Some(trial) = &mut self.shared.trial {
            trial.redo.note_effects(self.shared.effects.take());
            trial.redo.begin_call(self.random.state());
            trial.work = self.meter.work();
        }
    }

    /// Ends the command of [`Writer::begin_call`].
    #[inline]
    pub(crate) fn end_call(&mut self, head: Head, is_lenient: bool, args: Args<'_>, reply: &[u8]) {
        if let Some(trial) = &mut self.shared.trial {
            let manner = ExecutionMode {
                untouched: self.uses.untouched,
                lenient: is_lenient,
                ..ExecutionMode::default()
            };
            trial.redo.note_effects(self.shared.effects.take());
            if trial.redo.end_call(head, manner, args, reply) {
                let own = self.meter.work().saturating_sub(trial.work);
                let due = trial.unsharing.min(own.saturating_mul(UNSHARING_FACTOR));
                trial.unsharing -= due;
                self.meter.note(due);
                // Nothing can stop the redo, so the limit must have room for it now.
                if trial.format.has(Feature::AtomicStops) {
                    self.meter.spend_or_refuse(own.saturating_add(REDO_CALL));
                }
            }
        }
    }

    /// In a trial, prepares a key for a change. Returns whether one is running.
    #[inline]
    pub(super) fn try_write(&mut self, key: Key<'_>) -> bool {
        let Some(trial) = &mut self.shared.trial else { return false };
        trial.redo.note_change();
        if !mem::take(&mut trial.is_editing) {
            trial.keep_copy(self.database, self.db_index, key);
        }
        true
    }

    /// In a trial, prepares a key for a change of the ranges `written` of its string, or with `None` of its expiry alone.
    /// [`Writer::update`] must follow at once.
    #[inline]
    pub(super) fn try_edit(&mut self, key: Key<'_>, written: Option<&[Range<usize>]>) {
        if self.shared.trial.is_some()
            && self.format().has(Feature::AtomicStops)
            && self.exists(key)
            && let Some(trial) = &mut self.shared.trial
            && trial.undo.keep_parts(self.database, self.db_index, key.place, key.bytes, written)
        {
            trial.is_editing = true;
            tally::commit();
            tally::charge(KEEP_KEY);
        }
    }

    /// In a trial, prepares a key whose value is about to be dropped, which therefore needs no copy.
    #[inline]
    pub(super) fn try_replace(&mut self, key: Key<'_>) {
        if self.shared.trial.is_some()
            && self.exists(key)
            && let Some(trial) = &mut self.shared.trial
        {
            // A command that was aborted now would leave the empty string behind.
            tally::commit();
            tally::charge(KEEP_KEY);
            trial.undo.keep_key(self.database, self.db_index, key.place, key.bytes, |original| {
                let empty = StoredKey::string(key.bytes, &[], StringForm::Auto, original.expiry());
                empty.set_used(original.used());
                empty
            });
        }
    }

    /// In a trial, runs `reclaim`, which removes the expired data at a key's location.
    pub(super) fn try_reclaim<R>(&mut self, key: Key<'_>, reclaim: impl FnOnce(&mut Self) -> R) -> R {
        let Some(trial) = &mut self.shared.trial else { return reclaim(self) };
        trial.redo.note_effects(self.shared.effects.take());
        trial.redo.note_reclaim(self.db_index, key.bytes);
        let records = self.database.stored_at(self.db_index, key.place);
        for bytes in records.map(|record| record.key().into()).collect::<Vec<Box<[u8]>>>() {
            trial.keep_copy(self.database, self.db_index, Key { bytes: &bytes, place: key.place });
        }
        let outcome = reclaim(self);
        // The redo raises them again.
        self.shared.effects.take();
        outcome
    }

    /// In a trial, flushes the numbered database. Returns whether one is running.
    pub(super) fn try_flush(&mut self) -> bool {
        let Some(trial) = &mut self.shared.trial else { return false };
        trial.redo.note_change();
        if self.database.keyspace(self.db_index).is_some() {
            tally::allocate(super::KEYSPACE_BYTES);
            self.shared.changed = true;
            trial.charge_watchers(self.database, &self.shared.placing, &[self.db_index]);
            trial.undo.flush(self.database, self.db_index);
        }
        true
    }

    /// In a trial, exchanges two numbered databases. Returns whether one is running.
    pub(super) fn try_swap(&mut self, one: u8, other: u8) -> bool {
        let Some(trial) = &mut self.shared.trial else { return false };
        trial.redo.note_change();
        trial.charge_watchers(self.database, &self.shared.placing, &[one, other]);
        trial.undo.swap(self.database, one, other);
        true
    }

    /// In a trial, notes a change that no key's record shows.
    pub(crate) fn try_change(&mut self) {
        if let Some(trial) = &mut self.shared.trial {
            trial.redo.note_change();
        }
    }

    /// Like [`Writer::scripts_mut`], only to load one script or library.
    pub(crate) fn scripts_to_load(&mut self, loadable: Loadable) -> &mut DatabaseScripts {
        match &mut self.shared.trial {
            Some(trial)
                if trial.scripts.is_none()
                    && !self.shared.scripts.of_mut(self.database.id).has(&loadable) =>
            {
                trial.redo.note_change();
                trial.loaded.push(loadable);
            }
            _ => self.try_scripts(),
        }
        self.shared.scripts.of_mut(self.database.id)
    }

    /// In a trial, prepares the database's scripts and functions for a change.
    pub(super) fn try_scripts(&mut self) {
        if let Some(trial) = &mut self.shared.trial {
            trial.redo.note_change();
            trial.scripts.get_or_insert_with(|| {
                let original = self.shared.scripts.of_mut(self.database.id);
                self.meter.note((original.entries() * COPY_SCRIPT) as u64);
                original.clone()
            });
        }
    }
}

impl Trial {
    /// Charges a flush or a swap for the watched and awaited keys, which only its redo visits, without a budget.
    fn charge_watchers(&self, database: &Database, placing: &Placing, db_indexes: &[u8]) {
        let keyspaces: Vec<_> =
            db_indexes.iter().filter_map(|db_index| database.keyspace(*db_index)).collect();
        for db_index in db_indexes {
            let contents = Contents { placing, keyspaces: &keyspaces };
            self.real.key_watch.charge_touching_all(database.id, *db_index, &contents);
        }
    }

    fn keep_copy(&mut self, database: &mut Database, db_index: u8, key: Key<'_>) {
        let mut price = 0;
        // The tables' own charges would depend on whether this is the key's first change.
        tally::aside(|| {
            self.undo.keep_key(database, db_index, key.place, key.bytes, |original| {
                let CopyPrice { copy, unsharing } = CopyPrice::of(&original.value(), self.format);
                price = KEEP_KEY + copy;
                self.unsharing += unsharing as u64;
                original.duplicate()
            });
        });
        tally::charge_unavoidable(price);
        self.work += price as u64;
    }
}

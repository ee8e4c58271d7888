//! Implements the writer's support for the locks of [transactions over several shards](crate::transaction).

use std::mem;

use meridian_command::{
    Args, CommandSpec, EngineCommand, Protocol, ReplyError,
    wire::{Decision, Head, PreparePoint, Record, Records, TransactionId},
};
use meridian_topology::{DatabaseId, Feature};

use super::{Fill, Key, Writer};
use crate::{
    budget::CommandLimits,
    effect::{Effect, KeyAt},
    family::Outcome,
    transaction::{
        Claimant, DatabaseLocks, LockSet, LockWait, Prepared, Scope, Touch, Transactions, TrialContext,
        lock_name, touches, touches_of,
    },
};

/// Units of work to check, take and release the lock of a key.
const LOCK: usize = 60;

/// Ends a run of a program that is discarded, so no client gets it.
const LACKS_DATA: ReplyError = ReplyError::new("ERR the script needs data of another shard");

/// Whether a record has an `XREAD` from `$`.
fn reads_new_entries(call: &Record<'_>) -> bool {
    call.inner()
        .any(|one| one.head.command == EngineCommand::Xread && one.args().iter().any(|arg| arg == b"$"))
}

impl Writer<'_> {
    pub(crate) fn transactions(&mut self) -> &mut Transactions {
        &mut self.shared.transactions
    }

    /// The database's lock table, if it has a lock or a claim.
    #[inline]
    pub(crate) fn locks(&self) -> Option<&DatabaseLocks> {
        self.shared.transactions.of(self.database.id)
    }

    /// Whether any lock covers a key.
    pub(crate) fn is_locked(&self, key: Key<'_>) -> bool {
        self.locks().is_some_and(|locks| locks.is_locked(lock_name(key.place)))
    }

    /// The locks of a record, if a transaction holds one of them.
    fn contested(&self, call: &Record<'_>) -> Option<LockSet> {
        let locks = self.locks()?;
        let wanted = LockSet::of(call, self.format().has(Feature::Trials), &self.shared.placing);
        locks.oldest_holder(&wanted).map(|_| wanted)
    }

    /// Whether a command must wait for a lock instead of running. A prepare decides that itself.
    pub(crate) fn meets_lock(&mut self, call: &Record<'_>) -> bool {
        let wanted = (call.head.command != EngineCommand::TxPrepare).then(|| self.contested(call)).flatten();
        self.shared.transactions.wait = wanted.map(|wanted| {
            if reads_new_entries(call) { LockWait::Urgent(wanted) } else { LockWait::Command(wanted) }
        });
        self.waits_for_lock()
    }

    /// Checks a call of a script that runs as a trial, and stops the trial if the call meets a lock.
    ///
    /// # Errors
    /// Fails in that case.
    #[inline]
    pub(crate) fn check_locks(&mut self, spec: &CommandSpec, words: &[&[u8]]) -> Outcome {
        if self.is_trying() { self.check_locks_in_trial(spec, words) } else { Ok(()) }
    }

    fn check_locks_in_trial(&mut self, spec: &CommandSpec, words: &[&[u8]]) -> Outcome {
        let Transactions { program, remote, .. } = &mut self.shared.transactions;
        let has_guessed = || remote.as_ref().is_some_and(|remote| remote.has_guessed());
        if program.as_mut().is_some_and(|program| program.note_call(spec, words, has_guessed)) {
            self.stop_trial(&LACKS_DATA);
            return Err(LACKS_DATA);
        }
        if let Some(mut called) = self.shared.transactions.called.take() {
            let before = called.len();
            touches_of(spec, self.db_index, words, true, &mut |touch| {
                self.add_lock(&mut called, touch, false)
            });
            self.meter.note(((called.len() - before) * LOCK) as u64);
            self.shared.transactions.called = Some(called);
        }
        let Some(locks) = self.locks() else { return Ok(()) };
        let mut wanted = LockSet::default();
        touches_of(spec, self.db_index, words, true, &mut |touch| wanted.add(touch, &self.shared.placing));
        self.meter.note((wanted.len() * LOCK) as u64);
        if locks.oldest_holder(&wanted).is_none() {
            return Ok(());
        }
        self.shared.transactions.wait = Some(LockWait::Command(wanted));
        self.stop_trial(&ReplyError::LOCKED);
        Err(ReplyError::LOCKED)
    }

    /// Stops the running trial because its script needs another shard, if its proxy has asked for that.
    pub(crate) fn stop_stray(&mut self, reason: &ReplyError) {
        if self.may_stray() {
            self.shared.transactions.wait = Some(LockWait::Strays);
            self.stop_trial(reason);
        }
    }

    /// Whether this is the scratch store of a program.
    #[inline]
    pub(crate) fn is_scratch(&self) -> bool {
        self.shared.transactions.program.is_some()
    }

    /// Whether this is the scratch store of a program that has remote keys.
    #[inline]
    pub(crate) fn has_remote_keys(&self) -> bool {
        self.shared.transactions.remote.is_some()
    }

    /// Whether the current command is [deferred](LockWait). It must then leave no trace, because it is sent again.
    #[inline]
    pub(crate) fn waits_for_lock(&self) -> bool {
        self.shared.transactions.wait.is_some()
    }

    /// Ends a command of this client: renews its claim if it has met a lock, and ends it otherwise. Returns the reason why
    /// it must be deferred.
    pub(crate) fn settle_claim(&mut self, client: Option<Claimant>) -> Option<LockWait> {
        let wait = self.shared.transactions.wait.take();
        let locks = self.shared.transactions.of_mut(self.database.id);
        match (client, &wait) {
            (Some(client), Some(LockWait::Command(wanted))) => locks.claim(client, wanted, self.time_ms),
            (Some(client), Some(LockWait::Urgent(wanted))) => {
                locks.claim_at_once(client, wanted, self.time_ms)
            }
            (Some(_), Some(LockWait::Prepare(wanted, id))) => {
                locks.claim(Claimant::Transaction(*id), wanted, self.time_ms);
            }
            (Some(client), Some(LockWait::Strays | LockWait::Uncounted(_)) | None) => locks.end_claim(client),
            (None, _) => {}
        }
        wait
    }

    /// Whether the database has no transaction here, so that slots may leave, and the shard may then be removed. If it has,
    /// no further one is prepared until the next call.
    pub(crate) fn drains_transactions(&mut self) -> bool {
        let is_drained = !self.shared.transactions.has_any(self.database.id);
        let locks = self.shared.transactions.of_mut(self.database.id);
        if is_drained {
            locks.end_claim(Claimant::SlotMove)
        } else {
            locks.claim(Claimant::SlotMove, &LockSet::whole(), self.time_ms)
        }
        is_drained
    }

    /// Whether a ready key, or the blocked command `record`, meets a lock. The key is then ready again when a lock ends.
    #[inline]
    pub(crate) fn stalls(&mut self, db_index: u8, key: &[u8], record: Option<&[u8]>) -> bool {
        let Some(locks) = self.locks() else { return false };
        let is_stalled = match record {
            None => locks.is_locked(lock_name(self.shared.placing.of(key))),
            Some(record) => Records::new(record).flatten().any(|call| self.contested(&call).is_some()),
        };
        if is_stalled {
            self.shared.transactions.of_mut(self.database.id).stalled.insert((db_index, key.into()));
        }
        is_stalled
    }

    /// The locks that a prepare takes before its trial. If that runs scripts, their calls add further ones.
    pub(crate) fn locks_to_prepare(&self, prepare: &Record<'_>, is_exclusive: bool) -> LockSet {
        let mut wanted = LockSet::default();
        let tries_scripts = prepare.manner.is_trial;
        let names_empty = |call: Record<'_>| !call.has_script() && call.keys().contains(&&[][..]);
        let skips_empty = tries_scripts && !prepare.inner().any(names_empty);
        touches(prepare, true, &mut |touch| match touch {
            Touch::Beyond(Scope::Scripts) if tries_scripts => {}
            // Libraries pass an empty name for a key that a script does not use. Its lock would serialize all their calls.
            Touch::Key { key: [], .. } if skips_empty => {}
            touch => self.add_lock(&mut wanted, touch, is_exclusive),
        });
        let of_claims = self.locks().map_or(0, |locks| locks.price_of_claims(&wanted));
        self.meter.note((wanted.len() * LOCK + of_claims) as u64);
        if wanted.scope == Scope::Keys { wanted } else { LockSet::whole() }
    }

    /// Adds to the locks of a prepare. A key with an expiry is locked exclusively: a client must not see it gone while a
    /// transaction that has read it may yet commit.
    fn add_lock(&self, wanted: &mut LockSet, mut touch: Touch<'_>, is_exclusive: bool) {
        let placing = &self.shared.placing;
        if let Touch::Key { db_index, key, writes } = &mut touch {
            let dues = self.database.keyspace(*db_index).and_then(|keys| keys.dues_of(placing.of(key), key));
            *writes |= is_exclusive || dues.is_some_and(|dues| dues != [None; 2]);
        }
        wanted.add(touch, placing);
    }

    /// Publishes a script's message. That of a prepare becomes one of its writes, so that only the commit sends it.
    pub(crate) fn publish_for_script(&mut self, is_shard: bool, channel: &[u8], message: &[u8]) {
        if self.shared.transactions.called.is_none() {
            return self.publish(is_shard, channel, message);
        }
        self.defer_to_redo(EngineCommand::TxPublish, &[&[u8::from(is_shard)], channel, message]);
    }

    /// Adds an internal command that replies with `OK` to the redo of the running trial, without executing it.
    pub(crate) fn defer_to_redo(&mut self, command: EngineCommand, args: &[&[u8]]) {
        let head = Head { command, protocol: Protocol::Resp2, db_index: 0 };
        self.begin_call();
        self.try_change();
        self.end_call(head, false, Args::new(args), b"+OK\r\n");
    }

    /// Whether the shard has archived the drop of the database, after which no commit would be recorded.
    pub(crate) fn is_dropped(&self) -> bool {
        self.shared.archive.scope.dropped.contains(&DatabaseId(self.database.id))
    }

    /// The database's [fill](PreparePoint::fill).
    pub(crate) fn fill(&self) -> u64 {
        u64::from(self.is_full()) + u64::from(self.names_quota()) + u64::from(self.is_far_over_quota())
    }

    /// Makes the scratch store of a program as full as its fullest shard.
    pub(crate) fn set_fill(&mut self, fill: u64) {
        let at_quota = 1 + u64::from(self.shared.format.has(Feature::QuotaErrors));
        if fill >= at_quota {
            self.note_full(if fill > at_quota { Fill::FarOver } else { Fill::Full });
        } else {
            self.shared.full = fill > 0;
        }
    }

    /// The point and the context of a trial that has just ended.
    pub(crate) fn describe_trial(&self, writes: bool) -> (PreparePoint, TrialContext) {
        let stamp_ms = self.time_ms.max(self.database.stamp_floor_ms);
        let context = TrialContext {
            time_ms: self.time_ms,
            real_time: self.shared.real_time,
            format: self.format(),
            settings: self.shared.settings.clone(),
            memory: self.meter.limits().memory,
        };
        (
            PreparePoint {
                index: self.shared.transactions.index,
                stamp_ms,
                writes,
                publishes: false,
                fill: 0,
            },
            context,
        )
    }

    /// Stores a prepared transaction. Client-side caches learn of its writes now, because its client gets the reply
    /// before the commit. Until then, the locks keep them from reading those keys again.
    pub(crate) fn lock(&mut self, prepared: Prepared) {
        let database = DatabaseId(self.database.id);
        let effects = &mut self.shared.effects;
        let is_wanted = effects.is_wanted();
        for call in prepared.redo.records().take_while(|_| is_wanted) {
            touches(&call, false, &mut |touch| match touch {
                Touch::Key { db_index, key, writes: true } => {
                    effects.push(|| Effect::Changed(KeyAt { database, db_index, key: key.into() }));
                }
                Touch::Beyond(Scope::WriteAll) if call.is_about_all() => {
                    effects.push(|| Effect::Flushed { database, db_index: 0 });
                }
                Touch::Key { .. } | Touch::Beyond(_) => {}
            });
        }
        self.shared.transactions.lock(database.0, prepared);
        self.shared.follow_expiry_of(self.database);
    }

    /// Releases the locks of a transaction, if it is prepared, and returns it.
    pub(crate) fn unlock(&mut self, id: TransactionId) -> Option<Prepared> {
        let database = self.database.id;
        let prepared = self.shared.transactions.unlock(database, id)?;
        self.shared.follow_expiry_of(self.database);
        for (db_index, key) in mem::take(&mut self.shared.transactions.of_mut(database).stalled) {
            self.shared.key_watch.waiters.touched(database, db_index, &key);
        }
        Some(prepared)
    }

    /// Releases the locks of a transaction's earlier attempts, and returns them.
    pub(crate) fn unlock_attempts_before(&mut self, id: TransactionId) -> Vec<Prepared> {
        let earlier = self.locks().map(|locks| locks.attempts_before(id)).unwrap_or_default();
        earlier.into_iter().filter_map(|id| self.unlock(id)).collect()
    }

    /// Executes the writes of an unlocked transaction, in the context of its trial.
    ///
    /// # Errors
    /// Fails, with the writes applied, if a reply differs from the trial's. That is a bug.
    pub(crate) fn commit(&mut self, prepared: Prepared, decision: &Decision) -> Outcome {
        let Prepared { head, redo, mut context, .. } = prepared;
        self.begin_part(head.id, decision, redo.bytes());
        let limits = self.meter.limits();
        self.meter.set_limits(CommandLimits { memory: context.memory, ..limits });
        self.exchange(&mut context);
        let earlier_effects = self.shared.effects.len();
        let outcome = redo.apply(self, false);
        self.shared.effects.drop_invalidations_from(earlier_effects);
        self.exchange(&mut context);
        self.meter.set_limits(limits);
        self.shared.changes.enter(self.database, self.time_ms);
        outcome
    }

    /// Gives the following change records the transaction's stamp, and no later record of the database an earlier one.
    fn begin_part(&mut self, id: TransactionId, decision: &Decision, bytes: usize) {
        self.database.stamp_floor_ms = self.database.stamp_floor_ms.max(decision.stamp_ms);
        if bytes > 0 && self.is_recording() {
            self.shared.changes.begin_part(id.number, decision, bytes);
        }
    }

    fn exchange(&mut self, context: &mut TrialContext) {
        mem::swap(&mut self.time_ms, &mut context.time_ms);
        mem::swap(&mut self.shared.real_time, &mut context.real_time);
        mem::swap(&mut self.shared.format, &mut context.format);
        mem::swap(&mut self.shared.settings, &mut context.settings);
    }
}

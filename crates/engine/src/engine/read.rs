//! Serves reads outside the log, within the budget of a read batch.

use std::sync::atomic::Ordering;

use meridian_command::wire::{self, Records, deferred};
use meridian_topology::{DatabaseId, Format};

use super::{
    Engine,
    call::{answer_read, framed, tell},
    keys_of, redirect,
};
use crate::{
    budget::{Allowance, Meter, Spent},
    effect::Effect,
    fence,
    keyspace::{Database, LocatedKeys, Reader, prefetch_keys},
    random::Random,
    slot_move::Ownership,
    spill::unless_unreadable,
    trace,
};

/// The results of a read besides its replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOutcome {
    /// Keyspace events for key misses.
    pub effects: Vec<Effect>,
    /// Whether a script was killed through [`RunningScripts`](crate::RunningScripts). Its reply reports that.
    pub killed: bool,
    /// Whether the database is closed to clients. The replies report that.
    pub is_closed: bool,
    /// Whether a command or a script has run into a limit, on a shard that has keys of other databases.
    pub was_refused_beside_others: bool,
    /// For reads that may be deferred: whether the replica has a tree, and keys of other databases.
    pub shares_tree: bool,
}

/// The budget of a batch of reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadMode {
    /// The part of the budget that each command may use.
    pub allowance: Allowance,
    /// Whether the sender resends deferred commands. If so, the batch stops when its budget is used up.
    pub may_defer: bool,
}

/// The time as of which a read sees the state, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The current time. A read that finds a key that has expired since the last entry is not answered.
    Now(u64),
    /// As if an entry with this time had been applied: data that expires by then is hidden. The reply is valid only
    /// once such an entry exists, or an expired key could reappear.
    Ahead(u64),
    /// The state as the last entry left it, for a read that stands in for a command of that entry.
    LastEntry,
    /// Like `Now`, for the [dry run](Engine::dry_run) of a script.
    DryRun(u64),
}

impl Moment {
    /// The time of the last entry as the read assumes it, and the time of the read.
    #[inline]
    fn times(self, last_entry_ms: u64) -> (u64, u64) {
        match self {
            Moment::Now(now_ms) | Moment::DryRun(now_ms) => (last_entry_ms, now_ms),
            Moment::Ahead(now_ms) => (last_entry_ms.max(now_ms), now_ms),
            Moment::LastEntry => (last_entry_ms, last_entry_ms),
        }
    }
}

/// Why a read was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The read found a key that has expired since the last entry. Apply an entry with a later time, and retry.
    #[error("a key falls due: an entry must move time first")]
    NeedsTick,
    /// The bytes are not valid command records.
    #[error("malformed command record")]
    Malformed,
    /// The batch contains a command that may write.
    #[error("not a read")]
    NotARead,
    /// Another shard serves the database. Sending the commands through the log yields the redirect.
    #[error("the database is served by another shard")]
    Moved,
    /// A transaction over several shards has locked a key. In the log, the read waits for it.
    #[error("a key is locked")]
    Locked,
    /// A key in this replica's tree could not be read. Another replica must answer.
    #[error("the keys on disk cannot be read")]
    Unreadable,
    /// The read exceeds its [`Allowance`].
    #[error("the read needs a larger allowance")]
    Long,
}

impl Engine {
    /// Answers read-only command records at the leader's time `now_ms`. For every command, appends the length of its
    /// reply (u32, little endian) and the reply. On an error, nothing is appended.
    pub fn read(
        &self,
        database: DatabaseId,
        now_ms: u64,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> Result<(), ReadError> {
        self.read_with_effects(database, Moment::Now(now_ms), ReadMode::default(), commands, replies)
            .map(drop)
    }

    /// Like [`Engine::read`], but with a choice of time and budget, and also returns the read's effects.
    pub fn read_with_effects(
        &self,
        database: DatabaseId,
        moment: Moment,
        mode: ReadMode,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> Result<ReadOutcome, ReadError> {
        if self.meets_lock(database, commands) {
            return Err(ReadError::Locked);
        }
        let start = replies.len();
        let answered = unless_unreadable(|| self.read_all(database, moment, mode, commands, replies));
        let answered = self.if_readable(answered).unwrap_or(Err(ReadError::Unreadable));
        if answered.is_err() {
            replies.truncate(start);
        }
        answered
    }

    #[inline]
    fn prefetch_batch<'a>(&self, database: Option<&'a Database>, commands: &'a [u8]) -> LocatedKeys<'a> {
        // The lookup of a lone command has nothing to overlap with.
        if wire::bytes_of_first(commands, 1) < commands.len() {
            prefetch_keys(&self.store.shared.placing, keys_of(database, commands))
        } else {
            LocatedKeys::new()
        }
    }

    fn read_all(
        &self,
        database: DatabaseId,
        moment: Moment,
        mode: ReadMode,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> Result<ReadOutcome, ReadError> {
        let (entry_ms, now_ms) = moment.times(self.time_ms);
        let random = Random::new(self.reads.fetch_add(1, Ordering::Relaxed));
        let id = database.0;
        let database = self.store.databases.get(&id);
        let is_away = |ownership: &Ownership| {
            !ownership.is_served() && redirect::is_bound(Format::NEWEST, id, ownership, commands)
        };
        if database.is_some_and(|database| is_away(&database.ownership)) {
            return Err(ReadError::Moved);
        }
        let fence = database.map(|database| database.fence).unwrap_or_default();
        let limits = self.store.shared.read_limits(database);
        let meter = Meter::new(Format::NEWEST, limits.within(mode.allowance), None);
        let mut reader =
            Reader::new(id, database, &self.store.shared, &random, &meter, entry_ms, now_ms.max(entry_ms));
        reader.hide_strays();
        reader.is_dry_run = matches!(moment, Moment::DryRun(_));
        if moment == Moment::LastEntry {
            reader.in_place_of_log();
        }
        let located = self.prefetch_batch(database, commands);
        let mut located = located.iter().copied().peekable();
        let mut observed = trace::begin(self.observer.as_deref(), &meter, DatabaseId(id), false);
        let mut spent = Spent::default();
        let mut rest = commands;
        for call in Records::new(commands) {
            let call = call.map_err(|_| ReadError::Malformed)?;
            if mode.may_defer && spent.fills_batch(&limits) {
                deferred::put(replies, wire::commands(rest).count());
                break;
            }
            let is_quick = mode.allowance == Allowance::Quick;
            if is_quick && (spent.work > meter.limits().work || spent.fills_batch(&limits)) {
                return Err(ReadError::Long);
            }
            rest = &rest[call.bytes.len()..];
            reader.expect_key(located.next_if(|(key, _)| key.as_ptr() <= rest.as_ptr()));
            if let Some(error) = fence::refusal(fence, reader.format(), None, &call) {
                framed(&meter, &call, replies, |_| Err(error));
                meter.take();
                continue;
            }
            let start = replies.len();
            if !answer_read(&mut reader, &call, false, replies) {
                return Err(ReadError::NotARead);
            }
            if reader.has_script_report() {
                tell(&reader.take_script_report(), start, replies);
            }
            if reader.needs_tick() {
                return Err(ReadError::NeedsTick);
            }
            let is_cut_short = meter.has_refused() || meter.left() == 0;
            if is_cut_short && (is_quick || meter.limits().work < limits.work) && !reader.was_killed() {
                return Err(ReadError::Long);
            }
            trace::executed(&mut observed, &meter, &call, replies, start);
            spent.add(meter.take());
        }
        trace::end(observed, &meter);
        database.inspect(|database| self.store.used.note(database));
        Ok(ReadOutcome {
            effects: reader.take_misses(),
            killed: reader.was_killed(),
            is_closed: fence.is_closed(),
            was_refused_beside_others: meter.has_refused() && self.has_neighbours(DatabaseId(id)),
            shares_tree: mode.may_defer && self.is_spilled() && self.has_neighbours(DatabaseId(id)),
        })
    }
}

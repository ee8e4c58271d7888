//! Applies one section of a log entry: exactly once, within the budget of its database.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError,
    wire::{self, FencePass, Record, Records, Unreadable, deferred},
};
use meridian_topology::{DatabaseId, Feature, Format};
use smallvec::SmallVec;

use super::{
    Engine, LateReply, SectionResult,
    call::{execute, framed, refuses},
    redirect, serve,
};
use crate::{
    budget::{
        CommandLimits, Meter, Spent,
        throttle::{Pause, passes, passes_rest},
    },
    entry::{CorruptEntry, SectionHead, format_byte},
    family::{scripting, transactions::exec},
    fence,
    key_watch::Origin,
    keyspace::{Database, KeyLocation, StoreContext, Writer},
    random::Random,
    session::{Block, SectionAdmission},
    trace,
    transaction::{Claimant, LockWait},
};

/// Bytes to reserve per reply; most replies are shorter.
const REPLY_BYTES_GUESS: usize = 16;

/// The state of one entry while it is applied.
pub(super) struct EntryRun {
    format: Format,
    seed: u64,
    /// Number of commands executed so far.
    position: u64,
    pub(super) random: Random,
    pub(super) meter: Meter,
    databases: SmallVec<Account, 4>,
    /// Units of work of all databases together.
    work: u64,
}

/// One database's usage of the entry's budget.
struct Account {
    database: u32,
    spent: Spent,
    has_overrun: bool,
    /// Whether one of its commands has run into a limit.
    was_refused: bool,
}

impl Account {
    /// Whether the database's next command is deferred, after `entry_work` units of all databases in the entry.
    #[inline]
    fn must_wait(&self, call: &Record<'_>, meter: &Meter, pause: Pause, entry_work: u64) -> bool {
        let limits = &meter.limits();
        let is_crowded = pause.is_throttled || entry_work > limits.work;
        self.spent.fills_batch(limits)
            || meter.has_opened_enough()
            || is_crowded && !passes(call)
            || pause.rests && !passes_rest(call)
    }
}

impl EntryRun {
    pub(super) fn new(format: Format, seed: u64, meter: Meter) -> EntryRun {
        EntryRun {
            format,
            seed,
            position: 0,
            random: Random::new(seed),
            meter,
            databases: SmallVec::new(),
            work: 0,
        }
    }

    /// Sets the meter to a database's limits, and returns them.
    pub(super) fn enter(&self, database: &Database, shared: &StoreContext) -> CommandLimits {
        let limits = if self.format.has(Feature::Budgets) {
            shared.limits(Some(database))
        } else {
            CommandLimits::NONE
        };
        self.meter.set_limits(limits);
        limits
    }

    /// Units of work of all databases so far.
    pub(super) fn work(&self) -> u64 {
        self.work
    }

    /// Units of work of each database so far.
    pub(super) fn work_by_database(&self) -> impl Iterator<Item = (DatabaseId, u64)> {
        self.databases.iter().map(|account| (DatabaseId(account.database), account.spent.work))
    }

    /// Charges a database for work outside its sections.
    pub(super) fn charge(&mut self, database: u32, spent: Spent) {
        let account = self.account(database);
        self.databases[account].spent.add(spent);
        self.work = self.work.saturating_add(spent.work);
    }

    /// The databases that have overrun their budget.
    pub(super) fn overruns(&self) -> impl Iterator<Item = u32> {
        self.databases.iter().filter(|account| account.has_overrun).map(|account| account.database)
    }

    /// The databases that have run into a limit.
    pub(super) fn refused(&self) -> impl Iterator<Item = DatabaseId> {
        self.databases
            .iter()
            .filter(|account| account.was_refused)
            .map(|account| DatabaseId(account.database))
    }

    fn account(&mut self, database: u32) -> usize {
        self.databases.iter().position(|account| account.database == database).unwrap_or_else(|| {
            self.databases.push(Account {
                database,
                spent: Spent::default(),
                has_overrun: false,
                was_refused: false,
            });
            self.databases.len() - 1
        })
    }
}

impl Engine {
    /// `located` has the entry's prefetched keys that no earlier section has passed.
    pub(super) fn section(
        &mut self,
        run: &mut EntryRun,
        head: &SectionHead,
        commands: &[u8],
        located: &mut &[(&[u8], KeyLocation)],
        late: &mut Vec<LateReply>,
    ) -> Result<SectionResult, CorruptEntry> {
        let remembered = match self.sessions.admit(head, self.time_ms) {
            SectionAdmission::Execute { remembered } => remembered,
            SectionAdmission::Gap { expected } => return Ok(SectionResult::Gap { expected }),
            SectionAdmission::Expired => return Ok(SectionResult::SessionExpired),
            SectionAdmission::Overtaken => return Ok(SectionResult::Overtaken),
        };
        // A command record with a short key takes about 40 bytes.
        let mut replies =
            Vec::with_capacity((commands.len() / 40).min(1024) * REPLY_BYTES_GUESS + REPLY_BYTES_GUESS);
        for sequence in (head.first_sequence..).take(remembered as usize) {
            self.sessions.answer(head.session, sequence, &mut replies);
        }
        let new_from = replies.len();
        self.execute_new(run, head, (commands, located), remembered, &mut replies, late)?;
        let replies = Bytes::from(replies);
        let block = Block {
            first: head.first_sequence + u64::from(remembered),
            count: head.count - remembered,
            replies: replies.slice(new_from..),
        };
        self.sessions.remember(head.session, block);
        self.time_ms = self.time_ms.max(self.store.shared.time_min_ms);
        // Either all commands of a section are redirected, or none.
        Ok(redirect::read(&replies).map_or(SectionResult::Done(replies), SectionResult::Moved))
    }

    /// Executes the commands after the first `remembered` ones, which were answered from the reply cache, and appends
    /// their replies.
    fn execute_new(
        &mut self,
        run: &mut EntryRun,
        head: &SectionHead,
        (commands, located): (&[u8], &mut &[(&[u8], KeyLocation)]),
        remembered: u32,
        replies: &mut Vec<u8>,
        late: &mut Vec<LateReply>,
    ) -> Result<(), CorruptEntry> {
        let id = head.database.0;
        let format = run.format;
        let shared = &mut self.store.shared;
        let database = self.store.databases.entry(id).or_insert_with(|| Database::new(id));
        database.storage.log(commands.len());
        self.store.used.note(database);
        let limits = run.enter(database, shared);
        let may_defer = format.has(Feature::Budgets) && head.lane != 0;
        let mut defers = shared.throttle.holds_back(head) && may_defer;
        let pause = shared.throttle.pause_of(id);
        let account = run.account(id);
        let account = &mut run.databases[account];
        let meter = &run.meter;
        let mut writer = Writer::new(database, shared, &run.random, meter, self.time_ms);
        let elsewhere =
            if defers { None } else { redirect::target(format, head, writer.ownership(), commands) };
        let mut observed = trace::begin(self.observer.as_deref(), &run.meter, head.database, true);
        let mut count = 0_u32;
        let mut reply_bytes = 0;
        for call in Records::new(commands) {
            let call = call.map_err(|error| corrupt(format, error))?;
            count += 1;
            if count <= remembered {
                continue;
            }
            expect_key_of(&mut writer, &call, located);
            let unfenced = wire::unfenced(&call);
            let (pass, call) = unfenced.as_ref().map_or((None, &call), |(pass, call)| (Some(pass), call));
            let origin = origin_of(head, count);
            writer.done_by(origin);
            defers |= may_defer && elsewhere.is_none() && account.must_wait(call, meter, pause, run.work);
            if defers {
                deferred::put(replies, 1);
                continue;
            }
            let start = replies.len();
            let has_locks = writer.locks().is_some();
            if let Some(place) = elsewhere {
                redirect::put(place, replies);
            } else if call.head.command == EngineCommand::Receivers {
                give_receivers(&mut writer, call, replies);
                continue;
            } else if let Some(error) = refusal(&mut writer, pass, call) {
                framed(&run.meter, call, replies, |_| Err(error));
            } else if !(has_locks && writer.meets_lock(call)) {
                begin_random(format, &run.random, run.seed, &mut run.position);
                let parks_as = (head.session != 0 && pass.is_none()).then_some(origin);
                execute_and_enforce(&mut writer, pass, call, parks_as, replies, late);
                trace::executed(&mut observed, &run.meter, call, replies, start);
            }
            defers |=
                (has_locks || writer.waits_for_lock()) && defers_for_lock(&mut writer, head, replies, start);
            account.was_refused |= run.meter.refusal().is_some();
            let mut spent = run.meter.take();
            reply_bytes += spent.replied;
            serve_woken(&mut writer, &mut spent, late);
            writer.chain().add_number(spent.work ^ run.random.state());
            account.spent.add(spent);
            run.work = run.work.saturating_add(spent.work);
        }
        hash_outcome(&mut writer, defers, elsewhere.is_some());
        if count != head.count {
            return Err(CorruptEntry::Malformed);
        }
        trace::end(observed, &run.meter);
        if format.has(Feature::Budgets) && count > remembered {
            account.has_overrun |= account.spent.overruns(&limits);
            self.store.shared.throttle.note_section(head, defers, reply_bytes);
        }
        Ok(())
    }
}

/// Adds to the rolling hash how a section has ended.
#[inline]
fn hash_outcome(writer: &mut Writer<'_>, defers: bool, is_redirected: bool) {
    let progress = writer.ownership().progress();
    writer.chain().add_number(progress << 2 | u64::from(defers) << 1 | u64::from(is_redirected));
}

/// Serves the clients that a command has woken, and adds their work to `spent`. They share a separate budget.
#[inline]
fn serve_woken(writer: &mut Writer<'_>, spent: &mut Spent, late: &mut Vec<LateReply>) {
    if serve::ready(writer, late) {
        spent.add(writer.meter().take());
    }
}

/// Passes the prefetched keys up to that of `call`, and gives the writer its location.
#[inline]
fn expect_key_of<'w, 'k: 'w>(
    writer: &mut Writer<'w>,
    call: &Record<'_>,
    located: &mut &[(&'k [u8], KeyLocation)],
) {
    while let [own @ (key, _), later @ ..] = *located
        && key.as_ptr() < call.bytes.as_ptr_range().end
    {
        writer.expect_key(*own);
        *located = later;
    }
}

/// Executes `RECEIVERS`. It is an input of the commands behind it, so it passes fences, and ends neither their claim nor their
/// budget.
#[cold]
fn give_receivers(writer: &mut Writer<'_>, call: &Record<'_>, replies: &mut Vec<u8>) {
    let meter = writer.meter();
    framed(meter, call, replies, |reply| scripting::run::receivers(writer, call.args(), reply));
    meter.take();
}

/// The origin of a section's command. The first has the `number` 1.
#[inline]
fn origin_of(head: &SectionHead, number: u32) -> Origin {
    Origin { session: head.session, sequence: head.first_sequence + u64::from(number - 1) }
}

/// Gives the next command of an entry random numbers of its own.
#[inline]
fn begin_random(format: Format, random: &Random, seed: u64, position: &mut u64) {
    if format.has(Feature::RandomPerCommand) {
        random.begin(seed, *position);
        *position += 1;
    }
}

/// Ends a command of a database that has locks. If it [must wait](LockWait), replaces its reply, which begins at `start`, with a
/// deferral. A sender without a lane cannot wait, and gets an error. Returns whether the command is deferred.
#[cold]
fn defers_for_lock(writer: &mut Writer<'_>, head: &SectionHead, replies: &mut Vec<u8>, start: usize) -> bool {
    // A read has no session of its own, and names that of its client's writes in the watermark.
    let session = if head.session == 0 { head.watermark } else { head.session };
    let client = (head.lane != 0).then_some(Claimant::Lane(session, head.lane));
    let Some(wait) = writer.settle_claim(client) else { return false };
    match (wait, client) {
        (LockWait::Strays | LockWait::Uncounted(_), None) => {}
        (LockWait::Uncounted(channels), Some(_)) => {
            replies.truncate(start);
            deferred::put_uncounted(replies, &channels);
        }
        (LockWait::Strays, Some(_)) => {
            replies.truncate(start);
            deferred::put_stray(replies);
        }
        (_, Some(_)) => {
            replies.truncate(start);
            deferred::put_locked(replies);
        }
        (_, None) => {
            replies.truncate(start);
            let mut error = Vec::new();
            ReplyError::LOCKED.write(&mut error);
            wire::Replies::put(replies, &error);
        }
    }
    client.is_some()
}

/// The error for a command that the database's fence or its full memory keeps from running.
#[inline]
fn refusal(writer: &mut Writer<'_>, pass: Option<&FencePass>, call: &Record<'_>) -> Option<ReplyError> {
    let token = pass.map(|pass| pass.token).filter(|token| !fence::writes_beside_clients(writer, *token));
    if let Some(error) = fence::refusal(writer.fence(), writer.format(), token, call) {
        exec::end_watches_of(writer, call);
        return Some(error);
    }
    if let Some(error) = pass.and_then(|pass| fence::key_refusal(writer, pass.key?)) {
        return Some(error);
    }
    if refuses(writer, call) { Some(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY)) } else { None }
}

/// Executes a command. If that sets a mode other than `open`, the blocked clients of the database get an error.
#[inline]
fn execute_and_enforce(
    writer: &mut Writer<'_>,
    pass: Option<&FencePass>,
    call: &Record<'_>,
    origin: Option<Origin>,
    replies: &mut Vec<u8>,
    late: &mut Vec<LateReply>,
) {
    let mode = writer.fence().mode;
    let reply_from = replies.len() + size_of::<u32>();
    execute(writer, call, origin, replies);
    if let Some(key) = pass.and_then(|pass| pass.key)
        && !writer.waits_for_lock()
    {
        writer.restore_progress().note(key, &replies[reply_from..]);
    }
    if writer.fence().mode != mode
        && let Some(error) = fence::unblocking(writer.fence().mode)
    {
        serve::refuse_all(writer, &error, late);
    }
}

fn corrupt(format: Format, error: Unreadable) -> CorruptEntry {
    match error {
        Unreadable::Malformed => CorruptEntry::Malformed,
        Unreadable::Command(command) => CorruptEntry::Command { format: format_byte(format), command },
    }
}

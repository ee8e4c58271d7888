//! Runs read-only scripts that need a position in the log, and kills running scripts when the leader loses its lease.
//!
//! A script that follows a write of its client must see that write and no later one, so it needs a position between
//! them. Only a placeholder goes through the log: the entry registers any new scripts, and the leader runs the script
//! after applying that entry and before applying the next. It runs on no other replica, and not in a replay of the
//! log.
//!
//! The script does not run in the middle of its entry. The behaviour of the entry's own scripts depends on which
//! scripts ran before them (see `Batch` of `meridian_script`), and must be the same on replicas that do not run this
//! one. So the script sees the whole entry, and an entry ends before the next command of a client whose script it
//! contains ([`ScriptLanes`]). Other clients' commands may share the entry: they are concurrent with the script, so
//! either order is valid.
//!
//! A script does not run behind a deferred write of its client. The proxy would discard the reply and resend the call,
//! so killing that run would not end the call.

use std::{
    collections::BTreeMap,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_command::wire::deferred;
use meridian_engine::{
    Moment, ReadError, RunningScripts, SectionResult, entry, in_place_of_reads, runs_on_leader_alone,
};
use meridian_router::local::{Batch, BatchOutcome};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    Shard,
    engine_lock::EngineLock,
    fairness::Fairness,
    long_read::{all_deferred, all_locked},
    state::{AppliedEntry, ReplicatedState},
    tracking::{FAILED_LEASE_POLLS_MAX, LEASE_POLL_INTERVAL},
};

/// The time and reply bytes that one database's reads may use after one entry. Its further reads are deferred.
const ENTRY_READ_TIME_MAX: Duration = Duration::from_millis(50);
const ENTRY_REPLY_BYTES_MAX: usize = 8 << 20;

/// The read-only scripts that this replica runs outside the log, or is scheduled to run.
#[derive(Debug)]
pub(super) struct ReadOnlyScripts {
    running: Arc<RunningScripts>,
    /// The number of possibly long reads in progress. Such a read may start a script at any time.
    reading: watch::Sender<usize>,
    /// The reads to execute when an entry is applied, keyed by the entry's random seed.
    placed: Mutex<BTreeMap<u64, Vec<ScriptRead>>>,
    /// The size of `placed`, usually 0, so that applying an entry needs no lock to check it.
    entries: AtomicUsize,
}

/// Takes a read out of [`ReadOnlyScripts::reading`] when it ends, also by a panic.
struct CountedRead<'r>(&'r watch::Sender<usize>);

impl Drop for CountedRead<'_> {
    fn drop(&mut self) {
        // Nobody waits for the end of a read.
        self.0.send_if_modified(|reads| {
            *reads -= 1;
            false
        });
    }
}

/// A batch of reads with scripts that has a placeholder in an entry.
#[derive(Debug)]
pub(super) struct ScriptRead {
    /// The position of the placeholder section in the entry.
    section: usize,
    database: DatabaseId,
    slot_version: u64,
    count: u32,
    commands: Bytes,
    /// The session of the writes that precede the reads; 0 for none.
    session: u64,
    /// The client's lane; 0 if the reads cannot be deferred.
    lane: u32,
    /// Whether an earlier entry has deferred one of those writes.
    was_held_back: bool,
}

impl ReadOnlyScripts {
    pub(super) fn new(running: Arc<RunningScripts>) -> ReadOnlyScripts {
        let reading = watch::Sender::new(0);
        ReadOnlyScripts { running, reading, placed: Mutex::default(), entries: AtomicUsize::new(0) }
    }

    /// The running scripts. They can be killed without taking the engine lock.
    pub(super) fn running(&self) -> &Arc<RunningScripts> {
        &self.running
    }

    /// Runs a possibly long read. Returns `None` if the running scripts were aborted meanwhile, which invalidates the
    /// result.
    pub(super) fn unless_given_up<R>(&self, read: impl FnOnce() -> R) -> Option<R> {
        let before = self.running.given_up();
        self.reading.send_modify(|reads| *reads += 1);
        let _reading = CountedRead(&self.reading);
        let read = read();
        (self.running.given_up() == before).then_some(read)
    }

    /// Schedules `reads` to run when the entry with `seed` is applied.
    pub(super) fn place(&self, seed: u64, reads: Vec<ScriptRead>) {
        self.placed.lock().insert(seed, reads);
        self.entries.fetch_add(1, Ordering::Release);
    }

    /// Cancels any reads still scheduled for an entry whose proposal has completed or failed.
    pub(super) fn forget(&self, seed: u64) {
        if self.placed.lock().remove(&seed).is_some() {
            self.entries.fetch_sub(1, Ordering::Release);
        }
    }

    /// Takes the reads of an entry, if it has any. Call it before the entry is applied: the entry may acknowledge a
    /// deferral, after which the state no longer shows it.
    pub(super) fn due(&self, payload: &[u8], state: &EngineLock<ReplicatedState>) -> Option<Vec<ScriptRead>> {
        if self.entries.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut reads = self.placed.lock().remove(&entry::seed(payload)?)?;
        self.entries.fetch_sub(1, Ordering::Release);
        let state = state.read();
        for read in &mut reads {
            read.was_held_back = state.has_deferred(read.session, read.lane);
        }
        Some(reads)
    }

    /// Executes an entry's reads on the state after that entry, and adds their replies to `applied`.
    pub(super) fn read(
        &self,
        state: &ReplicatedState,
        fairness: &Fairness,
        reads: Vec<ScriptRead>,
        applied: &mut AppliedEntry,
    ) {
        let mut spent: BTreeMap<DatabaseId, (Duration, usize)> = BTreeMap::new();
        for read in reads {
            let is_held_back = read.was_held_back || state.has_deferred(read.session, read.lane);
            let ScriptRead { section, database, slot_version, count, commands, lane, .. } = read;
            let may_defer = lane != 0;
            // Any other outcome of the placeholder section is also the outcome of the reads.
            let Some(SectionResult::Done(learned)) = applied.sections.get(section) else { continue };
            // An empty placeholder has no command that the log could redirect, and the slots may also have been closed
            // later in the same entry.
            if let Some(owner) = state.redirect_target(database, slot_version, &commands) {
                applied.read.push((section, BatchOutcome::Moved(owner)));
                continue;
            }
            let (took, replied) = spent.entry(database).or_default();
            let has_had_its_share = *took > ENTRY_READ_TIME_MAX || *replied > ENTRY_REPLY_BYTES_MAX;
            let reason = deferred::find(learned).map(|cut| cut.reason);
            if may_defer
                && (is_held_back || has_had_its_share || fairness.rests(database) || reason.is_some())
            {
                let all = if reason == Some(deferred::Reason::Locked) { all_locked } else { all_deferred };
                applied.read.push((section, all(count)));
                continue;
            }
            let mut replies = Vec::new();
            let begun = Instant::now();
            let read =
                |mode| state.read(database, slot_version, Moment::LastEntry, mode, &commands, &mut replies);
            let read = AssertUnwindSafe(|| fairness.read(database, may_defer, read));
            let read = self.unless_given_up(|| catch_unwind(read));
            *took += begun.elapsed();
            *replied += replies.len();
            let outcome = match read {
                Some(Ok(Ok(looked))) => {
                    applied.effects.extend(looked.effects);
                    BatchOutcome::Done(replies.into())
                }
                Some(Ok(Err(ReadError::Long))) => all_deferred(count),
                Some(Ok(Err(ReadError::Locked))) if may_defer => all_locked(count),
                Some(Ok(Err(ReadError::Locked))) => BatchOutcome::Busy,
                Some(Ok(Err(ReadError::Unreadable))) => BatchOutcome::NotLeader(None),
                Some(Ok(Err(_))) => BatchOutcome::Malformed,
                // The script changed nothing, so its panic need not stop this replica, and then each next leader on a
                // retry.
                Some(Err(_)) => {
                    tracing::error!("a read-only script has hit a bug, see the panic message above");
                    BatchOutcome::Malformed
                }
                None => BatchOutcome::NotLeader(None),
            };
            applied.read.push((section, outcome));
        }
    }
}

/// Whether a batch is read-only and contains scripts or transactions.
pub(super) fn is_script_read(batch: &Batch) -> bool {
    batch.session == 0 && runs_on_leader_alone(&batch.commands)
}

/// Replaces the commands of batches that only the leader executes by their placeholders, and returns the original
/// commands. `own_sections` is the number of sections that precede the batches in the entry.
pub(super) fn take_out(batches: &mut [Batch], own_sections: usize) -> Vec<ScriptRead> {
    let mut reads = Vec::new();
    for (batch, section) in batches.iter_mut().zip(own_sections..).filter(|(batch, _)| is_script_read(batch))
    {
        if let Some((count, commands)) = in_place_of_reads(&batch.commands) {
            reads.push(ScriptRead {
                section,
                database: batch.database,
                slot_version: batch.slot_version,
                count: mem::replace(&mut batch.count, count),
                commands: mem::replace(&mut batch.commands, commands.into()),
                // A read has no session of its own, and names that of its client's writes if it must follow any.
                session: if batch.first_sequence == 0 { 0 } else { batch.watermark },
                lane: batch.lane,
                was_held_back: false,
            });
        }
    }
    reads
}

/// The connections (lanes) with a read-only script in the entry being built.
#[derive(Debug, Default)]
pub(super) struct ScriptLanes(Vec<u32>);

impl ScriptLanes {
    pub(super) fn add(&mut self, batch: &Batch) {
        self.0.push(batch.lane);
    }

    /// Whether a batch must go into a later entry, because a script sent before it must not see its effects. A batch
    /// without a lane (0) may belong to any connection.
    pub(super) fn hold_back(&self, next: &Batch) -> bool {
        let may_be_same = |lane: &u32| *lane == 0 || next.lane == 0 || *lane == next.lane;
        // Read-only scripts have no effects on each other.
        self.0.iter().any(may_be_same) && !is_script_read(next)
    }
}

/// Kills the read-only scripts of a replica that has been without a leader's lease for a while. Their replies would be
/// discarded, nothing else can kill them, and they block the entries from the new leader.
pub(super) async fn end_without_lease(shard: Weak<Shard>) {
    let Some(mut reading) = shard.upgrade().map(|shard| shard.state.scripts().reading.subscribe()) else {
        return;
    };
    while reading.changed().await.is_ok() {
        let mut doubts = 0;
        loop {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
            let Some(shard) = shard.upgrade() else { return };
            if *reading.borrow_and_update() == 0 {
                break;
            }
            let running = shard.state.scripts().running();
            doubts = if running.is_idle() || shard.group.can_read() { 0 } else { doubts + 1 };
            if doubts >= FAILED_LEASE_POLLS_MAX {
                tracing::info!(shard = %shard.id, "killing read-only scripts: this node no longer leads, or is partitioned");
                running.give_up();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::{EngineCommand, Protocol, wire};
    use meridian_engine::entry::{Builder, Header, SectionHead};
    use meridian_raft::StateMachine;
    use meridian_router::local::{BatchTicket, OutcomeSink};
    use meridian_topology::ShardId;

    use super::*;
    use crate::shard::{ShardState, evictions::hold_back};

    #[derive(Debug)]
    struct Nobody;

    impl OutcomeSink for Nobody {
        fn complete(self: Arc<Self>, _: u64, _: BatchOutcome) {}
    }

    fn batch(session: u64, lane: u32, command: EngineCommand, args: &[&[u8]]) -> Batch {
        let mut commands = Vec::new();
        let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
        wire::encode(&mut commands, head, args.iter().copied());
        Batch {
            database: DatabaseId::DEFAULT,
            session,
            first_sequence: session,
            watermark: 0,
            count: 1,
            commands: commands.into(),
            lane,
            slot_version: 0,
            deadline: None,
            ticket: BatchTicket { sink: Arc::new(Nobody), number: 0 },
        }
    }

    fn set(session: u64, lane: u32, value: &[u8]) -> Batch {
        batch(session, lane, EngineCommand::Set, &[b"k", value])
    }

    fn script(lane: u32, text: &[u8]) -> Batch {
        batch(0, lane, EngineCommand::EvalRo, &[b"0-16383", text, b"0"])
    }

    /// Builds an entry with `seed` from `batches`. Also returns the reads to execute after it.
    fn entry(seed: u64, batches: Vec<Batch>) -> (Bytes, Vec<ScriptRead>) {
        throttling_entry(seed, &[], batches)
    }

    fn throttling_entry(
        seed: u64,
        throttled: &[DatabaseId],
        mut batches: Vec<Batch>,
    ) -> (Bytes, Vec<ScriptRead>) {
        let mut builder = Builder::new(Header { time_ms: 1, seed });
        let reads = take_out(&mut batches, hold_back(&mut builder, EngineCommand::Throttle, throttled));
        for batch in batches {
            let Batch { session, first_sequence, watermark, count, lane, .. } = batch;
            let head =
                SectionHead { session, first_sequence, watermark, count, lane, ..SectionHead::default() };
            builder.section(head, &batch.commands);
        }
        (builder.finish(), reads)
    }

    fn replica() -> Arc<ShardState> {
        ShardState::new(ShardId(1), 7, Arc::default(), Arc::default())
    }

    fn apply(state: &ShardState, index: u64, payload: &Bytes) -> Vec<(usize, BatchOutcome)> {
        state.apply(index, payload).downcast::<AppliedEntry>().unwrap().read
    }

    #[test]
    fn a_script_reads_what_its_entry_has_left_and_only_where_that_was_proposed() {
        let leader = replica();
        let follower = replica();
        let reads_k = b"return redis.call('GET', 'k')";
        let (first, reads) = entry(5, vec![set(1, 1, b"before"), script(1, reads_k)]);
        let (second, _) = entry(6, vec![set(2, 1, b"behind")]);
        leader.scripts().place(5, reads);
        let read = apply(&leader, 1, &first);
        assert_eq!(read, [(1, BatchOutcome::Done(Bytes::from_static(b"\x0c\0\0\0$6\r\nbefore\r\n")))]);
        assert_eq!(apply(&follower, 1, &first), []);
        for replica in [&leader, &follower] {
            assert_eq!(apply(replica, 2, &second), []);
        }
        assert_eq!(leader.digest(), follower.digest());
        // The script ran once, and only on the leader.
        let calls = |state: &ShardState| {
            state
                .with_engine(meridian_engine::Engine::stats)
                .script_calls
                .values()
                .map(|count| count.calls)
                .sum::<u64>()
        };
        assert_eq!((calls(&leader), calls(&follower)), (1, 0));
    }

    #[test]
    fn a_function_behind_a_deferred_write_of_its_client_is_deferred_too() {
        let state = replica();
        // It follows the first write of session 1.
        let function = |lane| Batch {
            first_sequence: 2,
            watermark: 1,
            ..batch(0, lane, EngineCommand::FcallRo, &[b"0-16383", b"f", b"0"])
        };
        let are_deferred = |index, throttled: &[DatabaseId], batches| -> Vec<bool> {
            let (payload, reads) = throttling_entry(index, throttled, batches);
            state.scripts().place(index, reads);
            apply(&state, index, &payload).iter().map(|(_, outcome)| *outcome == all_deferred(1)).collect()
        };
        let with_the_write = vec![set(1, 1, b"deferred"), function(1), function(2)];
        assert_eq!(are_deferred(1, &[DatabaseId::DEFAULT], with_the_write), [true, false]);
        let acknowledges = Batch { first_sequence: 2, watermark: 1, ..set(1, 2, b"another's") };
        assert_eq!(are_deferred(2, &[], vec![function(1), function(2), acknowledges]), [true, false]);
        assert_eq!(are_deferred(3, &[], vec![Batch { first_sequence: 3, ..function(1) }]), [false]);
    }

    #[test]
    fn an_entry_that_is_not_applied_leaves_nothing_to_be_read() {
        let state = replica();
        let (payload, reads) = entry(5, vec![script(1, b"return 1")]);
        state.scripts().place(5, reads);
        state.scripts().forget(5);
        assert_eq!(apply(&state, 1, &payload), []);
        assert_eq!(state.scripts().entries.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn what_was_given_up_does_not_count() {
        let state = replica();
        assert_eq!(state.scripts().unless_given_up(|| 1), Some(1));
        assert_eq!(state.scripts().unless_given_up(|| state.scripts().running().give_up()), None);
    }

    #[test]
    fn a_client_goes_on_behind_its_scripts_and_others_beside_them() {
        let mut lanes = ScriptLanes::default();
        assert!(!lanes.hold_back(&set(1, 0, b"")));
        lanes.add(&script(1, b"return 1"));
        assert!(lanes.hold_back(&set(1, 1, b"")), "its own write");
        assert!(!lanes.hold_back(&set(1, 2, b"")), "another's");
        assert!(lanes.hold_back(&set(1, 0, b"")), "perhaps its own");
        assert!(!lanes.hold_back(&script(1, b"return 1")));
    }
}

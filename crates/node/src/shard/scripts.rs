//! Scripts that only read: those that need a place in the log, and the end of those that nobody waits for.
//!
//! A script that follows a write of its client has to see that write and no later one, so it needs a place between them.
//! Only its place goes through the log: the entry says which scripts become known, and the leader runs the script once it has
//! applied the entry, before it applies the next. No other replica runs it, nor does anybody who replays the log.
//!
//! The script does not run in the middle of its entry. What the entry's own scripts do depends on which ran before them (see
//! `Batch` of `meridian_script`), and must be the same on replicas that do not run this one. So it sees all of its entry, and
//! an entry ends where a client goes on whose script is in it ([`ScriptLanes`]). Commands of other clients may share the entry:
//! they and the script are under way together, and nobody can tell which comes first.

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
use meridian_router::local::{Batch, Outcome};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    Shard,
    fairness::Fairness,
    long_read::all_deferred,
    state::{AppliedEntry, ReplicatedState},
    tracking::{FAILED_LEASE_POLLS_MAX, LEASE_POLL_INTERVAL},
};

/// Time and reply bytes of one database's reads behind one entry. Its further reads are deferred.
const ENTRY_READ_TIME_MAX: Duration = Duration::from_millis(50);
const ENTRY_REPLY_BYTES_MAX: usize = 8 << 20;

/// The scripts that this replica runs outside the log, and those that it will.
#[derive(Debug)]
pub(super) struct ReadOnlyScripts {
    running: Arc<RunningScripts>,
    /// Told whenever something begins that may take long.
    begun: watch::Sender<()>,
    /// What is to be read when an entry is applied, by the seed of the entry.
    placed: Mutex<BTreeMap<u64, Vec<ScriptRead>>>,
    /// How many entries these are: mostly none.
    entries: AtomicUsize,
}

/// Reads with scripts among them that have their place in an entry.
#[derive(Debug)]
pub(super) struct ScriptRead {
    /// The section of the entry that stands for them.
    section: usize,
    database: DatabaseId,
    count: u32,
    commands: Bytes,
    may_defer: bool,
}

impl ReadOnlyScripts {
    pub(super) fn new(running: Arc<RunningScripts>) -> ReadOnlyScripts {
        let (begun, _) = watch::channel(());
        ReadOnlyScripts { running, begun, placed: Mutex::default(), entries: AtomicUsize::new(0) }
    }

    /// Those that run. They can be ended while others wait for the replica's state.
    pub(super) fn running(&self) -> &Arc<RunningScripts> {
        &self.running
    }

    /// Reads what may take long. `None` if all that ran was given up meanwhile: what was read does not count.
    pub(super) fn unless_given_up<R>(&self, read: impl FnOnce() -> R) -> Option<R> {
        let before = self.running.given_up();
        self.begun.send_replace(());
        let read = read();
        (self.running.given_up() == before).then_some(read)
    }

    /// Has the reads executed when the entry with that seed is applied.
    pub(super) fn place(&self, seed: u64, reads: Vec<ScriptRead>) {
        self.placed.lock().insert(seed, reads);
        self.entries.fetch_add(1, Ordering::Release);
    }

    /// The reads of an entry that is not applied here, or was before, are not executed.
    pub(super) fn forget(&self, seed: u64) {
        if self.placed.lock().remove(&seed).is_some() {
            self.entries.fetch_sub(1, Ordering::Release);
        }
    }

    /// Takes the reads of an entry, if it has any.
    pub(super) fn due(&self, payload: &[u8]) -> Option<Vec<ScriptRead>> {
        if self.entries.load(Ordering::Acquire) == 0 {
            return None;
        }
        let reads = self.placed.lock().remove(&entry::seed(payload)?)?;
        self.entries.fetch_sub(1, Ordering::Release);
        Some(reads)
    }

    /// Executes the reads of an entry on the state that it has left, and notes their replies with what the entry did.
    pub(super) fn read(
        &self,
        state: &ReplicatedState,
        fairness: &Fairness,
        reads: Vec<ScriptRead>,
        applied: &mut AppliedEntry,
    ) {
        let mut spent: BTreeMap<DatabaseId, (Duration, usize)> = BTreeMap::new();
        for ScriptRead { section, database, count, commands, may_defer } in reads {
            // Whatever else became of the section is true of the reads as well.
            let Some(SectionResult::Done(learned)) = applied.sections.get(section) else { continue };
            let (took, replied) = spent.entry(database).or_default();
            let has_had_its_share = *took > ENTRY_READ_TIME_MAX || *replied > ENTRY_REPLY_BYTES_MAX;
            if may_defer
                && (has_had_its_share || fairness.rests(database) || deferred::find(learned).is_some())
            {
                applied.read.push((section, all_deferred(count)));
                continue;
            }
            let (mut replies, begun) = (Vec::new(), Instant::now());
            // The log has let them in.
            let read = |mode| state.read(database, 0, Moment::LastEntry, mode, &commands, &mut replies);
            let read = AssertUnwindSafe(|| fairness.read(database, may_defer, read));
            let read = self.unless_given_up(|| catch_unwind(read));
            *took += begun.elapsed();
            *replied += replies.len();
            let outcome = match read {
                Some(Ok(Ok(looked))) => {
                    applied.effects.extend(looked.effects);
                    Outcome::Done(replies.into())
                }
                Some(Ok(Err(ReadError::Long))) => all_deferred(count),
                Some(Ok(Err(_))) => Outcome::Malformed,
                // It has changed nothing, so it need not end the replica, and after it those of the next leaders.
                Some(Err(_)) => {
                    tracing::error!("a script that only reads has met a bug, see the message above");
                    Outcome::Malformed
                }
                None => Outcome::NotLeader(None),
            };
            applied.read.push((section, outcome));
        }
    }
}

/// Whether a batch only reads, with scripts or transactions.
pub(super) fn is_script_read(batch: &Batch) -> bool {
    batch.session == 0 && runs_on_leader_alone(&batch.commands)
}

/// Leaves of the batches that only the leader executes what stands in the log for them; returns the batches' commands.
/// `own_sections` stand before them in their entry.
pub(super) fn take_out(batches: &mut [Batch], own_sections: usize) -> Vec<ScriptRead> {
    let mut reads = Vec::new();
    for (batch, section) in batches.iter_mut().zip(own_sections..).filter(|(batch, _)| is_script_read(batch))
    {
        if let Some((count, commands)) = in_place_of_reads(&batch.commands) {
            let (count, may_defer) = (mem::replace(&mut batch.count, count), batch.lane != 0);
            let commands = mem::replace(&mut batch.commands, commands.into());
            reads.push(ScriptRead { section, database: batch.database, count, commands, may_defer });
        }
    }
    reads
}

/// The connections whose scripts are in an entry that is being filled.
#[derive(Debug, Default)]
pub(super) struct ScriptLanes(Vec<u32>);

impl ScriptLanes {
    pub(super) fn add(&mut self, batch: &Batch) {
        self.0.push(batch.lane);
    }

    /// Whether a batch has to go into a later entry, because a script that was sent before it must not see what it does. Of
    /// what has no lane nobody knows whose it is.
    pub(super) fn hold_back(&self, next: &Batch) -> bool {
        let may_be_same = |lane: &u32| *lane == 0 || next.lane == 0 || *lane == next.lane;
        // Scripts do not see each other.
        self.0.iter().any(may_be_same) && !is_script_read(next)
    }
}

/// Ends what runs outside the log of a replica that does not lead, or has not been sure to for a while: its replies do not
/// count, nobody else can end it, and what the new leader sends waits behind it.
pub(super) async fn end_without_lease(shard: Weak<Shard>) {
    let Some(mut begun) = shard.upgrade().map(|shard| shard.state.scripts().begun.subscribe()) else {
        return;
    };
    while begun.changed().await.is_ok() {
        let mut doubts = 0;
        loop {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
            let Some(shard) = shard.upgrade() else { return };
            let running = shard.state.scripts().running();
            if running.is_idle() {
                break;
            }
            doubts = if shard.group.can_read() { 0 } else { doubts + 1 };
            if doubts >= FAILED_LEASE_POLLS_MAX {
                tracing::info!(shard = %shard.id, "scripts are ended: this node no longer leads, or is cut off");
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
    use meridian_router::local::{OutcomeSink, BatchTicket};
    use meridian_topology::ShardId;

    use super::*;
    use crate::shard::ShardState;

    #[derive(Debug)]
    struct Nobody;

    impl OutcomeSink for Nobody {
        fn complete(self: Arc<Self>, _: u64, _: Outcome) {}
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
            ticket: BatchTicket { sink: Arc::new(Nobody), number: 0 },
        }
    }

    fn set(session: u64, lane: u32, value: &[u8]) -> Batch {
        batch(session, lane, EngineCommand::Set, &[b"k", value])
    }

    fn script(lane: u32, text: &[u8]) -> Batch {
        batch(0, lane, EngineCommand::EvalRo, &[b"0-16383", text, b"0"])
    }

    /// An entry of batches with that seed, and what is to be read behind it.
    fn entry(seed: u64, mut batches: Vec<Batch>) -> (Bytes, Vec<ScriptRead>) {
        let reads = take_out(&mut batches, 0);
        let mut builder = Builder::new(Header { time_ms: 1, seed });
        for batch in batches {
            let Batch { session, first_sequence, count, .. } = batch;
            let head = SectionHead { session, first_sequence, count, ..SectionHead::default() };
            builder.section(head, &batch.commands);
        }
        (builder.finish(), reads)
    }

    fn replica() -> Arc<ShardState> {
        ShardState::new(ShardId(1), 7, Arc::default(), Arc::default())
    }

    fn apply(state: &ShardState, index: u64, payload: &Bytes) -> Vec<(usize, Outcome)> {
        state.apply(index, payload).downcast::<AppliedEntry>().unwrap().read
    }

    #[test]
    fn a_script_reads_what_its_entry_has_left_and_only_where_that_was_proposed() {
        let (leader, follower) = (replica(), replica());
        let reads_k = b"return redis.call('GET', 'k')";
        let (first, reads) = entry(5, vec![set(1, 1, b"before"), script(1, reads_k)]);
        let (second, _) = entry(6, vec![set(2, 1, b"behind")]);
        leader.scripts().place(5, reads);
        let read = apply(&leader, 1, &first);
        assert_eq!(read, [(1, Outcome::Done(Bytes::from_static(b"\x0c\0\0\0$6\r\nbefore\r\n")))]);
        assert_eq!(apply(&follower, 1, &first), []);
        for replica in [&leader, &follower] {
            assert_eq!(apply(replica, 2, &second), []);
        }
        assert_eq!(leader.digest(), follower.digest());
        // It ran once, where it was to.
        let calls =
            |state: &ShardState| state.stats().script_calls.values().map(|count| count.calls).sum::<u64>();
        assert_eq!((calls(&leader), calls(&follower)), (1, 0));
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

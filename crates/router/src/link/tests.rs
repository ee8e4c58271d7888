//! Tests a [`Link`] against a fake replica: command order, retries after a failover, deduplication by session and
//! sequence number, and whether a failed command is reported as "not applied" or as "outcome unknown".

mod full_disk;

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotOwner};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    BatchPart, ClientCaches, LeaderReport, Link, LinkTarget, PartWaiter, SESSION_IDLE_TIMEOUT, WaitFor,
    blocked,
};
use crate::{
    call::CallWaiter,
    limits::PART_BYTES,
    local::{Batch, BatchOutcome, LocalReadReply, Replica},
    router::LeaderFinder,
};

/// A replica that holds submitted batches until the test completes them.
#[derive(Debug, Default)]
struct Fake {
    queued: Mutex<Vec<Batch>>,
    refuses: Mutex<Option<BatchOutcome>>,
    reads: Mutex<Option<LocalReadReply>>,
    index: Mutex<u64>,
}

impl Fake {
    fn take(&self) -> Vec<Batch> {
        mem::take(&mut self.queued.lock())
    }

    fn sequences(&self) -> Vec<(u64, u32)> {
        self.queued.lock().iter().map(|batch| (batch.first_sequence, batch.count)).collect()
    }
}

impl Replica for Fake {
    fn read(&self, _: DatabaseId, _: u64, commands: &[u8], replies: &mut Vec<u8>) -> LocalReadReply {
        let answer = self.reads.lock().unwrap_or(LocalReadReply::Done);
        if answer == LocalReadReply::Done {
            replies.extend_from_slice(commands);
        }
        answer
    }

    fn enqueue(&self, batch: Batch) -> Result<(), BatchOutcome> {
        if let Some(outcome) = self.refuses.lock().clone() {
            return Err(outcome);
        }
        self.queued.lock().push(batch);
        Ok(())
    }

    fn index(&self) -> u64 {
        *self.index.lock()
    }

    fn leads(&self) -> Result<(), Option<NodeId>> {
        Ok(())
    }

    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        watch::channel(None).1
    }
}

/// Records the leader hints of the link's leader searches, and the parts that it redirects.
#[derive(Debug, Default)]
struct Searches(Mutex<Vec<Option<NodeId>>>, Mutex<Vec<(usize, SlotOwner)>>);

impl LeaderFinder for Searches {
    fn find(&self, _: Arc<Link>, hint: Option<NodeId>) {
        self.0.lock().push(hint);
    }

    fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_secs(5)
    }

    fn caches(&self) -> Option<Arc<dyn ClientCaches>> {
        None
    }

    fn redirect(&self, part: BatchPart, _: Arc<Link>, place: SlotOwner) {
        self.1.lock().push((part.waiter.part, place));
    }
}

#[derive(Debug, Default)]
struct Client(Mutex<Vec<(usize, Result<Bytes, ReplyError>)>>);

impl Client {
    fn answers(&self) -> Vec<(usize, Result<Bytes, ReplyError>)> {
        mem::take(&mut self.0.lock())
    }
}

impl WaitFor for Client {
    fn part_advanced(&self, part: usize, replies: Bytes) {
        self.0.lock().push((part, Ok(replies)));
    }

    fn part_done(self: Arc<Self>, part: usize, result: Result<Bytes, ReplyError>) {
        self.0.lock().push((part, result));
    }
}

struct World {
    link: Arc<Link>,
    searches: Arc<Searches>,
    client: Arc<Client>,
    fake: Arc<Fake>,
}

fn world() -> World {
    let searches = Arc::new(Searches::default());
    World {
        link: Link::new(ShardId(1), Arc::clone(&searches) as _),
        searches,
        client: Arc::default(),
        fake: Arc::default(),
    }
}

impl World {
    fn submit(&self, part: usize, logged: bool, count: u32) {
        self.submit_for(7, part, logged, count);
    }

    fn submit_for(&self, client: u64, part: usize, logged: bool, count: u32) {
        self.link.submit(BatchPart { client, logged, count, ..self.part(part) });
    }

    /// Submits a read that needs a position in the log.
    fn submit_placed(&self, part: usize) {
        self.link.submit(BatchPart { logged: false, placed: true, ..self.part(part) });
    }

    fn part(&self, part: usize) -> BatchPart {
        BatchPart {
            database: DatabaseId::DEFAULT,
            logged: true,
            placed: false,
            count: 1,
            commands: Bytes::from(vec![part as u8]),
            slot_version: 1,
            deadline: Instant::now() + Duration::from_secs(5),
            client: 7,
            waiter: PartWaiter { target: Arc::clone(&self.client) as _, part },
        }
    }

    fn lead(&self) {
        self.link.retarget(NodeId(1), LinkTarget::Local(Arc::clone(&self.fake) as _));
    }
}

fn done(batch: Batch) {
    let reply = batch.commands.clone();
    batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Done(reply));
}

#[tokio::test(start_paused = true)]
async fn parts_wait_for_a_leader_and_keep_their_order() {
    let world = world();
    world.submit(0, true, 2);
    world.submit(1, true, 3);
    assert_eq!(*world.searches.0.lock(), [None], "one search for all that waits");
    world.lead();
    assert_eq!(world.fake.sequences(), [(1, 2), (3, 3)]);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(
        world.client.answers(),
        [(0, Ok(Bytes::from_static(&[0]))), (1, Ok(Bytes::from_static(&[1])))]
    );
}

#[tokio::test(start_paused = true)]
async fn the_acknowledged_log_index_never_decreases() {
    let world = world();
    assert_eq!(world.link.index(), 0);
    world.link.complete(0, BatchOutcome::NotLeader(None), LeaderReport { memory_full: false, index: 5 });
    world.lead();
    *world.fake.index.lock() = 9;
    assert_eq!(world.link.index(), 9);
    *world.fake.index.lock() = 11;
    world.link.lost(NodeId(1));
    *world.fake.index.lock() = 20;
    assert_eq!(world.link.index(), 11, "what the replica applies later was answered by others");
    world.link.complete(0, BatchOutcome::NotLeader(None), LeaderReport { memory_full: false, index: 10 });
    assert_eq!(world.link.index(), 11);
}

#[tokio::test(start_paused = true)]
async fn rejected_writes_are_retried_with_their_sequences() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 1);
    let first = world.fake.take();
    let ticket = first[0].ticket.clone();
    ticket.sink.complete(ticket.number, BatchOutcome::NotLeader(Some(NodeId(2))));
    assert_eq!(*world.searches.0.lock(), [Some(NodeId(2))]);
    world.lead();
    assert_eq!(world.fake.sequences(), [(1, 1), (2, 1)]);
    // A late response from the first attempt is ignored: the same command is in flight again.
    done(first.into_iter().nth(1).expect("two were sent"));
    assert_eq!(world.client.answers(), []);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.client.answers().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_part_that_no_entry_has_room_for_is_refused_and_the_next_one_is_not() {
    let world = world();
    world.lead();
    let part = |commands| BatchPart { commands, ..world.part(0) };
    // The bytes are never read, so the operating system never has to allocate their pages.
    world.link.submit(part(Bytes::from(vec![0; PART_BYTES + 1])));
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::TOO_LARGE))]);
    assert!(ReplyError::TOO_LARGE.is_not_applied());
    world.submit(1, true, 1);
    assert_eq!(world.fake.sequences(), [(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn the_watermark_advances_over_contiguous_replies() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 1);
    let mut batches = world.fake.take();
    done(batches.remove(1));
    world.submit(2, true, 1);
    assert_eq!(world.fake.take()[0].watermark, 0, "the first has no answer yet");
    done(batches.remove(0));
    world.submit(3, true, 1);
    assert_eq!(world.fake.take()[0].watermark, 2);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_times_out_at_a_leader_does_not_report_a_missing_leader() {
    let world = world();
    world.lead();
    world.submit_placed(0);
    world.link.expire(Instant::now() + Duration::from_secs(60));
    assert_eq!(world.client.answers(), [(0, Err(crate::DEADLINE_PASSED))]);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_reports_whether_the_write_may_be_applied() {
    let world = world();
    world.submit(0, true, 1);
    let later = Instant::now() + Duration::from_secs(60);
    world.link.expire(later);
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::NOT_APPLIED_NO_LEADER))]);
    world.lead();
    assert_eq!(world.fake.sequences(), [], "what was answered with an error is never sent");
    world.submit(1, true, 1);
    world.link.expire(later);
    assert_eq!(world.client.answers(), [(1, Err(ReplyError::OUTCOME_UNKNOWN))]);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.client.answers(), [], "nobody is answered twice");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_has_timed_out_is_not_resent() {
    let world = world();
    world.lead();
    world.submit(0, true, 2);
    let first = world.fake.take().remove(0);
    world.link.expire(Instant::now() + Duration::from_secs(60));
    world.submit(1, true, 1);
    world.fake.take();
    first.ticket.sink.complete(first.ticket.number, BatchOutcome::NotLeader(None));
    world.lead();
    assert_eq!(world.fake.sequences(), [(1, 2), (3, 1)]);
    let resent = world.fake.take();
    assert_eq!(resent[0].commands, blocked::nothing(2));
    assert_ne!(resent[1].commands, blocked::nothing(1));
}

#[tokio::test(start_paused = true)]
async fn a_pop_whose_client_has_left_is_not_resent_but_gets_the_reply_of_an_applied_copy() {
    #[derive(Debug, Default)]
    struct Departed(Client, AtomicBool);

    impl WaitFor for Departed {
        fn part_advanced(&self, _: usize, _: Bytes) {}

        fn part_done(self: Arc<Self>, part: usize, result: Result<Bytes, ReplyError>) {
            self.0.0.lock().push((part, result));
        }

        fn is_wanted(&self) -> bool {
            !self.1.load(Ordering::Relaxed)
        }
    }

    let world = world();
    world.lead();
    let client = Arc::new(Departed::default());
    let commands = wire::record(EngineCommand::Blpop, &[b"jobs", b"0"]);
    let waiter = PartWaiter { target: Arc::clone(&client) as _, part: 0 };
    world.link.submit(BatchPart { commands: commands.clone(), waiter, ..world.part(0) });
    let first = world.fake.take().remove(0);
    assert_eq!(first.commands, commands);
    client.1.store(true, Ordering::Relaxed);
    first.ticket.sink.complete(first.ticket.number, BatchOutcome::NotLeader(None));
    world.lead();
    let resent = world.fake.take().remove(0);
    assert_eq!((resent.first_sequence, &resent.commands), (first.first_sequence, &blocked::nothing(1)));
    // The new leader has the first copy in its log, and answers the sequence number from its reply cache.
    let mut replies = Vec::new();
    wire::Replies::put(&mut replies, b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n");
    resent.ticket.sink.complete(resent.ticket.number, BatchOutcome::Done(replies.clone().into()));
    assert_eq!(client.0.answers(), [(0, Ok(replies.into()))]);
}

#[tokio::test(start_paused = true)]
async fn the_leader_gets_the_deadline_of_a_write_but_none_for_the_gap_that_it_leaves() {
    let world = world();
    world.lead();
    let part = world.part(0);
    let deadline = part.deadline;
    world.link.submit(part);
    let refused = world.fake.take().remove(0);
    assert_eq!(refused.deadline, Some(deadline));
    refused.ticket.sink.complete(refused.ticket.number, BatchOutcome::Busy);
    world.lead();
    assert_eq!(world.fake.take()[0].deadline, Some(deadline), "a retry gets no more time");
    world.link.expire(deadline);
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::OUTCOME_UNKNOWN))]);
    world.lead();
    assert_eq!(world.fake.take()[0].deadline, None);
}

#[tokio::test(start_paused = true)]
async fn a_deferred_command_of_a_client_keeps_its_deadline() {
    for command in [EngineCommand::Incr, EngineCommand::Get] {
        let world = world();
        world.lead();
        let part = world.part(0);
        let end = part.deadline + Duration::from_secs(1);
        let (waiter, mut result) = CallWaiter::new(Some(part.deadline));
        world.link.submit(BatchPart { commands: wire::record(command, &[b"k"]), waiter, ..part });
        let mut deferred = Vec::new();
        wire::deferred::put(&mut deferred, 1);
        while Instant::now() < end {
            for batch in world.fake.take() {
                batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Done(deferred.clone().into()));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(result.try_recv().ok(), Some(Err(crate::DEADLINE_PASSED)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_session_is_replaced_and_nothing_is_executed_twice() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    let batch = world.fake.take().remove(0);
    let session = batch.session;
    batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::SessionExpired);
    let again = world.fake.take().remove(0);
    assert_ne!(again.session, session);
    assert_eq!(again.first_sequence, 1);
    // Expired again: this time the write may have been executed under the second session.
    again.ticket.sink.complete(again.ticket.number, BatchOutcome::SessionExpired);
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::OUTCOME_UNKNOWN))]);
}

/// Large replies are sent in pieces, so a later response can overtake them.
#[tokio::test(start_paused = true)]
async fn writes_sent_before_the_session_expired_are_not_retried() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 1);
    let late = world.fake.take().remove(1).ticket;
    late.sink.complete(late.number, BatchOutcome::SessionExpired);
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::OUTCOME_UNKNOWN))]);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.client.answers(), [(1, Ok(Bytes::from_static(&[1])))]);
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_overtake_one_that_waits_in_the_queue() {
    let world = world();
    world.lead();
    *world.fake.reads.lock() = Some(LocalReadReply::Queue);
    world.submit(0, false, 1);
    *world.fake.reads.lock() = Some(LocalReadReply::Done);
    world.submit(1, false, 1);
    assert_eq!(world.client.answers(), []);
    let queued = world.fake.take();
    assert!(queued.iter().all(|batch| batch.session == 0));
    queued.into_iter().for_each(done);
    assert_eq!(world.client.answers().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_no_node_can_read_leaves_no_gap() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 2);
    world.submit(2, true, 1);
    let mut sent = world.fake.take();
    let ticket = sent.remove(1).ticket;
    let late = sent.remove(1).ticket;
    ticket.sink.complete(ticket.number, BatchOutcome::Malformed);
    assert_eq!(world.client.answers(), [(1, Err(ReplyError::INTERNAL_MALFORMED))]);
    // The shard may have rejected the last write by now, because the one before it was missing.
    late.sink.complete(late.number, BatchOutcome::Gap);
    assert_eq!(world.fake.sequences(), [(1, 1), (2, 2), (4, 1)]);
    let again = world.fake.take();
    assert!(wire::Records::new(&again[1].commands).all(|record| record.is_ok()));
    again.into_iter().for_each(done);
    assert_eq!(world.client.answers().len(), 2);
    // There is no endless retry if the node cannot decode the replacing no-ops either.
    *world.fake.refuses.lock() = Some(BatchOutcome::Malformed);
    world.submit(3, true, 1);
    assert_eq!(world.client.answers(), [(3, Err(ReplyError::INTERNAL_MALFORMED))]);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_has_lost_acknowledged_writes_gets_a_new_session() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.fake.take().into_iter().for_each(done);
    world.submit(1, true, 1);
    assert_eq!(world.fake.sequences(), [(2, 1)]);
    let ticket = world.fake.take().remove(0).ticket;
    ticket.sink.complete(ticket.number, BatchOutcome::Gap);
    assert_eq!(world.fake.sequences(), [(1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_is_retried() {
    let world = world();
    *world.fake.refuses.lock() = Some(BatchOutcome::Busy);
    world.lead();
    world.submit(0, true, 1);
    assert_eq!(world.client.answers(), []);
    *world.fake.refuses.lock() = None;
    world.lead();
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.client.answers().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_that_runs_out_of_time_leaves_no_gap_in_its_session() {
    let world = world();
    *world.fake.refuses.lock() = Some(BatchOutcome::Busy);
    world.lead();
    world.submit(0, true, 1);
    world.link.expire(Instant::now() + Duration::from_secs(60));
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::OUTCOME_UNKNOWN))]);
    *world.fake.refuses.lock() = None;
    world.submit(1, true, 1);
    world.lead();
    assert_eq!(world.fake.sequences(), [(1, 1), (2, 1)], "the shard takes the next only behind the first");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_found_a_full_queue_and_then_a_full_disk_is_not_applied() {
    let world = world();
    *world.fake.refuses.lock() = Some(BatchOutcome::Busy);
    world.lead();
    world.submit(0, true, 1);
    *world.fake.refuses.lock() = Some(BatchOutcome::DiskFull);
    world.lead();
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::DISK_FULL))]);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_reads_of_its_client_and_for_no_others() {
    let world = world();
    world.lead();
    *world.fake.reads.lock() = Some(LocalReadReply::Queue);
    world.submit(0, false, 1);
    world.submit(1, true, 1);
    world.submit_for(8, 2, true, 3);
    assert_eq!(world.fake.sequences(), [(0, 1), (1, 3)]);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.fake.sequences(), [(4, 1)]);
}

/// A shard that defers at random and changes its leader executes every client's commands once, and in order.
#[tokio::test(start_paused = true)]
async fn deferred_commands_keep_their_order_and_are_executed_once() {
    for seed in 0..300_u64 {
        let mut state = seed;
        let mut draw = move |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };
        let world = world();
        let mut shard = Deferring::default();
        *world.fake.reads.lock() = Some(LocalReadReply::Queue);
        world.lead();
        // A write adds one to its client's counter. All commands answer with the counter.
        let mut expected = vec![Vec::new(); 12];
        let mut counters = [0_u8; 2];
        for (part, expected) in expected.iter_mut().enumerate() {
            let client = draw(2);
            let logged = draw(3) > 0;
            let count = 1 + draw(5) as u32;
            for _ in 0..count {
                counters[client as usize] += u8::from(logged);
                expected.extend([2, 0, 0, 0, b':', counters[client as usize]]);
            }
            let commands = [0; 4].repeat(count as usize).into();
            world.link.submit(BatchPart {
                client: client + 1,
                logged,
                placed: !logged,
                count,
                commands,
                ..world.part(part)
            });
        }
        for _ in 0..2000 {
            let batches = world.fake.take();
            let mut answers: Vec<_> =
                batches.into_iter().map(|batch| (shard.execute(&batch, draw(8)), batch)).collect();
            while !answers.is_empty() {
                let (replies, batch) = answers.swap_remove(draw(answers.len() as u64) as usize);
                if draw(20) == 0 {
                    world.fake.take();
                    world.lead();
                }
                batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Done(replies));
                tokio::task::yield_now().await;
            }
            if world.link.is_idle() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut replies = vec![Vec::new(); expected.len()];
        for (part, result) in world.client.answers() {
            replies[part].extend(result.expect("nothing fails"));
        }
        assert_eq!(replies, expected, "seed {seed}");
    }
}

/// A model of a shard that defers the commands beyond a budget, and deduplicates retried writes.
#[derive(Default)]
struct Deferring {
    counters: [u8; 3],
    /// Replies by first sequence.
    remembered: std::collections::BTreeMap<u64, Bytes>,
    /// By lane, the last sequence that was deferred.
    deferred: [u64; 3],
}

impl Deferring {
    fn execute(&mut self, batch: &Batch, budget: u64) -> Bytes {
        let lane = batch.lane as usize;
        let logged = batch.session != 0;
        if let Some(replies) = self.remembered.get(&batch.first_sequence)
            && logged
        {
            return replies.clone();
        }
        let is_held = logged && self.deferred[lane] > batch.watermark;
        let count = if is_held { 0 } else { batch.count.min(budget as u32) };
        let mut replies = Vec::new();
        for _ in 0..count {
            self.counters[lane] += u8::from(logged);
            replies.extend([2, 0, 0, 0, b':', self.counters[lane]]);
        }
        wire::deferred::put(&mut replies, (batch.count - count) as usize);
        if logged {
            if count < batch.count {
                self.deferred[lane] = batch.first_sequence + u64::from(batch.count) - 1;
            }
            self.remembered.insert(batch.first_sequence, replies.clone().into());
        }
        replies.into()
    }
}

#[tokio::test(start_paused = true)]
async fn sequences_of_a_forgotten_session_mean_nothing_in_the_next() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 9);
    let mut batches = world.fake.take();
    done(batches.remove(1));
    let first = batches.remove(0);
    first.ticket.sink.complete(first.ticket.number, BatchOutcome::SessionExpired);
    world.fake.take().into_iter().for_each(done);
    world.submit(2, true, 1);
    let next = world.fake.take().remove(0);
    assert_eq!((next.first_sequence, next.watermark), (2, 1), "not what the old session had come to");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_the_shard_can_no_longer_deduplicate_is_not_retried() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    let first = world.fake.take().remove(0);
    tokio::time::advance(SESSION_IDLE_TIMEOUT + Duration::from_secs(1)).await;
    world.lead();
    assert_eq!(world.client.answers(), [(0, Err(ReplyError::OUTCOME_UNKNOWN))]);
    world.submit(1, true, 1);
    let next = world.fake.take().remove(0);
    assert_eq!(next.first_sequence, 1);
    assert_ne!(next.session, first.session);
}

#[tokio::test(start_paused = true)]
async fn a_logged_read_keeps_its_position_across_a_failover() {
    let world = world();
    world.lead();
    world.submit(0, true, 3);
    world.submit_placed(1);
    world.submit_for(8, 2, true, 1);
    let place = |batch: &Batch| (batch.session, batch.first_sequence, batch.watermark);
    let first = world.fake.take();
    let session = first[0].session;
    // The read is queued although it could be served at once. Its condition is the next unused sequence number.
    assert_eq!(
        first.iter().map(place).collect::<Vec<_>>(),
        [(session, 1, 0), (0, 4, session), (session, 4, 0)]
    );
    // Another client's later write may have been executed by now, which is no reason to reject the read.
    world.lead();
    let again = world.fake.take();
    assert_eq!(
        again.iter().map(place).collect::<Vec<_>>(),
        [(session, 1, 0), (0, 5, session), (session, 4, 0)]
    );
    // A write of the same client waits for the read's reply.
    world.submit(3, true, 1);
    assert_eq!(world.fake.sequences(), []);
    again.into_iter().for_each(done);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(world.client.answers().len(), 4);
}

/// Redirected parts are forwarded in each client's order, after the parts that this shard may still answer.
#[tokio::test(start_paused = true)]
async fn parts_whose_database_has_moved_keep_their_order() {
    let world = world();
    world.lead();
    for (client, part) in [(7, 0), (7, 1), (8, 2), (7, 3)] {
        world.submit_for(client, part, true, 1);
    }
    let mut batches = world.fake.take();
    let place = SlotOwner { shard: ShardId(2), version: 5 };
    let away = |batch: Batch| batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Moved(place));
    let last = batches.split_off(1);
    last.into_iter().for_each(away);
    assert_eq!(*world.searches.1.lock(), [(2, place)], "the first of the other client has no answer yet");
    // Redirected parts are not resent to a new leader.
    world.lead();
    assert_eq!(world.fake.sequences(), [(1, 1)]);
    world.fake.take().into_iter().for_each(done);
    assert_eq!(*world.searches.1.lock(), [(2, place), (1, place), (3, place)]);
    assert_eq!(world.client.answers().len(), 1);
    world.submit(4, true, 1);
    assert_eq!(world.fake.sequences(), [(5, 1)], "the shard has taken what it has sent away");
}

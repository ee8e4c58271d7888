//! A write that a full disk refuses fails alone, and its error is true.

use super::*;
use crate::local::refusal_record;

fn refuse(batch: Batch) {
    batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::DiskFull);
}

fn answered(part: usize) -> (usize, Result<Bytes, ReplyError>) {
    (part, Ok(Bytes::from(vec![part as u8])))
}

fn refused(part: usize) -> (usize, Result<Bytes, ReplyError>) {
    (part, Err(ReplyError::DISK_FULL))
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_leaves_no_gap_and_earlier_writes_keep_their_replies() {
    let world = world();
    world.lead();
    world.submit_for(1, 0, true, 1);
    let earlier = world.fake.take().remove(0);
    *world.fake.refuses.lock() = Some(BatchOutcome::DiskFull);
    world.submit_for(2, 1, true, 3);
    world.submit_for(2, 2, true, 1);
    assert_eq!(world.client.answers(), [refused(1), refused(2)]);
    *world.fake.refuses.lock() = None;
    world.submit_for(3, 3, true, 1);
    assert_eq!(world.fake.sequences(), [(2, 1)], "nothing is resent, and nothing fills the log");
    let later = world.fake.take().remove(0);
    assert_eq!(later.session, earlier.session);
    [earlier, later].into_iter().for_each(done);
    assert_eq!(world.client.answers(), [answered(0), answered(3)]);
}

/// A remote leader's refusal arrives when later parts are on their way, and it rejects those.
#[tokio::test(start_paused = true)]
async fn the_writes_behind_a_refused_one_take_its_place() {
    let world = world();
    world.lead();
    (0..4).for_each(|part| world.submit_for(part as u64 + 1, part, true, 2));
    let [earlier, first, second, last] = world.fake.take().try_into().expect("four were sent");
    refuse(first);
    for Batch { ticket, .. } in [second, last] {
        ticket.sink.complete(ticket.number, BatchOutcome::NotLeader(None));
    }
    assert_eq!(world.fake.sequences(), [(3, 2), (5, 2)]);
    refuse(world.fake.take().remove(0));
    assert_eq!(world.fake.sequences(), [(3, 2)]);
    [earlier].into_iter().chain(world.fake.take()).for_each(done);
    assert_eq!(world.client.answers(), [refused(1), refused(2), answered(0), answered(3)]);
}

#[tokio::test(start_paused = true)]
async fn the_log_decides_on_a_refused_write_that_an_earlier_leader_may_have_applied() {
    let world = world();
    world.lead();
    world.submit_for(1, 0, true, 2);
    world.submit_for(2, 1, true, 1);
    let session = world.fake.take()[0].session;
    world.lead();
    refuse(world.fake.take().remove(0));
    assert_eq!(world.client.answers(), []);
    assert_eq!(world.fake.sequences(), [(1, 2), (3, 1)]);
    let [stand_in, other] = world.fake.take().try_into().expect("two were sent");
    assert_eq!((stand_in.session, &stand_in.commands[..]), (session, &refusal_record().repeat(2)[..]));
    // The reply cache has the reply to the first copy.
    done(Batch { commands: vec![0].into(), ..stand_in });
    done(other);
    assert_eq!(world.client.answers(), [answered(0), answered(1)]);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_takes_nothing_leaves_the_outcome_of_earlier_attempts_unknown() {
    let world = world();
    world.lead();
    world.submit(0, true, 1);
    world.submit(1, true, 1);
    *world.fake.refuses.lock() = Some(BatchOutcome::DiskFull);
    world.lead();
    world.submit(2, true, 1);
    let unknown = |part| (part, Err(ReplyError::OUTCOME_UNKNOWN));
    assert_eq!(world.client.answers(), [unknown(0), unknown(1), refused(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_blocking_command_that_a_cancellation_may_name_keeps_its_sequence() {
    let world = world();
    world.lead();
    world.submit_for(1, 0, true, 1);
    let commands = wire::record(EngineCommand::Blpop, &[b"jobs", b"0"]);
    world.link.submit(BatchPart { commands, client: 2, ..world.part(1) });
    assert_eq!(world.link.sent_blocking(2).map(|(_, sequence)| sequence), Some(2));
    refuse(world.fake.take().remove(0));
    assert_eq!(world.fake.sequences(), [(1, 1), (2, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_slice_does_not_fail_the_commands_behind_it() {
    let world = world();
    world.lead();
    let [push, pop] = [EngineCommand::Lpush, EngineCommand::Rpop].map(|name| wire::record(name, &[b"k"]));
    world.link.submit(BatchPart { commands: [&push[..], &pop].concat().into(), count: 2, ..world.part(0) });
    let mut deferred = Vec::new();
    wire::deferred::put(&mut deferred, 2);
    done(Batch { commands: deferred.into(), ..world.fake.take().remove(0) });
    let next = async || {
        while world.fake.sequences().is_empty() {
            assert!(!world.link.is_idle(), "{:?}", world.client.answers());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        world.fake.take().remove(0)
    };
    refuse(next().await);
    assert_eq!(next().await.commands, pop);
}

/// If each rejection resent them, their replies would always come too late.
#[tokio::test(start_paused = true)]
async fn a_write_that_must_wait_for_room_does_not_discard_the_replies_to_earlier_ones() {
    let world = world();
    world.lead();
    world.submit_for(1, 0, true, 1);
    let earlier = world.fake.take().remove(0);
    *world.fake.refuses.lock() = Some(BatchOutcome::Busy);
    world.submit_for(2, 1, true, 1);
    *world.fake.refuses.lock() = None;
    world.submit_for(3, 2, true, 1);
    assert_eq!(world.fake.sequences(), []);
    world.searches.0.lock().clear();
    done(earlier);
    assert_eq!(world.client.answers(), [answered(0)]);
    assert_eq!(*world.searches.0.lock(), [None]);
    world.lead();
    assert_eq!(world.fake.sequences(), [(2, 1), (3, 1)]);
}

//! Tests how batches are packed into entries, with read-only scripts and with pacing.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, wire};
use meridian_router::local::{Liveness, OutcomeSink};
use meridian_topology::DatabaseId;

use super::{pacing::ENTRIES_IN_FLIGHT_MAX, queue::*, *};
use crate::shard::claims::SessionClaims;

#[derive(Debug)]
struct Nobody;

impl OutcomeSink for Nobody {
    fn complete(self: Arc<Self>, _: u64, _: BatchOutcome) {}
}

fn batch(lane: u32, command: EngineCommand, args: &[&[u8]]) -> Batch {
    let mut commands = Vec::new();
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(&mut commands, head, args.iter().copied());
    Batch {
        database: DatabaseId::DEFAULT,
        session: u64::from(command == EngineCommand::Set),
        first_sequence: 0,
        watermark: 0,
        count: 1,
        commands: commands.into(),
        lane,
        slot_version: 0,
        deadline: None,
        ticket: BatchTicket { sink: Arc::new(Nobody), number: 0 },
    }
}

fn queue() -> ProposalQueue {
    ProposalQueue {
        waiting: Mutex::default(),
        turn: Mutex::default(),
        in_flight: AtomicUsize::new(0),
        ticking: AtomicBool::new(false),
        tick_refused: Mutex::default(),
        wakeup: Notify::new(),
        evictor: Mutex::new(Evictors::new(1)),
        hub: Arc::default(),
        format: WrittenFormat::default(),
        times: WriteTimes::default(),
    }
}

#[test]
fn an_entry_ends_where_a_client_goes_on_whose_script_is_in_it() {
    let queue = queue();
    for lane in [1, 2, 1, 2] {
        queue.add(batch(lane, EngineCommand::Set, &[b"k", b"v"])).unwrap();
        queue.add(batch(lane, EngineCommand::EvalRo, &[b"0-16383", b"return 1", b"0"])).unwrap();
    }
    let drained = || {
        let batches = queue.drain();
        queue.in_flight.fetch_add(1, Ordering::Relaxed);
        batches.map(|batches| batches.iter().map(|batch| batch.lane).collect::<Vec<u32>>())
    };
    assert_eq!(drained(), Some(vec![1, 1, 2, 2]));
    assert_eq!(drained(), Some(vec![1, 1, 2, 2]), "nothing else keeps them waiting");
    assert_eq!(drained(), None);
    let waiting = queue.waiting.lock();
    assert_eq!((waiting.scripts, waiting.commands, waiting.bytes), (0, 0, 0));
}

#[test]
fn between_regions_a_command_does_not_wait_for_the_entry_before_it() {
    let queue = queue();
    let add = || queue.add(batch(1, EngineCommand::Set, &[b"k", b"v"])).unwrap();
    let last_left = |time_ms: u64| {
        let time = Duration::from_millis(time_ms);
        queue.waiting.lock().left_at = Some(clock::Instant::now() - time);
    };
    queue.in_flight.store(1, Ordering::Relaxed);
    last_left(50);
    add();
    assert!(queue.drain().is_none() && queue.gathered_at().is_none(), "nothing says that entries take long");
    // A sixteenth of that is 100 ms.
    queue.waiting.lock().pacer.took(Duration::from_millis(1600), clock::Instant::now());
    assert!(queue.drain().is_none() && queue.gathered_at().is_some(), "the last one left 50 ms ago");
    last_left(100);
    assert!(queue.drain().is_some());
    add();
    assert!(queue.drain().is_none(), "one has just left");
    last_left(100);
    queue.in_flight.store(ENTRIES_IN_FLIGHT_MAX, Ordering::Relaxed);
    assert!(queue.drain().is_none() && queue.gathered_at().is_none(), "so many are enough");
}

/// A proxy in another process.
#[derive(Debug, Default)]
struct Remote(Mutex<Vec<BatchOutcome>>);

impl OutcomeSink for Remote {
    fn complete(self: Arc<Self>, _: u64, outcome: BatchOutcome) {
        self.0.lock().push(outcome);
    }

    fn liveness(&self) -> Liveness {
        Liveness::Heartbeats
    }
}

#[test]
fn late_writes_and_blocking_commands_of_silent_proxies_stay_out_of_the_log() {
    let now = clock::Instant::now();
    let proxy = Arc::new(Remote::default());
    let of_proxy = |command, deadline| Batch {
        session: 1,
        deadline,
        ticket: BatchTicket { sink: Arc::clone(&proxy) as _, number: 0 },
        ..batch(1, command, &[b"k", b"0"])
    };
    let mut batches = [
        of_proxy(EngineCommand::Set, Some(now)),
        of_proxy(EngineCommand::Set, Some(now + Duration::from_millis(1))),
        of_proxy(EngineCommand::Set, None),
        of_proxy(EngineCommand::Blpop, None),
    ];
    refuse_stale(&mut batches, &SessionClaims::default(), now);
    assert_eq!(batches.each_ref().map(|batch| batch.count), [0, 1, 1, 0]);
    let done = || BatchOutcome::Done(Bytes::new());
    for batch in batches.into_iter() {
        batch.ticket.sink.complete(0, done());
    }
    assert_eq!(*proxy.0.lock(), [BatchOutcome::Busy, done(), done(), BatchOutcome::Busy]);
}

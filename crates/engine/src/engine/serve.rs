//! Parks blocking commands, and serves blocked clients once their keys are ready.
//!
//! The order is that of Redis. Clients are served after the command (or EXEC, or script) that made keys ready, key by
//! key in the order in which they became ready, and each key's clients in FIFO order. Serving a client may make
//! further keys ready (BLMOVE), which are handled in the next round. A key's queue stops at a suspended client
//! (`key_watch/claims.rs`), and at one that names a locked key.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError, ReplyWriter,
    wire::{self, Record, Records, Replies},
};
use meridian_topology::{Feature, slot_of};

use super::{LateReply, call::execute, section::EntryRun};
use crate::{
    budget::tally,
    family::Outcome,
    key_watch::{Origin, Parking, Rank, Waiter, parked_reply},
    keyspace::{Database, Placing, Store, Writer},
};

/// Units of work to look at one client of a ready key.
const VISIT: usize = 8;
/// After retries by timer, a database's timers rest for a millisecond per this many units of work: four times as long
/// as the retries took.
const WORK_PER_REST_MS: u64 = 25_000;
/// A woken client that is blocked on several shards has this many milliseconds to take its element, before the clients
/// behind it are served. Otherwise they would starve it.
const HEAD_START_MS: u64 = 100;

/// If the current command asked to block, registers its client as a waiter, and writes an internal "parked" reply
/// instead of a real one.
///
/// # Errors
/// Fails if the database's blocked commands have no room for it.
#[inline]
pub(super) fn park(writer: &mut Writer<'_>, call: &Record<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let waiters = &mut writer.key_watch().waiters;
    if let (Some(parking), Some(origin)) = (waiters.parking.take(), waiters.may_park) {
        writer.admit_waiter(call.args())?;
        register(writer, call, parking, origin, reply);
    }
    Ok(())
}

fn register(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    parking: Parking,
    origin: Origin,
    reply: &mut ReplyWriter<'_>,
) {
    let database = writer.database();
    let now_ms = writer.time_ms();
    let format = writer.format();
    // A resent command has not looked at its keys. It is served like any waiter, in its turn.
    let mut ready = if writer.must_queue() { parking.keys.clone() } else { Vec::new() };
    ready.retain(|key| parking.awaits.wakes(writer.type_of(writer.key(key))));
    let waiters = &mut writer.key_watch().waiters;
    let look_ms = parking.look_after_ms.map(|after_ms| now_ms.saturating_add(after_ms));
    if waiters.keep(origin, look_ms) {
        return;
    }
    let record = match parking.retry {
        Some(args) => {
            let mut record = Vec::new();
            wire::encode(&mut record, call.head, args.iter().map(Vec::as_slice));
            Bytes::from(record)
        }
        None => Bytes::copy_from_slice(call.bytes),
    };
    let record = if format.has(Feature::WaiterRanks) {
        Bytes::from(waiters.next_rank(now_ms).wrap(call.head, &record))
    } else {
        record
    };
    let waiter = Waiter {
        database,
        db_index: call.head.db_index,
        origin,
        keys: parking.keys,
        awaits: parking.awaits,
        empty: parking.empty,
        protocol: call.head.protocol,
        record,
        since_ms: now_ms,
        look_ms,
    };
    let mut bytes = Vec::new();
    parked_reply(&waiter, parking.timeout_ms, &mut bytes);
    reply.raw(&bytes);
    waiters.park(waiter);
    for key in ready.iter() {
        waiters.touched(database, call.head.db_index, key);
    }
}

/// Serves the clients blocked on keys that the last command made ready. Returns whether there were such keys.
#[inline]
pub(super) fn ready(writer: &mut Writer<'_>, late: &mut Vec<LateReply>) -> bool {
    let any = writer.key_watch().waiters.has_ready();
    if any {
        serve_ready(writer, late);
    }
    any
}

fn serve_ready(writer: &mut Writer<'_>, late: &mut Vec<LateReply>) {
    let format = writer.format();
    let now_ms = writer.time_ms();
    let mut work = 0;
    // The clients whose retry has failed. Until another is served, a retry for their other keys would fail too.
    let mut unserved = BTreeSet::new();
    while writer.key_watch().waiters.has_ready() {
        for (database, db_index, key) in writer.key_watch().waiters.take_ready() {
            if writer.stalls(db_index, &key, None) {
                continue;
            }
            let mut is_held = false;
            let mut is_promised = false;
            let mut known_type = None;
            for number in writer.key_watch().waiters.of_key(database, db_index, &key) {
                work += VISIT;
                let type_name = *known_type.get_or_insert_with(|| {
                    work += Placing::price(&key);
                    writer.select(db_index);
                    writer.type_of(writer.key(&key))
                });
                let waiters = &mut writer.key_watch().waiters;
                let woken = waiters.get(number).filter(|waiter| waiter.awaits.wakes(type_name));
                let Some(waiter) = woken.filter(|waiter| !(is_held && waiter.awaits.consumes())) else {
                    continue;
                };
                let origin = waiter.origin;
                let record = waiter.record.clone();
                let consumes = waiter.awaits.consumes();
                if is_promised && consumes && !takes_later(&record) {
                    waiters.keep(origin, Some(now_ms.saturating_add(HEAD_START_MS)));
                } else if consumes && !waiters.claims.covers(origin.session) {
                    waiters.claims.hold(origin.session, (database, db_index, key.clone()));
                    is_held = true;
                } else if writer.stalls(db_index, &key, Some(&record)) {
                    break;
                } else if !format.has(Feature::MeteredData) || unserved.insert(number) {
                    known_type = None;
                    work += tally::copying(record.len());
                    if let Some(reply) = serve(writer, number, origin, &record) {
                        late.push(reply);
                        unserved.clear();
                        is_promised |= consumes && takes_later(&record);
                    }
                }
            }
        }
    }
    if format.has(Feature::MeteredData) {
        writer.meter().note(work as u64);
    }
}

/// Whether a waiter's client is blocked on several shards, and takes its element by a later transaction.
fn takes_later(record: &[u8]) -> bool {
    let mut calls = Records::new(record).flatten();
    calls
        .any(|call| Rank::unwrap(&call).is_some_and(|(_, inner)| inner.head.command == EngineCommand::TxWait))
}

/// Serves the clients blocked on keys that became ready through the passing of time or a claim, in all databases.
pub(super) fn all(store: &mut Store, run: &mut EntryRun, time_ms: u64, late: &mut Vec<LateReply>) {
    if !store.shared.key_watch.waiters.has_ready() {
        return;
    }
    let mut keys = store.shared.key_watch.waiters.take_ready();
    while let Some((id, ..)) = keys.first() {
        let id = *id;
        let (of_this, others) = keys.into_iter().partition(|(database, ..)| *database == id);
        keys = others;
        store.shared.key_watch.waiters.put_ready(of_this);
        let database = store.databases.entry(id).or_insert_with(|| Database::new(id));
        run.enter(database, &store.shared);
        ready(&mut Writer::new(database, &mut store.shared, &run.random, &run.meter, time_ms), late);
        let spent = run.meter.take();
        if run.meter.format().has(Feature::MeteredData) {
            // No command has asked for this work, so deferring commands would not limit it.
            let rest_ms = spent.work / WORK_PER_REST_MS;
            store.shared.key_watch.waiters.postpone(id, time_ms.saturating_add(rest_ms));
            run.charge(id, spent);
        }
    }
}

/// Answers all blocked clients of the writer's database with an error.
pub(super) fn refuse_all(writer: &mut Writer<'_>, error: &ReplyError, late: &mut Vec<LateReply>) {
    let mut line = Vec::new();
    let mut reply = Vec::new();
    error.write(&mut line);
    Replies::put(&mut reply, &line);
    let database = writer.database();
    let now_ms = writer.time_ms();
    let reply = Bytes::from(reply);
    let waiters = &mut writer.key_watch().waiters;
    let blocked = waiters.iter().filter(|waiter| waiter.database == database);
    for origin in blocked.map(|waiter| waiter.origin).collect::<Vec<_>>() {
        waiters.cancel(origin);
        waiters.answered(origin, reply.clone(), now_ms);
        late.push(LateReply { session: origin.session, sequence: origin.sequence, reply: reply.clone() });
    }
}

/// Retries a waiter's command. If it would block again, the waiter keeps its place in the queue.
fn serve(writer: &mut Writer<'_>, number: u64, origin: Origin, record: &[u8]) -> Option<LateReply> {
    let call = Records::new(record).next()?.ok()?;
    // Under an older format, a BLMOVE could stay blocked after its destination had moved to another shard.
    let format = writer.format();
    let ownership = writer.ownership();
    if format.has(Feature::SlotOwnership)
        && ownership.lacks_some()
        && call.keys().into_iter().any(|key| ownership.lacks(slot_of(key)))
    {
        return None;
    }
    let mut reply = Vec::new();
    let ready = writer.key_watch().waiters.ready_count();
    writer.done_by(origin);
    execute(writer, &call, Some(origin), &mut reply);
    if reply.len() <= 4 {
        // An unsuccessful retry must not wake other clients, or two of them could wake each other forever.
        writer.key_watch().waiters.forget_ready(ready);
        return None;
    }
    let now_ms = writer.time_ms();
    let reply = Bytes::from(reply);
    let waiters = &mut writer.key_watch().waiters;
    waiters.remove(number);
    waiters.answered(origin, reply.clone(), now_ms);
    Some(LateReply { session: origin.session, sequence: origin.sequence, reply })
}

//! Parks blocking commands, and serves blocked clients once their keys are ready.
//!
//! The order is that of Redis. Clients are served after the command (or EXEC, or script) that made keys ready, key by
//! key in the order in which they became ready, and each key's clients in FIFO order. Serving a client may make
//! further keys ready (BLMOVE), which are handled in the next round. A key's queue stops at a suspended client
//! (`key_watch/claims.rs`).

use bytes::Bytes;
use meridian_command::{
    ReplyError, ReplyWriter,
    wire::{self, Record as Call, Records, Replies},
};
use meridian_topology::{Feature, slot_of};

use super::{LateReply, call::execute, section::EntryRun};
use crate::{
    key_watch::{Waiter, parked_reply},
    keyspace::{Database, Store, Writer},
};

/// If the current command asked to block, registers its client as a waiter, and writes an internal "parked" reply
/// instead of a real one.
pub(super) fn park(writer: &mut Writer<'_>, call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let database = writer.database();
    let now_ms = writer.time_ms();
    let format = writer.format();
    let waiters = &mut writer.key_watch().waiters;
    let (Some(parking), Some(origin)) = (waiters.parking.take(), waiters.may_park) else { return };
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
    let record = match format.has(Feature::WaiterRanks) {
        true => Bytes::from(waiters.next_rank(now_ms).wrap(call.head, &record)),
        false => record,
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
    ready.iter().for_each(|key| waiters.touched(database, call.head.db_index, key));
}

/// Serves the clients blocked on keys that the last command made ready. Returns whether there were such keys.
pub(super) fn ready(writer: &mut Writer<'_>, late: &mut Vec<LateReply>) -> bool {
    let any = writer.key_watch().waiters.has_ready();
    while writer.key_watch().waiters.has_ready() {
        for (database, db_index, key) in writer.key_watch().waiters.take_ready() {
            let mut is_held = false;
            for number in writer.key_watch().waiters.of_key(database, db_index, &key) {
                writer.select(db_index);
                let type_name = writer.type_of(writer.key(&key));
                let waiters = &mut writer.key_watch().waiters;
                let woken = waiters.get(number).filter(|waiter| waiter.awaits.wakes(type_name));
                let Some(waiter) = woken.filter(|waiter| !(is_held && waiter.awaits.consumes())).cloned()
                else {
                    continue;
                };
                if waiter.awaits.consumes() && !waiters.claims.covers(waiter.origin.session) {
                    waiters.claims.hold(waiter.origin.session, (database, db_index, key.clone()));
                    is_held = true;
                } else {
                    late.extend(serve(writer, number, &waiter));
                }
            }
        }
    }
    any
}

/// Serves the clients blocked on keys that became ready through the passing of time or a claim, in all databases.
pub(super) fn all(store: &mut Store, run: &EntryRun, time_ms: u64, late: &mut Vec<LateReply>) {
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
        run.meter.take();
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
fn serve(writer: &mut Writer<'_>, number: u64, waiter: &Waiter) -> Option<LateReply> {
    let call = Records::new(&waiter.record).next()?.ok()?;
    // Under an older format, a BLMOVE could stay blocked after its destination had moved to another shard.
    let format = writer.format();
    let home = writer.home();
    if format.has(Feature::SlotOwnership)
        && home.lacks_some()
        && waiter.names_any(|key| home.lacks(slot_of(key)))
    {
        return None;
    }
    let mut reply = Vec::new();
    let ready = writer.key_watch().waiters.ready_count();
    writer.done_by(waiter.origin);
    execute(writer, &call, Some(waiter.origin), &mut reply);
    if reply.len() <= 4 {
        // An unsuccessful retry must not wake other clients, or two of them could wake each other forever.
        writer.key_watch().waiters.forget_ready(ready);
        return None;
    }
    let now_ms = writer.time_ms();
    let reply = Bytes::from(reply);
    let waiters = &mut writer.key_watch().waiters;
    waiters.remove(number);
    waiters.answered(waiter.origin, reply.clone(), now_ms);
    Some(LateReply { session: waiter.origin.session, sequence: waiter.origin.sequence, reply })
}

//! Sessions that pass between proxies by their tokens, while slots move and transactions cross shards.
//!
//! A replica lacks a write only briefly, so every host reads with a token as soon as it is issued.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_proxy::DatabaseState;
use meridian_resp::Value;

use crate::{
    client::{Client, NoReply, number},
    invariants::follower_reads::Session,
    proxy::{Call, call},
    world::now,
};

/// Counters that only rise: one in each part of the slots that moves.
const COUNTERS: [&str; 4] = ["{a}carried", "{b}carried", "{c}carried", "{d}carried"];
/// How often a reader looks for a new token.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A session on its way to another proxy.
#[derive(Clone, Debug, Default)]
pub(crate) struct CarriedSession {
    /// Empty before the first command.
    token: Bytes,
    seen: Session,
    /// The counter that it has used last.
    last: &'static str,
}

/// Starts a host's clients. `database` is where its callers begin.
pub(crate) fn start(database: &Arc<DatabaseState>, client: impl Fn() -> Client) {
    tokio::spawn(write(client(), Arc::clone(database)));
    tokio::spawn(read(client(), Arc::clone(database)));
}

/// Counts in a session of its own, in a new one, or in the last one that any host has used.
async fn write(mut client: Client, database: Arc<DatabaseState>) {
    let mut session = CarriedSession::default();
    while !client.world.finishing() {
        client.think().await;
        match client.draw.between(0, 9) {
            0..3 => session = CarriedSession::default(),
            3..6 => session.clone_from(&client.world.carried.lock()),
            _ => {}
        }
        maybe_reconnect(&mut client, &database, 30);
        let [first, second] = [(); 2].map(|()| *client.draw.pick(&COUNTERS));
        let crosses = client.world.scenario.cross_shard().has_transactions();
        let (calls, keys) = match client.draw.between(0, 9) {
            0..3 if crosses && first != second => {
                let exec = [call(["MULTI"]), call(["INCR", second]), call(["INCR", first]), call(["EXEC"])];
                ([&[call(["GET", second])][..], &exec].concat(), vec![second, second, first])
            }
            3 => (vec![call(["GET", first])], vec![first]),
            _ => (vec![call(["INCR", first])], vec![first]),
        };
        let outcomes = exchange(&client, &mut session, &["SESSION"], &calls).await;
        let replies = calls.iter().zip(outcomes).flat_map(|(call, outcome)| match (&call[0][..], outcome) {
            (b"MULTI", _) | (_, Ok(Value::Simple(_))) => Vec::new(),
            (_, Ok(Value::Array(replies))) => replies.into_iter().map(Some).collect(),
            (_, outcome) => vec![outcome.ok()],
        });
        for (key, reply) in keys.into_iter().zip(replies) {
            let key = Bytes::from(key);
            let value = match reply {
                Some(Value::Integer(value)) => {
                    client.world.acknowledged.lock().note(&key, value, now());
                    value
                }
                Some(read @ (Value::Bulk(_) | Value::Null)) => number(&read),
                _ => continue,
            };
            client.world.demand(session.seen.sees(&key, value));
        }
        session.last = first;
        client.world.carried.lock().clone_from(&session);
    }
}

/// Reads with each new token what its session has used last.
async fn read(mut client: Client, database: Arc<DatabaseState>) {
    let mut followed = Bytes::new();
    while !client.world.finishing() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut session = client.world.carried.lock().clone();
        if session.token == followed || session.last.is_empty() {
            continue;
        }
        followed = session.token.clone();
        maybe_reconnect(&mut client, &database, 50);
        let key = Bytes::from(session.last);
        let get = [call(["GET", session.last])];
        if client.draw.percent(25) {
            // It promises nothing to the session, and must not weaken what the next read promises.
            let age_ms = *client.draw.pick(&[20_u64, 50, 200, 1000]);
            let began = now();
            let level = ["BOUNDED", &age_ms.to_string()];
            if let [Ok(value)] = &exchange(&client, &mut session, &level, &get).await[..] {
                let acknowledged = client.world.acknowledged.lock();
                client.world.demand(acknowledged.judge(&key, number(value), began, age_ms * 1000));
            }
        }
        if let [Ok(value)] = &exchange(&client, &mut session, &["SESSION"], &get).await[..] {
            client.world.demand(session.seen.sees(&key, number(value)));
        }
    }
}

/// In `chance` of a hundred cases, takes a new connection: a socket or a caller. An old one has served other sessions.
fn maybe_reconnect(client: &mut Client, database: &Arc<DatabaseState>, chance: u64) {
    if client.draw.percent(chance) {
        let caller_of = client.draw.percent(50).then(|| Arc::clone(database));
        client.reconnect(caller_of);
    }
}

/// Sends commands in a session at a read level, and gives the session its next token. Returns no outcomes if the
/// proxy has refused the token or the level.
async fn exchange(
    client: &Client,
    session: &mut CarriedSession,
    level: &[&str],
    calls: &[Call],
) -> Vec<Result<Value, NoReply>> {
    let level = call(["CLIENT", "CONSISTENCY"].iter().chain(level).copied());
    let calls = [&[level][..], calls].concat();
    let Some((mut outcomes, token)) = client.pipeline_in_session(&session.token, &calls).await else {
        return Vec::new();
    };
    session.token = token;
    if outcomes.remove(0).is_ok() { outcomes } else { Vec::new() }
}

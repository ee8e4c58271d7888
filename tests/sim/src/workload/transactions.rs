//! Pipelines and transactions on the registers and pairs that all clients share. The history checks their linearizability, and
//! each transaction that reads a pair checks atomicity.

use bytes::Bytes;
use meridian_resp::Value;

use super::{COUNTERS, TEXTS, command_of, conclude, number_operation, text_operation};
use crate::{
    client::{Client, NoReply},
    invariants::{Violation, atomic_pairs},
    proxy::{Call, call},
    world::now,
};

/// Operations in one pipeline or transaction. More make the search for a linearization slow after a timeout.
const OPERATIONS_MAX: u64 = 3;

pub(crate) async fn run(mut client: Client) {
    while !client.world.finishing() {
        client.think().await;
        match client.draw.between(0, 99) {
            0..30 => registers(&mut client, false).await,
            30..60 => registers(&mut client, true).await,
            _ => pair(&mut client).await,
        }
    }
}

/// Sends operations on registers at once. A transaction stays with one register, because it must stay on one shard.
async fn registers(client: &mut Client, is_atomic: bool) {
    let keys = [&TEXTS[..], &COUNTERS[..]].concat();
    let mut key = *client.draw.pick(&keys);
    let mut calls = Vec::new();
    let mut begun = Vec::new();
    for _ in 0..client.draw.between(2, OPERATIONS_MAX) {
        if !is_atomic {
            key = *client.draw.pick(&keys);
        }
        let operation =
            if COUNTERS.contains(&key) { number_operation(client) } else { text_operation(client, None) };
        let key = Bytes::from(key);
        let (command, args) = command_of(&key, &operation);
        calls.push([call([command.spec().name]), args].concat());
        begun.push((client.world.history.begin(client.number, &key, operation.clone(), now()), operation));
    }
    let outcomes = if is_atomic { transact(client, &calls).await } else { client.pipeline(&calls).await };
    for ((ticket, operation), outcome) in begun.iter().zip(outcomes) {
        conclude(client, ticket, operation, outcome);
    }
}

/// Writes or reads both keys of a pair, each by a command of its own.
async fn pair(client: &mut Client) {
    let (first, second) = client.draw_pair();
    if client.draw.percent(50) {
        let value = client.unique();
        // The readers judge the outcome.
        transact(client, &[call(["SET", first, &value]), call(["SET", second, &value])]).await;
    } else if let [Ok(one), Ok(other)] =
        &transact(client, &[call(["GET", first]), call(["GET", second])]).await[..]
    {
        let [one, other] = [one, other].map(|value| value.as_str().map(str::as_bytes));
        client.world.demand(atomic_pairs::judge(first, one, other));
    }
}

/// Sends commands between `MULTI` and `EXEC`, and returns the outcome of each.
pub(super) async fn transact(client: &Client, calls: &[Call]) -> Vec<Result<Value, NoReply>> {
    let framed = [&[call(["MULTI"])], calls, &[call(["EXEC"])]].concat();
    let failure = match client.pipeline(&framed).await.pop().expect("every command has an outcome") {
        Ok(Value::Array(replies))
            if replies.len() == calls.len()
                && !replies.iter().any(|reply| matches!(reply, Value::Error(_))) =>
        {
            return replies.into_iter().map(Ok).collect();
        }
        // A watched key has changed.
        Ok(Value::Null) if client.world.scenario.has_limits() => NoReply::NotApplied,
        Ok(reply) => {
            let what = format!("client {}: {calls:?} -> {reply:?}", client.number);
            client.world.demand(Err(Violation::new("transactions are executed whole", what)));
            NoReply::Unknown
        }
        Err(failure) => failure,
    };
    vec![Err(failure); calls.len()]
}

//! State besides the values of keys: answers under idempotency keys, blocked clients, and groups of streams. Each client has keys of
//! its own, and knows their contents.

use std::{collections::VecDeque, time::Duration};

use meridian_command::EngineCommand;
use meridian_resp::Value;

use crate::{
    client::{Client, NoReply},
    invariants::Violation,
    proxy::{Call, call},
};

/// Retries a command under an idempotency key until it is answered. `None` if the run ends first.
pub(super) async fn exactly_once(client: &mut Client, key: &str, command: Call) -> Option<Value> {
    let calls = [call(["CLIENT", "IDEMPOTENCY", key]), command];
    while !client.world.finishing() {
        if let Some(Ok(value)) = client.pipeline(&calls).await.pop() {
            return Some(value);
        }
        client.think().await;
    }
    None
}

/// Counts under idempotency keys, in pipelines over shards, and repeats earlier requests: each has the same answers for ever.
pub(crate) async fn idempotent(mut client: Client) {
    let mut count = 0;
    let counters = *client.draw.pick(&[1, 4]);
    let names: Vec<_> = (0..counters).map(|counter| format!("once-{}-{counter}", client.number)).collect();
    let has_script = client.world.scenario.cross_shard().has_transactions() && client.draw.percent(50);
    loop {
        client.think().await;
        let request = if client.draw.percent(30) { client.draw.between(1, count + 1) } else { count + 1 };
        let increment = |name: &str| {
            let command = if name == names[0] && has_script {
                // Its second key may be on another shard, which makes the pipeline a program.
                call([
                    "EVAL",
                    "redis.pcall('NONE') return redis.call('INCR', KEYS[1])",
                    "2",
                    name,
                    &format!("{name}-beside"),
                ])
            } else {
                call(["INCR", name])
            };
            [call(["CLIENT", "IDEMPOTENCY", &format!("{name}-{request}")]), command]
        };
        let calls: Vec<_> = names.iter().map(String::as_str).flat_map(increment).collect();
        let values = loop {
            if client.world.finishing() {
                return;
            }
            let replies = client.pipeline(&calls).await.into_iter().skip(1).step_by(2);
            if let Ok(values) = replies.collect::<Result<Vec<_>, _>>() {
                break values;
            }
            client.think().await;
        };
        for (name, value) in names.iter().zip(values) {
            client.world.demand(same(name, &value, &Value::Integer(request as i64)));
        }
        count = count.max(request);
    }
}

/// Waits for the elements of a list that another connection pushes: each arrives once, in order.
pub(crate) async fn blocking(mut producer: Client) {
    let consumer = producer.another();
    let mut list = producer.unique();
    let mut queued = VecDeque::new();
    while !producer.world.finishing() {
        producer.think().await;
        let element = producer.unique();
        let timeout = *producer.draw.pick(&["0.05", "2"]);
        let pop = [call(["BLPOP", &list, timeout])];
        let push = async {
            tokio::time::sleep(Duration::from_millis(producer.draw.between(0, 300))).await;
            exactly_once(&mut producer, &element, call(["RPUSH", &list, &element])).await
        };
        let (mut popped, _) = tokio::join!(biased; consumer.pipeline(&pop), push);
        queued.push_back(element);
        match popped.remove(0) {
            Ok(Value::Null) | Err(NoReply::NotApplied) => {}
            Ok(value) => {
                let next = call([list.as_str(), &queued.pop_front().unwrap_or_default()]);
                consumer.world.demand(same(
                    &list,
                    &value,
                    &Value::Array(next.into_iter().map(Value::Bulk).collect()),
                ));
            }
            Err(NoReply::Unknown) => (list, queued) = (producer.unique(), VecDeque::new()),
        }
    }
}

/// Adds to a stream, and reads and confirms its entries as a group.
pub(crate) async fn groups(mut client: Client) {
    let name = format!("group-{}", client.number);
    let key = name.as_bytes();
    let mut added = 0_i64;
    let mut read = 0_i64;
    let mut pending = Vec::new();
    let make: [&[u8]; 4] = [key, b"group", b"0", b"MKSTREAM"];
    loop {
        match client.call(EngineCommand::XgroupCreate, &make).await {
            Ok(_) => break,
            Err(NoReply::NotApplied) if !client.world.finishing() => client.think().await,
            Err(_) => return,
        }
    }
    while !client.world.finishing() {
        client.think().await;
        let done = match client.draw.between(0, 2) {
            0 => {
                let id = format!("1-{}", added + 1);
                let call = client.call(EngineCommand::Xadd, &[key, id.as_bytes(), b"f", b"v"]).await;
                call.map(|_| added += 1)
            }
            1 => {
                let ask = call(["XREADGROUP", "GROUP", "group", "me", "COUNT", "1", "STREAMS", &name, ">"]);
                let call = client.pipeline(&[ask]).await.remove(0);
                call.map(|value| {
                    let next = format!("1-{}", read + 1);
                    let is_next = format!("{value:?}").contains(&format!("\"{next}\""));
                    let expected = read < added;
                    if is_next != expected {
                        let what = format!("read {read} of {added}, then {value:?}");
                        client.world.demand(Err(Violation::new("a group reads each entry once", what)));
                    }
                    if is_next {
                        read += 1;
                        pending.push(next);
                    }
                })
            }
            _ => {
                let Some(id) = pending.last().cloned() else { continue };
                let call = client.call(EngineCommand::Xack, &[key, b"group", id.as_bytes()]).await;
                call.map(|value| {
                    pending.pop();
                    client.world.demand(same("XACK", &value, &Value::Integer(1)));
                })
            }
        };
        if let Err(NoReply::Unknown) = done {
            return;
        }
    }
}

/// Adds to a stream as a producer with ids, and repeats messages: each has one entry for ever, whatever became of its first attempt.
/// New entries are released, so that snapshots and moves carry that state too.
pub(crate) async fn producer(mut client: Client) {
    let name = format!("produced-{}", client.number);
    for (step, command) in [
        call(["XGROUP", "CREATE", &name, "g", "0", "MKSTREAM"]),
        call(["XCFGSET", &name, "IDMP-DURATION", "86400", "IDMP-MAXSIZE", "10000"]),
    ]
    .into_iter()
    .enumerate()
    {
        if exactly_once(&mut client, &format!("{name}-{step}"), command).await.is_none() {
            return;
        }
    }
    let mut entries: Vec<Value> = Vec::new();
    while !client.world.finishing() {
        client.think().await;
        let next = entries.len() as u64;
        let message = if client.draw.percent(40) { client.draw.between(0, next) } else { next };
        let add = call(["XADD", &name, "IDMP", "p", &message.to_string(), "*", "f", "v"]);
        let Some(Ok(entry)) = client.pipeline(&[add]).await.pop() else { continue };
        match entries.get(message as usize) {
            Some(first) => client.world.demand(same(&name, &entry, first)),
            None => entries.push(entry.clone()),
        }
        let release =
            call(["XNACK", &name, "g", "FAIL", "IDS", "1", entry.as_str().unwrap_or_default(), "FORCE"]);
        if let [_, Ok(length)] = &client.pipeline(&[release, call(["XLEN", &name])]).await[..] {
            // The next message may have been added by an attempt without an answer.
            let known = entries.len() as i64;
            let expected =
                if *length == Value::Integer(known + 1) && message < next { known + 1 } else { known };
            client.world.demand(same(&name, length, &Value::Integer(expected)));
        }
    }
}

pub(super) fn same(what: &str, value: &Value, expected: &Value) -> Result<(), Violation> {
    if value == expected {
        return Ok(());
    }
    Err(Violation::new("what was acknowledged stays", format!("{what}: {value:?}, not {expected:?}")))
}

//! Hashes whose tag is a register. Queries read it, so the history checks their linearizability.
//!
//! The index `kept` stays. The index `passing` is created, altered and dropped all the time, and must be complete whenever it answers.
//! Further hashes are funds, whose total every query must find exact.

use bytes::Bytes;
use meridian_resp::Value;
use meridian_testkit::Operation;

use super::{conclude, finish, transactions::transact};
use crate::{
    client::{Client, number},
    invariants::{Violation, bank},
    proxy::{Call, call},
    world::now,
};

const DOCUMENTS: usize = 6;
const FUNDS: u64 = 4;
/// The `id` of all funds.
const FUND_ID: usize = 100;
/// The errors that are answers.
pub(crate) const ANSWERS: [&str; 5] = [
    "Index already exists",
    "Unknown Index name",
    "passing: no such index",
    "Unknown index name",
    "Duplicate field in schema - balance",
];

fn key(client: &Client, id: usize) -> String {
    client.world.scenario.joint_key("document", id)
}

fn creation(index: &str) -> Call {
    call(["FT.CREATE", index, "SCHEMA", "id", "NUMERIC", "tag", "TAG"])
}

fn query(index: &str, id: usize) -> Call {
    call(["FT.SEARCH", index, &format!("@id:[{id} {id}]")])
}

fn field<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let Value::Map(pairs) = map else { return None };
    pairs.iter().find(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value)
}

/// The one document of a reply.
fn hit<'v>(client: &Client, reply: &'v Value) -> Option<&'v Value> {
    let hits = field(reply, "results")?.as_array()?;
    if hits.len() > 1 {
        client.world.demand(Err(Violation::new("a query finds a key once", format!("{reply:?}"))));
    }
    hits.first()
}

fn found_tag(client: &Client, reply: &Value) -> Value {
    hit(client, reply)
        .and_then(|hit| field(field(hit, "extra_attributes")?, "tag"))
        .cloned()
        .unwrap_or(Value::Null)
}

async fn until_answered(client: &mut Client, call: Call) -> Value {
    loop {
        client.think().await;
        if let Ok(reply) = client.pipeline(std::slice::from_ref(&call)).await.remove(0) {
            return reply;
        }
    }
}

pub(crate) async fn create_index(client: &mut Client) {
    until_answered(client, creation("kept")).await;
}

pub(crate) async fn run(mut client: Client) {
    create_index(&mut client).await;
    while !client.world.finishing() {
        client.think().await;
        let id = client.draw.between(1, DOCUMENTS as u64) as usize;
        let index = *client.draw.pick(&["kept", "kept", "passing"]);
        match client.draw.between(0, 159) {
            0..8 => drop(client.pipeline(&[creation("passing")]).await),
            8..12 => drop(client.pipeline(&[call(["FT.DROPINDEX", "passing"])]).await),
            12..15 => drop(
                client
                    .pipeline(&[call(["FT.ALTER", "passing", "SCHEMA", "ADD", "balance", "NUMERIC"])])
                    .await,
            ),
            15..45 => read(&client, index, id, None).await,
            100..130 => transfer(&mut client).await,
            130.. => count_funds(&client, index).await,
            choice => {
                let tag = client.unique();
                write(&client, id, &tag, choice < 65).await;
                read(&client, index, id, Some(tag)).await;
            }
        }
    }
}

/// Sets all funds to new balances whose total is 0.
async fn transfer(client: &mut Client) {
    let mut balances: Vec<i64> = (1..FUNDS).map(|_| client.draw.between(0, 30) as i64).collect();
    balances.push(-balances.iter().sum::<i64>());
    let set = |(fund, balance): (usize, &i64)| {
        let key = client.world.scenario.joint_key("fund", fund);
        call(["HSET", &key, "id", &FUND_ID.to_string(), "balance", &balance.to_string()])
    };
    let writes: Vec<Call> = balances.iter().enumerate().map(set).collect();
    transact(client, &writes).await;
}

async fn count_funds(client: &Client, index: &str) {
    let Ok(reply) = client.pipeline(&[query(index, FUND_ID)]).await.remove(0) else { return };
    let Some(hits @ [_, ..]) = field(&reply, "results").and_then(Value::as_array) else { return };
    let balances =
        hits.iter().filter_map(|hit| field(field(hit, "extra_attributes")?, "balance")).map(number);
    client.world.demand(bank::judge(&balances.collect::<Vec<_>>(), FUNDS as usize));
}

/// Sets a tag. If `deletes`, that is a transaction which also deletes the next document.
async fn write(client: &Client, id: usize, tag: &str, deletes: bool) {
    let [own, next] = [id, id % DOCUMENTS + 1].map(|id| key(client, id));
    let begin = |key: &str, operation| {
        client.world.history.begin(client.number, &key.to_owned().into(), operation, now())
    };
    let operation = Operation::Set(tag.to_owned().into());
    let ticket = begin(&own, operation.clone());
    let set = call(["HMSET", &own, "id", &id.to_string(), "tag", tag]);
    let mut outcomes = if deletes {
        let deletion = begin(&next, Operation::Swap(None));
        let mut outcomes = transact(client, &[set, call(["HGET", &next, "tag"]), call(["DEL", &next])]).await;
        conclude(client, &deletion, &Operation::Swap(None), outcomes.remove(1));
        outcomes
    } else {
        client.pipeline(&[set]).await
    };
    conclude(client, &ticket, &operation, outcomes.remove(0));
}

/// Fetches a document, or asks the index alone for a `tag`. That is a compare-and-set which changes nothing.
async fn read(client: &Client, index: &str, id: usize, tag: Option<String>) {
    let called = now();
    let search = match &tag {
        Some(tag) => call(["FT.SEARCH", index, &format!("@tag:{{{tag}}}"), "NOCONTENT"]),
        None => query(index, id),
    };
    let Ok(reply @ Value::Map(_)) = client.pipeline(&[search]).await.remove(0) else { return };
    let (operation, value) = match tag.map(Bytes::from) {
        None => (Operation::Get, found_tag(client, &reply)),
        new => (
            Operation::CompareAndSet { expected: new.clone(), new },
            Value::Boolean(hit(client, &reply).is_some()),
        ),
    };
    finish(
        client,
        &client.world.history.begin(client.number, &key(client, id).into(), operation, called),
        value,
    );
}

/// Compares the index with the keys, while nobody writes.
pub(crate) async fn audit(mut client: Client) -> Result<(), Violation> {
    for id in 1..=DOCUMENTS {
        let key = key(&client, id);
        let tag = until_answered(&mut client, call(["HGET", &key, "tag"])).await;
        let reply = until_answered(&mut client, query("kept", id)).await;
        if found_tag(&client, &reply) != tag {
            return Err(Violation::new("an index equals its keys", format!("{key} has {tag:?}: {reply:?}")));
        }
    }
    Ok(())
}

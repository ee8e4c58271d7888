//! Pipelines of commands with one key, with several and with none, of transactions and of scripts. The client has two numbered
//! databases to itself and keeps a model of them, so it knows every reply, until the outcome of a write is unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_resp::Value;

use super::queues::same;
use crate::{
    client::{Client, NoReply},
    proxy::{Call, call},
};

/// Hash tags; each has two keys.
const TAGS: u64 = 6;
const SWAP_SCRIPT: &str = "return redis.call('getset', KEYS[1], ARGV[1])";

/// One or more commands that take effect together.
#[derive(Debug)]
enum Operation {
    Select(usize),
    Set(String, String),
    Get(String),
    SetMany(Vec<String>, String),
    GetMany(Vec<String>),
    Delete(Vec<String>),
    /// Exchanges the value of a key, and takes that of the other key of its tag.
    Transaction([String; 2], String),
    /// Exchanges a value by a script's text, or by its SHA-1.
    Script([String; 2], String, String),
    Count,
    Keys,
    Flush,
    Swap,
    LoadFunction(u64),
    CallFunction(String),
}

struct Model {
    db_indexes: [u8; 2],
    selected: usize,
    contents: [BTreeMap<String, String>; 2],
    /// The reply of the client's function.
    function: u64,
    sha: String,
}

pub(crate) async fn run(mut client: Client) {
    let Some(first) = client.own_spaces() else { return };
    let db_indexes = [first, first + 1];
    let mut model =
        Model { db_indexes, selected: 0, contents: Default::default(), function: 0, sha: String::new() };
    // Both do the same if they are applied again later.
    let prepare = [call(["SCRIPT", "LOAD", SWAP_SCRIPT]), model.calls(&Operation::Select(0)).remove(0)];
    while model.sha.is_empty() && !client.world.finishing() {
        client.think().await;
        if let [Ok(sha), Ok(_)] = &client.pipeline(&prepare).await[..] {
            sha.as_str().unwrap_or_default().clone_into(&mut model.sha);
        }
    }
    while !client.world.finishing() {
        client.think().await;
        if client.draw.percent(10) {
            model.scan(&mut client).await;
        } else if !model.pipeline(&mut client).await {
            return;
        }
    }
}

fn bulk(value: Option<&String>) -> Value {
    value.map_or(Value::Null, |value| Value::Bulk(Bytes::from(value.clone())))
}

fn sorted(keys: &Value) -> Value {
    let mut keys = keys.as_array().unwrap_or_default().to_vec();
    keys.sort_by(|one, other| one.as_str().cmp(&other.as_str()));
    Value::Array(keys)
}

impl Model {
    fn draw(&self, client: &mut Client) -> Operation {
        let value = client.unique();
        let tag = client.draw.between(1, TAGS);
        let mut key = || format!("{{{}}}{}", client.draw.between(1, TAGS), client.draw.between(0, 1));
        let one = key();
        let many = (0..4).map(|_| key()).collect();
        match client.draw.between(0, 99) {
            0..5 => Operation::Select(client.draw.between(0, 1) as usize),
            5..22 => Operation::Set(one, value),
            22..37 => Operation::Get(one),
            37..47 => Operation::SetMany(many, value),
            47..57 => Operation::GetMany(many),
            57..61 => Operation::Delete(many),
            61..69 => Operation::Transaction([0, 1].map(|at| format!("{{{tag}}}{at}")), value),
            69..73 => Operation::Script(["EVAL".to_owned(), SWAP_SCRIPT.to_owned()], one, value),
            73..78 => Operation::Script(["EVALSHA".to_owned(), self.sha.clone()], one, value),
            78..84 => Operation::Count,
            84..89 => Operation::Keys,
            89..93 => Operation::Flush,
            93..95 => Operation::Swap,
            95..97 => Operation::LoadFunction(client.world.number()),
            _ if self.function == 0 => Operation::Get(one),
            _ => Operation::CallFunction(one),
        }
    }

    fn calls(&self, operation: &Operation) -> Vec<Call> {
        let [first, second] = self.db_indexes.map(|index| index.to_string());
        let name = format!("own{first}");
        let with =
            |command, keys: &[String]| call(std::iter::once(command).chain(keys.iter().map(String::as_str)));
        vec![match operation {
            Operation::Select(at) => call(["SELECT", &self.db_indexes[*at].to_string()]),
            Operation::Set(key, value) => call(["SET", key, value]),
            Operation::Get(key) => call(["GET", key]),
            Operation::SetMany(keys, value) => {
                with("MSET", &keys.iter().flat_map(|key| [key.clone(), value.clone()]).collect::<Vec<_>>())
            }
            Operation::GetMany(keys) => with("MGET", keys),
            Operation::Delete(keys) => with("DEL", keys),
            Operation::Transaction([one, other], value) => {
                return vec![
                    call(["MULTI"]),
                    call(["GETSET", one, value]),
                    call(["GETDEL", other]),
                    call(["EXEC"]),
                ];
            }
            Operation::Script([command, script], key, value) => {
                call([command.as_str(), script, "1", key, value])
            }
            Operation::Count => call(["DBSIZE"]),
            Operation::Keys => call(["KEYS", "*"]),
            Operation::Flush => call(["FLUSHDB"]),
            Operation::Swap => call(["SWAPDB", &first, &second]),
            Operation::LoadFunction(number) => {
                let code = format!(
                    "#!lua name={name}\nredis.register_function('{name}', function() return {number} end)"
                );
                call(["FUNCTION", "LOAD", "REPLACE", &code])
            }
            Operation::CallFunction(key) => call(["FCALL", &name, "1", key]),
        }]
    }

    /// Changes the model, and returns the reply to the operation's last command.
    fn apply(&mut self, operation: Operation) -> Value {
        let contents = &mut self.contents[self.selected];
        match operation {
            Operation::Select(at) => self.selected = at,
            Operation::Set(key, value) => drop(contents.insert(key, value)),
            Operation::SetMany(keys, value) => {
                contents.extend(keys.into_iter().map(|key| (key, value.clone())))
            }
            Operation::Flush => contents.clear(),
            Operation::Swap => self.contents.swap(0, 1),
            Operation::Get(key) => return bulk(contents.get(&key)),
            Operation::GetMany(keys) => {
                return Value::Array(keys.iter().map(|key| bulk(contents.get(key))).collect());
            }
            Operation::Delete(keys) => {
                return Value::Integer(keys.iter().filter_map(|key| contents.remove(key)).count() as i64);
            }
            Operation::Transaction([one, other], value) => {
                return Value::Array(vec![
                    bulk(contents.insert(one, value).as_ref()),
                    bulk(contents.remove(&other).as_ref()),
                ]);
            }
            Operation::Script(_, key, value) => return bulk(contents.insert(key, value).as_ref()),
            Operation::Count => return Value::Integer(contents.len() as i64),
            Operation::Keys => return self.keys(),
            Operation::LoadFunction(number) => {
                self.function = number;
                return bulk(Some(&format!("own{}", self.db_indexes[0])));
            }
            Operation::CallFunction(_) => return Value::Integer(self.function as i64),
        }
        Value::Simple("OK".into())
    }

    fn keys(&self) -> Value {
        Value::Array(self.contents[self.selected].keys().map(|key| bulk(Some(key))).collect())
    }

    /// Sends a pipeline and checks its replies. Returns whether the model still knows the contents.
    async fn pipeline(&mut self, client: &mut Client) -> bool {
        let operations: Vec<Operation> = (0..client.draw.between(1, 8)).map(|_| self.draw(client)).collect();
        let calls: Vec<Vec<Call>> = operations.iter().map(|operation| self.calls(operation)).collect();
        let mut outcomes = client.pipeline(&calls.concat()).await.into_iter();
        for (operation, calls) in operations.into_iter().zip(&calls) {
            let only_reads = matches!(
                operation,
                Operation::Get(_) | Operation::GetMany(_) | Operation::Count | Operation::Keys
            );
            match outcomes.nth(calls.len() - 1).expect("every command has an outcome") {
                Ok(reply) => {
                    let reply = if matches!(operation, Operation::Keys) { sorted(&reply) } else { reply };
                    let name = format!("client {}: {operation:?}", client.number);
                    client.world.demand(same(&name, &reply, &self.apply(operation)));
                }
                Err(NoReply::Unknown) if !only_reads => return false,
                Err(_) => {}
            }
        }
        true
    }

    /// Scans slowly, so that slots move between the pages. A key may come twice.
    async fn scan(&self, client: &mut Client) {
        let mut cursor = "0".to_owned();
        let mut found = BTreeSet::new();
        while !client.world.finishing() {
            if let Some(Ok(Value::Array(page))) =
                client.pipeline(&[call(["SCAN", &cursor, "COUNT", "2"])]).await.pop()
            {
                page[0].as_str().unwrap_or_default().clone_into(&mut cursor);
                found.extend(
                    page[1]
                        .as_array()
                        .unwrap_or_default()
                        .iter()
                        .filter_map(Value::as_str)
                        .map(str::to_owned),
                );
                if cursor == "0" {
                    let found = Value::Array(found.iter().map(|key| bulk(Some(key))).collect());
                    return client.world.demand(same(
                        &format!("client {}: SCAN", client.number),
                        &found,
                        &self.keys(),
                    ));
                }
            }
            client.think().await;
        }
    }
}

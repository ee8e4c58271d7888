//! Keyspace events: the engine and a real Redis tell the same of every case, in the same order.

use std::path::Path;

use meridian_command::{Group, Protocol};
use meridian_resp::{Value, decode};
use meridian_tests_compat::{
    Bare, Client, Redis,
    case::{Target, run, since},
    files::each,
};

use crate::{is_of_redis, peers::peers, redis_knows};

const START_MS: u64 = 1_790_000_000_000;
/// All classes, those for missing and new keys too.
const ALL: &str = "KEAmn";
/// Told when Redis gets round to it; and consumers, which are made in more cases since Redis 7.2, and so here.
const NOT_COMPARED: [&str; 4] = ["expired ", "hexpired ", "sexpired ", "xgroup-createconsumer "];
/// The channels begin like this; it also ends what one call has caused.
const CHANNELS: &str = "__keyevent@";

/// Calls with the events that each has caused.
type Told = Vec<(String, Vec<String>)>;

fn note(told: &mut Told, call: &[&[u8]], mut events: Vec<String>) {
    let words: Vec<String> = call.iter().map(|word| word.escape_ascii().to_string()).collect();
    events.retain(|event| !NOT_COMPARED.iter().any(|name| event.starts_with(name)));
    // Redis' XREAD looks for every key twice.
    events.dedup();
    told.push((words.join(" "), events));
}

/// Somebody who answers, and what came of every call.
struct Noting<T, E> {
    target: T,
    /// Takes the events up to now.
    events: E,
    told: Told,
}

impl<T: Target, E: FnMut(&mut T) -> Vec<String>> Target for Noting<T, E> {
    fn call(&mut self, call: &[&[u8]]) -> Vec<u8> {
        let reply = self.target.call(call);
        note(&mut self.told, call, (self.events)(&mut self.target));
        reply
    }

    fn use_resp3(&mut self) {
        self.target.use_resp3();
    }

    fn wait(&mut self, milliseconds: u64) {
        self.target.wait(milliseconds);
    }
}

/// What a case does to the engine.
fn of_engine(text: &str, flags: &str) -> Told {
    let mut engine = Bare::new(Protocol::Resp2, START_MS);
    engine.set(b"notify-keyspace-events", flags.as_bytes());
    let mut noting = Noting { target: engine, events: Bare::take_events, told: Vec::new() };
    run(text, &mut noting).expect("a well-formed case");
    noting.told
}

/// What it does to Redis.
fn of_redis(text: &str, flags: &str, redis: &Redis) -> Told {
    let mut client = redis.connect();
    let mut subscriber = redis.connect();
    client.call(&[b"FLUSHALL"]);
    client.call(&[&b"CONFIG"[..], b"SET", b"notify-keyspace-events", flags.as_bytes()]);
    subscriber.call(&[&b"PSUBSCRIBE"[..], b"__*keyevent@*"]);
    let events = |client: &mut Client| events(client, &mut subscriber);
    let mut noting = Noting { target: client, events, told: Vec::new() };
    run(text, &mut noting).expect("a well-formed case");
    noting.told
}

/// What a subscriber was told up to now.
fn events(client: &mut Client, subscriber: &mut Client) -> Vec<String> {
    client.call(&[&b"PUBLISH"[..], CHANNELS.as_bytes(), b""]);
    let mut events = Vec::new();
    loop {
        let message = subscriber.reply().into();
        let Ok(Some((Value::Array(parts), _))) = decode(&message) else { panic!("no message: {message:?}") };
        let [_, _, Value::Bulk(channel), Value::Bulk(key)] = &parts[..] else { panic!("{parts:?}") };
        match channel.splitn(2, |byte| *byte == b':').nth(1) {
            Some(name) => events.push(format!("{} {}", name.escape_ascii(), key.escape_ascii())),
            None => return events,
        }
    }
}

#[test]
fn redis_emits_the_same_keyspace_events() {
    let Some(redis) = Redis::start() else { return };
    let mut differences = Vec::new();
    each(|spec, path, text| {
        if !redis_knows(spec) || !since(text).is_none_or(is_of_redis) {
            return;
        }
        differences.extend(compare(path, text, ALL, &redis));
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn compare(path: &Path, text: &str, flags: &str, redis: &Redis) -> Vec<String> {
    let both = of_engine(text, flags).into_iter().zip(of_redis(text, flags, redis));
    let differing = both.filter(|((_, ours), (_, theirs))| ours != theirs);
    differing
        .map(|((call, ours), (_, theirs))| {
            format!("{}: {call}\nwanted: {theirs:?}\ncame:   {ours:?}", path.display())
        })
        .collect()
}

/// Cases in which time passes are left out, because Redis tells of an expiry when it gets round to it.
#[test]
fn a_later_redis_names_the_same_fields_and_members() {
    let mut differences = Vec::new();
    for (redis, peer) in peers().filter(|(_, peer)| !peer.is_valkey) {
        each(|spec, path, text| {
            let is_compared = match spec.group {
                Group::Hash | Group::Set => {
                    peer.has_written(spec, text) || redis_knows(spec) && since(text).is_none_or(is_of_redis)
                }
                Group::List | Group::SortedSet => peer.has_written(spec, text),
                _ => false,
            };
            if is_compared && !text.contains("@wait") {
                differences.extend(compare(path, text, "ETA", &redis));
            }
        });
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

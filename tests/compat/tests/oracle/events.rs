//! Keyspace events: the engine and a real Redis tell the same of every case, in the same order.

use meridian_command::Protocol;
use meridian_resp::{Value, decode};
use meridian_tests_compat::{
    Bare, Client, Redis,
    case::{Target, run, since},
    files::each,
};

use crate::{is_of_redis, redis_knows};

const START_MS: u64 = 1_790_000_000_000;
/// All classes, those for missing and new keys too.
const ALL: &str = "KEAmn";
/// Told when Redis gets round to it; and consumers, which are made in more cases since Redis 7.2, and so here.
const NOT_COMPARED: [&str; 3] = ["expired ", "hexpired ", "xgroup-createconsumer "];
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
fn of_engine(text: &str) -> Told {
    let mut engine = Bare::new(Protocol::Resp2, START_MS);
    engine.set(b"notify-keyspace-events", ALL.as_bytes());
    let mut noting = Noting { target: engine, events: Bare::take_events, told: Vec::new() };
    run(text, &mut noting).expect("a well-formed case");
    noting.told
}

/// What it does to Redis.
fn of_redis(text: &str, redis: &Redis) -> Told {
    let mut client = redis.connect();
    let mut subscriber = redis.connect();
    client.call(&[b"FLUSHALL"]);
    client.call(&[&b"CONFIG"[..], b"SET", b"notify-keyspace-events", ALL.as_bytes()]);
    subscriber.call(&[&b"PSUBSCRIBE"[..], format!("{CHANNELS}*").as_bytes()]);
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
        for ((call, ours), (_, theirs)) in of_engine(text).iter().zip(&of_redis(text, &redis)) {
            if ours != theirs {
                differences.push(format!("{}: {call}\nwanted: {theirs:?}\ncame:   {ours:?}", path.display()));
            }
        }
    });
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

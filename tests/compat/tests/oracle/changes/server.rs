//! A real Redis or Valkey that is fed change records.
//!
//! The engine's time is decades ahead, so that the server's own clock expires nothing, as on a replica.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{CommandSpec, Group};
use meridian_engine::{ChangeBatch, Dialect, Plain, RdbItem, RedisFeed};
use meridian_resp::{Value, decode};
use meridian_testkit::RedisServer;
use meridian_tests_compat::Client;
use meridian_topology::all_slots;

use super::data::Data;
use crate::random::Call;

/// Times before this one, in Unix milliseconds, are in the past for the server too.
const PAST_MS: u64 = 1_700_000_000_000;

pub(super) struct Server {
    _process: RedisServer,
    /// The feed's connection, and one to look at the data.
    link: Client,
    client: Client,
    feed: RedisFeed,
    /// The names of its commands, in upper case.
    commands: BTreeSet<String>,
}

fn call_all(client: &mut Client, calls: &[Call]) -> Vec<Value> {
    let calls: Vec<Vec<&[u8]>> = calls.iter().map(|call| call.iter().map(Vec::as_slice).collect()).collect();
    let replies = client.call_all(&calls.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let value = |reply| decode(&Bytes::from(reply)).expect("well formed").expect("complete").0;
    replies.into_iter().map(value).collect()
}

/// All strings in a reply, in order.
fn strings(value: &Value) -> Vec<Vec<u8>> {
    match value {
        Value::Bulk(text) => vec![text.to_vec()],
        Value::Array(parts) => parts.iter().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

fn has_error(value: &Value) -> bool {
    matches!(value, Value::Error(_)) || matches!(value, Value::Array(parts) if parts.iter().any(has_error))
}

fn words(words: &[&[u8]]) -> Call {
    words.iter().map(|word| word.to_vec()).collect()
}

impl Server {
    /// Returns `None` if the program is not installed, and the test may be skipped.
    pub(super) fn start(program: &str) -> Option<Server> {
        let process = RedisServer::of(program, &[]).expect("the server starts")?;
        let [link, mut client] = [(); 2].map(|()| Client::connect(process.address()).expect("it listens"));
        let names = strings(&call_all(&mut client, &[words(&[b"COMMAND", b"LIST"])])[0]);
        let commands = names.iter().map(|name| String::from_utf8_lossy(name).to_uppercase()).collect();
        let dialect = if program.ends_with("valkey-server") { Dialect::Valkey } else { Dialect::Redis };
        Some(Server { _process: process, link, client, feed: RedisFeed::new(dialect), commands })
    }

    /// Whether the server can hold the results of a command. It need not have those that only set strings, for example.
    pub(super) fn can_follow(&self, spec: &CommandSpec) -> bool {
        !matches!(
            spec.group,
            Group::Hash | Group::Set | Group::Stream | Group::Array | Group::Json | Group::Bloom
        ) || self.commands.contains(spec.name)
    }

    /// Whether the server has the options of a stream command that are part of its records.
    pub(super) fn has_options(&self, call: &Call) -> bool {
        let is_new = |word: &Vec<u8>| {
            ["DELREF", "ACKED", "IDMP", "IDMPAUTO"]
                .iter()
                .any(|new| word.eq_ignore_ascii_case(new.as_bytes()))
        };
        // These have come with their options, also to Valkey.
        let is_whole = ["XACKDEL", "XDELEX"].iter().any(|name| call[0].eq_ignore_ascii_case(name.as_bytes()));
        is_whole || self.commands.contains("XIDMPRECORD") || !call.iter().any(is_new)
    }

    /// Sends a command that must succeed.
    pub(super) fn call(&mut self, call: Call) {
        let replies = call_all(&mut self.client, &[call]);
        assert!(!replies.iter().any(has_error), "{replies:?}");
    }

    pub(super) fn follow(&mut self, batch: &ChangeBatch, context: &dyn Fn() -> String) {
        let mut calls = Vec::new();
        self.feed.convert(batch, false, |call| calls.push(words(call))).expect("one shard has all slots");
        let replies = call_all(&mut self.link, &calls);
        let shown = || calls.iter().map(super::shown).collect::<Vec<_>>();
        assert!(!replies.iter().any(has_error), "{}\nsent: {:#?}\nreplies: {replies:?}", context(), shown());
    }

    /// Panics unless the server has the data of the engine, whose time is `time_ms`.
    pub(super) fn assert_has(&mut self, wanted: &Data, time_ms: u64, context: &dyn Fn() -> String) {
        let found = Data::of(self.items(), &[all_slots()], time_ms);
        without_clock(found, time_ms).assert_is(&without_clock(wanted.clone(), time_ms), context);
    }

    fn items(&mut self) -> Vec<RdbItem> {
        let select = |number: u64| words(&[b"SELECT", number.to_string().as_bytes()]);
        let mut calls: Vec<Call> =
            (0..16).flat_map(|number| [select(number), words(&[b"KEYS", b"*"])]).collect();
        calls.push(words(&[b"FUNCTION", b"LIST", b"WITHCODE"]));
        let replies = call_all(&mut self.client, &calls);
        let libraries = strings(&replies[32]).into_iter().filter(|text| text.starts_with(b"#!"));
        let mut items: Vec<RdbItem> = libraries.map(RdbItem::Library).collect();
        let keys: Vec<(u64, Vec<u8>)> = (0..)
            .zip(replies.as_chunks::<2>().0)
            .flat_map(|(number, replies)| strings(&replies[1]).into_iter().map(move |key| (number, key)))
            .collect();
        let reads = |(number, key): &(u64, Vec<u8>)| {
            [select(*number), words(&[b"DUMP", key]), words(&[b"PEXPIRETIME", key])]
        };
        let replies = call_all(&mut self.client, &keys.iter().flat_map(reads).collect::<Vec<_>>());
        for ((number, key), replies) in keys.into_iter().zip(replies.chunks(3)) {
            // The key has expired since it was listed.
            if replies[2] == Value::Integer(-2) {
                continue;
            }
            let [_, Value::Bulk(payload), Value::Integer(at_ms)] = replies else { panic!("{replies:?}") };
            let expires_at = u64::try_from(*at_ms).ok();
            items.extend([
                RdbItem::Database(number),
                RdbItem::Key { key, payload: payload.to_vec(), expires_at },
            ]);
        }
        items
    }
}

/// Removes the parts of the data that the server derives from its own clock.
fn without_clock(mut data: Data, time_ms: u64) -> Data {
    for (value, expiry) in data.keys.values_mut() {
        *expiry = expiry.map(|at_ms| at_ms.min(i64::MAX as u64));
        let Plain::Stream(stream) = value else { continue };
        for group in &mut stream.groups {
            group.consumers.iter_mut().for_each(|consumer| consumer.seen_ms = 0);
            // XCLAIM replaces a time in the future by the current one.
            group
                .pending
                .iter_mut()
                .for_each(|pending| pending.delivered_ms = pending.delivered_ms.min(PAST_MS));
        }
        if let Some(producers) = &mut stream.producers {
            let expired_ms = time_ms - producers.duration_s * 1000;
            producers.ids.iter_mut().for_each(|(_, ids)| ids.retain(|(_, (ms, _))| *ms > expired_ms));
            producers.ids.retain(|(_, ids)| !ids.is_empty());
        }
    }
    data
}

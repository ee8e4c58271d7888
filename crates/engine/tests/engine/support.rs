//! A shard driven from words, as a client would write them.

mod engine;
pub(crate) mod model;

use meridian_command::{Command, EngineCommand, Protocol, acl::ScriptReport, resolve, wire};
use meridian_engine::{
    Applied, ReadError, SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Feature, Format};

pub(crate) use self::engine::{Engine, Restorer};

/// The last format in which a limit leaves the earlier writes of a script or a transaction.
pub(crate) const LAST_WITHOUT_STOPS: Format = Feature::Trials.format();

/// One command record of the numbered database 0, in RESP2.
pub(crate) fn call(words: &[&[u8]]) -> Vec<u8> {
    call_in(0, Protocol::Resp2, words)
}

/// One command record. SCAN gets the hidden argument of one shard that has all slots.
pub(crate) fn call_in(db_index: u8, protocol: Protocol, words: &[&[u8]]) -> Vec<u8> {
    let (Command::Engine(command), used) = resolve(words).unwrap() else { panic!("not the engine's") };
    let mut args = words[used..].to_vec();
    if command.spec().name == "SCAN" {
        args.insert(0, b"16383");
    }
    let mut bytes = Vec::new();
    wire::encode(&mut bytes, wire::Head { command, protocol, db_index }, args.into_iter());
    bytes
}

/// Words of a line.
pub(crate) fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

/// The replies of a `Done` or a read.
pub(crate) fn unframed(replies: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = replies;
    let mut found = Vec::new();
    while let Some((length, tail)) = rest.split_first_chunk::<4>() {
        let (reply, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        found.push(reply.to_vec());
        rest = tail;
    }
    assert!(rest.is_empty());
    found
}

/// An entry of one section without a session.
pub(crate) fn entry(time_ms: u64, seed: u64, database: u32, calls: &[Vec<u8>]) -> bytes::Bytes {
    let mut builder = Builder::new(Header { time_ms, seed });
    let head =
        SectionHead { database: DatabaseId(database), count: calls.len() as u32, ..SectionHead::default() };
    builder.section(head, &calls.concat());
    builder.finish()
}

pub(crate) fn apply(engine: &mut Engine, entry: &[u8]) -> Applied {
    engine.apply(engine.index() + 1, entry).unwrap()
}

/// Applies one line at a time and answers its reply as text.
pub(crate) fn run(engine: &mut Engine, time_ms: u64, line: &str) -> String {
    let applied = apply(engine, &entry(time_ms, 1, 0, &[call(&words(line))]));
    only_reply(&applied)
}

/// Applies one record in an entry of this format, and answers its reply as text.
pub(crate) fn reply_in(format: Format, engine: &mut Engine, record: &[u8]) -> String {
    let mut builder = Builder::with_format(format, Header { time_ms: 2, seed: 1 });
    builder.section(SectionHead { count: 1, ..SectionHead::default() }, record);
    only_reply(&apply(engine, &builder.finish()))
}

/// The reply to an entry's only command, without the report of its scripts.
pub(crate) fn only_reply(applied: &Applied) -> String {
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    first_reply(replies)
}

fn first_reply(replies: &[u8]) -> String {
    let reply = unframed(replies).remove(0);
    let reply = ScriptReport::split(&reply).map_or(&reply[..], |(_, reply)| reply);
    String::from_utf8(reply.to_vec()).unwrap()
}

/// Changes a setting that the shard keeps.
pub(crate) fn set(engine: &mut Engine, name: &str, value: &str) {
    let mut record = Vec::new();
    let head = wire::Head { command: EngineCommand::Setting, protocol: Protocol::Resp2, db_index: 0 };
    wire::encode(&mut record, head, [name.as_bytes(), value.as_bytes()].into_iter());
    let applied = apply(engine, &entry(1, 0, 0, &[record]));
    assert!(format!("{applied:?}").contains("+OK"), "{name} {value}: {applied:?}");
}

/// Reads a line outside the log.
pub(crate) fn read(engine: &Engine, now_ms: u64, line: &str) -> Result<String, ReadError> {
    let mut replies = Vec::new();
    engine.read(DatabaseId::DEFAULT, now_ms, &call(&words(line)), &mut replies)?;
    Ok(first_reply(&replies))
}

/// A replica that begins with a snapshot of this one.
pub(crate) fn restored(engine: &mut Engine) -> Engine {
    let mut chunks = Vec::new();
    let mut restorer = Restorer::new(engine.hash_seed());
    engine.begin_snapshot();
    rest_of_snapshot(engine, 64, &mut chunks);
    for chunk in chunks.iter() {
        restorer.feed(chunk).unwrap();
    }
    restorer.finish().unwrap()
}

/// Takes the whole snapshot under way.
pub(crate) fn rest_of_snapshot(engine: &mut Engine, budget: usize, chunks: &mut Vec<Vec<u8>>) {
    while let Some(chunk) = engine.snapshot_chunk(budget) {
        chunks.push(chunk);
    }
}

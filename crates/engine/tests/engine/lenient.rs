//! Calls that Redis refuses and Upstash answers.

use meridian_command::wire::ExecutionMode;
use meridian_engine::{
    SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::{DatabaseId, Feature, Format};

use crate::support::{Engine, apply, call, run, unframed, words};

/// Calls that clients over HTTP may make, and what they are answered.
const CALLS: [(&str, &str); 7] = [
    ("COPY a a", ":0\r\n"),
    ("ZRANGE z 0 -1 LIMIT 1 2", "*2\r\n$1\r\nb\r\n$1\r\nc\r\n"),
    ("ZRANGE z -3 -1 REV LIMIT 1 5", "*2\r\n$1\r\nb\r\n$1\r\na\r\n"),
    ("ZRANGE z 1 2 LIMIT 5 1", "*0\r\n"),
    ("ZRANGESTORE {z}other z 0 -1 LIMIT 0 2", ":2\r\n"),
    ("FCALL_RO 0-16383 reads 1 a", "$1\r\n1\r\n"),
    ("FCALL_RO 0-16383 writes 1 a", "-ERR Write commands are not allowed from read-only scripts"),
];

fn filled() -> Engine {
    let mut engine = Engine::new(7);
    run(&mut engine, 1, "SET a 1");
    run(&mut engine, 1, "ZADD z 1 a 2 b 3 c 4 d");
    let code = b"#!lua name=l\n\
        redis.register_function('reads', function(keys) return redis.call('GET', keys[1]) end)\n\
        redis.register_function('writes', function(keys) return redis.call('SET', keys[1], 2) end)";
    apply(&mut engine, &crate::support::entry(1, 0, 0, &[call(&[b"FUNCTION", b"LOAD", code])]));
    engine
}

fn reply_in_log(engine: &mut Engine, format: Format, record: &[u8]) -> String {
    let mut builder = Builder::with_format(format, Header { time_ms: 1, seed: 1 });
    builder.section(SectionHead { count: 1, ..SectionHead::default() }, record);
    let applied = apply(engine, &builder.finish());
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{applied:?}") };
    String::from_utf8(unframed(replies).remove(0)).unwrap()
}

#[test]
fn lenient_calls_succeed_only_in_lenient_mode() {
    let mut engine = filled();
    for (line, expected) in CALLS {
        let strict = call(&words(line));
        let mut lenient = strict.clone();
        ExecutionMode { lenient: true, ..ExecutionMode::default() }.note(&mut lenient);
        let refused = |reply: &str| reply.starts_with("-ERR") && !reply.contains("read-only scripts");
        let answered = reply_in_log(&mut engine, Feature::Lenience.format(), &lenient);
        assert!(answered.contains(expected), "{line}: {answered}");
        let as_redis = reply_in_log(&mut engine, Feature::Lenience.format(), &strict);
        assert!(refused(&as_redis), "{line}: {as_redis}");
        // As versions apply it that do not know of lenience.
        let earlier = reply_in_log(&mut engine, Format::from(3), &lenient);
        assert_eq!(earlier, as_redis, "{line}");
        let mut replies = Vec::new();
        if engine.read(DatabaseId::DEFAULT, 1, &lenient, &mut replies).is_ok() {
            assert_eq!(String::from_utf8(unframed(&replies).remove(0)).unwrap(), answered, "{line}");
        }
    }
}

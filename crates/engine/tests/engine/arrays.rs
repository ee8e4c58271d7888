//! Arrays as values: copied, dumped, restored, and unknown to entries of earlier formats.

use meridian_command::acl::ScriptReport;
use meridian_engine::{
    SectionResult,
    entry::{Builder, Header, SectionHead},
};
use meridian_topology::Format;

use crate::support::{Engine, apply, call, restored, run, unframed, words};

/// Near and far elements of each kind, and a place to go on that does not follow from them.
const FILL: [&str; 3] = ["ARSET a 0 1 2.5 text a-longer-text", "ARSET a 123456789012345 far", "ARSEEK a 77"];

fn contents(engine: &mut Engine, key: &str) -> [String; 3] {
    ["ARSCAN KEY 0 18446744073709551614", "ARNEXT KEY", "OBJECT ENCODING KEY"]
        .map(|line| run(engine, 1, &line.replace("KEY", key)))
}

fn filled() -> Engine {
    let mut engine = Engine::new(7);
    for line in FILL.iter() {
        assert!(run(&mut engine, 1, line).starts_with(':'), "{line}");
    }
    engine
}

#[test]
fn a_copy_has_all_that_the_original_has() {
    let mut engine = filled();
    let wanted = contents(&mut engine, "a");
    assert!(wanted[0].contains("123456789012345") && wanted[1] == ":77\r\n");
    assert_eq!(run(&mut engine, 1, "SCAN 0 TYPE array COUNT 100"), "*2\r\n$1\r\n0\r\n*1\r\n$1\r\na\r\n");
    assert_eq!(run(&mut engine, 1, "COPY a b"), ":1\r\n");
    assert_eq!(run(&mut engine, 1, "RENAME a c"), "+OK\r\n");
    let mut again = restored(&mut engine);
    assert_eq!(again.digest(), engine.digest());
    for key in ["b", "c"] {
        assert_eq!(contents(&mut engine, key), wanted);
        assert_eq!(contents(&mut again, key), wanted);
    }
}

/// The payload of the array under `a`.
fn payload(engine: &mut Engine) -> Vec<u8> {
    let applied = apply(engine, &entry(Format::NEWEST, &[call(&words("DUMP a"))]));
    let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{:?}", applied.sections) };
    let reply = unframed(replies).remove(0);
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    reply[start..reply.len() - 2].to_vec()
}

fn entry(format: Format, calls: &[Vec<u8>]) -> bytes::Bytes {
    let mut builder = Builder::with_format(format, Header { time_ms: 1, seed: 1 });
    builder.section(SectionHead { count: calls.len() as u32, ..SectionHead::default() }, &calls.concat());
    builder.finish()
}

#[test]
fn earlier_formats_know_no_arrays() {
    let mut engine = filled();
    let wanted = contents(&mut engine, "a");
    let payload = payload(&mut engine);
    let calls = [
        call(&[b"RESTORE", b"b", b"0", &payload]),
        call(&[b"EVAL", b"0-16383", b"return redis.pcall('ARSET', KEYS[1], 0, 'x')", b"1", b"c"]),
        call(&[b"EVAL", b"0-16383", b"return redis.pcall('ARSET', KEYS[1])", b"1", b"c"]),
    ];
    let mut answers = |format| {
        let applied = apply(&mut engine, &entry(format, &calls));
        let [SectionResult::Done(replies)] = &applied.sections[..] else { panic!("{:?}", applied.sections) };
        let text = |reply: Vec<u8>| {
            let reply = ScriptReport::split(&reply).map_or(&reply[..], |(_, reply)| reply);
            String::from_utf8(reply.to_vec()).unwrap()
        };
        unframed(replies).into_iter().map(text).collect::<Vec<String>>()
    };
    let early = answers(Format::from(3));
    assert_eq!(early[0], "-ERR DUMP payload version or checksum are wrong\r\n");
    assert!(early[1..].iter().all(|reply| reply.contains("Unknown Redis command")), "{early:?}");
    let now = answers(Format::NEWEST);
    assert_eq!(now[..2], ["+OK\r\n", ":1\r\n"]);
    assert!(now[2].contains("Wrong number of args"), "{now:?}");
    assert_eq!(contents(&mut engine, "b"), wanted);
}

//! The first line as the path and query of an HTTP request, the rest as its body. The commands of an accepted request are the
//! same when they are sent again as a pipeline.

use meridian_http::fuzzing::parse_request;
use meridian_proxy::Calls;

use crate::samples;

const ARGUMENT_BYTES_MAX: u64 = 1024;
/// Paths that start a stream of events. Their commands are not available in a pipeline.
const EVENT_COMMANDS: [&[u8]; 3] = [b"subscribe", b"psubscribe", b"monitor"];

pub(crate) fn run(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let Ok(target) = str::from_utf8(parts.next().unwrap_or_default()) else { return };
    let calls = match parse_request(target, parts.next().unwrap_or_default(), ARGUMENT_BYTES_MAX) {
        Ok(calls) => calls,
        Err(line) => return assert!(line.starts_with("ERR "), "{line}"),
    };
    let parsed = commands(&calls);
    assert!(parsed.iter().all(|words| !words.is_empty()));
    if parsed.first().is_none_or(|words| EVENT_COMMANDS.contains(&words[0])) {
        return;
    }
    assert!(parsed.iter().flatten().all(|word| word.len() as u64 <= ARGUMENT_BYTES_MAX));
    let texts = parsed.iter().map(|words| words.iter().map(|word| str::from_utf8(word)).collect());
    let Ok(texts) = texts.collect::<Result<Vec<Vec<&str>>, _>>() else { return };
    let again = parse_request("/pipeline", &json(&texts), ARGUMENT_BYTES_MAX).expect("the body is valid");
    assert_eq!(commands(&again), parsed);
}

fn commands(calls: &Calls) -> Vec<Vec<&[u8]>> {
    (0..calls.len()).map(|command| calls.words(command).collect()).collect()
}

fn json(commands: &[Vec<&str>]) -> Vec<u8> {
    serde_json::to_vec(commands).expect("strings are JSON")
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = samples::texts(&[
        "/set/k%20%ff?EX=5&NX&_token=a+b\nvalue",
        "/subscribe/channel",
        "/\n[\"SET\",\"\\u00e9\\ud83d\\n\",1.50e3,true]",
        "/\n[\"XCLAIM\",\"k\",\"g\",\"c\",0,\"1-1\",\"TIME\",null]",
        "/multi-exec\n[[\"XTRIM\",\"k\",\"MAXLEN\",\"~\",5],[\"UNLINK\"],[\"XREAD\",\"BLOCK\",0,\"STREAMS\",\"k\",\"$\"]]",
        "/hexpireat/k/1790000000000/FIELDS/1/a",
    ]);
    seeds.extend(samples::VALUES.iter().map(|lines| {
        let commands: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
        [b"/pipeline\n", &json(&commands)[..]].concat()
    }));
    seeds
}

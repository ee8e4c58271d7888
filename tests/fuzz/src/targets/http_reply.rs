//! Any bytes as a reply that is converted to JSON. For a valid RESP 2 reply, the JSON must equal that of a simple model.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use meridian_command::Protocol;
use meridian_http::fuzzing::reply_to_json;
use meridian_resp::{Value, decode};
use serde_json::{Value as Json, json};

use crate::samples;

/// The parser of the JSON refuses deeper nesting than 128.
const DEPTH_MAX: usize = 100;

pub(crate) fn run(bytes: &[u8]) {
    let value = decode(&Bytes::copy_from_slice(bytes)).ok().flatten().map(|(value, _)| value);
    for base64 in [false, true] {
        drop(reply_to_json(bytes, base64));
        // Encoded anew, because the decoder accepts spellings that no shard writes, such as `:+07`.
        let Some((value, reply)) = value.as_ref().and_then(|value| Some((value, encode(value, 0)?))) else {
            continue;
        };
        let expected = match value {
            Value::Error(line) => json!({ "error": line }),
            Value::Simple(status) if status[..] == *b"OK" => json!({ "result": "OK" }),
            value => json!({ "result": model(value, base64) }),
        };
        let text = reply_to_json(&reply, base64).expect("the reply is valid");
        assert_eq!(serde_json::from_slice::<Json>(&text).expect("the result is JSON"), expected);
    }
}

/// `None` if RESP 2 cannot express the value.
fn encode(value: &Value, depth: usize) -> Option<Vec<u8>> {
    let line = |kind: &[u8], text: &[u8]| {
        (!text.contains(&b'\r') && !text.contains(&b'\n')).then(|| [kind, text, b"\r\n"].concat())
    };
    match value {
        Value::Null => line(b"$", b"-1"),
        Value::Simple(text) => line(b"+", text),
        Value::Error(text) => line(b"-", text.as_bytes()),
        Value::Integer(number) => line(b":", number.to_string().as_bytes()),
        Value::Bulk(text) => Some([format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()),
        Value::Array(values) if depth < DEPTH_MAX => {
            let elements: Vec<_> =
                values.iter().map(|value| encode(value, depth + 1)).collect::<Option<_>>()?;
            Some([format!("*{}\r\n", values.len()).into_bytes(), elements.concat()].concat())
        }
        _ => None,
    }
}

fn model(value: &Value, base64: bool) -> Json {
    match value {
        Value::Simple(text) | Value::Bulk(text) if base64 => STANDARD.encode(text).into(),
        Value::Simple(text) | Value::Bulk(text) => String::from_utf8_lossy(text).into(),
        Value::Error(line) => line.as_str().into(),
        Value::Integer(number) => (*number).into(),
        Value::Array(values) => values.iter().map(|value| model(value, base64)).collect(),
        _ => Json::Null,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let reads = ["TYPE k", "DUMP k", "PTTL k", "HGETALL k", "XINFO STREAM k FULL", "MGET k l", "SET l 1"];
    let mut seeds = Vec::new();
    for mut shard in samples::shards() {
        seeds.extend(reads.map(|line| shard.call_in(Protocol::Resp2, &samples::words(line))));
    }
    // A long string is converted in chunks, whose ends may split a character.
    let mut shard = crate::shard::Shard::default();
    shard.call(&[b"SET", b"k", "aé€😀".repeat(5000).as_bytes()]);
    seeds.push(shard.call_in(Protocol::Resp2, &[b"GET", b"k"]));
    seeds.sort();
    seeds.dedup();
    seeds
}

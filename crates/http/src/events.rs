//! Streams Pub/Sub messages and MONITOR output as server-sent events.
//!
//! `@upstash/redis` does not notice the end of a stream, but passes `error,NAME,TEXT` to its `error` listeners. So that event
//! precedes every end, and stands for every message that is dropped.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::body::Frame;
use meridian_proxy::Caller;
use meridian_resp::{Value, decode};
use serde::de::IgnoredAny;

use crate::{
    answer::{Body, response},
    attempt,
    json::MalformedReply,
    peer::RequestInFlight,
};

/// The interval between heartbeats on an idle stream. Intermediate proxies close idle connections, and a dead client
/// is detected only by writing to it.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// The characters that end a line in an event stream.
const LINE_BREAKS: [char; 2] = ['\n', '\r'];

/// The longest line that `@upstash/redis` takes, in UTF-16 units. A longer one would silently end its subscription.
const SDK_LINE_MAX: usize = 1 << 20;
const TOO_LONG: &str =
    "ERR a message was dropped, because the SDK takes at most 1 MB; the subscription continues";
/// An error event repeats this many characters of the subscription's name.
const NAME_CHARS_MAX: usize = 1024;

/// How a client parses events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventFraming {
    /// As the standard specifies: the `data:` lines up to an empty line form one event.
    Standard,
    /// As `@upstash/redis` does: every `data:` line is an event, and its message is JSON if it parses as such.
    SingleLine,
}

impl EventFraming {
    /// Detects the framing from a request. The SDK's telemetry header can be turned off, but the SDK always posts
    /// JSON, which `EventSource` cannot do.
    pub(crate) fn of(head: &Parts) -> EventFraming {
        let is_json = |kind: &HeaderValue| kind.as_bytes().starts_with(b"application/json");
        let posts_json = head.method == Method::POST && head.headers.get(CONTENT_TYPE).is_some_and(is_json);
        let is_sdk = posts_json || head.headers.contains_key(attempt::SDK);
        if is_sdk { EventFraming::SingleLine } else { EventFraming::Standard }
    }
}

/// A response that streams `replies`, the replies to the subscribing command, and then every message that `caller`
/// receives. The request stays in flight until the stream ends.
pub(crate) fn events(
    caller: Box<Caller>,
    replies: Vec<u8>,
    framing: EventFraming,
    in_flight: RequestInFlight,
) -> Response<Body> {
    let replies = Bytes::from(replies);
    let format = EventFormat { framing, name: first_name(&replies) };
    let first = Frame::data(Bytes::from(format.written(&replies)));
    let later = stream::unfold(Some((caller, in_flight, format)), |open| async move {
        let (mut caller, in_flight, format) = open?;
        let text = match tokio::time::timeout(HEARTBEAT_INTERVAL, caller.messages()).await {
            Ok(Ok(messages)) => format.written(&Bytes::from(messages)),
            Ok(Err(end)) => return Some((Frame::data(format.error(&end.to_string()).into()), None)),
            Err(_) => ": ping\n\n".to_owned(),
        };
        Some((Frame::data(Bytes::from(text)), Some((caller, in_flight, format))))
    });
    let stream = stream::iter([first]).chain(later).map(Ok::<_, MalformedReply>);
    let body = Either::Right(BodyExt::boxed_unsync(StreamBody::new(stream)));
    let mut response = response(StatusCode::OK, HeaderValue::from_static("text/event-stream"), body);
    // Without this header, nginx and similar proxies would buffer the events.
    let unbuffered = HeaderName::from_static("x-accel-buffering");
    response.headers_mut().insert(unbuffered, HeaderValue::from_static("no"));
    response
}

/// The first channel or pattern in the replies to a subscribing command, for an error event. Empty for MONITOR.
fn first_name(replies: &Bytes) -> String {
    let Ok(Some((Value::Array(parts), _))) = decode(replies) else { return String::new() };
    escaped_name(&parts.get(1).map(part).unwrap_or_default()).chars().take(NAME_CHARS_MAX).collect()
}

/// Formats the events of one stream.
struct EventFormat {
    framing: EventFraming,
    /// The name in its error events.
    name: String,
}

impl EventFormat {
    /// An error event. The SDK ignores its first line, with which `EventSource` tells it from a message.
    fn error(&self, text: &str) -> String {
        format!("event: error\ndata: error,{},{text}\n\n", self.name)
    }

    /// Formats RESP messages as events. Stops at a malformed message, because the rest cannot be parsed.
    fn written(&self, messages: &Bytes) -> String {
        let mut text = String::new();
        let mut rest = messages.clone();
        while let Ok(Some((message, length))) = decode(&rest) {
            rest = rest.slice(length..);
            let line = match &message {
                // The reply to MONITOR itself.
                Value::Simple(status) if &status[..] == b"OK" => "\"OK\"".to_owned(),
                Value::Error(error) => {
                    text += &self.error(error);
                    continue;
                }
                Value::Array(parts) => joined(parts, self.framing),
                other => part(other),
            };
            if self.framing == EventFraming::SingleLine && is_too_long_for_sdk(&line) {
                text += &self.error(TOO_LONG);
                continue;
            }
            for line in line.replace("\r\n", "\n").split(LINE_BREAKS) {
                text += "data: ";
                text += line;
                text.push('\n');
            }
            text.push('\n');
        }
        text
    }
}

fn is_too_long_for_sdk(data: &str) -> bool {
    let units_max = SDK_LINE_MAX - "data: ".len();
    data.len() > units_max && data.encode_utf16().nth(units_max).is_some()
}

/// The kind of an event, its names, and its message or count, separated by commas.
fn joined(parts: &[Value], framing: EventFraming) -> String {
    let texts = parts.iter().map(part).enumerate().map(|(at, text)| match (framing, at + 1 == parts.len()) {
        (EventFraming::Standard, true) => text,
        (EventFraming::SingleLine, true) => single_line(text),
        // The subscriber chose the first name and knows where it ends, so it needs no escaping. The publisher chose
        // the second.
        (EventFraming::Standard, false) if at < 2 => text,
        (_, false) => escaped_name(&text),
    });
    texts.collect::<Vec<_>>().join(",")
}

/// Percent-encodes the separators in a name, so that it cannot be used to spoof another channel.
fn escaped_name(name: &str) -> String {
    name.replace(',', "%2C").replace('\n', "%0A").replace('\r', "%0D")
}

/// Rewrites a message without line breaks, such that the SDK parses it to the same value.
fn single_line(message: String) -> String {
    if !message.contains(LINE_BREAKS) {
        message
    } else if serde_json::from_str::<IgnoredAny>(&message).is_ok() {
        // JSON has line breaks only between its tokens.
        message.replace(LINE_BREAKS, " ")
    } else {
        serde_json::Value::String(message).to_string()
    }
}

fn part(value: &Value) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Simple(text) | Value::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(messages: &Bytes, framing: EventFraming) -> String {
        EventFormat { framing, name: "c".to_owned() }.written(messages)
    }

    #[test]
    fn an_error_takes_the_place_of_a_line_that_the_sdk_would_not_read() {
        let is_dropped = |payload: String, framing| {
            let message = format!("*3\r\n+message\r\n+c\r\n${}\r\n{payload}\r\n+next\r\n", payload.len());
            let text = written(&message.into(), framing);
            assert!(text.ends_with("\n\ndata: next\n\n"));
            text.starts_with("event: error\ndata: error,c,ERR a message was dropped")
        };
        let room = SDK_LINE_MAX - "data: message,c,".len();
        assert!(!is_dropped("é".repeat(room), EventFraming::SingleLine));
        assert!(is_dropped("x".repeat(room + 1), EventFraming::SingleLine));
        assert!(is_dropped("😀".repeat(room / 2 + 1), EventFraming::SingleLine));
        assert!(is_dropped("x\n".repeat(room / 2), EventFraming::SingleLine), "its escapes count");
        assert!(!is_dropped("x".repeat(room + 1), EventFraming::Standard));
    }

    #[test]
    fn a_message_is_an_event_with_its_parts_joined_by_commas() {
        let messages =
            b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$3\r\na,b\r\n";
        let text = written(&Bytes::from_static(messages), EventFraming::Standard);
        assert_eq!(text, "data: subscribe,c,1\n\ndata: message,c,a,b\n\n");
        let lines = b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$8\r\na\r\nb\rc\nd\r\n";
        let text = written(&Bytes::from_static(lines), EventFraming::Standard);
        assert_eq!(text, "data: message,c,a\ndata: b\ndata: c\ndata: d\n\n");
        assert_eq!(
            written(&Bytes::from_static(b"+OK\r\n+1.5 [0 x] \"GET\"\r\n"), EventFraming::Standard),
            "data: \"OK\"\n\ndata: 1.5 [0 x] \"GET\"\n\n"
        );
    }

    fn event(parts: &[&'static str], framing: EventFraming) -> String {
        joined(&parts.iter().map(|part| Value::Bulk((*part).into())).collect::<Vec<_>>(), framing)
    }

    #[test]
    fn the_sdk_gets_every_message_in_one_line() {
        for (message, line) in [
            ("a,b", "message,c,a,b"),
            ("hi\nmessage,other,text", r#"message,c,"hi\nmessage,other,text""#),
            ("\"a\r\"", r#"message,c,"\"a\r\"""#),
            ("{\r\n\"a\": 1\n}", r#"message,c,{  "a": 1 }"#),
        ] {
            assert_eq!(event(&["message", "c", message], EventFraming::SingleLine), line);
        }
    }

    #[test]
    fn a_channel_cannot_pose_as_another() {
        for framing in [EventFraming::Standard, EventFraming::SingleLine] {
            assert_eq!(
                event(&["pmessage", "*", "admin,x\r\ny", "z"], framing),
                "pmessage,*,admin%2Cx%0D%0Ay,z"
            );
        }
        assert_eq!(event(&["message", "a,b", "c"], EventFraming::SingleLine), "message,a%2Cb,c");
        assert_eq!(event(&["message", "a,b", "c"], EventFraming::Standard), "message,a,b,c");
    }
}

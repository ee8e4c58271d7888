//! Streams Pub/Sub messages and MONITOR output as server-sent events.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE, request::Parts};
use http_body_util::{BodyExt, Either, StreamBody};
use hyper::body::Frame;
use meridian_proxy::Caller;
use meridian_resp::{Value, decode};
use serde::de::IgnoredAny;

use crate::{
    answer::{Body, response},
    json::MalformedReply,
    peer::RequestInFlight,
};

/// The interval between heartbeats on an idle stream. Intermediate proxies close idle connections, and a dead client
/// is detected only by writing to it.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// The characters that end a line in an event stream.
const LINE_BREAKS: [char; 2] = ['\n', '\r'];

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
        let is_sdk = posts_json || head.headers.contains_key("upstash-telemetry-sdk");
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
    let begin = (caller, in_flight, Some(replies));
    let stream = stream::unfold(begin, move |(mut caller, in_flight, first)| async move {
        let heard = match first {
            Some(replies) => Some(replies),
            None => match tokio::time::timeout(HEARTBEAT_INTERVAL, caller.messages()).await {
                Ok(messages) => Some(messages?),
                Err(_) => None,
            },
        };
        let text = heard
            .map_or_else(|| ": ping\n\n".to_owned(), |messages| written(&Bytes::from(messages), framing));
        Some((Ok::<_, MalformedReply>(Frame::data(Bytes::from(text))), (caller, in_flight, None)))
    });
    let body = Either::Right(BodyExt::boxed_unsync(StreamBody::new(stream)));
    let mut response = response(StatusCode::OK, HeaderValue::from_static("text/event-stream"), body);
    // Without this header, nginx and similar proxies would buffer the events.
    let unbuffered = HeaderName::from_static("x-accel-buffering");
    response.headers_mut().insert(unbuffered, HeaderValue::from_static("no"));
    response
}

/// Formats RESP messages as events. Stops at a malformed message, because the rest cannot be parsed.
fn written(messages: &Bytes, framing: EventFraming) -> String {
    let mut text = String::new();
    let mut rest = messages.clone();
    while let Ok(Some((message, length))) = decode(&rest) {
        let line = match &message {
            // The reply to MONITOR itself.
            Value::Simple(status) if &status[..] == b"OK" => "\"OK\"".to_owned(),
            Value::Array(parts) => joined(parts, framing),
            other => part(other),
        };
        for line in line.replace("\r\n", "\n").split(LINE_BREAKS) {
            text += "data: ";
            text += line;
            text.push('\n');
        }
        text.push('\n');
        rest = rest.slice(length..);
    }
    text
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

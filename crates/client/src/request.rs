//! Requests to a server, and the meaning of its errors for a client that retries.

use bytes::Bytes;
use meridian_resp::{Value, decode, write_command};
use meridian_topology::{Slot, slot_of};

use super::{
    server::{CommandFilter, bytes_of},
    url::ServerAddress,
};

/// Enough for the length and the line ends around a word.
const WORD_FRAME_BYTES: usize = 16;

/// The words of a command.
pub type Words = Vec<Vec<u8>>;

/// The node that gets a request.
#[derive(Clone, Debug)]
pub(crate) enum RequestRoute {
    Slot(Slot),
    Node(ServerAddress),
}

/// One command, or a transaction.
#[derive(Debug)]
pub struct RoutedRequest {
    pub(crate) route: RequestRoute,
    pub(crate) bytes: Vec<u8>,
    pub(crate) replies: usize,
    /// It may be retried when its outcome is unknown.
    pub(crate) is_idempotent: bool,
}

impl RoutedRequest {
    /// An idempotent command whose second word is its key.
    pub fn keyed(words: &[&[u8]]) -> RoutedRequest {
        RoutedRequest::for_key(words[1], words)
    }

    /// An idempotent command on `key`, wherever that is among its words.
    pub fn for_key(key: &[u8], words: &[&[u8]]) -> RoutedRequest {
        RoutedRequest::new(RequestRoute::Slot(slot_of(key)), words)
    }

    /// An idempotent command for one node.
    pub fn at(node: &ServerAddress, words: &[&[u8]]) -> RoutedRequest {
        RoutedRequest::new(RequestRoute::Node(node.clone()), words)
    }

    /// Its commands in RESP.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of its commands that `filter` chooses.
    pub(crate) fn count(&self, filter: &CommandFilter) -> usize {
        let mut rest = Bytes::copy_from_slice(&self.bytes);
        let mut count = 0;
        while let Ok(Some((command, length))) = decode(&rest) {
            let word =
                |at: usize| command.as_array().and_then(|words| bytes_of(words.get(at)?)).unwrap_or_default();
            count += usize::from(filter(word(0), word(1)));
            rest = rest.slice(length..);
        }
        count
    }

    fn new(route: RequestRoute, words: &[&[u8]]) -> RoutedRequest {
        let mut bytes = Vec::with_capacity(words.iter().map(|word| word.len() + WORD_FRAME_BYTES).sum());
        write_command(&mut bytes, words.iter().copied());
        RoutedRequest { route, bytes, replies: 1, is_idempotent: true }
    }

    /// Commands on the slot of `key` that are applied together and at most once.
    pub fn atomic(key: &[u8], commands: &[Words]) -> RoutedRequest {
        let multi = [vec![b"MULTI".to_vec()]];
        let exec = [vec![b"EXEC".to_vec()]];
        let all: Vec<&Words> = if commands.len() > 1 {
            multi.iter().chain(commands).chain(&exec).collect()
        } else {
            commands.iter().collect()
        };
        let mut bytes = Vec::new();
        for words in &all {
            write_command(&mut bytes, words.iter().map(Vec::as_slice));
        }
        RoutedRequest {
            route: RequestRoute::Slot(slot_of(key)),
            bytes,
            replies: all.len(),
            is_idempotent: false,
        }
    }
}

/// A reply, and when it was read, in milliseconds since 1970.
#[derive(Debug)]
pub struct TimedReply {
    pub value: Value,
    pub at_ms: u64,
}

impl TimedReply {
    /// Whether [`ServerClient::run_within`](crate::ServerClient::run_within) has dropped the reply.
    pub fn is_dropped(&self) -> bool {
        matches!(&self.value, Value::Error(text) if text == DROPPED)
    }
}

/// The bytes of the strings in a reply.
pub fn reply_bytes(value: &Value) -> usize {
    match value {
        Value::Bulk(bytes) | Value::Verbatim(bytes) => bytes.len(),
        Value::Array(values) => values.iter().map(reply_bytes).sum(),
        _ => 0,
    }
}

/// The error that stands for a reply beyond the limit of bytes.
pub(crate) const DROPPED: &str = "DROPPED the replies have reached their limit";
/// The error of a request whose connection broke before the reply.
pub(crate) const CONNECTION_LOST: &str = "TIMEOUT the connection broke";

/// The class of an error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The slot is at another node, whose host may be empty. `is_ask` means: only for this request.
    Redirect { to: ServerAddress, is_ask: bool },
    /// Nothing was applied, because of a rate limit.
    Throttled,
    /// Nothing was applied, and a retry may succeed.
    Unavailable,
    /// The request may have been applied.
    Unknown,
    /// A smaller request may succeed.
    TooLarge,
    /// Other requests will fail too.
    Fatal,
    /// This request fails.
    Final,
}

impl ErrorClass {
    /// Whether the error says that a service's quota of commands is used up until it is renewed.
    pub fn is_exhausted_quota(error: &str) -> bool {
        ["max daily request limit", "max requests limit"].iter().any(|text| error.contains(text))
    }

    /// The class of the error reply with this text.
    pub fn of(error: &str) -> ErrorClass {
        let error = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
        let has = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        match error.split(' ').next().unwrap_or_default() {
            code @ ("MOVED" | "ASK") => {
                let place = error.rsplit(' ').next().and_then(|place| place.rsplit_once(':'));
                let to = place.and_then(|(host, port)| {
                    Some(ServerAddress {
                        host: host.trim_matches(['[', ']']).to_owned(),
                        port: port.parse().ok()?,
                    })
                });
                to.map_or(ErrorClass::Fatal, |to| ErrorClass::Redirect { to, is_ask: code == "ASK" })
            }
            "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" => {
                ErrorClass::Unavailable
            }
            "TIMEOUT" => ErrorClass::Unknown,
            "OOM" | "READONLY" | "NOAUTH" | "WRONGPASS" | "MISCONF" | "DENIED" => ErrorClass::Fatal,
            _ if ErrorClass::is_exhausted_quota(error) => ErrorClass::Fatal,
            _ if has(&["per second exceeded", "rate limit"]) => ErrorClass::Throttled,
            _ if has(&["max concurrent connections", "max number of clients", "max client buffers"]) => {
                ErrorClass::Unavailable
            }
            _ if has(&[
                "size exceeded",
                "max argument size",
                "exceeds the limit",
                "Protocol error: invalid",
            ]) =>
            {
                ErrorClass::TooLarge
            }
            _ => ErrorClass::Final,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        let to = ServerAddress { host: "::1".to_owned(), port: 7001 };
        for (error, class) in [
            ("ASK 12 ::1:7001", ErrorClass::Redirect { to, is_ask: true }),
            ("ERR max requests per second exceeded. Limit: 5", ErrorClass::Throttled),
            ("ERR max request size exceeded. Limit: 5 bytes, Actual: 6 bytes", ErrorClass::TooLarge),
            ("ERR max daily request limit exceeded. Limit: 10, Usage: 10.", ErrorClass::Fatal),
            ("EXECABORT Transaction discarded because of: OOM command not allowed", ErrorClass::Fatal),
            ("BUSYKEY Target key name already exists.", ErrorClass::Final),
            (CONNECTION_LOST, ErrorClass::Unknown),
        ] {
            assert_eq!(ErrorClass::of(error), class);
        }
    }
}

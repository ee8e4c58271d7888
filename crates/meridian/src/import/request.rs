//! Requests to a server, and the meaning of its errors for a client that retries.

use meridian_resp::{Value, write_command};
use meridian_topology::{Slot, slot_of};

use super::url::Address;

/// The words of a command.
pub(super) type Words = Vec<Vec<u8>>;

/// The node that gets a request.
#[derive(Clone, Debug)]
pub(super) enum Route {
    Slot(Slot),
    Node(Address),
}

/// One command, or a transaction.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) route: Route,
    pub(super) bytes: Vec<u8>,
    pub(super) replies: usize,
    /// It may be retried when its outcome is unknown.
    pub(super) is_idempotent: bool,
}

impl Request {
    /// An idempotent command whose second word is its key.
    pub(super) fn keyed(words: &[&[u8]]) -> Request {
        Request::new(Route::Slot(slot_of(words[1])), words)
    }

    /// An idempotent command for one node.
    pub(super) fn at(node: &Address, words: &[&[u8]]) -> Request {
        Request::new(Route::Node(node.clone()), words)
    }

    fn new(route: Route, words: &[&[u8]]) -> Request {
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.iter().copied());
        Request { route, bytes, replies: 1, is_idempotent: true }
    }

    /// Commands on the slot of `key` that are applied together and at most once.
    pub(super) fn atomic(key: &[u8], commands: &[Words]) -> Request {
        let (multi, exec) = ([vec![b"MULTI".to_vec()]], [vec![b"EXEC".to_vec()]]);
        let all: Vec<&Words> = if commands.len() > 1 {
            multi.iter().chain(commands).chain(&exec).collect()
        } else {
            commands.iter().collect()
        };
        let mut bytes = Vec::new();
        for words in &all {
            write_command(&mut bytes, words.iter().map(Vec::as_slice));
        }
        Request { route: Route::Slot(slot_of(key)), bytes, replies: all.len(), is_idempotent: false }
    }
}

/// A reply, and when it was read, in milliseconds since 1970.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) value: Value,
    pub(super) at_ms: u64,
}

/// The error of a request whose connection broke before the reply.
pub(super) const BROKEN: &str = "TIMEOUT the connection broke";

/// The class of an error reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The slot is at another node, whose host may be empty. `is_ask` means: only for this request.
    Redirect { to: Address, is_ask: bool },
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

impl Refusal {
    pub(super) fn of(error: &str) -> Refusal {
        let error = error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
        let has = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        match error.split(' ').next().unwrap_or_default() {
            code @ ("MOVED" | "ASK") => {
                let place = error.rsplit(' ').next().and_then(|place| place.rsplit_once(':'));
                let to = place.and_then(|(host, port)| {
                    Some(Address { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
                });
                to.map_or(Refusal::Fatal, |to| Refusal::Redirect { to, is_ask: code == "ASK" })
            }
            "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" => {
                Refusal::Unavailable
            }
            "TIMEOUT" => Refusal::Unknown,
            "OOM" | "READONLY" | "NOAUTH" | "WRONGPASS" | "MISCONF" | "DENIED" => Refusal::Fatal,
            _ if has(&["max daily request limit", "max requests limit"]) => Refusal::Fatal,
            _ if has(&["per second exceeded", "rate limit"]) => Refusal::Throttled,
            _ if has(&["max concurrent connections", "max number of clients", "max client buffers"]) => {
                Refusal::Unavailable
            }
            _ if has(&[
                "size exceeded",
                "max argument size",
                "exceeds the limit",
                "Protocol error: invalid",
            ]) =>
            {
                Refusal::TooLarge
            }
            _ => Refusal::Final,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        let to = Address { host: "::1".to_owned(), port: 7001 };
        for (error, class) in [
            ("ASK 12 ::1:7001", Refusal::Redirect { to, is_ask: true }),
            ("ERR max requests per second exceeded. Limit: 5", Refusal::Throttled),
            ("ERR max request size exceeded. Limit: 5 bytes, Actual: 6 bytes", Refusal::TooLarge),
            ("ERR max daily request limit exceeded. Limit: 10, Usage: 10.", Refusal::Fatal),
            ("EXECABORT Transaction discarded because of: OOM command not allowed", Refusal::Fatal),
            ("BUSYKEY Target key name already exists.", Refusal::Final),
            (BROKEN, Refusal::Unknown),
        ] {
            assert_eq!(Refusal::of(error), class);
        }
    }
}

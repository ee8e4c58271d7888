//! Sends requests about a client of another process to the process that allocated the client's id.
//!
//! Requests are encoded like commands. [`crate::commands`] handles them.

use std::{fmt::Debug, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_command::ReplyError;
use meridian_resp::{Value, decode, write_command};
use meridian_router::pubsub::{HubClient, QueryOutcome};
use meridian_topology::{DatabaseId, NodeId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{
    ClientRegistry,
    ids::{ProcessName, name_of, range_of},
    listing::LISTINGS_MAX,
};

/// Optional prefix of a request. It is followed by the number of the requesting user's database, then by the request
/// itself.
pub(crate) const OF_DATABASE: &[u8] = b"OF-DATABASE";

/// Reaches clients that are connected to other processes.
#[derive(Debug)]
pub(crate) struct RemoteClients {
    hub_client: Arc<HubClient>,
    registry: ClientRegistry,
    /// The database whose users send the requests. They can reach only that database's clients.
    database: DatabaseId,
    /// The last id range that this process has announced.
    last: Mutex<Option<u64>>,
    own_name: ProcessName,
    /// Bounds the memory of the listings in progress, and the work that they cause in other processes.
    pub(super) listings: Semaphore,
}

impl RemoteClients {
    pub(crate) fn new(
        hub_client: Arc<HubClient>,
        registry: ClientRegistry,
        database: DatabaseId,
        node: Option<NodeId>,
    ) -> RemoteClients {
        let own_name = ProcessName { first_id: registry.first_id(), node };
        let listings = Semaphore::new(LISTINGS_MAX);
        RemoteClients { hub_client, registry, database, last: Mutex::new(None), own_name, listings }
    }

    /// The name of this process.
    pub(super) fn own_name(&self) -> ProcessName {
        self.own_name
    }

    /// Announces this process's name and id ranges so that other processes can find its clients, including those that connect
    /// in the next hours.
    pub(crate) fn announce(&self) {
        let (first, soon) = self.registry.ranges();
        let mut last = self.last.lock();
        if last.is_none() {
            self.hub_client.answer_to(&self.own_name.encode());
        }
        for range in last.map_or(first, |last| last + 1)..=soon {
            self.hub_client.answer_to(&name_of(range));
        }
        *last = Some(soon);
    }

    /// Sends a request to the process of a client that is not connected here.
    pub(crate) fn ask(&self, id: u64, question: &[&[u8]]) -> BoxFuture<'static, QueryOutcome> {
        if self.registry.has_given_out(id) {
            return futures_util::future::ready(QueryOutcome::NoSuchClient).boxed();
        }
        self.hub_client.ask(&name_of(range_of(id)), self.encode(question))
    }

    /// Encodes a request about the clients of this database.
    pub(super) fn encode(&self, question: &[&[u8]]) -> Bytes {
        let mut bytes = Vec::new();
        let number = self.database.0.to_string();
        // Older versions know only the first database, so its requests carry no prefix.
        let of_database: &[&[u8]] =
            if self.database == DatabaseId::DEFAULT { &[] } else { &[OF_DATABASE, number.as_bytes()] };
        let words: Vec<&[u8]> = of_database.iter().chain(question).copied().collect();
        write_command(&mut bytes, words.into_iter());
        Bytes::from(bytes)
    }

    /// Like [`RemoteClients::ask`], but reduces the result to the answer, or `None` if the client does not exist.
    ///
    /// # Errors
    /// Fails with `TIMEOUT` if the process does not answer.
    pub(crate) fn inquire(
        &self,
        id: u64,
        question: &[&[u8]],
    ) -> impl Future<Output = Result<Option<Bytes>, ReplyError>> + Send + use<> {
        self.ask(id, question).map(move |answer| match answer {
            QueryOutcome::Given(answer) => Ok(Some(answer)),
            QueryOutcome::NoSuchClient | QueryOutcome::NoSuchProcess => Ok(None),
            QueryOutcome::Unknown => Err(ReplyError::from_text(format!(
                "TIMEOUT The process that client {id} is connected to does not answer, the command may or may not have \
                 reached it"
            ))),
        })
    }
}

/// Decodes the words of a request. Returns none if it is malformed.
pub(crate) fn words_of(question: &Bytes) -> Vec<Bytes> {
    let Ok(Some((Value::Array(words), _))) = decode(question) else { return Vec::new() };
    let words = words.into_iter().map(|word| match word {
        Value::Bulk(word) => Some(word),
        _ => None,
    });
    words.collect::<Option<_>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_arrives_as_it_was_asked() {
        let mut bytes = Vec::new();
        write_command(&mut bytes, [&b"INVALIDATE"[..], b"7", b"a\r\nb", b""].into_iter());
        assert_eq!(words_of(&Bytes::from(bytes)), [&b"INVALIDATE"[..], b"7", b"a\r\nb", b""]);
        assert!(words_of(&Bytes::from_static(b"+OK\r\n")).is_empty());
        assert!(words_of(&Bytes::from_static(b"*1\r\n$9\r\nab")).is_empty());
    }
}

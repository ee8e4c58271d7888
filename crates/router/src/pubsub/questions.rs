//! Routes queries about a client to the process that the client is connected to.
//!
//! The querying process passes its query to a hub that knows the target's name: its own hub, or else that of another
//! node. Processes register with every hub, so the local hub knows them all, except briefly after a start or a broken
//! stream.

use std::{fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_proto::pubsub::{
    Message as WireMessage, NamesRequest, PublishRequest, PublishResponse, Receipt, Space as WireSpace,
    pub_sub_service_client::PubSubServiceClient,
};
use meridian_rt::{clock::Instant, net::Channel};
use meridian_topology::NodeId;
use tokio::sync::oneshot;

use super::{Hub, HubClient};
use crate::limits::MESSAGE_BYTES;

/// How long a process may take to answer. It may have to unblock a command, which requires a log entry.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra time allowed for a query that is relayed by the hub of another node.
const RELAY_MARGIN: Duration = Duration::from_millis(500);
/// How long a node may take to list the process names that it knows.
const LIST_NAMES_TIMEOUT: Duration = Duration::from_millis(300);

/// Answers queries about the clients of this process.
pub trait QueryHandler: Send + Sync + Debug {
    /// Answers a query; the answer is empty if there is no such client. Effects that must follow the order of the
    /// queries take place before this returns, not in the future. Must not block.
    fn answer(&self, question: Bytes) -> BoxFuture<'static, Bytes>;
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryOutcome {
    /// The answer from the client's process.
    Given(Bytes),
    /// The process of that name has no such client.
    NoSuchClient,
    /// No process of that name is known.
    NoSuchProcess,
    /// The process timed out or disconnected. The query may or may not have taken effect.
    Unknown,
}

/// A query in flight to the processes registered under a name.
#[derive(Default, derive_more::Debug)]
#[debug("InFlightQuery(is_here: {is_here})")]
pub struct InFlightQuery {
    /// This process is one of the targets.
    pub(super) is_here: bool,
    pub(super) here: Option<BoxFuture<'static, Bytes>>,
    pub(super) receipts: Vec<oneshot::Receiver<Receipt>>,
    /// The query could not be sent to one of the targets.
    pub(super) unanswered: bool,
}

impl InFlightQuery {
    fn is_to_nobody(&self) -> bool {
        !self.is_here && self.receipts.is_empty() && !self.unanswered
    }

    /// Waits for the answer. Several processes may have the same name; at most one of them has the client.
    pub async fn answer(self) -> QueryOutcome {
        if self.is_to_nobody() {
            return QueryOutcome::NoSuchProcess;
        }
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let mut unanswered = self.unanswered;
        let receipts = self.receipts.into_iter().map(|receipt| -> BoxFuture<'static, Option<Bytes>> {
            Box::pin(async move { Some(receipt.await.ok()?.answer) })
        });
        let here = self
            .here
            .map(|here| -> BoxFuture<'static, Option<Bytes>> { Box::pin(async move { Some(here.await) }) });
        let mut answers: FuturesUnordered<_> = receipts.chain(here).collect();
        while let Ok(Some(answer)) = tokio::time::timeout_at(deadline, answers.next()).await {
            match answer {
                Some(answer) if !answer.is_empty() => return QueryOutcome::Given(answer),
                Some(_) => {}
                None => unanswered = true,
            }
        }
        if unanswered || !answers.is_empty() { QueryOutcome::Unknown } else { QueryOutcome::NoSuchClient }
    }
}

impl From<QueryOutcome> for PublishResponse {
    fn from(answer: QueryOutcome) -> PublishResponse {
        let mut response = PublishResponse { count: 1, ..PublishResponse::default() };
        match answer {
            QueryOutcome::Given(bytes) => response.answer = bytes,
            QueryOutcome::NoSuchClient => {}
            QueryOutcome::NoSuchProcess => response.count = 0,
            QueryOutcome::Unknown => response.unanswered = true,
        }
        response
    }
}

impl From<PublishResponse> for QueryOutcome {
    fn from(response: PublishResponse) -> QueryOutcome {
        match response {
            PublishResponse { unanswered: true, .. } => QueryOutcome::Unknown,
            PublishResponse { count: 0, .. } => QueryOutcome::NoSuchProcess,
            PublishResponse { answer, .. } if answer.is_empty() => QueryOutcome::NoSuchClient,
            PublishResponse { answer, .. } => QueryOutcome::Given(answer),
        }
    }
}

impl HubClient {
    /// Queries the process registered under a name. If this process is a node, its queries to one process keep their
    /// order.
    pub fn ask(self: &Arc<HubClient>, process: &Bytes, question: Bytes) -> BoxFuture<'static, QueryOutcome> {
        let asking = self.hub.as_ref().map(|hub| hub.ask(process, &question));
        if let Some(asking) = asking.filter(|asking| !asking.is_to_nobody()) {
            return Box::pin(asking.answer());
        }
        let client = Arc::clone(self);
        let process = process.clone();
        Box::pin(async move { client.ask_elsewhere(process, question).await })
    }

    /// Relays a query through the hub of another node that knows the name.
    async fn ask_elsewhere(&self, process: Bytes, question: Bytes) -> QueryOutcome {
        let others = self.nodes().into_iter().filter(|node| Some(*node) != self.router.node());
        let mut searches: FuturesUnordered<_> = others.map(|node| self.channel_to(node, &process)).collect();
        let mut is_answered = self.hub.is_some();
        while let Some(found) = searches.next().await {
            is_answered |= found.is_ok();
            let Ok(Some(channel)) = found else { continue };
            return relay(channel, process.clone(), question).await;
        }
        if is_answered { QueryOutcome::NoSuchProcess } else { QueryOutcome::Unknown }
    }

    /// The channel to a node, if its hub knows the name. Fails if the node does not respond.
    async fn channel_to(&self, node: NodeId, process: &Bytes) -> Result<Option<Channel>, ()> {
        let channel = self.router.channel(node).ok_or(())?;
        let names = names_at(channel.clone(), LIST_NAMES_TIMEOUT).await.ok_or(())?;
        Ok(names.contains(process).then_some(channel))
    }

    /// The processes that this process's hub knows. Without a hub, those of the first node that names any within
    /// `timeout`; `None` if no node does.
    pub fn directory(&self, timeout: Duration) -> BoxFuture<'_, Option<ProcessDirectory>> {
        Box::pin(async move {
            if let Some(hub) = &self.hub {
                return Some(ProcessDirectory {
                    names: hub.processes(),
                    hub: HubAccess::Own(Arc::clone(hub)),
                });
            }
            let channels = self.nodes().into_iter().filter_map(|node| self.router.channel(node));
            let mut searches: FuturesUnordered<_> = channels
                .map(|channel| async move {
                    let names = names_at(channel.clone(), timeout).await.filter(|names| !names.is_empty())?;
                    Some(ProcessDirectory { names, hub: HubAccess::Remote(channel) })
                })
                .collect();
            while let Some(found) = searches.next().await {
                if found.is_some() {
                    return found;
                }
            }
            None
        })
    }
}

/// The names under which processes have registered with one hub, and the way to that hub.
#[derive(Debug)]
pub struct ProcessDirectory {
    names: Vec<Bytes>,
    hub: HubAccess,
}

#[derive(Debug)]
enum HubAccess {
    Own(Arc<Hub>),
    Remote(Channel),
}

impl ProcessDirectory {
    /// The names, in no particular order.
    pub fn names(&self) -> &[Bytes] {
        &self.names
    }

    /// Like [`HubClient::ask`], without another search for a hub that knows the name.
    pub fn ask(&self, process: &Bytes, question: Bytes) -> BoxFuture<'static, QueryOutcome> {
        match &self.hub {
            HubAccess::Own(hub) => Box::pin(hub.ask(process, &question).answer()),
            HubAccess::Remote(channel) => Box::pin(relay(channel.clone(), process.clone(), question)),
        }
    }
}

/// The process names that a node's hub knows. `None` if the node does not respond in time.
async fn names_at(channel: Channel, timeout: Duration) -> Option<Vec<Bytes>> {
    let mut client = PubSubServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
    let asked = client.names(NamesRequest { space: WireSpace::Processes.into(), database: 0 });
    Some(tokio::time::timeout(timeout, asked).await.ok()?.ok()?.into_inner().names)
}

/// Passes a query to the hub of another node.
async fn relay(channel: Channel, process: Bytes, question: Bytes) -> QueryOutcome {
    let mut client = PubSubServiceClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES);
    let message = WireMessage {
        ticket: 0,
        space: WireSpace::Processes.into(),
        channel: process,
        payload: question,
        ..WireMessage::default()
    };
    let asked = client.publish(PublishRequest { message: Some(message), later: Vec::new() });
    match tokio::time::timeout(QUERY_TIMEOUT + RELAY_MARGIN, asked).await {
        Ok(Ok(response)) => response.into_inner().into(),
        Ok(Err(_)) | Err(_) => QueryOutcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_fn;
    use meridian_proto::pubsub::{Interest, Interests};

    use super::*;

    fn process(name: &'static str) -> Interests {
        let name = Bytes::from_static(name.as_bytes());
        let change = Interest { space: WireSpace::Processes.into(), name, wanted: true, database: 0 };
        Interests { changes: vec![change], version: 0, receipts: Vec::new() }
    }

    #[derive(Debug)]
    struct Here;

    impl QueryHandler for Here {
        fn answer(&self, question: Bytes) -> BoxFuture<'static, Bytes> {
            let is_known = question == "known here";
            Box::pin(async move { if is_known { question } else { Bytes::new() } })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_query_reaches_only_the_named_process() {
        let hub = Arc::new(Hub::new());
        let name = Bytes::from_static(b"a");
        let question = Bytes::from_static(b"known there");
        assert_eq!(hub.ask(&name, &question).answer().await, QueryOutcome::NoSuchProcess);

        let mut asked = hub.follow();
        let other = hub.follow();
        asked.change(process("a"));
        other.change(process("b"));
        let asking = hub.ask(&name, &question);
        let got = poll_fn(|cx| asked.poll_take(cx)).await.expect("a question");
        assert_eq!((&got.messages[0].payload, got.messages[0].space()), (&question, WireSpace::Processes));
        let answer = Bytes::from_static(b"yes");
        let receipt = Receipt { ticket: got.messages[0].ticket, count: 0, answer: answer.clone() };
        asked.change(Interests { changes: Vec::new(), version: 0, receipts: vec![receipt] });
        assert_eq!(asking.answer().await, QueryOutcome::Given(answer));

        assert_eq!(
            hub.ask(&name, &question).answer().await,
            QueryOutcome::Unknown,
            "it does not answer in time"
        );
        let asking = hub.ask(&name, &question);
        drop(asked);
        assert_eq!(asking.answer().await, QueryOutcome::Unknown, "it goes away");
        assert_eq!(hub.ask(&name, &question).answer().await, QueryOutcome::NoSuchProcess);
    }

    #[tokio::test]
    async fn the_hubs_own_process_is_asked_too() {
        let hub = Arc::new(Hub::new());
        let name = Bytes::from_static(b"a");
        let here: Arc<dyn QueryHandler> = Arc::new(Here);
        hub.attach_answers(Arc::downgrade(&here));
        hub.answer_to(&name);
        let known = Bytes::from_static(b"known here");
        assert_eq!(hub.ask(&name, &known).answer().await, QueryOutcome::Given(known));
        assert_eq!(hub.ask(&name, &Bytes::from_static(b"x")).answer().await, QueryOutcome::NoSuchClient);
        assert_eq!(hub.processes(), [name]);
    }

    #[test]
    fn an_answer_stays_the_same_on_its_way() {
        for answer in [
            QueryOutcome::Given(Bytes::from_static(b"x")),
            QueryOutcome::NoSuchClient,
            QueryOutcome::NoSuchProcess,
            QueryOutcome::Unknown,
        ] {
            assert_eq!(QueryOutcome::from(PublishResponse::from(answer.clone())), answer);
        }
    }
}

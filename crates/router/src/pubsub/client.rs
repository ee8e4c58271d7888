//! Registers this process's subscriptions and query names with the hubs of all nodes, and receives their messages.
//!
//! The streams to the nodes are opened with the first registration, and reopened when they break. A subscriber is
//! guaranteed to get a message if it is published at a reachable node of its region after [`HubClient::known`] has returned. To
//! other regions, the subscription is then on its way.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use meridian_proto::pubsub::{
    Interest, Interests, Message as WireMessage, Messages, NamesRequest, PublishRequest, Receipt,
    Space as WireSpace, pub_sub_service_client::PubSubServiceClient,
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{DatabaseId, NodeId};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tonic::Streaming;

use super::{
    ChannelSpace, Deliver, Hub, InFlightPublish, Message, QueryHandler, RECEIPT_TIMEOUT, Receivers,
    receivers::{count_here, receivers_question},
};
use crate::{Router, limits::MESSAGE_BYTES};

/// The longest time that a subscriber waits for the nodes to confirm its subscription.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A task that publishes many messages yields after this long.
pub(super) const PUBLISH_SLICE: Duration = Duration::from_millis(1);
/// How long a stream may take to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial and maximum backoff before a stream is reopened.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// This process's client of the pub/sub hubs of all nodes: it subscribes, publishes and queries other processes.
#[derive(Debug)]
pub struct HubClient {
    pub(super) router: Arc<Router>,
    here: Arc<dyn Deliver>,
    /// The handler of queries about this process's clients.
    answers: OnceLock<Weak<dyn QueryHandler>>,
    pub(super) hub: Option<Arc<Hub>>,
    wanted: Mutex<LocalInterests>,
}

#[derive(Debug, Default)]
struct LocalInterests {
    version: u64,
    /// The number of local subscribers per channel, pattern or query name.
    names: BTreeMap<(DatabaseId, WireSpace, Bytes), usize>,
    streams: BTreeMap<NodeId, HubConnection>,
    follows_map: bool,
}

/// The stream to one node.
#[derive(Debug)]
struct HubConnection {
    /// `None` while the stream is not open.
    sender: Option<mpsc::UnboundedSender<Interests>>,
    /// The latest version of the subscriptions that the node has confirmed; `None` while it is unreachable.
    known: watch::Sender<Option<u64>>,
}

impl HubClient {
    /// Creates the hub client for the subscribers `here`. If this process is a node, its own hub is attached directly,
    /// without a stream.
    pub fn new(router: Arc<Router>, here: Arc<dyn Deliver>) -> Arc<HubClient> {
        let hub = router.hub();
        if let Some(hub) = &hub {
            hub.attach(&here);
        }
        Arc::new(HubClient { router, here, answers: OnceLock::new(), hub, wanted: Mutex::default() })
    }

    /// Sets the handler of queries about this process's clients, which arrive under the names given to
    /// [`HubClient::answer_to`]. Only the first call has an effect.
    pub fn attach(&self, answers: Weak<dyn QueryHandler>) {
        if let Some(hub) = &self.hub {
            hub.attach_answers(Weak::clone(&answers));
        }
        // A process has one table of clients.
        drop(self.answers.set(answers));
    }

    /// Registers a name under which this process can be queried.
    pub fn answer_to(self: &Arc<HubClient>, name: &Bytes) {
        if let Some(hub) = &self.hub {
            hub.answer_to(name);
        }
        self.want_in(DatabaseId::DEFAULT, WireSpace::Processes, name, true);
    }

    /// Adds one subscriber to a channel or pattern of a database, or removes one if `more` is false.
    pub fn want(self: &Arc<HubClient>, database: DatabaseId, space: ChannelSpace, name: &Bytes, more: bool) {
        self.want_in(database, space.to_wire(), name, more);
    }

    fn want_in(self: &Arc<HubClient>, database: DatabaseId, space: WireSpace, name: &Bytes, more: bool) {
        let mut wanted = self.wanted.lock();
        let count = wanted.names.entry((database, space, name.clone())).or_default();
        *count = if more { *count + 1 } else { count.saturating_sub(1) };
        let changed = if more { *count == 1 } else { *count == 0 };
        let gone = *count == 0;
        if gone {
            wanted.names.remove(&(database, space, name.clone()));
        }
        if !changed {
            return;
        }
        wanted.version += 1;
        if !wanted.follows_map {
            wanted.follows_map = true;
            self.open_streams(&mut wanted);
            tokio::spawn(follow_map(Arc::downgrade(self), self.router.map_changes()));
        }
        let version = wanted.version;
        for stream in wanted.streams.values() {
            let Some(sender) = &stream.sender else { continue };
            let change = interest(database, space, name, more);
            // The send may fail: a broken stream is reopened with the full set of subscriptions.
            drop(sender.send(Interests { changes: vec![change], version, receipts: Vec::new() }));
        }
    }

    /// Returns once every reachable node has confirmed the current subscriptions, or after a timeout. A distant node only needs
    /// an open stream: whatever the subscriber does next travels there behind the subscription.
    pub fn known(&self) -> impl Future<Output = ()> + Send + 'static {
        let wanted = self.wanted.lock();
        let version = wanted.version;
        let needed = |node: NodeId| if self.router.is_distant(node) { 1 } else { version };
        let nodes: Vec<_> =
            wanted.streams.iter().map(|(node, stream)| (stream.known.subscribe(), needed(*node))).collect();
        async move {
            let all = async {
                for (mut known, version) in nodes {
                    // A stream that has been removed counts as unreachable.
                    drop(known.wait_for(|known| known.is_none_or(|known| known >= version)).await);
                }
            };
            drop(tokio::time::timeout(SUBSCRIBE_TIMEOUT, all).await);
        }
    }

    /// Publishes a message to all subscribers in the cluster. `publisher` is a client of this process. Without a hub in this
    /// process, that happens when the count is awaited.
    pub fn publish(self: &Arc<HubClient>, message: Message, publisher: u64) -> SubscriberCount {
        match &self.hub {
            Some(hub) => SubscriberCount::Here(hub.publish(&message, publisher)),
            None => SubscriberCount::There(Arc::clone(self), wire(&message, false)),
        }
    }

    /// Whether [`HubClient::publish`] sends a message at once.
    pub fn has_hub(&self) -> bool {
        self.hub.is_some()
    }

    /// Publishes messages in their order. Those that are published after this has returned follow them.
    pub async fn publish_all(&self, messages: &[Message], publisher: u64) -> Vec<SubscriberCount> {
        let mut counts = Vec::with_capacity(messages.len());
        let mut yielded = Instant::now();
        while let [message, later @ ..] = &messages[counts.len()..] {
            if let Some(hub) = &self.hub {
                counts.push(SubscriberCount::Here(hub.publish(message, publisher)));
            } else {
                let later = later.iter().map(|message| wire(message, false)).collect();
                let known = self.publish_there(wire(message, false), later).await;
                counts.extend(known.into_iter().map(SubscriberCount::Known));
            }
            if yielded.elapsed() >= PUBLISH_SLICE {
                tokio::task::yield_now().await;
                yielded = Instant::now();
            }
        }
        counts
    }

    /// Counts the subscribers of a channel.
    pub fn census(
        self: &Arc<HubClient>,
        database: DatabaseId,
        space: ChannelSpace,
        channel: Bytes,
    ) -> SubscriberCount {
        match &self.hub {
            Some(hub) => SubscriberCount::Here(hub.census(database, space, &channel)),
            None => SubscriberCount::There(
                Arc::clone(self),
                wire(&Message { database, space, channel, payload: Bytes::new() }, true),
            ),
        }
    }

    /// All channels or patterns in a namespace that have subscribers in a database, without duplicates.
    pub async fn names(&self, database: DatabaseId, space: ChannelSpace) -> Vec<Bytes> {
        if let Some(hub) = &self.hub {
            return hub.names(database, space).into_iter().collect();
        }
        let (lost, there): (Vec<NodeId>, Vec<NodeId>) =
            self.nodes().into_iter().partition(|node| self.router.is_lost(*node));
        for node in there.into_iter().chain(lost) {
            let Some(channel) = self.router.channel(node) else { continue };
            let mut client = PubSubServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
            let asked = client.names(NamesRequest { space: space.to_wire().into(), database: database.0 });
            if let Ok(Ok(answer)) = tokio::time::timeout(RECEIPT_TIMEOUT, asked).await {
                return answer.into_inner().names;
            }
        }
        self.here.names(database, space)
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.router.map().nodes.keys().copied().collect()
    }

    /// Publishes at the first node that accepts the messages. That is the same node for as long as it is reachable, which
    /// preserves their order. Returns the number of receivers of each.
    async fn publish_there(&self, message: WireMessage, later: Vec<WireMessage>) -> Vec<u64> {
        let total = 1 + later.len();
        let request = PublishRequest { message: Some(message), later };
        let mut nodes = self.nodes();
        // Each process has its own order, so that no node carries the messages of all.
        nodes.sort_by_key(|node| meridian_rt::random::mix(self.router.served().process() ^ node.0));
        for node in nodes {
            let Some(channel) = self.router.channel(node) else { continue };
            let mut client = PubSubServiceClient::new(channel).max_encoding_message_size(MESSAGE_BYTES);
            let asked = client.publish(request.clone());
            match tokio::time::timeout(RECEIPT_TIMEOUT * 2, asked).await {
                Ok(Ok(answer)) => {
                    let answer = answer.into_inner();
                    return [answer.count].into_iter().chain(answer.later_counts).take(total).collect();
                }
                Ok(Err(status)) if status.code() == tonic::Code::Unavailable => {
                    tracing::debug!(%node, %status, "failed to publish at this node");
                }
                // Some subscribers may have received the message, so a retry could deliver it twice.
                Ok(Err(_)) | Err(_) => break,
            }
        }
        vec![0; total]
    }

    fn open_streams(self: &Arc<HubClient>, wanted: &mut LocalInterests) {
        let nodes = self.nodes();
        wanted.streams.retain(|node, _| nodes.contains(node));
        for node in nodes {
            if self.router.node() == Some(node) || wanted.streams.contains_key(&node) {
                continue;
            }
            let stream = HubConnection { sender: None, known: watch::Sender::new(Some(0)) };
            wanted.streams.insert(node, stream);
            tokio::spawn(keep_open(Arc::downgrade(self), node));
        }
    }

    /// Creates the channel for a stream that is about to be opened, with all current subscriptions as its first
    /// message. `None` if the node has left the map.
    fn begin(
        &self,
        node: NodeId,
    ) -> Option<(mpsc::UnboundedSender<Interests>, mpsc::UnboundedReceiver<Interests>)> {
        let mut wanted = self.wanted.lock();
        let names = wanted.names.keys();
        let changes = names.map(|(database, space, name)| interest(*database, *space, name, true));
        let first = Interests { changes: changes.collect(), version: wanted.version, receipts: Vec::new() };
        let stream = wanted.streams.get_mut(&node)?;
        let (sender, receiver) = mpsc::unbounded_channel();
        drop(sender.send(first));
        stream.sender = Some(sender.clone());
        Some((sender, receiver))
    }

    fn set_known(&self, node: NodeId, known: Option<u64>) {
        let mut wanted = self.wanted.lock();
        let Some(stream) = wanted.streams.get_mut(&node) else { return };
        if known.is_none() {
            stream.sender = None;
        }
        let before = stream.known.send_replace(known);
        drop(wanted);
        // Messages are lost from the break of a stream until its return, so those who subscribe meanwhile learn of it then.
        if before.is_some() != known.is_some() && before != Some(0) {
            self.here.lost(None);
        }
    }

    fn received(&self, node: NodeId, sender: &mpsc::UnboundedSender<Interests>, messages: Messages) {
        if messages.version > 0 {
            self.set_known(node, Some(messages.version));
        }
        let mut receipts = Vec::new();
        for message in messages.messages {
            if message.space() == WireSpace::Processes {
                receipts.extend(self.answer(message, sender));
                continue;
            }
            let Some(space) = ChannelSpace::of_wire(message.space()) else { continue };
            let database = DatabaseId(message.database);
            if let Some(question) = receivers_question(&message) {
                let here = Arc::clone(&self.here);
                let sender = sender.clone();
                let ticket = message.ticket;
                tokio::spawn(async move {
                    let answer = count_here(here, database, &question).await.encode().into();
                    send_receipts(&sender, vec![Receipt { ticket, count: 0, answer }]);
                });
                continue;
            }
            let count = if message.census {
                Receivers::Counted(self.here.census(database, space, &message.channel))
            } else {
                let channel = message.channel;
                let payload = message.payload;
                self.here.deliver(&Message { database, space, channel, payload }, 0)
            };
            let ticket = message.ticket;
            let receipt = move |count| Receipt { ticket, count, answer: Bytes::new() };
            match count {
                _ if ticket == 0 => {}
                Receivers::Counted(count) => receipts.push(receipt(count)),
                queued @ Receivers::Queued(_) => {
                    let sender = sender.clone();
                    tokio::spawn(async move { send_receipts(&sender, vec![receipt(queued.count().await)]) });
                }
            }
        }
        send_receipts(sender, receipts);
        messages.lost.into_iter().for_each(|database| self.here.lost(Some(DatabaseId(database))));
    }

    /// Answers a query about a client. Returns the receipt if the answer is ready at once; otherwise sends it over the
    /// stream later.
    fn answer(&self, question: WireMessage, sender: &mpsc::UnboundedSender<Interests>) -> Option<Receipt> {
        let ticket = question.ticket;
        let receipt = move |answer| Receipt { ticket, count: 0, answer };
        let Some(answers) = self.answers.get().and_then(Weak::upgrade) else {
            return Some(receipt(Bytes::new()));
        };
        let mut answer = answers.answer(question.payload);
        if let Some(answer) = (&mut answer).now_or_never() {
            return Some(receipt(answer));
        }
        let sender = sender.clone();
        tokio::spawn(async move { send_receipts(&sender, vec![receipt(answer.await)]) });
        None
    }
}

fn send_receipts(sender: &mpsc::UnboundedSender<Interests>, receipts: Vec<Receipt>) {
    if !receipts.is_empty() {
        // The send may fail: once the stream is gone, the hub no longer waits for the receipts.
        drop(sender.send(Interests { changes: Vec::new(), version: 0, receipts }));
    }
}

/// A pending count: the receivers of a message, or the subscribers of a channel.
#[derive(Debug)]
pub enum SubscriberCount {
    /// The hub of this process has accepted the request.
    Here(InFlightPublish),
    /// The request has yet to be sent to the hub of another node.
    There(Arc<HubClient>, WireMessage),
    /// That hub has answered.
    Known(u64),
}

impl SubscriberCount {
    /// The count, if it is known without waiting.
    pub fn now(&self) -> Option<u64> {
        match self {
            SubscriberCount::Here(publishing) => publishing.known(),
            SubscriberCount::There(..) => None,
            SubscriberCount::Known(count) => Some(*count),
        }
    }

    /// Waits for the count.
    pub async fn count(self) -> u64 {
        match self {
            SubscriberCount::Here(publishing) => publishing.count().await,
            SubscriberCount::There(hub_client, message) => {
                hub_client.publish_there(message, Vec::new()).await[0]
            }
            SubscriberCount::Known(count) => count,
        }
    }
}

fn wire(message: &Message, census: bool) -> WireMessage {
    WireMessage {
        ticket: 0,
        space: message.space.to_wire().into(),
        channel: message.channel.clone(),
        payload: message.payload.clone(),
        census,
        database: message.database.0,
    }
}

fn interest(database: DatabaseId, space: WireSpace, name: &Bytes, wanted: bool) -> Interest {
    Interest { space: space.into(), name: name.clone(), wanted, database: database.0 }
}

async fn follow_map(
    hub_client: Weak<HubClient>,
    mut map: watch::Receiver<Arc<meridian_topology::ClusterMap>>,
) {
    while map.changed().await.is_ok() {
        let Some(hub_client) = hub_client.upgrade() else { return };
        hub_client.open_streams(&mut hub_client.wanted.lock());
    }
}

async fn keep_open(hub_client: Weak<HubClient>, node: NodeId) {
    let mut retry = Retry::forever(RECONNECT_BACKOFF);
    loop {
        let Some(held) = hub_client.upgrade() else { return };
        let Some((sender, receiver)) = held.begin(node) else { return };
        let channel = held.router.channel(node);
        drop(held);
        if let Some(channel) = channel {
            let mut client = PubSubServiceClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES)
                .max_encoding_message_size(MESSAGE_BYTES);
            let opened = client.follow(gathered(receiver));
            match tokio::time::timeout(OPEN_TIMEOUT, opened).await {
                Ok(Ok(response)) => {
                    retry.reset();
                    receive(&hub_client, node, &sender, response.into_inner()).await;
                }
                Ok(Err(status)) => tracing::debug!(%node, %status, "failed to open the pub/sub stream"),
                Err(_) => tracing::debug!(%node, "timed out opening the pub/sub stream"),
            }
        }
        let Some(held) = hub_client.upgrade() else { return };
        held.set_known(node, None);
        drop(held);
        retry.wait().await;
    }
}

async fn receive(
    hub_client: &Weak<HubClient>,
    node: NodeId,
    sender: &mpsc::UnboundedSender<Interests>,
    mut messages: Streaming<Messages>,
) {
    loop {
        match messages.message().await {
            Ok(Some(messages)) => {
                let Some(hub_client) = hub_client.upgrade() else { return };
                hub_client.received(node, sender, messages);
            }
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%node, %status, "the pub/sub stream broke");
                return;
            }
        }
    }
}

/// Turns the queue of subscription changes and receipts into a request stream.
fn gathered(
    receiver: mpsc::UnboundedReceiver<Interests>,
) -> impl futures_util::Stream<Item = Interests> + Send {
    futures_util::stream::unfold(receiver, |mut receiver| async move {
        let next = receiver.recv().await?;
        Some((next, receiver))
    })
}

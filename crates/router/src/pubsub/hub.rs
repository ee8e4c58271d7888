//! Implements a node's pub/sub hub: indexes the subscriptions of all processes, and forwards messages and queries to
//! them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use meridian_command::{
    Steps,
    wire::{ChannelCounts, ReceiverCounts},
};
use meridian_proto::pubsub::{
    Interest, Interests, Message as WireMessage, Messages, Receipt, Space as WireSpace,
};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::{
    ChannelSpace, Deliver, InFlightQuery, Message, PatternIndex, QueryHandler, RECEIPT_TIMEOUT, Receivers,
    receivers, spend,
};

/// The most bytes of one database's unsent messages for one process. Beyond it, a tenant's messages are discarded, so that
/// other databases keep the stream. For the default database, which also carries the queries, the process is disconnected.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The memory of an unsent message besides its channel and payload, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
/// The steps for matching one message. All databases share the hub's lock, so harder cases are left to the subscribers'
/// processes.
const MATCH_STEPS: u64 = 512;
/// The id of this process among the hub's clients. It has no outlet.
const LOCAL_CLIENT: u64 = 0;

/// Forwards published messages to all processes that have matching subscribers.
#[derive(Debug, Default)]
pub struct Hub {
    /// The subscribers of this process.
    here: OnceLock<Weak<dyn Deliver>>,
    /// The handler of queries about this process's clients.
    answers: OnceLock<Weak<dyn QueryHandler>>,
    clients: Mutex<HubClients>,
    /// The number of channels and patterns that other processes subscribe to. While it is 0, publishing skips the
    /// lock.
    subscribed: AtomicUsize,
    next_ticket: AtomicU64,
}

#[derive(Debug, Default)]
struct HubClients {
    next: u64,
    all: BTreeMap<u64, Arc<ClientOutlet>>,
    /// The subscriptions of other processes, by database.
    wanted: HashMap<DatabaseId, ChannelIndex>,
    /// The processes registered under each query name.
    processes: HashMap<Bytes, BTreeSet<u64>>,
}

/// Maps channels and patterns to the processes that subscribe to them.
#[derive(Debug, Default)]
struct ChannelIndex {
    channels: HashMap<Bytes, BTreeSet<u64>>,
    patterns: PatternIndex<BTreeSet<u64>>,
    /// The number of patterns of each process that has any.
    pattern_counts: BTreeMap<u64, usize>,
    shard_channels: HashMap<Bytes, BTreeSet<u64>>,
}

/// The outgoing message queue to one subscribed process.
#[derive(Debug)]
struct ClientOutlet {
    sender: mpsc::UnboundedSender<Messages>,
    /// By the number of the database.
    waiting_bytes: Mutex<BTreeMap<u32, usize>>,
    /// The databases whose discarded messages the next batch reports.
    lost: Mutex<BTreeSet<u32>>,
    receipts: Mutex<BTreeMap<u64, oneshot::Sender<Receipt>>>,
    /// The process has missed a receipt deadline and has sent nothing since.
    silent: AtomicBool,
}

/// A pending receipt from a process, with the receivers of a message or the subscribers of a channel.
#[derive(Debug)]
struct CountQuery {
    to: Arc<ClientOutlet>,
    answer: oneshot::Receiver<Receipt>,
}

fn size(message: &WireMessage) -> usize {
    message.channel.len() + message.payload.len() + MESSAGE_OVERHEAD_BYTES
}

impl ClientOutlet {
    /// Whether a tenant's messages for the process are discarded for now.
    fn discards(&self, database: DatabaseId) -> bool {
        database != DatabaseId::DEFAULT
            && self.waiting_bytes.lock().get(&database.0).is_some_and(|bytes| *bytes > WAITING_BYTES_MAX)
    }

    /// Records that a message was discarded.
    fn note_loss(&self, database: DatabaseId) {
        if self.lost.lock().insert(database.0) {
            // The queue may have emptied meanwhile. A disconnected process notices the loss by itself.
            drop(self.sender.send(Messages::default()));
        }
    }

    /// Records that messages have left the queue.
    fn sent(&self, messages: &[WireMessage]) {
        let mut waiting = self.waiting_bytes.lock();
        for message in messages {
            waiting.entry(message.database).and_modify(|bytes| *bytes -= size(message));
        }
        waiting.retain(|_, bytes| *bytes > 0);
    }

    /// Queues a message. Returns `false` if the process is disconnected or too slow.
    fn send(&self, message: WireMessage) -> bool {
        let mut waiting = self.waiting_bytes.lock();
        let bytes = waiting.entry(message.database).or_default();
        if *bytes > WAITING_BYTES_MAX {
            return false;
        }
        *bytes += size(&message);
        self.sender.send(Messages { messages: vec![message], ..Messages::default() }).is_ok()
    }
}

impl Hub {
    /// Creates a hub without clients.
    pub fn new() -> Hub {
        Hub::default()
    }

    /// Attaches the subscribers of this process. Only the first call has an effect.
    pub fn attach(&self, here: &Arc<dyn Deliver>) {
        // A process has one table of subscribers.
        drop(self.here.set(Arc::downgrade(here)));
    }

    fn here(&self) -> Option<Arc<dyn Deliver>> {
        self.here.get()?.upgrade()
    }

    /// Publishes a message without counting its receivers.
    pub fn announce(&self, message: &Message) {
        if self.subscribed.load(Ordering::Acquire) > 0 {
            self.send(&mut self.clients.lock(), message, None);
        }
        if let Some(here) = self.here() {
            here.deliver(message, 0);
        }
    }

    /// Publishes a message and starts counting its receivers.
    pub fn publish(&self, message: &Message, publisher: u64) -> InFlightPublish {
        let mut receipts = Vec::new();
        if self.subscribed.load(Ordering::Acquire) > 0 {
            self.send(&mut self.clients.lock(), message, Some(&mut receipts));
        }
        let here = self.here().map_or(Receivers::Counted(0), |here| here.deliver(message, publisher));
        InFlightPublish { here, receipts }
    }

    /// Starts counting the subscribers of a channel in all processes.
    pub fn census(&self, database: DatabaseId, space: ChannelSpace, channel: &Bytes) -> InFlightPublish {
        let mut receipts = Vec::new();
        let clients = self.clients.lock();
        let names = clients.wanted.get(&database);
        for id in names.and_then(|names| names.of(space).get(channel)).into_iter().flatten() {
            let Some(outlet) = clients.all.get(id).filter(|outlet| !outlet.discards(database)) else {
                continue;
            };
            let message = wire(&Message { database, space, channel: channel.clone(), payload: Bytes::new() });
            receipts.extend(self.send_counted(outlet, WireMessage { census: true, ..message }));
        }
        drop(clients);
        let here = Receivers::Counted(self.here().map_or(0, |here| here.census(database, space, channel)));
        InFlightPublish { here, receipts }
    }

    /// Answers a question about the receivers of a script's channels, for all processes. It waits for them like a message.
    pub async fn count_receivers(&self, database: DatabaseId, question: &ReceiverCounts) -> ReceiverCounts {
        let mut sum = question.clone();
        let mut ids = BTreeSet::new();
        if question.all.is_some() {
            match self.clients.lock().wanted.get(&database) {
                Some(names) if names.len() > ChannelCounts::NAMES_MAX => sum.all = None,
                names => ids.extend(names.into_iter().flat_map(ChannelIndex::processes)),
            }
        }
        receivers::for_each_channel(question, |space, channel| {
            let channel = Bytes::copy_from_slice(channel);
            ids.extend(self.clients.lock().wanting(&Message {
                database,
                space,
                channel,
                payload: Bytes::new(),
            }));
        })
        .await;
        let message = receivers::wire(database, &sum);
        let queries: Vec<_> = {
            let clients = self.clients.lock();
            let outlets = ids.iter().filter_map(|id| clients.all.get(id));
            let outlets = outlets.filter(|outlet| !outlet.discards(database));
            outlets.filter_map(|outlet| self.send_counted(outlet, message.clone())).collect()
        };
        if let Some(here) = self.here() {
            let own = receivers::count_here(here, database, &sum).await;
            sum.add(&own);
        }
        let receipts = await_receipts(queries).await;
        receipts.iter().filter_map(|one| ReceiverCounts::decode(&one.answer)).for_each(|one| sum.add(&one));
        sum
    }

    /// All channels or patterns in a namespace that have subscribers in a database.
    pub fn names(&self, database: DatabaseId, space: ChannelSpace) -> BTreeSet<Bytes> {
        let mut names: BTreeSet<Bytes> = match (self.clients.lock().wanted.get(&database), space) {
            (None, _) => BTreeSet::new(),
            (Some(names), ChannelSpace::Patterns) => {
                names.patterns.iter().map(|(name, _)| name.clone()).collect()
            }
            (Some(names), _) => names.of(space).keys().cloned().collect(),
        };
        names.extend(self.here().into_iter().flat_map(|here| here.names(database, space)));
        names
    }

    /// Sets the handler of queries about this process's clients. Only the first call has an effect.
    pub(super) fn attach_answers(&self, answers: Weak<dyn QueryHandler>) {
        drop(self.answers.set(answers));
    }

    /// Registers a name under which this process can be queried.
    pub(super) fn answer_to(&self, name: &Bytes) {
        self.clients.lock().processes.entry(name.clone()).or_default().insert(LOCAL_CLIENT);
    }

    /// All names under which processes can be queried.
    pub fn processes(&self) -> Vec<Bytes> {
        self.clients.lock().processes.keys().cloned().collect()
    }

    /// Sends a query to the processes registered under a name. A process receives queries in the order of these calls.
    pub fn ask(&self, process: &Bytes, question: &Bytes) -> InFlightQuery {
        let mut asking = InFlightQuery::default();
        let mut slow = Vec::new();
        let mut clients = self.clients.lock();
        for id in clients.processes.get(process).into_iter().flatten() {
            let Some(outlet) = clients.all.get(id) else {
                asking.is_here |= *id == LOCAL_CLIENT;
                continue;
            };
            let message = WireMessage {
                ticket: 0,
                space: WireSpace::Processes.into(),
                channel: process.clone(),
                payload: question.clone(),
                ..WireMessage::default()
            };
            match self.send_counted(outlet, message) {
                Some(question) => asking.receipts.push(question.answer),
                None => {
                    asking.unanswered = true;
                    slow.push(*id);
                }
            }
        }
        self.cut_off(&mut clients, slow);
        drop(clients);
        if asking.is_here
            && let Some(answers) = self.answers.get().and_then(Weak::upgrade)
        {
            asking.here = Some(answers.answer(question.clone()));
        }
        asking
    }

    /// Sends a message that requires a receipt. `None` if the process is disconnected or too slow.
    fn send_counted(&self, outlet: &Arc<ClientOutlet>, message: WireMessage) -> Option<CountQuery> {
        let ticket = self.next_ticket.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, receiver) = oneshot::channel();
        outlet.receipts.lock().insert(ticket, sender);
        let question = CountQuery { to: Arc::clone(outlet), answer: receiver };
        outlet.send(WireMessage { ticket, ..message }).then_some(question)
    }

    fn send(&self, clients: &mut HubClients, message: &Message, mut receipts: Option<&mut Vec<CountQuery>>) {
        let mut slow = Vec::new();
        for id in clients.wanting(message) {
            let Some(outlet) = clients.all.get(&id) else { continue };
            if outlet.discards(message.database) {
                outlet.note_loss(message.database);
                continue;
            }
            let sent = match &mut receipts {
                Some(receipts) => {
                    let receipt = self.send_counted(outlet, wire(message));
                    let sent = receipt.is_some();
                    receipts.extend(receipt);
                    sent
                }
                None => outlet.send(wire(message)),
            };
            if !sent {
                slow.push(id);
            }
        }
        self.cut_off(clients, slow);
    }

    fn cut_off(&self, clients: &mut HubClients, slow: Vec<u64>) {
        for id in slow {
            tracing::info!(follower = id, "disconnected a process that consumes pub/sub messages too slowly");
            self.remove(clients, id);
        }
    }

    fn remove(&self, clients: &mut HubClients, id: u64) {
        clients.remove(id);
        self.subscribed.store(clients.subscribed(), Ordering::Release);
    }

    /// Connects a process to the hub. The returned handle yields the messages for it.
    pub fn follow(self: &Arc<Hub>) -> HubRegistration {
        let (sender, receiver) = mpsc::unbounded_channel();
        let outlet = Arc::new(ClientOutlet {
            sender,
            waiting_bytes: Mutex::default(),
            lost: Mutex::default(),
            receipts: Mutex::default(),
            silent: AtomicBool::new(false),
        });
        let mut clients = self.clients.lock();
        clients.next += 1;
        let id = clients.next;
        clients.all.insert(id, Arc::clone(&outlet));
        drop(clients);
        HubRegistration { hub: Arc::clone(self), id, outlet: Arc::downgrade(&outlet), receiver }
    }

    fn change(&self, id: u64, interests: Interests) {
        let mut clients = self.clients.lock();
        let Some(outlet) = clients.all.get(&id).cloned() else { return };
        for change in interests.changes {
            clients.want(id, change);
        }
        self.subscribed.store(clients.subscribed(), Ordering::Release);
        if interests.version > 0 {
            // The send may fail: a disconnected process needs no confirmation.
            drop(outlet.sender.send(Messages { version: interests.version, ..Messages::default() }));
        }
        drop(clients);
        outlet.silent.store(false, Ordering::Relaxed);
        let mut waiting = outlet.receipts.lock();
        for receipt in interests.receipts {
            if let Some(sender) = waiting.remove(&receipt.ticket) {
                // The publisher may have stopped waiting.
                drop(sender.send(receipt));
            }
        }
    }
}

impl ChannelIndex {
    /// The index of channels or of shard channels. Patterns are not included.
    fn of(&self, space: ChannelSpace) -> &HashMap<Bytes, BTreeSet<u64>> {
        match space {
            ChannelSpace::ShardChannels => &self.shard_channels,
            ChannelSpace::Channels | ChannelSpace::Patterns => &self.channels,
        }
    }

    /// The number of channels and patterns in the index.
    fn len(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shard_channels.len()
    }

    /// The processes with any subscription, with repetitions.
    fn processes(&self) -> impl Iterator<Item = u64> {
        let by_name = self.channels.values().chain(self.shard_channels.values()).flatten();
        by_name.chain(self.pattern_counts.keys()).copied()
    }

    fn wanting(&self, message: &Message) -> BTreeSet<u64> {
        let mut ids = self.of(message.space).get(&message.channel).cloned().unwrap_or_default();
        if message.space == ChannelSpace::Channels {
            self.patterns.visit_candidates(
                &message.channel,
                &mut Steps(MATCH_STEPS),
                |pattern, wanting, steps| {
                    spend(steps, wanting.len() as u64);
                    if !wanting.is_subset(&ids) && steps.glob(pattern, &message.channel, false) {
                        ids.extend(wanting);
                    }
                    // The subscribers' processes match the message again.
                    if steps.is_exhausted() {
                        ids.extend(self.pattern_counts.keys());
                    }
                    !steps.is_exhausted()
                },
            );
        }
        ids
    }

    /// Adds a process to the subscribers of a pattern, or removes it.
    fn want_pattern(&mut self, id: u64, pattern: &Bytes, is_wanted: bool) {
        let count = self.pattern_counts.entry(id).or_default();
        self.patterns.change(pattern, |ids| {
            if is_wanted {
                *count += usize::from(ids.insert(id))
            } else {
                *count -= usize::from(ids.remove(&id))
            }
            !ids.is_empty()
        });
        if *count == 0 {
            self.pattern_counts.remove(&id);
        }
    }

    fn remove(&mut self, id: u64) {
        for index in [&mut self.channels, &mut self.shard_channels] {
            index.retain(|_, ids| remains(ids, id));
        }
        let own = self.patterns.iter().filter(|(_, ids)| ids.contains(&id));
        for pattern in own.map(|(pattern, _)| pattern.clone()).collect::<Vec<_>>() {
            self.want_pattern(id, &pattern, false);
        }
    }
}

/// Removes a process from a set, and returns whether any other is left.
fn remains(ids: &mut BTreeSet<u64>, id: u64) -> bool {
    ids.remove(&id);
    !ids.is_empty()
}

impl HubClients {
    /// The number of channels and patterns that have subscribers.
    fn subscribed(&self) -> usize {
        self.wanted.values().map(ChannelIndex::len).sum()
    }

    /// Adds or removes a subscription of a process. Ignores namespaces that this version does not know.
    fn want(&mut self, id: u64, change: Interest) {
        let database = DatabaseId(change.database);
        let space = change.space();
        let names = self.wanted.entry(database).or_default();
        let note = |ids: &mut BTreeSet<u64>| {
            if change.wanted {
                ids.insert(id);
            }
            change.wanted || remains(ids, id)
        };
        let index = match space {
            WireSpace::Unspecified => return self.tidy(database),
            WireSpace::Patterns => {
                names.want_pattern(id, &change.name, change.wanted);
                return self.tidy(database);
            }
            WireSpace::Channels => &mut names.channels,
            WireSpace::ShardChannels => &mut names.shard_channels,
            WireSpace::Processes => &mut self.processes,
        };
        if !note(index.entry(change.name.clone()).or_default()) {
            index.remove(&change.name);
        }
        self.tidy(database);
    }

    fn tidy(&mut self, database: DatabaseId) {
        if self.wanted.get(&database).is_some_and(|names| names.len() == 0) {
            self.wanted.remove(&database);
        }
    }

    fn wanting(&self, message: &Message) -> BTreeSet<u64> {
        self.wanted.get(&message.database).map(|names| names.wanting(message)).unwrap_or_default()
    }

    fn remove(&mut self, id: u64) {
        self.all.remove(&id);
        self.processes.retain(|_, ids| remains(ids, id));
        self.wanted.retain(|_, names| {
            names.remove(id);
            names.len() > 0
        });
    }
}

fn wire(message: &Message) -> WireMessage {
    WireMessage {
        ticket: 0,
        space: message.space.to_wire().into(),
        channel: message.channel.clone(),
        payload: message.payload.clone(),
        census: false,
        database: message.database.0,
    }
}

/// A count of receivers or subscribers for which receipts may be outstanding.
#[derive(Debug)]
pub struct InFlightPublish {
    here: Receivers,
    receipts: Vec<CountQuery>,
}

impl InFlightPublish {
    /// The count, if it needs no waiting.
    pub fn known(&self) -> Option<u64> {
        match self.here {
            Receivers::Counted(count) if self.receipts.is_empty() => Some(count),
            _ => None,
        }
    }

    /// Waits for the count. A process that misses the deadline counts as 0.
    pub async fn count(self) -> u64 {
        let here = self.here.count().await;
        here + await_receipts(self.receipts).await.iter().map(|receipt| receipt.count).sum::<u64>()
    }
}

/// The receipts that arrive in time. Later calls do not wait for a process that has missed the deadline until it responds again.
async fn await_receipts(queries: Vec<CountQuery>) -> Vec<Receipt> {
    let mut receipts = Vec::new();
    let deadline = meridian_rt::clock::Instant::now() + RECEIPT_TIMEOUT;
    for CountQuery { to, answer } in queries {
        let patient = !to.silent.load(Ordering::Relaxed);
        let until = if patient { deadline } else { meridian_rt::clock::Instant::now() };
        match tokio::time::timeout_at(until, answer).await {
            Ok(Ok(receipt)) => receipts.push(receipt),
            // The process has disconnected, and its subscribers with it.
            Ok(Err(_)) => {}
            Err(_) => to.silent.store(true, Ordering::Relaxed),
        }
    }
    receipts
}

/// The hub's end of the connection with one process. Dropping it removes the process's subscriptions.
#[derive(Debug)]
pub struct HubRegistration {
    hub: Arc<Hub>,
    id: u64,
    outlet: Weak<ClientOutlet>,
    receiver: mpsc::UnboundedReceiver<Messages>,
}

/// The maximum number of messages that are sent in one batch.
const BATCH_MESSAGES_MAX: usize = 256;

impl HubRegistration {
    /// Applies subscription changes and receipts from the process.
    pub fn change(&self, interests: Interests) {
        self.hub.change(self.id, interests);
    }

    /// Polls for the next batch of messages to the process. `None` if the hub has disconnected it.
    pub fn poll_take(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Option<Messages>> {
        let mut gathered = Vec::new();
        let taken = std::task::ready!(self.receiver.poll_recv_many(cx, &mut gathered, BATCH_MESSAGES_MAX));
        if taken == 0 {
            return std::task::Poll::Ready(None);
        }
        let mut together = Messages::default();
        for messages in gathered {
            together.version = together.version.max(messages.version);
            together.messages.extend(messages.messages);
        }
        if let Some(outlet) = self.outlet.upgrade() {
            outlet.sent(&together.messages);
            together.lost.extend(std::mem::take(&mut *outlet.lost.lock()));
        }
        std::task::Poll::Ready(Some(together))
    }
}

impl Drop for HubRegistration {
    fn drop(&mut self) {
        let mut clients = self.hub.clients.lock();
        self.hub.remove(&mut clients, self.id);
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::pubsub::Receipt;
    use meridian_rt::clock::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_process_is_not_awaited_again_after_a_timeout() {
        let hub = Arc::new(Hub::new());
        let following = hub.follow();
        let channel = Bytes::from_static(b"c");
        let interest = Interest {
            space: ChannelSpace::Channels.to_wire().into(),
            name: channel.clone(),
            wanted: true,
            database: 7,
        };
        following.change(Interests { changes: vec![interest], version: 1, receipts: Vec::new() });
        let database = DatabaseId(7);
        let message = Message {
            database,
            space: ChannelSpace::Channels,
            channel: channel.clone(),
            payload: Bytes::new(),
        };
        for patience in [RECEIPT_TIMEOUT, std::time::Duration::ZERO] {
            let asked = Instant::now();
            assert_eq!(hub.publish(&message, 0).count().await, 0);
            let waited = asked.elapsed();
            assert!(waited >= patience && waited < patience + RECEIPT_TIMEOUT / 10, "{waited:?}");
        }
        let census = hub.census(database, ChannelSpace::Channels, &channel);
        let receipt = Receipt { ticket: 3, count: 2, ..Receipt::default() };
        following.change(Interests { changes: Vec::new(), version: 0, receipts: vec![receipt] });
        assert_eq!(census.count().await, 2);
    }

    #[test]
    fn a_flood_or_hard_patterns_of_one_tenant_cost_no_other_its_stream() {
        let hub = Arc::new(Hub::new());
        let mut following = hub.follow();
        let interest = |number| Interest {
            space: WireSpace::Patterns.into(),
            name: format!("*{number}*").into(),
            wanted: true,
            database: 1,
        };
        following.change(Interests {
            changes: (0..1000).map(interest).collect(),
            version: 0,
            receipts: Vec::new(),
        });
        let payload = vec![0; WAITING_BYTES_MAX].into();
        let message = Message {
            database: DatabaseId(1),
            space: ChannelSpace::Channels,
            channel: Bytes::from_static(b"c"),
            payload,
        };
        (0..3).for_each(|_| hub.announce(&message));
        let taken = following.poll_take(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        let std::task::Poll::Ready(Some(Messages { messages, lost, .. })) = taken else { panic!("no batch") };
        assert_eq!(messages.len(), 1, "matching is left to the process, until its share is full");
        assert_eq!(lost, [1]);
        (0..3).for_each(|_| hub.announce(&message));
        assert!(following.outlet.upgrade().is_some_and(|outlet| !outlet.discards(DatabaseId(2))));
        drop(following);
        assert!(hub.clients.lock().wanted.is_empty());
    }

    #[test]
    fn names_of_one_database_mean_nothing_in_another() {
        let hub = Arc::new(Hub::new());
        let following = hub.follow();
        let interest = |space: ChannelSpace, name: &'static str, wanted, database| Interest {
            space: space.to_wire().into(),
            name: Bytes::from_static(name.as_bytes()),
            wanted,
            database,
        };
        let want =
            |change| following.change(Interests { changes: vec![change], version: 0, receipts: Vec::new() });
        want(interest(ChannelSpace::Patterns, "*", true, 1));
        want(interest(ChannelSpace::Channels, "news", true, 2));
        let wanting = |database| {
            let channel = Bytes::from_static(b"news");
            let payload = Bytes::new();
            let database = DatabaseId(database);
            hub.clients
                .lock()
                .wanting(&Message { database, space: ChannelSpace::Channels, channel, payload })
                .len()
        };
        assert_eq!([wanting(0), wanting(1), wanting(2)], [0, 1, 1]);
        assert_eq!(hub.names(DatabaseId(2), ChannelSpace::Channels).len(), 1);
        assert!(hub.names(DatabaseId(1), ChannelSpace::Channels).is_empty());
        want(interest(ChannelSpace::Patterns, "*", false, 1));
        want(interest(ChannelSpace::Channels, "news", false, 2));
        assert!(hub.clients.lock().wanted.is_empty());
    }
}

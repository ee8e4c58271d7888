//! Keeps this process's pub/sub subscriptions and delivers messages to the subscribers.
//!
//! The task that brings a message appends it to each subscriber's output; bytes that the socket does not accept are
//! buffered. A subscriber that does not read is disconnected at `client-output-buffer-limit pubsub`, so it never
//! blocks the publisher or another subscriber.
//!
//! **The reply of PUBLISH** is the number of deliveries in the whole cluster: a client counts once for the channel and
//! once for each of its matching patterns. A process that does not answer within a second counts as zero. Delivery is
//! at most once, and the messages of one client on one channel keep their order.
//!
//! **The guarantee of SUBSCRIBE**: a message that is published after the reply, on a reachable node of this region, is
//! delivered. The nodes of other regions learn of the subscription one trip later.
//!
//! A client that publishes to itself receives the message after the reply.

pub(crate) mod leaders;
mod losses;
mod own;
mod queue;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use meridian_command::{Protocol, ReplyWriter, Steps, wire::ChannelCounts};
use meridian_router::{
    Router,
    pubsub::{ChannelSpace, Deliver, HubClient, Message, PatternIndex, Receivers},
};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLock};

use crate::{
    admission::quota::QuotaLimiter, clients::ConnectedClient, cluster::sentinel::events::is_forged_switch,
    config::Config, connection::Output, stats::counters::DatabaseCounters,
};

pub(crate) use own::ClientSubscriptions;
use queue::{DeliveryQueue, Turn};

/// The steps of handing a message to one subscriber, which may take a system call. Its bytes add a step for every eight.
const HAND_STEPS: u64 = 1000;
/// The task that delivers queued messages yields after this many steps: about a millisecond.
const SLICE_STEPS: u64 = 400_000;
/// The steps of matching patterns that count as one command of the rate limit. A replicated budget cannot pay for them,
/// because each process has other subscribers.
const COMMAND_STEPS: u64 = 100_000;

/// The pub/sub state of one database in this process.
#[derive(Debug)]
pub(crate) struct PubSub {
    /// Channels are scoped to this database.
    pub(crate) database: DatabaseId,
    pub(crate) table: Arc<Subscriptions>,
    pub(crate) hub_client: Arc<HubClient>,
    all: Arc<AllSubscriptions>,
}

impl PubSub {
    /// Creates the pub/sub state of the default database.
    pub(crate) fn new(
        router: Arc<Router>,
        config: Arc<Config>,
        stats: Arc<DatabaseCounters>,
        limiter: Arc<QuotaLimiter>,
    ) -> PubSub {
        let all = Arc::new(AllSubscriptions::default());
        let hub_client = HubClient::new(router, Arc::<AllSubscriptions>::clone(&all));
        let table = Subscriptions::new("default".to_owned(), config, stats, limiter);
        PubSub::with(DatabaseId::DEFAULT, all, hub_client, table)
    }

    /// Creates the pub/sub state of another database in the same process.
    pub(crate) fn of(
        &self,
        database: DatabaseId,
        database_name: String,
        config: Arc<Config>,
        stats: Arc<DatabaseCounters>,
        limiter: Arc<QuotaLimiter>,
    ) -> PubSub {
        let table = Subscriptions::new(database_name, config, stats, limiter);
        PubSub::with(database, Arc::clone(&self.all), Arc::clone(&self.hub_client), table)
    }

    fn with(
        database: DatabaseId,
        all: Arc<AllSubscriptions>,
        hub_client: Arc<HubClient>,
        table: Subscriptions,
    ) -> PubSub {
        let table = Arc::new(table);
        all.0.write().insert(database, Arc::clone(&table));
        PubSub { database, table, hub_client, all }
    }
}

impl Drop for PubSub {
    fn drop(&mut self) {
        self.all.0.write().remove(&self.database);
    }
}

/// The subscription table of each database.
#[derive(Debug, Default)]
struct AllSubscriptions(RwLock<HashMap<DatabaseId, Arc<Subscriptions>>>);

impl AllSubscriptions {
    fn of(&self, database: DatabaseId) -> Option<Arc<Subscriptions>> {
        self.0.read().get(&database).cloned()
    }
}

impl Deliver for AllSubscriptions {
    fn deliver(&self, message: &Message, publisher: u64) -> Receivers {
        self.of(message.database).map_or(Receivers::Counted(0), |table| table.deliver(message, publisher))
    }

    fn lost(&self, database: Option<DatabaseId>) {
        self.report_loss(database);
    }

    fn census(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.of(database).map_or(0, |table| table.census(space, channel))
    }

    fn receivers(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.of(database).map_or(0, |table| table.receivers(space, channel))
    }

    fn subscriptions(&self, database: DatabaseId) -> Option<ChannelCounts> {
        let mut all = ChannelCounts::default();
        let Some(table) = self.of(database) else { return Some(all) };
        let names = table.names.read();
        let fit = ChannelSpace::ALL.into_iter().all(|space| {
            names.iter(space).all(|(name, subscribers)| all.add(space.into(), name, subscribers.len() as u64))
        });
        fit.then_some(all)
    }

    fn names(&self, database: DatabaseId, space: ChannelSpace) -> Vec<Bytes> {
        self.of(database).map(|table| table.all_names(space)).unwrap_or_default()
    }
}

/// A client that may subscribe.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) client: Arc<ConnectedClient>,
    pub(crate) output: Arc<Output>,
    /// Messages that the client published to itself. They are sent after the reply.
    own: Mutex<Vec<u8>>,
}

type Subscribers = BTreeMap<u64, Arc<Subscriber>>;

/// The subscribers of each channel, pattern and shard channel of one database.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    database_name: String,
    names: RwLock<SubscribedNames>,
    queue: Mutex<DeliveryQueue>,
    config: Arc<Config>,
    stats: Arc<DatabaseCounters>,
    pub(crate) limiter: Arc<QuotaLimiter>,
    /// The steps of all matching so far.
    matched_steps: AtomicU64,
}

#[derive(Debug, Default)]
struct SubscribedNames {
    channels: HashMap<Bytes, Subscribers>,
    patterns: PatternIndex<Subscribers>,
    shard_channels: HashMap<Bytes, Subscribers>,
}

impl SubscribedNames {
    /// The subscribers of a namespace by name. `None` for patterns.
    fn exact(&self, space: ChannelSpace) -> Option<&HashMap<Bytes, Subscribers>> {
        match space {
            ChannelSpace::Channels => Some(&self.channels),
            ChannelSpace::Patterns => None,
            ChannelSpace::ShardChannels => Some(&self.shard_channels),
        }
    }

    fn get(&self, space: ChannelSpace, name: &[u8]) -> Option<&Subscribers> {
        self.exact(space).map_or_else(|| self.patterns.get(name), |names| names.get(name))
    }

    fn iter(&self, space: ChannelSpace) -> impl Iterator<Item = (&Bytes, &Subscribers)> {
        let patterns = (space == ChannelSpace::Patterns).then(|| self.patterns.iter());
        self.exact(space).into_iter().flatten().chain(patterns.into_iter().flatten())
    }

    /// Changes the subscribers of a name, and removes the name if none is left.
    fn change(&mut self, space: ChannelSpace, name: &Bytes, change: impl FnOnce(&mut Subscribers)) {
        let remains = |subscribers: &mut Subscribers| {
            change(subscribers);
            !subscribers.is_empty()
        };
        let names = match space {
            ChannelSpace::Channels => &mut self.channels,
            ChannelSpace::Patterns => return self.patterns.change(name, remains),
            ChannelSpace::ShardChannels => &mut self.shard_channels,
        };
        if !remains(names.entry(name.clone()).or_default()) {
            names.remove(name);
            // The charge of a name ends with it, so the table must not stay large.
            if names.len() < names.capacity() / 8 {
                names.shrink_to_fit();
            }
        }
    }
}

impl Subscriptions {
    fn new(
        database_name: String,
        config: Arc<Config>,
        stats: Arc<DatabaseCounters>,
        limiter: Arc<QuotaLimiter>,
    ) -> Subscriptions {
        Subscriptions {
            database_name,
            names: RwLock::default(),
            queue: Mutex::new(DeliveryQueue::new()),
            config,
            stats,
            limiter,
            matched_steps: AtomicU64::new(0),
        }
    }

    pub(crate) fn insert(&self, space: ChannelSpace, names: &[Bytes], subscriber: &Arc<Subscriber>) {
        for name in names {
            // The lock is released between names, so that a shard's messages do not wait for all of them.
            self.names.write().change(space, name, |subscribers| {
                subscribers.insert(subscriber.client.id, Arc::clone(subscriber));
            });
        }
    }

    pub(crate) fn remove(&self, space: ChannelSpace, name: &Bytes, client: u64) {
        self.names.write().change(space, name, |subscribers| drop(subscribers.remove(&client)));
    }

    /// The subscriptions of these clients, as client id, namespace and name.
    pub(crate) fn names_of(&self, clients: &BTreeSet<u64>) -> Vec<(u64, ChannelSpace, Bytes)> {
        let table = self.names.read();
        let mut found = Vec::new();
        for space in ChannelSpace::ALL {
            for (name, subscribers) in table.iter(space) {
                let theirs = subscribers.keys().filter(|id| clients.contains(id));
                found.extend(theirs.map(|id| (*id, space, name.clone())));
            }
        }
        found
    }

    /// The number of names in a namespace that have subscribers in this process.
    pub(crate) fn count(&self, space: ChannelSpace) -> usize {
        let names = self.names.read();
        names.exact(space).map_or(names.patterns.len(), HashMap::len)
    }
}

/// A message's RESP2 and RESP3 encodings, each built on first use.
struct EncodedMessage<'a> {
    message: &'a Message,
    pattern: Option<&'a [u8]>,
    resp2: Vec<u8>,
    resp3: Vec<u8>,
}

impl<'a> EncodedMessage<'a> {
    fn new(message: &'a Message, pattern: Option<&'a [u8]>) -> EncodedMessage<'a> {
        EncodedMessage { message, pattern, resp2: Vec::new(), resp3: Vec::new() }
    }

    fn bytes(&mut self, protocol: Protocol) -> &[u8] {
        let message = self.message;
        let pattern = self.pattern;
        let buffer = match protocol {
            Protocol::Resp2 => &mut self.resp2,
            Protocol::Resp3 => &mut self.resp3,
        };
        if buffer.is_empty() {
            let mut reply = ReplyWriter::new(buffer, protocol);
            match pattern {
                Some(pattern) => {
                    reply.push(4);
                    reply.bulk(b"pmessage");
                    reply.bulk(pattern);
                }
                None => {
                    reply.push(3);
                    let kind: &[u8] = match message.space {
                        ChannelSpace::ShardChannels => b"smessage",
                        ChannelSpace::Channels | ChannelSpace::Patterns => b"message",
                    };
                    reply.bulk(kind);
                }
            }
            reply.bulk(&message.channel);
            reply.bulk(&message.payload);
        }
        buffer
    }
}

impl Subscriptions {
    fn hand(&self, subscribers: &Subscribers, mut message: EncodedMessage<'_>, publisher: u64) -> u64 {
        let limit = self.config.load().output_limits.pubsub;
        for (id, subscriber) in subscribers {
            if subscriber.client.is_killed() || subscriber.output.is_broken() {
                continue;
            }
            let bytes = message.bytes(subscriber.client.protocol());
            let waiting = if *id == publisher {
                let mut own = subscriber.own.lock();
                own.extend_from_slice(bytes);
                own.len()
            } else {
                subscriber.output.publish(bytes)
            };
            if limit.hard > 0 && waiting >= limit.hard {
                self.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
                tracing::info!(client = id, "closed: a subscriber that does not read");
                subscriber.client.kill();
            }
        }
        subscribers.len() as u64
    }
}

impl Subscriptions {
    fn deliver(self: &Arc<Self>, message: &Message, publisher: u64) -> Receivers {
        if is_forged_switch(message, &self.database_name) {
            return Receivers::Counted(0);
        }
        let turn = self.queue.lock().admit(message, publisher, &self.stats.pools.messages);
        match turn {
            Turn::Now => {
                let (count, steps) = self.deliver_now(message, publisher);
                if publisher == 0 && steps > 0 {
                    self.queue.lock().spend(steps);
                }
                Receivers::Counted(count)
            }
            Turn::Later { receivers, is_first } => {
                if is_first {
                    tokio::spawn(Arc::clone(self).deliver_queued());
                }
                receivers
            }
            Turn::Never => {
                // Closing their connections tells the subscribers that they may have missed messages.
                tracing::info!(
                    database = self.database_name,
                    "closed: messages are published faster than they can be delivered"
                );
                let names = self.names.read();
                let all = ChannelSpace::ALL.into_iter().flat_map(|space| names.iter(space));
                all.flat_map(|(_, subscribers)| subscribers.values())
                    .for_each(|subscriber| subscriber.client.kill());
                Receivers::Counted(0)
            }
        }
    }

    async fn deliver_queued(self: Arc<Self>) {
        let mut spent = 0;
        loop {
            let Some(queued) = self.queue.lock().take() else { return };
            let (count, steps) = self.deliver_now(&queued.message, 0);
            // Only PUBLISH waits for the count.
            let _ = queued.receivers.send(count);
            spent += steps.max(HAND_STEPS);
            if spent >= SLICE_STEPS {
                spent = 0;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns the number of deliveries, and the steps that they took.
    fn deliver_now(&self, message: &Message, publisher: u64) -> (u64, u64) {
        let names = self.names.read();
        let mut count = 0;
        if let Some(subscribers) = names.get(message.space, &message.channel) {
            count += self.hand(subscribers, EncodedMessage::new(message, None), publisher);
        }
        let budget = Steps::for_patterns(names.patterns.len());
        let mut steps = budget;
        if message.space == ChannelSpace::Channels {
            names.patterns.visit_candidates(&message.channel, &mut steps, |pattern, subscribers, steps| {
                if steps.glob(pattern, &message.channel, false) {
                    count += self.hand(subscribers, EncodedMessage::new(message, Some(pattern)), publisher);
                } else if steps.is_exhausted() {
                    // These subscribers may have missed the message. Closing the connection tells them so.
                    for subscriber in subscribers.values().filter(|subscriber| !subscriber.client.is_killed())
                    {
                        tracing::info!("closed: the patterns of subscribers take too long to match");
                        subscriber.client.kill();
                    }
                }
                true
            });
        }
        let matched = budget.0 - steps.0;
        self.charge_matching(matched);
        let bytes = (message.channel.len() + message.payload.len()) as u64;
        (count, matched + count * (HAND_STEPS + bytes / 8))
    }

    fn charge_matching(&self, steps: u64) {
        if steps > 0 && self.limiter.is_on() {
            let before = self.matched_steps.fetch_add(steps, Ordering::Relaxed);
            self.limiter.charge_work((before % COMMAND_STEPS + steps) / COMMAND_STEPS);
        }
    }

    /// The number of deliveries that a message to a channel would have in this process.
    fn receivers(&self, space: ChannelSpace, channel: &[u8]) -> u64 {
        let names = self.names.read();
        let mut count = names.get(space, channel).map_or(0, Subscribers::len);
        if space == ChannelSpace::Channels {
            let budget = Steps::for_patterns(names.patterns.len());
            let mut steps = budget;
            names.patterns.visit_candidates(channel, &mut steps, |pattern, subscribers, steps| {
                if steps.glob(pattern, channel, false) {
                    count += subscribers.len();
                }
                true
            });
            self.charge_matching(budget.0 - steps.0);
        }
        count as u64
    }

    /// The number of clients of this process that subscribe to a name.
    pub(crate) fn census(&self, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.names.read().get(space, channel).map_or(0, |subscribers| subscribers.len() as u64)
    }

    /// All names in a namespace that clients of this process subscribe to.
    pub(crate) fn all_names(&self, space: ChannelSpace) -> Vec<Bytes> {
        self.names.read().iter(space).map(|(name, _)| name.clone()).collect()
    }
}

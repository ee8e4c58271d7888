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
//! **The guarantee of SUBSCRIBE**: a message that is published after the reply, on a reachable node, is delivered.
//!
//! A client that publishes to itself receives the message after the reply.

pub(crate) mod leaders;
mod own;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use meridian_command::{Protocol, ReplyWriter, Steps};
use meridian_router::{
    Router,
    pubsub::{ChannelSpace, Deliver, HubClient, Message},
};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLock};

use crate::{
    clients::ConnectedClient, cluster::sentinel::events::is_forged_switch, config::Config,
    connection::Output, stats::counters::DatabaseCounters,
};

pub(crate) use own::ClientSubscriptions;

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
    pub(crate) fn new(router: Arc<Router>, config: Arc<Config>, stats: Arc<DatabaseCounters>) -> PubSub {
        let all = Arc::new(AllSubscriptions::default());
        let hub_client = HubClient::new(router, Arc::<AllSubscriptions>::clone(&all));
        let table =
            Subscriptions { database_name: "default".to_owned(), names: RwLock::default(), config, stats };
        PubSub::with(DatabaseId::DEFAULT, all, hub_client, table)
    }

    /// Creates the pub/sub state of another database in the same process.
    pub(crate) fn of(
        &self,
        database: DatabaseId,
        database_name: String,
        config: Arc<Config>,
        stats: Arc<DatabaseCounters>,
    ) -> PubSub {
        let table = Subscriptions { database_name, names: RwLock::default(), config, stats };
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
    fn deliver(&self, message: &Message, publisher: u64) -> u64 {
        self.of(message.database).map_or(0, |table| table.deliver(message, publisher))
    }

    fn census(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.of(database).map_or(0, |table| table.census(space, channel))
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
    config: Arc<Config>,
    stats: Arc<DatabaseCounters>,
}

#[derive(Debug, Default)]
struct SubscribedNames {
    channels: HashMap<Bytes, Subscribers>,
    patterns: HashMap<Bytes, Subscribers>,
    shard_channels: HashMap<Bytes, Subscribers>,
}

impl SubscribedNames {
    fn of(&self, space: ChannelSpace) -> &HashMap<Bytes, Subscribers> {
        match space {
            ChannelSpace::Channels => &self.channels,
            ChannelSpace::Patterns => &self.patterns,
            ChannelSpace::ShardChannels => &self.shard_channels,
        }
    }

    fn of_mut(&mut self, space: ChannelSpace) -> &mut HashMap<Bytes, Subscribers> {
        match space {
            ChannelSpace::Channels => &mut self.channels,
            ChannelSpace::Patterns => &mut self.patterns,
            ChannelSpace::ShardChannels => &mut self.shard_channels,
        }
    }
}

impl Subscriptions {
    pub(crate) fn insert(&self, space: ChannelSpace, names: &[Bytes], subscriber: &Arc<Subscriber>) {
        let mut table = self.names.write();
        for name in names {
            let subscribers = table.of_mut(space).entry(name.clone()).or_default();
            subscribers.insert(subscriber.client.id, Arc::clone(subscriber));
        }
    }

    pub(crate) fn remove(&self, space: ChannelSpace, name: &Bytes, client: u64) {
        let mut table = self.names.write();
        let names = table.of_mut(space);
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&client);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
    }

    /// The subscriptions of these clients, as client id, namespace and name.
    pub(crate) fn names_of(&self, clients: &BTreeSet<u64>) -> Vec<(u64, ChannelSpace, Bytes)> {
        let table = self.names.read();
        let mut found = Vec::new();
        for space in ChannelSpace::ALL {
            for (name, subscribers) in table.of(space) {
                let theirs = subscribers.keys().filter(|id| clients.contains(id));
                found.extend(theirs.map(|id| (*id, space, name.clone())));
            }
        }
        found
    }

    /// The number of names in a namespace that have subscribers in this process.
    pub(crate) fn count(&self, space: ChannelSpace) -> usize {
        self.names.read().of(space).len()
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
            if subscriber.client.is_killed() {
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
    fn deliver(&self, message: &Message, publisher: u64) -> u64 {
        if is_forged_switch(message, &self.database_name) {
            return 0;
        }
        let names = self.names.read();
        let mut count = 0;
        if let Some(subscribers) = names.of(message.space).get(&message.channel) {
            count += self.hand(subscribers, EncodedMessage::new(message, None), publisher);
        }
        if message.space == ChannelSpace::Channels {
            let mut steps = Steps::for_patterns(names.patterns.len());
            for (pattern, subscribers) in &names.patterns {
                if steps.glob(pattern, &message.channel, false) {
                    count += self.hand(subscribers, EncodedMessage::new(message, Some(pattern)), publisher);
                } else if steps.is_exhausted() {
                    // These subscribers may have missed the message. Closing the connection tells them so.
                    tracing::info!("closed: the patterns of subscribers take too long to match");
                    subscribers.values().for_each(|subscriber| subscriber.client.kill());
                }
            }
        }
        count
    }

    /// The number of clients of this process that subscribe to a name.
    pub(crate) fn census(&self, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.names.read().of(space).get(channel).map_or(0, |subscribers| subscribers.len() as u64)
    }

    /// All names in a namespace that clients of this process subscribe to.
    pub(crate) fn all_names(&self, space: ChannelSpace) -> Vec<Bytes> {
        self.names.read().of(space).keys().cloned().collect()
    }
}

//! Channels: who in this process subscribes to what, and how a message gets to them.
//!
//! A message is handed to subscribers by whoever brings it: it is put behind what goes out to the client already, and
//! what the socket does not take waits. A subscriber that does not read is closed at the limit for such clients
//! (`client-output-buffer-limit pubsub`); it never holds up the publisher or another subscriber.
//!
//! **What PUBLISH answers**: how many subscribers in the whole cluster the message was handed to, a client once for its
//! channel and once for every pattern of its that matches. A process that does not answer within a second counts for
//! none. A message is handed over at most once; messages of one client on one channel keep their order.
//!
//! **What SUBSCRIBE promises**: a message that is published after its reply, at a node that can be reached, arrives.
//!
//! A client that publishes to itself gets the message behind the reply.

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
    pubsub::{Deliver, HubClient, Message, ChannelSpace},
};
use meridian_topology::DatabaseId;
use parking_lot::{Mutex, RwLock};

use crate::{clients::Client, config::Config, connection::Output, stats::counters::Stats};

pub(crate) use own::ClientSubscriptions;

/// The channels as this process sees them.
#[derive(Debug)]
pub(crate) struct PubSub {
    /// Channels mean nothing outside of it.
    pub(crate) database: DatabaseId,
    pub(crate) table: Arc<Subscriptions>,
    pub(crate) follower: Arc<HubClient>,
    all: Arc<AllSubscriptions>,
}

impl PubSub {
    /// The channels of the first database.
    pub(crate) fn new(router: Arc<Router>, config: Arc<Config>, stats: Arc<Stats>) -> PubSub {
        let all = Arc::new(AllSubscriptions::default());
        let follower = HubClient::new(router, Arc::<AllSubscriptions>::clone(&all));
        PubSub::with(DatabaseId::DEFAULT, all, follower, config, stats)
    }

    /// Those of another.
    pub(crate) fn of(&self, database: DatabaseId, config: Arc<Config>, stats: Arc<Stats>) -> PubSub {
        PubSub::with(database, Arc::clone(&self.all), Arc::clone(&self.follower), config, stats)
    }

    fn with(
        database: DatabaseId,
        all: Arc<AllSubscriptions>,
        follower: Arc<HubClient>,
        config: Arc<Config>,
        stats: Arc<Stats>,
    ) -> PubSub {
        let table = Arc::new(Subscriptions { names: RwLock::default(), config, stats });
        all.0.write().insert(database, Arc::clone(&table));
        PubSub { database, table, follower, all }
    }
}

impl Drop for PubSub {
    fn drop(&mut self) {
        self.all.0.write().remove(&self.database);
    }
}

/// Who subscribes to what in which database.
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
    pub(crate) client: Arc<Client>,
    pub(crate) output: Arc<Output>,
    /// Messages that it has published itself: they follow the reply.
    own: Mutex<Vec<u8>>,
}

type Subscribers = BTreeMap<u64, Arc<Subscriber>>;

/// Who subscribes to what.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    names: RwLock<SubscribedNames>,
    config: Arc<Config>,
    stats: Arc<Stats>,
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

    /// What these clients subscribe to.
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

    /// How many names of a space have subscribers in this process.
    pub(crate) fn count(&self, space: ChannelSpace) -> usize {
        self.names.read().of(space).len()
    }
}

/// A message in both protocols, made when first needed.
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
        let (message, pattern) = (self.message, self.pattern);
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
                    // They may have missed the message. A closed connection tells them so.
                    tracing::info!("closed: the patterns of subscribers take too long to match");
                    subscribers.values().for_each(|subscriber| subscriber.client.kill());
                }
            }
        }
        count
    }

    /// How many clients of this process subscribe to a name.
    pub(crate) fn census(&self, space: ChannelSpace, channel: &[u8]) -> u64 {
        self.names.read().of(space).get(channel).map_or(0, |subscribers| subscribers.len() as u64)
    }

    /// The names that they subscribe to.
    pub(crate) fn all_names(&self, space: ChannelSpace) -> Vec<Bytes> {
        self.names.read().of(space).keys().cloned().collect()
    }
}

//! Tracks the pub/sub subscriptions of one connection.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use bytes::Bytes;
use meridian_command::{Args, ReplyError};
use meridian_router::pubsub::ChannelSpace;
use meridian_topology::NodeId;
use parking_lot::Mutex;

use super::{PubSub, Subscriber};
use crate::{
    clients::{ClientFlags, ConnectedClient},
    cluster::sentinel::{SentinelView, events::SWITCH_MASTER},
    connection::Output,
    state::buffer_pool::BufferLease,
};

/// The subscriptions of a connection; they end when it is dropped.
#[derive(Debug)]
pub(crate) struct ClientSubscriptions {
    pubsub: Arc<PubSub>,
    subscriber: Arc<Subscriber>,
    /// The subscribed names, indexed in the order of [`ChannelSpace`].
    names: [BTreeSet<Bytes>; 3],
    /// On a cluster listener: for each shard channel, the other node that led its slot at the time of subscription.
    leaders: BTreeMap<Bytes, Option<NodeId>>,
    /// While subscribed to Sentinel events: the masters as the client was last told of them, or could have asked for them.
    pub(crate) masters: Option<Vec<SentinelView>>,
    /// The names select Sentinel events, and no published message: the client may not even have logged in.
    is_for_events: bool,
    lease: BufferLease,
}

/// The bytes charged to the buffer pool for a subscribed name. Includes the copy that the nodes keep.
fn weight(space: ChannelSpace, name: &[u8]) -> usize {
    // A pattern may have nodes of its own in the index.
    2 * name.len() + if space == ChannelSpace::Patterns { 2048 } else { 512 }
}

fn place(space: ChannelSpace) -> usize {
    match space {
        ChannelSpace::Channels => 0,
        ChannelSpace::Patterns => 1,
        ChannelSpace::ShardChannels => 2,
    }
}

impl ClientSubscriptions {
    pub(crate) fn new(
        pubsub: Arc<PubSub>,
        client: Arc<ConnectedClient>,
        output: Arc<Output>,
        lease: BufferLease,
        is_for_events: bool,
    ) -> ClientSubscriptions {
        let subscriber = Arc::new(Subscriber { client, output, own: Mutex::default() });
        ClientSubscriptions {
            pubsub,
            subscriber,
            names: Default::default(),
            leaders: BTreeMap::new(),
            masters: None,
            is_for_events,
            lease,
        }
    }

    pub(crate) fn subscriber(&self) -> &Arc<Subscriber> {
        &self.subscriber
    }

    /// Reserves buffer space for these names. Each must then be passed to [`add`](Self::add).
    ///
    /// # Errors
    /// Fails if the database's request buffers are full.
    pub(crate) fn reserve(&mut self, space: ChannelSpace, names: &Args<'_>) -> Result<(), ReplyError> {
        self.lease.grow(names.iter().map(|name| weight(space, name)).sum())
    }

    /// Adds a name and returns whether it is new. Messages are delivered only once it is also in the database's
    /// subscription table.
    pub(crate) fn add(&mut self, space: ChannelSpace, name: &Bytes) -> bool {
        let new = self.names[place(space)].insert(name.clone());
        if new {
            self.want(space, name, true);
            self.show();
        } else {
            self.lease.set(self.lease.bytes() - weight(space, name));
        }
        new
    }

    /// Records the leader of a newly added shard channel's slot. `None`: no other node leads it.
    pub(crate) fn note_leader(&mut self, name: Bytes, leader: Option<NodeId>) {
        self.leaders.insert(name, leader);
    }

    /// Whether a leader change may end one of the subscriptions, or cause a message.
    pub(crate) fn follows_leaders(&self) -> bool {
        !self.leaders.is_empty() || self.masters.is_some()
    }

    /// Whether the client subscribes to this name.
    pub(crate) fn has(&self, space: ChannelSpace, name: &[u8]) -> bool {
        self.names[place(space)].contains(name)
    }

    /// The shard channels whose slot another node has taken over. `leader` returns a channel's current leader, with
    /// the same meaning as in [`ClientSubscriptions::note_leader`].
    pub(crate) fn moved(&self, leader: impl Fn(&[u8]) -> Option<NodeId>) -> Vec<Bytes> {
        let moved = self
            .leaders
            .iter()
            .filter(|(name, before)| leader(name).is_some_and(|now| Some(now) != **before));
        moved.map(|(name, _)| name.clone()).collect()
    }

    /// Ends a subscription, if there is one.
    pub(crate) fn remove(&mut self, space: ChannelSpace, name: &Bytes) {
        if self.names[place(space)].remove(name) {
            if space == ChannelSpace::ShardChannels {
                self.leaders.remove(name);
            }
            let has_events = self.is_for_events && self.len() > 0
                || self.has(ChannelSpace::Channels, SWITCH_MASTER)
                || self.has(ChannelSpace::Patterns, SWITCH_MASTER);
            if !has_events {
                self.masters = None;
            }
            self.lease.set(self.lease.bytes() - weight(space, name));
            self.pubsub.table.remove(space, name, self.subscriber.client.id);
            self.want(space, name, false);
            self.show();
        }
    }

    /// All subscribed names of a namespace.
    pub(crate) fn names(&self, space: ChannelSpace) -> Vec<Bytes> {
        self.names[place(space)].iter().cloned().collect()
    }

    /// The count shown in a subscribe or unsubscribe confirmation. Shard channels are counted separately from channels
    /// and patterns.
    pub(crate) fn shown_count(&self, space: ChannelSpace) -> usize {
        match space {
            ChannelSpace::ShardChannels => self.names[2].len(),
            ChannelSpace::Channels | ChannelSpace::Patterns => self.names[0].len() + self.names[1].len(),
        }
    }

    /// The total number of subscriptions.
    pub(crate) fn len(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// Ends all subscriptions.
    pub(crate) fn clear(&mut self) {
        for space in ChannelSpace::ALL {
            for name in self.names(space) {
                self.remove(space, &name);
            }
        }
    }

    /// Takes the pending messages that the client has published to itself.
    pub(crate) fn take_messages(&self) -> Vec<u8> {
        mem::take(&mut *self.subscriber.own.lock())
    }

    fn want(&self, space: ChannelSpace, name: &Bytes, is_wanted: bool) {
        if !self.is_for_events {
            self.pubsub.hub_client.want(self.pubsub.database, space, name, is_wanted);
        }
    }

    fn show(&self) {
        let client = &self.subscriber.client;
        client.set(ClientFlags::PUBSUB, self.len() > 0);
        client.set_subscriptions([0, 1, 2].map(|at| self.names[at].len()));
    }
}

impl Drop for ClientSubscriptions {
    fn drop(&mut self) {
        self.clear();
    }
}

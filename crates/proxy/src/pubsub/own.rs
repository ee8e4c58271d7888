//! What one connection subscribes to.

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
    clients::{Client, ClientFlags},
    connection::Output,
    state::buffer_pool::BufferLease,
};

/// The subscriptions of a connection; they end when it is dropped.
#[derive(Debug)]
pub(crate) struct ClientSubscriptions {
    pubsub: Arc<PubSub>,
    subscriber: Arc<Subscriber>,
    /// In the order of [`ChannelSpace`].
    names: [BTreeSet<Bytes>; 3],
    /// At a cluster listener: for each shard channel, the other node that led its slot when it was subscribed to.
    leaders: BTreeMap<Bytes, Option<NodeId>>,
    lease: BufferLease,
}

/// The bytes that a name counts for: the nodes keep it too.
fn weight(name: &[u8]) -> usize {
    2 * name.len() + 512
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
        client: Arc<Client>,
        output: Arc<Output>,
        lease: BufferLease,
    ) -> ClientSubscriptions {
        let subscriber = Arc::new(Subscriber { client, output, own: Mutex::default() });
        ClientSubscriptions { pubsub, subscriber, names: Default::default(), leaders: BTreeMap::new(), lease }
    }

    pub(crate) fn subscriber(&self) -> &Arc<Subscriber> {
        &self.subscriber
    }

    /// Makes room for names, each of which is [added](Own::add) next.
    ///
    /// # Errors
    /// If the buffers of the database are full.
    pub(crate) fn reserve(&mut self, names: &Args<'_>) -> Result<(), ReplyError> {
        self.lease.grow(names.iter().map(weight).sum())
    }

    /// Notes a name; whether it is new. Messages come once it is in the table.
    pub(crate) fn add(&mut self, space: ChannelSpace, name: &Bytes) -> bool {
        let new = self.names[place(space)].insert(name.clone());
        if new {
            self.pubsub.follower.want(self.pubsub.database, space, name, true);
            self.show();
        } else {
            self.lease.set(self.lease.bytes() - weight(name));
        }
        new
    }

    /// Notes who leads the slot of a shard channel that was added; `None`: no other node.
    pub(crate) fn note_leader(&mut self, name: Bytes, leader: Option<NodeId>) {
        self.leaders.insert(name, leader);
    }

    /// Whether a change of leaders may end a subscription.
    pub(crate) fn follows_leaders(&self) -> bool {
        !self.leaders.is_empty()
    }

    /// The shard channels whose slot another node has taken over. `leader` answers as for [`ClientSubscriptions::note_leader`].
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
            self.lease.set(self.lease.bytes() - weight(name));
            self.pubsub.table.remove(space, name, self.subscriber.client.id);
            self.pubsub.follower.want(self.pubsub.database, space, name, false);
            self.show();
        }
    }

    /// All names of a space.
    pub(crate) fn names(&self, space: ChannelSpace) -> Vec<Bytes> {
        self.names[place(space)].iter().cloned().collect()
    }

    /// The number that a confirmation of that space carries: shard channels are counted by themselves.
    pub(crate) fn shown_count(&self, space: ChannelSpace) -> usize {
        match space {
            ChannelSpace::ShardChannels => self.names[2].len(),
            ChannelSpace::Channels | ChannelSpace::Patterns => self.names[0].len() + self.names[1].len(),
        }
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// Ends all.
    pub(crate) fn clear(&mut self) {
        for space in ChannelSpace::ALL {
            for name in self.names(space) {
                self.remove(space, &name);
            }
        }
    }

    /// The messages that the client has sent to itself and not got yet.
    pub(crate) fn take_messages(&self) -> Vec<u8> {
        mem::take(&mut *self.subscriber.own.lock())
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

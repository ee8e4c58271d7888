//! Messages on channels, over all processes of a cluster.
//!
//! Every node has a [`Hub`]. A process with subscribers follows the hub of every node ([`HubClient`]): it tells which
//! names its subscribers want and gets the messages on them. A message is published at one hub, which hands it to all
//! followers that want it, in the order in which it took them, and adds up how many subscribers each has handed it to.
//! Delivery is at most once, as in Redis: what is under way when a stream breaks is lost.
//!
//! Questions about clients of other processes go the same ways ([`QueryHandler`]): a process also tells the hubs the names
//! that it answers to.

mod client;
mod hub;
mod questions;

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use meridian_proto::pubsub::Space as WireSpace;
use meridian_topology::DatabaseId;

pub use client::HubClient;
pub use hub::{HubRegistration, Hub, InFlightPublish};
pub use questions::{QueryOutcome, QueryHandler, InFlightQuery};

/// How long a publisher waits for the processes that got a message to say to how many they handed it.
pub(crate) const RECEIPT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a name is the name of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelSpace {
    /// SUBSCRIBE.
    Channels,
    /// PSUBSCRIBE.
    Patterns,
    /// SSUBSCRIBE.
    ShardChannels,
}

impl ChannelSpace {
    /// All of them.
    pub const ALL: [ChannelSpace; 3] = [ChannelSpace::Channels, ChannelSpace::Patterns, ChannelSpace::ShardChannels];

    pub(crate) fn to_wire(self) -> WireSpace {
        match self {
            ChannelSpace::Channels => WireSpace::Channels,
            ChannelSpace::Patterns => WireSpace::Patterns,
            ChannelSpace::ShardChannels => WireSpace::ShardChannels,
        }
    }

    /// `None` for what has no subscribers.
    pub fn of_wire(space: WireSpace) -> Option<ChannelSpace> {
        match space {
            WireSpace::Unspecified | WireSpace::Processes => None,
            WireSpace::Channels => Some(ChannelSpace::Channels),
            WireSpace::Patterns => Some(ChannelSpace::Patterns),
            WireSpace::ShardChannels => Some(ChannelSpace::ShardChannels),
        }
    }
}

/// What is handed to subscribers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Only its users hear of it.
    pub database: DatabaseId,
    /// Channels (patterns match these too) or shard channels.
    pub space: ChannelSpace,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// The subscribers of this process.
pub trait Deliver: Send + Sync + Debug {
    /// Hands a message to all that want it and says how many those are. `publisher` is the client of this process that
    /// published it, or 0. Must be quick and must not block.
    fn deliver(&self, message: &Message, publisher: u64) -> u64;

    /// How many subscribers a channel has; patterns do not count.
    fn census(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64;

    /// All names that users of a database want.
    fn names(&self, database: DatabaseId, space: ChannelSpace) -> Vec<Bytes>;
}

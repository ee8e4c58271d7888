//! Delivers pub/sub messages across all processes of a cluster.
//!
//! Every node has a [`Hub`]. A process with subscribers is a client of every node's hub ([`HubClient`]): it registers
//! the channels and patterns of its subscribers, and receives the matching messages. A message is published at one
//! hub, which forwards it, in publication order, to all interested processes and sums their receiver counts. Delivery
//! is at most once, as in Redis: messages in flight are lost when a stream breaks.
//!
//! Queries about clients of other processes use the same streams ([`QueryHandler`]): a process also registers with the hubs
//! the names under which it can be queried.

mod client;
mod hub;
mod index;
mod questions;
mod receivers;

use std::{fmt::Debug, time::Duration};

use bytes::Bytes;
use meridian_command::wire::ChannelCounts;
use meridian_proto::pubsub::Space as WireSpace;
use meridian_topology::DatabaseId;
use tokio::sync::oneshot;

pub use client::{HubClient, SubscriberCount};
pub use hub::{Hub, HubRegistration, InFlightPublish};
pub use index::{PatternIndex, spend, visit_prefixes};
pub use questions::{InFlightQuery, ProcessDirectory, QueryHandler, QueryOutcome};
pub(crate) use receivers::ReceiverInputs;
pub use receivers::receivers_question;

/// How long a publisher waits for the receiving processes to report their receiver counts.
pub(crate) const RECEIPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The namespace of a subscription.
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
    /// All namespaces.
    pub const ALL: [ChannelSpace; 3] =
        [ChannelSpace::Channels, ChannelSpace::Patterns, ChannelSpace::ShardChannels];

    pub(crate) fn to_wire(self) -> WireSpace {
        match self {
            ChannelSpace::Channels => WireSpace::Channels,
            ChannelSpace::Patterns => WireSpace::Patterns,
            ChannelSpace::ShardChannels => WireSpace::ShardChannels,
        }
    }

    /// Converts from the wire type. `None` for namespaces that have no subscribers.
    pub fn of_wire(space: WireSpace) -> Option<ChannelSpace> {
        match space {
            WireSpace::Unspecified | WireSpace::Processes => None,
            WireSpace::Channels => Some(ChannelSpace::Channels),
            WireSpace::Patterns => Some(ChannelSpace::Patterns),
            WireSpace::ShardChannels => Some(ChannelSpace::ShardChannels),
        }
    }
}

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Only subscribers of this database receive the message.
    pub database: DatabaseId,
    /// Channels (patterns match these too) or shard channels.
    pub space: ChannelSpace,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// The number of a message's receivers in this process.
#[derive(Debug)]
pub enum Receivers {
    /// The message is delivered.
    Counted(u64),
    /// The message waits behind others of its database. The sender is dropped if the message is discarded.
    Queued(oneshot::Receiver<u64>),
}

impl Receivers {
    /// Waits until the message is delivered.
    pub async fn count(self) -> u64 {
        match self {
            Receivers::Counted(count) => count,
            Receivers::Queued(count) => count.await.unwrap_or(0),
        }
    }
}

/// Delivers messages to the subscribers of this process.
pub trait Deliver: Send + Sync + Debug {
    /// Delivers a message to all matching subscribers and returns their number. `publisher` is the client of this
    /// process that published it, or 0. Must be quick and must not block.
    fn deliver(&self, message: &Message, publisher: u64) -> Receivers;

    /// Reports that messages of another node may be missing: those of one database, or of any.
    fn lost(&self, database: Option<DatabaseId>);

    /// How many subscribers a channel has; patterns do not count.
    fn census(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64;

    /// The number that [`Deliver::deliver`] would return for a message to a channel.
    fn receivers(&self, database: DatabaseId, space: ChannelSpace, channel: &[u8]) -> u64;

    /// The subscribers of each channel and pattern of a database. `None` if they do not fit.
    fn subscriptions(&self, database: DatabaseId) -> Option<ChannelCounts>;

    /// All channels or patterns in a namespace that have subscribers in a database.
    fn names(&self, database: DatabaseId, space: ChannelSpace) -> Vec<Bytes>;
}

//! The protobuf types and gRPC services generated from `/proto`, and their conversions to and from the workspace's
//! domain types.
//!
//! A service that is not on the path of commands has a `Client` and an `add_service` in its module. Use those: tonic's generic
//! clients and servers would be compiled again in the calling crate.

#![allow(
    missing_docs,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::pedantic,
    unreachable_pub,
    unused_qualifications,
    reason = "generated code"
)]

mod capacity;
pub mod convert;
pub mod samples;

/// The header that every call of the exec service carries: the id of the intended cluster, as 32 hexadecimal digits.
/// It guards against an address that has been reassigned to a node of another cluster.
pub const CLUSTER_HEADER: &str = "meridian-cluster";

/// The header with which a proxy promises heartbeats for its blocked clients on an exec stream. Only the
/// previous release reads it, and refuses a stream without it.
pub const HEARTBEATS_HEADER: &str = "meridian-heartbeats";

/// The largest messages of a client or a server, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MessageLimits {
    pub received: usize,
    pub sent: usize,
}

impl MessageLimits {
    /// The defaults of gRPC.
    pub const DEFAULT: MessageLimits = MessageLimits::receiving(4 << 20);

    /// Limits only received messages.
    pub const fn receiving(bytes: usize) -> MessageLimits {
        MessageLimits { received: bytes, sent: usize::MAX }
    }

    /// The same limit in both directions.
    pub const fn both(bytes: usize) -> MessageLimits {
        MessageLimits { received: bytes, sent: bytes }
    }
}

/// Command execution between proxies and shards.
pub mod exec {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.exec.v1");
    }
}

/// The control plane's state and commands.
pub mod meta {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.meta.v1");
    }
}

/// Samples of recent activity.
pub mod activity {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.activity.v1");
    }
}

/// Administration of nodes.
pub mod admin {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.admin.v1");
        tonic::include_proto!("meridian.admin.v1.boxed");
    }
}

/// Raft messages between the replicas of a shard.
pub mod raft {
    tonic::include_proto!("meridian.raft.v1");
}

/// Pub/Sub messages between processes.
pub mod pubsub {
    tonic::include_proto!("meridian.pubsub.v1");
}

/// Consistency checks between the replicas of a shard.
pub mod consistency {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.consistency.v1");
        tonic::include_proto!("meridian.consistency.v1.boxed");
    }
}

/// Consistent exports of databases.
pub mod copies {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.copies.v1");
        tonic::include_proto!("meridian.copies.v1.boxed");
    }
}

/// The calls of a slot move, between the leaders of the source shard and the target shard.
pub mod slots {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.slots.v1");
        tonic::include_proto!("meridian.slots.v1.boxed");
    }
}

/// Copies of unarchived changes between the replicas of a shard.
pub mod spools {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.spools.v1");
        tonic::include_proto!("meridian.spools.v1.boxed");
    }
}

//! The protobuf types and gRPC services generated from `/proto`, and their conversions to and from the workspace's
//! domain types.

#![allow(
    missing_docs,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::pedantic,
    unreachable_pub,
    unused_qualifications,
    reason = "generated code"
)]

pub mod convert;
pub mod samples;

/// The header that every call of the exec service carries: the id of the intended cluster, as 32 hexadecimal digits.
/// It guards against an address that has been reassigned to a node of another cluster.
pub const CLUSTER_HEADER: &str = "meridian-cluster";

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
    }
}

/// Consistent exports of databases.
pub mod copies {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.copies.v1");
    }
}

/// Slot migration between the leaders of the source shard and the target shard.
pub mod slots {
    pub use v1::*;

    pub mod v1 {
        tonic::include_proto!("meridian.slots.v1");
    }
}

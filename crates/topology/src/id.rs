//! Defines a newtype for every identifier, so that a node id cannot be used as a shard id.

use std::{str::FromStr, sync::Arc};

use derive_more::Display;

/// Identifies a node for the life of the cluster. Assigned by the meta group, starts at 1, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct NodeId(pub u64);

/// Identifies a shard, which is one Raft group. Shard 0 is the meta group; data shards start at 1.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Display,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct ShardId(pub u32);

impl ShardId {
    /// The group that holds the cluster map.
    pub const META: ShardId = ShardId(0);

    /// Its name in tables, events and metrics: its number, or `meta`.
    pub fn label(self) -> String {
        if self == ShardId::META { "meta".to_owned() } else { self.to_string() }
    }
}

/// Identifies a database. 0 is the database `default`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct DatabaseId(pub u32);

impl DatabaseId {
    /// The database that always exists.
    pub const DEFAULT: DatabaseId = DatabaseId(0);
}

/// Version of the cluster map; grows by one with every change of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct Epoch(pub u64);

/// Identifies a cluster permanently: 128 random bits, generated at bootstrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
#[display("{_0:032x}")]
pub struct ClusterId(pub u128);

/// The text is not 32 hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cluster id is 32 hexadecimal digits")]
pub struct ParseClusterIdError;

impl FromStr for ClusterId {
    type Err = ParseClusterIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() != 32 {
            return Err(ParseClusterIdError);
        }
        u128::from_str_radix(text, 16).map(ClusterId).map_err(|_| ParseClusterIdError)
    }
}

/// A geographic failure domain, whose nodes can all fail together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct Region(pub Arc<str>);

/// A failure domain inside a region.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Display)]
pub struct Zone(pub Arc<str>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_id_survives_text() {
        let id = ClusterId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("12".parse::<ClusterId>(), Err(ParseClusterIdError));
    }
}

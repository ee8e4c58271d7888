//! Conversions between protobuf messages and the workspace's domain types, in one file per message.
//!
//! Converting to a message always succeeds. Converting from one fails with [`InvalidField`] if a field is invalid, because
//! data from the network or a disk is never trusted.

mod access;
mod auto_spread;
mod backups;
mod billing;
mod cluster_map;
mod database;
mod endpoint;
mod jobs;
mod live_migration;
mod manage;
mod map_delta;
mod map_stream;
mod node;
mod placement;
mod scaling;
mod shard;

pub use cluster_map::{bytes_of_u128, u128_of_bytes};
pub use database::{range_of, run_of, runs_of};
pub use map_delta::changed_databases;
pub use map_stream::{MapAssembler, MapDigest, MapPages};

/// A field of a protobuf message has an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidField {
    /// The field, as `message.field`.
    pub field: &'static str,
}

impl InvalidField {
    pub(crate) fn at(field: &'static str) -> InvalidField {
        InvalidField { field }
    }
}

impl std::fmt::Display for InvalidField {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the field {} of a message is invalid", self.field)
    }
}

impl std::error::Error for InvalidField {}

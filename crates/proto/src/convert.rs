//! Conversions between protobuf messages and the workspace's domain types, in one file per message.
//!
//! Converting to a message always succeeds. Converting from one fails with [`InvalidField`] if a field is invalid, because
//! data from the network or a disk is never trusted.

#[macro_use]
mod field;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the field {field} of a message is invalid")]
pub struct InvalidField {
    /// The field, as `message.field`, or its enum.
    pub field: &'static str,
}

impl InvalidField {
    pub(crate) fn at(field: &'static str) -> InvalidField {
        InvalidField { field }
    }
}

impl From<std::convert::Infallible> for InvalidField {
    fn from(never: std::convert::Infallible) -> InvalidField {
        match never {}
    }
}

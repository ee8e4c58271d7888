//! Describes where the data of a node lies. The doc comments become descriptions in the OpenAPI document.

use meridian_proto::admin::StatusResponse;
use schemars::JsonSchema;
use serde::Serialize;

/// The data of a node's replicas, in memory and on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct NodeData {
    /// All of it.
    pub bytes: u64,
    /// The most that the node may hold: `maxdata`, or else `maxmemory`, or else what its machine has room for.
    pub limit_bytes: u64,
    /// The part that is in memory.
    pub resident_bytes: u64,
    /// The most that may be in memory.
    pub cache_bytes: u64,
    /// The keys that commands have read from disk since the node started.
    pub disk_reads: u64,
}

impl NodeData {
    pub(super) fn of(status: &StatusResponse) -> Option<NodeData> {
        let cache = status.cache?;
        Some(NodeData {
            bytes: status.data_bytes,
            limit_bytes: cache.data_limit_bytes(),
            resident_bytes: status.data_bytes.saturating_sub(cache.cold_bytes),
            cache_bytes: cache.cache_bytes,
            disk_reads: cache.disk_reads,
        })
    }
}

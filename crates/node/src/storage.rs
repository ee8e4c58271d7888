//! Verifies a node's data directory at the start, by the rules that follow from its saved cluster map.

use std::sync::Arc;

use meridian_rt::blocking;
use meridian_storage::{Completions, Inspection, LogOptions, StorageOptions, Verified};
use meridian_topology::{ClusterMap, Epoch, Feature, Format, NodeId, ShardId};

use crate::{
    cluster_map::file::MapFile,
    lifecycle::reconcile::has_other_voters,
    node::{LogLimits, NodeOptions, StartError},
};

/// A data directory that has passed all checks, and is unchanged.
pub(crate) struct VerifiedDirectory {
    pub(crate) storage: Verified,
    /// The saved map; an empty one if the directory belongs to no cluster.
    pub(crate) map: Arc<ClusterMap>,
    pub(crate) node: NodeId,
}

/// Locks and reads the directory. It writes nothing.
pub(crate) async fn verify(options: &NodeOptions) -> Result<VerifiedDirectory, StartError> {
    let disk = Arc::clone(&options.disk);
    let data = options.data.clone();
    let keys = options.keys.clone();
    let log = log_options(options.limits);
    let spool_bytes = options.limits.spool_bytes;
    blocking::offload(move || {
        let inspection =
            Inspection::begin(disk, &data, Format::NEWEST, keys.clone()).map_err(StartError::Storage)?;
        let identity = inspection.identity();
        let map = match identity {
            Some(_) => MapFile::new(inspection.disk(), data, keys).load().map_err(StartError::Disk)?,
            None => ClusterMap::default(),
        };
        let id = identity.map_or(NodeId::default(), |identity| NodeId(identity.node));
        // A start raises the directory's format before the log records its segments, so it decides only if the map is lost.
        let format = if map.epoch == Epoch(0) { inspection.format() } else { map.format };
        let map = Arc::new(map);
        let is_placed = {
            let map = Arc::clone(&map);
            move |group| map.shards.get(&ShardId(group)).is_some_and(|info| info.replicas.contains_key(&id))
        };
        let saved = Arc::clone(&map);
        let options = StorageOptions {
            log: LogOptions {
                requires_head: format.has(Feature::RecordedSegments),
                reports_cuts: format.has(Feature::ConfirmedTails),
                has_other_copies: map.epoch > Epoch(0)
                    && map
                        .shards
                        .keys()
                        .all(|shard| !is_placed(shard.0) || has_other_voters(&map, *shard, id)),
                ..log
            },
            spool_bytes,
            is_placed: Box::new(is_placed.clone()),
            // The node does not need a removed replica to start, and keeps its damaged file.
            has_other_copies: Box::new(move |group| {
                has_other_voters(&map, ShardId(group), id) || map.epoch > Epoch(0) && !is_placed(group)
            }),
        };
        let storage = inspection.verify(options).map_err(StartError::Storage)?;
        Ok(VerifiedDirectory { storage, map: saved, node: id })
    })
    .await
}

/// Builds the log's options. Multiple completions of one fsync run together in one runtime task, which costs a single
/// cross-thread wakeup; the tasks that they wake need no further one. A single completion runs inline and wakes its
/// waiter directly.
fn log_options(limits: LogLimits) -> LogOptions {
    let runtime = tokio::runtime::Handle::current();
    let runner = move |completions: Completions| {
        if completions.count() > 1 {
            runtime.spawn(async move { completions.run() });
        } else {
            completions.run();
        }
    };
    LogOptions {
        segment_bytes: limits.segment_bytes,
        cache_bytes: limits.cache_bytes,
        runner: Some(Arc::new(runner)),
        ..LogOptions::default()
    }
}

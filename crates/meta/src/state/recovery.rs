//! Carries the newest known map over into a recovered meta group.
//!
//! Nodes receive maps faster than a meta replica catches up, and act on them: they open shards and move slots. A
//! recovered group that continued from an older map would make them delete surviving data.

use bytes::Bytes;
use meridian_proto::meta::{self, command::Kind};
use meridian_rt::random::mix;
use meridian_topology::{ClusterMap, Feature};
use prost::Message;

use super::{AppliedMetaCommand, CommandRejection, MetaState};

/// The lost entries may have given ids to nodes that still exist. This is twice the size of the largest cluster.
const SKIPPED_NODE_IDS: u64 = 100;

/// The log entry that makes a recovered meta group continue from `known`.
pub fn adoption(known: &ClusterMap) -> Bytes {
    let kind = Some(Kind::AdoptMap(known.into()));
    meta::Command { kind, format: known.format.number(), ..meta::Command::default() }.encode_to_vec().into()
}

impl MetaState {
    /// The [uid](meridian_topology::Database::uid) of the database that a command creates. It comes from the command's
    /// random request id and its time, because a recovery takes back every counter of the state.
    pub(super) fn new_uid(&self, request: &[u8], time_ms: u64) -> u64 {
        if !self.map.format.has(Feature::Lineage) {
            return 0;
        }
        let mixed = request.iter().fold(mix(time_ms), |mixed, byte| mix(mixed ^ u64::from(*byte)));
        // JSON readers keep 53 bits of a number.
        (mixed >> 11).max(1)
    }

    pub(super) fn adopt_map(
        &mut self,
        map: meta::ClusterMap,
    ) -> Result<AppliedMetaCommand, CommandRejection> {
        let map = ClusterMap::try_from(map).map_err(|_| CommandRejection::Invalid("the map is invalid"))?;
        let changed = map.cluster == self.map.cluster && map.epoch > self.map.epoch;
        if changed {
            let nodes = map.nodes.keys().chain(&map.removed);
            self.next_node = nodes.map(|node| node.0 + 1).fold(self.next_node, u64::max);
            self.next_shard = map.shards.keys().map(|shard| shard.0 + 1).fold(self.next_shard, u32::max);
            self.next_database = map.databases.keys().map(|id| id.0 + 1).fold(self.next_database, u32::max);
            self.tokens.retain(|_, node| map.nodes.contains_key(node));
            self.map = map;
        }
        if self.map.format.has(Feature::StaleSurvivors) {
            self.next_node += SKIPPED_NODE_IDS;
        }
        Ok(AppliedMetaCommand { epoch: self.map.epoch, changed, node: None })
    }
}

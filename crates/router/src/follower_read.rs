//! Serves follower reads: sends reads to the nearest replica of a shard, whether or not it is the leader.
//!
//! These reads change nothing and are not ordered among each other, so they need neither the link's session nor its
//! stream. A replica in this process is read by a function call, any other by a separate RPC. A replica that cannot
//! serve a read rejects it, and the caller falls back to the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use meridian_proto::exec::{ExecRequest, ExecStatus, exec_service_client::ExecServiceClient};
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;
use tonic::Status;

use crate::{
    Link, Router,
    limits::MESSAGE_BYTES,
    local::{FollowerReadReply, ReadBound, ReadPoint, Replica},
    peer::with_cluster_id,
};

/// Time allowed for a read at another node on top of the network round trips: the replica may have to wait for a log
/// entry.
const READ_TIMEOUT_MARGIN: Duration = Duration::from_millis(30);
/// How long a replica is skipped after it has failed to catch up for a read, or to respond in time.
const REPLICA_COOLDOWN: Duration = Duration::from_secs(1);

/// The end of the cooldown of each replica that has failed a read.
#[derive(Debug, Default)]
pub(crate) struct Cooldowns(Mutex<BTreeMap<(NodeId, ShardId), Instant>>);

impl Cooldowns {
    fn begin(&self, node: NodeId, shard: ShardId) {
        let mut ends = self.0.lock();
        ends.retain(|_, end| *end > Instant::now());
        ends.insert((node, shard), Instant::now() + REPLICA_COOLDOWN);
    }

    fn lasts(&self, node: NodeId, shard: ShardId) -> bool {
        self.0.lock().get(&(node, shard)).is_some_and(|end| *end > Instant::now())
    }
}

impl Router {
    /// The highest slot version of a database that this process knows of, from the map or from shards. It has routed no
    /// command by a later one.
    pub fn newest_slot_version(&self, database: DatabaseId) -> u64 {
        let mapped = self.map().databases.get(&database).map_or(0, |database| database.version);
        mapped.max(self.redirects.heard(database))
    }

    /// The links to the shards that own slots of a database in the map, and to those that shards have named since. Any other
    /// shard that has answered for the database has lost its slots by [`Router::newest_slot_version`], if that is called
    /// afterwards.
    pub fn possible_owners(&self, database: DatabaseId) -> Vec<Arc<Link>> {
        let map = self.map();
        let Some(mapped) = map.databases.get(&database) else { return Vec::new() };
        let named = self.redirects.owners_since(database, mapped.version);
        mapped.slots.shards().into_iter().chain(named).filter_map(|shard| self.link_to(shard)).collect()
    }

    /// Serves reads from the replica in this process, if that is possible without waiting.
    pub fn follower_read(
        &self,
        link: &Link,
        database: DatabaseId,
        wanted: ReadBound,
        commands: &[u8],
        replies: &mut Vec<u8>,
    ) -> FollowerReadReply {
        match self.replica_here(link.shard()) {
            Some(replica) => replica.follower_read(database, wanted, commands, replies),
            None => FollowerReadReply::Later,
        }
    }

    /// Serves reads from the nearest replica, which may wait briefly until it is as fresh as `wanted`. `None` means
    /// that the caller must read from the leader, because it is nearer or no other replica can serve the reads.
    pub async fn read_nearest_replica(
        &self,
        link: &Link,
        database: DatabaseId,
        wanted: ReadBound,
        count: u32,
        commands: Bytes,
    ) -> Option<(Bytes, ReadPoint)> {
        let shard = link.shard();
        if let (Some(replica), Some(node)) = (self.replica_here(shard), self.node()) {
            if self.cooldowns.lasts(node, shard) {
                return None;
            }
            let answer = replica.follower_read_soon(database, wanted, commands).await;
            if answer.is_none() {
                self.cooldowns.begin(node, shard);
            }
            return answer;
        }
        let (node, round_trip) = self.nearest(link)?;
        let sent = commands.len();
        let request = ExecRequest {
            shard: shard.0,
            database: database.0,
            count,
            commands,
            min_index: wanted.index,
            slot_version: wanted.slot_version,
            max_age_ms: wanted.max_age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            ..ExecRequest::default()
        };
        let within = round_trip * 3 + READ_TIMEOUT_MARGIN;
        match tokio::time::timeout(within, self.call_replica(node, request)).await {
            Ok(Ok(answer)) => {
                self.meter_exchange(
                    node,
                    database,
                    sent + answer.as_ref().map_or(0, |(replies, _)| replies.len()),
                );
                answer
            }
            Ok(Err(status)) => {
                tracing::debug!(%shard, %node, %status, "a replica did not answer a read");
                self.cooldowns.begin(node, shard);
                None
            }
            Err(_) => {
                self.cooldowns.begin(node, shard);
                None
            }
        }
    }

    pub(crate) fn replica_here(&self, shard: ShardId) -> Option<Arc<dyn Replica>> {
        self.local.as_ref()?.replicas.replica(shard)
    }

    /// The remote replica to read from and its round-trip time: one in this node's zone if possible, then the fastest.
    /// `None` if that is the leader, or if none is usable.
    fn nearest(&self, link: &Link) -> Option<(NodeId, Duration)> {
        let shard = link.shard();
        let leader = link.target();
        let map = self.map();
        let nodes: Vec<NodeId> = map.shards.get(&shard)?.replicas.keys().copied().collect();
        let place = |node: &NodeId| map.nodes.get(node).map(|info| (&info.region, &info.zone));
        let own = self.node().and_then(|node| place(&node));
        let known = nodes.iter().filter_map(|node| Some((*node, self.peer_table.round_trip(*node)?)));
        let is_elsewhere = |node: &NodeId| own.is_none() || place(node) != own;
        let nearest = known
            .filter(|(node, _)| !self.cooldowns.lasts(*node, shard))
            .min_by_key(|(node, round_trip)| (is_elsewhere(node), *round_trip))?;
        (Some(nearest.0) != leader).then_some(nearest)
    }

    async fn call_replica(
        &self,
        node: NodeId,
        request: ExecRequest,
    ) -> Result<Option<(Bytes, ReadPoint)>, Status> {
        let channel = self.channel(node).ok_or_else(|| Status::unavailable("its address is not known"))?;
        let mut client = ExecServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
        let mut pieces =
            client.read_replica(with_cluster_id(self.map().cluster, request)).await?.into_inner();
        let mut before = BytesMut::new();
        while let Some(piece) = pieces.message().await? {
            if piece.status() != ExecStatus::Done {
                return Ok(None);
            }
            if piece.more {
                before.extend_from_slice(&piece.replies);
                continue;
            }
            let shown = ReadPoint { index: piece.index, age: Duration::from_micros(piece.age_us) };
            if before.is_empty() {
                return Ok(Some((piece.replies, shown)));
            }
            before.extend_from_slice(&piece.replies);
            return Ok(Some((before.freeze(), shown)));
        }
        Err(Status::unavailable("the response stream ended before its last piece"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cooldown_is_for_one_shard_and_for_a_while() {
        let cooldowns = Cooldowns::default();
        cooldowns.begin(NodeId(7), ShardId(1));
        assert!(cooldowns.lasts(NodeId(7), ShardId(1)) && !cooldowns.lasts(NodeId(7), ShardId(2)));
        tokio::time::advance(REPLICA_COOLDOWN).await;
        assert!(!cooldowns.lasts(NodeId(7), ShardId(1)));
    }
}

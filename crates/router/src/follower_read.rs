//! Reads at the replica that is nearest, whether or not it leads its shard.
//!
//! They change nothing and have no order among each other, so they need neither a link's session nor its stream: the replica
//! in this process answers by a function call, any other one by a call of its own. A replica that cannot answer says so, and
//! the reader asks the leader.

mod distance;

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use meridian_proto::exec::{ExecRequest, ExecStatus, exec_service_client::ExecServiceClient};
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, NodeId, READ_LEVELS, ShardId};
use tonic::Status;

use crate::{
    Link, Router,
    limits::MESSAGE_BYTES,
    local::{FollowerReadReply, Replica, ReadPoint, ReadBound},
    peer::{PeerEvents, meant_for},
};
pub(crate) use distance::Distances;

/// What a read may take at another node beyond the way there and back: it waits for an entry there.
const READ_TIMEOUT_MARGIN: Duration = Duration::from_millis(30);
/// A replica that has let a read wait in vain, or has not answered in time, is not asked for so long.
const REPLICA_COOLDOWN: Duration = Duration::from_secs(1);

impl Router {
    /// Whether replicas may answer reads: all nodes know how.
    pub fn allows_follower_reads(&self) -> bool {
        PeerEvents::format(self) >= READ_LEVELS
    }

    /// The newest version of a database's slots that this process has heard of, that of a move under way included: commands may
    /// have been executed as it says.
    pub fn newest_slot_version(&self, database: DatabaseId) -> u64 {
        let map = self.map();
        let known = map.databases.get(&database).map_or(0, |database| {
            database.moving.as_ref().map_or(database.version, |migration| migration.version)
        });
        known.max(self.redirects.heard(database))
    }

    /// Answers reads from the replica in this process, if it can at once.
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

    /// Answers reads from the nearest replica, which may wait a moment until it is as new as is wanted. `None`: the leader is to
    /// be asked, as it is nearer or no other replica can answer.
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
            if self.distances.rests(node, shard) {
                return None;
            }
            let answer = replica.read_near_soon(database, wanted, commands).await;
            if answer.is_none() {
                self.distances.rest(node, shard, REPLICA_COOLDOWN);
            }
            return answer;
        }
        let (node, round_trip) = self.nearest(link)?;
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
            Ok(Ok(answer)) => answer,
            Ok(Err(status)) => {
                tracing::debug!(%shard, %node, %status, "a replica did not answer a read");
                self.distances.rest(node, shard, REPLICA_COOLDOWN);
                None
            }
            Err(_) => {
                self.distances.rest(node, shard, REPLICA_COOLDOWN);
                None
            }
        }
    }

    pub(crate) fn replica_here(&self, shard: ShardId) -> Option<Arc<dyn Replica>> {
        self.local.as_ref()?.1.replica(shard)
    }

    /// The replica in another process that answers soonest, if it is nearer than the leader.
    fn nearest(&self, link: &Link) -> Option<(NodeId, Duration)> {
        let (shard, leader) = (link.shard(), link.target());
        let map = self.map();
        let nodes: Vec<NodeId> = map.shards.get(&shard)?.replicas.keys().copied().collect();
        if self.distances.are_old(&nodes) {
            tokio::spawn(measure(self.this()?, nodes.clone()));
        }
        let place = |node: &NodeId| map.nodes.get(node).map(|info| (&info.region, &info.zone));
        let own = self.node().and_then(|node| place(&node));
        let known = nodes.iter().filter_map(|node| Some((*node, self.distances.to(*node)?)));
        let is_elsewhere = |node: &NodeId| own.is_none() || place(node) != own;
        let nearest = known
            .filter(|(node, _)| !self.distances.rests(*node, shard))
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
        let mut pieces = client.read_replica(meant_for(self.map().cluster, request)).await?.into_inner();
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
        Err(Status::unavailable("the answer has no end"))
    }
}

/// Finds out how far away nodes are.
async fn measure(router: Arc<Router>, nodes: Vec<NodeId>) {
    let measured = nodes.into_iter().map(|node| {
        let router = &router;
        async move {
            // The first call may have to open the connection.
            for _ in 0..2 {
                let begun = Instant::now();
                let answer = router.call_replica(node, ExecRequest::default());
                let answered = tokio::time::timeout(distance::PROBE_TIMEOUT, answer).await;
                let round_trip = matches!(answered, Ok(Ok(_))).then(|| begun.elapsed());
                router.distances.measured(node, round_trip);
            }
        }
    });
    futures_util::future::join_all(measured).await;
}

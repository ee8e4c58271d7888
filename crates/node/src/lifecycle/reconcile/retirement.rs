//! Deletes the replicas that the map no longer places here.
//!
//! A node that returns late may have the last copy of keys whose other replicas are lost. It saves those first.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_proto::{
    admin::{HeldReplica, ListReplicasRequest},
    convert::bytes_of_u128,
};
use meridian_raft::OpenReplicaError;
use meridian_rt::{Backoff, Retry, blocking};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, ShardId, Slot};
use tonic::Status;

use super::LocalReplicas;
use crate::{grpc::peers::within, shard::ShardState};

/// A shard without a leader for this long may have lost its quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
const SAVE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A closed replica whose keys are not known to be safe.
struct Retirement {
    replicas: Arc<LocalReplicas>,
    /// The map that has removed it.
    map: Arc<ClusterMap>,
    shard: ShardId,
    /// The shards that may have got its slots, and have not shown a quorum.
    doubted: BTreeSet<ShardId>,
    /// Those may have been recovered from older copies or replaced by empty ones already, so that a quorum proves nothing.
    must_save: bool,
    saved: BTreeSet<DatabaseId>,
}

impl LocalReplicas {
    /// Closes a replica, and deletes it once its keys are safe. It need not be open.
    pub(super) async fn retire(self: &Arc<Self>, map: &Arc<ClusterMap>, shard: ShardId) {
        if self.retiring.lock().contains(&shard) {
            return;
        } else if self.is_expendable(map, shard) {
            return self.close(shard).await;
        }
        let has_left = !map.shards.contains_key(&shard);
        let has_lost_nodes =
            !map.removed.is_empty() || map.nodes.keys().any(|node| map.is_decommissioned(*node));
        let is_abandoned = map.shards.get(&shard).is_some_and(|info| info.replicas.is_empty());
        let retirement = Retirement {
            replicas: Arc::clone(self),
            map: Arc::clone(map),
            shard,
            doubted: map.shards.keys().copied().filter(|other| *other != ShardId::META).collect(),
            must_save: is_abandoned
                || has_left && self.shards.get(shard).map_or(has_lost_nodes, |replica| replica.has_strays()),
            saved: BTreeSet::new(),
        };
        self.retiring.lock().insert(shard);
        self.halt(shard).await;
        self.tasks.spawn("retirement", retirement.run());
    }

    /// Whether a replica has no keys, or its group has just removed it.
    pub(super) fn is_expendable(&self, map: &ClusterMap, shard: ShardId) -> bool {
        let Some(last) = self.log.group(shard.0).state().last else { return true };
        shard == ShardId::META
            || map.shards.contains_key(&shard)
                && self.group(shard).is_some_and(|group| group.was_led_within(QUORUM_TIMEOUT))
            || self.shards.get(shard).is_some_and(|replica| {
                let state = replica.state();
                state.index() >= last.index
                    && state.databases_with_keys(map).is_empty()
                    && state.generation().is_some()
            })
    }

    async fn replicas_of(&self, map: &ClusterMap, node: NodeId) -> Result<Vec<HeldReplica>, Status> {
        let request = ListReplicasRequest { cluster: bytes_of_u128(map.cluster.0) };
        Ok(within(PROBE_TIMEOUT, self.peers.node(node)?.list_replicas(request)).await?.replicas)
    }
}

impl Retirement {
    async fn run(mut self) {
        let mut retry = Retry::forever(SAVE_BACKOFF);
        while (self.must_save || !self.await_quorums().await)
            && let Err(error) = self.save_keys().await
        {
            tracing::warn!(shard = %self.shard, %error, "a removed replica is kept, because its keys cannot be saved");
            retry.wait().await;
        }
        let _guard = self.replicas.open_close_lock.lock().await;
        self.replicas.close(self.shard).await;
        self.replicas.retiring.lock().remove(&self.shard);
    }

    /// Takes the shards that have a leader out of `doubted`. Returns whether none is left.
    async fn await_quorums(&mut self) -> bool {
        let Retirement { replicas, map, shard: own, doubted, .. } = self;
        // A shard that is recovered meanwhile may lack the keys that have moved to it. It has lost most of its voters.
        let is_intact = |replica: &&HeldReplica| {
            let voters =
                || map.shards.get(&ShardId(replica.shard)).into_iter().flat_map(|info| info.voters());
            let kept = voters().filter(|voter| replica.voters.contains(&voter.0)).count();
            replica.leads && (replica.shard == own.0 || 2 * kept > voters().count())
        };
        let mut retry = Retry::within(PROBE_BACKOFF, QUORUM_TIMEOUT);
        loop {
            let current = replicas.current_map.map();
            let nodes: BTreeSet<NodeId> = doubted
                .iter()
                .filter_map(|shard| current.shards.get(shard))
                .flat_map(|info| info.voters())
                .collect();
            let mut answers: FuturesUnordered<_> =
                nodes.into_iter().map(|node| replicas.replicas_of(map, node)).collect();
            while !doubted.is_empty()
                && let Some(answer) = answers.next().await
            {
                for replica in answer.iter().flatten().filter(is_intact) {
                    doubted.remove(&ShardId(replica.shard));
                }
            }
            if doubted.is_empty() || retry.next_poll().await.is_err() {
                return doubted.is_empty();
            }
        }
    }

    async fn save_keys(&mut self) -> Result<(), String> {
        let replicas = Arc::clone(&self.replicas);
        let _turn = replicas.salvage_lock.lock().await;
        // Its memory does not count for the node, whose leaders would evict for it.
        let state = ShardState::new(
            self.shard,
            self.map.hash_seed,
            Arc::default(),
            Arc::clone(replicas.shards.clock()),
        );
        state.spill_into(&replicas.snapshots, replicas.shards.key_cache.twin());
        let saved = self.export(&state).await;
        blocking::offload(move || drop(state)).await;
        saved
    }

    /// Whether a damaged snapshot stays until an administrator has mended or deleted it. A shard that has a quorum needs this
    /// node for a new replica instead.
    fn is_worth_mending(&self) -> bool {
        let has_quorum = self.map.shards.contains_key(&self.shard) && !self.doubted.contains(&self.shard);
        !has_quorum && self.replicas.snapshots.groups().contains(&self.shard.0)
    }

    /// Replays the log into an empty state, and writes a salvage file for each database that has slots on a doubted shard.
    async fn export(&mut self, state: &Arc<ShardState>) -> Result<(), String> {
        let shard = self.shard;
        let host = Arc::clone(&self.replicas.host);
        let machine = Arc::clone(state);
        match blocking::drive(async move { host.replay_all(shard, machine).await }).await {
            Err(error @ OpenReplicaError::Damaged(_)) if !self.is_worth_mending() => {
                tracing::warn!(%shard, %error, "a removed replica is unreadable, so its keys are not saved");
                return Ok(());
            }
            replayed => replayed.map_err(|error| error.to_string())?,
        }
        for id in &state.databases_with_keys(&self.replicas.current_map.map()) - &self.saved {
            let database = self.map.databases.get(&id);
            let Some(database) =
                database.filter(|one| one.slots.shards().iter().any(|owner| self.doubted.contains(owner)))
            else {
                continue;
            };
            let written = self.replicas.salvage.save(state, "stray", id, Slot::all().collect()).await;
            let (file, keys) = written.map_err(|status| status.message().to_owned())?;
            tracing::warn!(%shard, database = database.name, keys, file, "a removed replica's keys are saved: they may be the last copy");
            self.saved.insert(id);
        }
        Ok(())
    }
}

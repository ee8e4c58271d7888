//! Compares rolling hashes, and traces a difference to its entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::join_all;
use meridian_engine::{Verdict, entry};
use meridian_proto::{
    consistency::{HashesRequest, HashesResponse, HashesWanted},
    convert::bytes_of_u128,
};
use meridian_topology::{NodeId, ShardId};
use tonic::Status;

use super::{Checker, RPC_TIMEOUT, following, judge::CheckCause, not_proposed};
use crate::{
    Shard,
    grpc::peers::within,
    shard::hashes::{HASHES_KEPT, RollingHashes},
};

/// The answers of the other replicas of a shard.
#[derive(Debug, Default)]
pub(super) struct PolledHashes {
    /// Those that are not fenced and whose hash differs, each with the index at which it does.
    pub(super) differing: BTreeMap<NodeId, u64>,
    /// See [`Shard::built_from`].
    pub(super) built_from: BTreeMap<NodeId, u64>,
}

impl Checker {
    /// Asks every node once, for all of these shards. Replicas that are known to be equal up to the last entry are left out.
    pub(super) async fn poll(&self, led: &[Arc<Shard>]) -> BTreeMap<ShardId, PolledHashes> {
        let mut wanted: BTreeMap<NodeId, Vec<HashesWanted>> = BTreeMap::new();
        for shard in led {
            let (status, up_to) = (shard.group().status(), shard.hashes(0, u64::MAX).index);
            let (tracked, verdict) = (self.tracked(shard.id()), shard.verdict());
            let mut progress = tracked.progress.lock();
            if std::mem::replace(&mut progress.term, status.term) != status.term {
                progress.equal.clear();
            }
            let is_open = |node: &NodeId| match verdict.fenced.contains(node) {
                true => verdict.rebuilding == Some(*node),
                false => *node != self.node && progress.equal.get(node).copied().unwrap_or(0) < up_to,
            };
            for node in following(&status, self.node).into_iter().filter(is_open) {
                wanted.entry(node).or_default().push(HashesWanted { shard: shard.id().0, count: 1, up_to });
            }
        }
        let asked = wanted
            .into_iter()
            .map(|(node, shards)| async move { (node, self.ask_hashes(node, shards).await) });
        let mut polled: BTreeMap<ShardId, PolledHashes> = BTreeMap::new();
        for (node, answer) in join_all(asked).await {
            // A node that does not answer is asked again with the next poll.
            for replica in answer.into_iter().flat_map(|answer| answer.shards) {
                let Some(shard) = led.iter().find(|shard| shard.id().0 == replica.shard) else { continue };
                let polled = polled.entry(shard.id()).or_default();
                polled.built_from.insert(node, replica.built_from);
                match shard.hashes(1, replica.index).get(replica.index).zip(replica.hashes.last()) {
                    Some((own, other)) if own == *other => {
                        self.tracked(shard.id()).progress.lock().equal.insert(node, replica.index);
                    }
                    Some(_) if !shard.verdict().fenced.contains(&node) => {
                        polled.differing.insert(node, replica.index);
                    }
                    _ => {}
                }
            }
        }
        polled
    }

    pub(super) async fn ask_hashes(
        &self,
        node: NodeId,
        shards: Vec<HashesWanted>,
    ) -> Result<HashesResponse, Status> {
        let request = HashesRequest { cluster: bytes_of_u128(self.cluster.0), shards };
        within(RPC_TIMEOUT, self.peers.consistency(node)?.hashes(request)).await
    }

    /// Fences replicas whose hashes differ, finds the entry, and has a full check decide.
    pub(super) async fn trace(
        &self,
        shard: &Arc<Shard>,
        differing: BTreeMap<NodeId, u64>,
    ) -> Result<(), Status> {
        let (term, before) = (shard.group().status().term, shard.verdict());
        let differing: Vec<(NodeId, u64)> =
            differing.into_iter().filter(|(node, _)| !before.fenced.contains(node)).collect();
        let fenced = before.fenced.iter().copied().chain(differing.iter().map(|(node, _)| *node)).collect();
        // A full check may take minutes, in which they must neither answer reads nor come to lead.
        shard
            .propose_verdict(term, &Verdict { fenced, recheck: true, ..before })
            .await
            .map_err(not_proposed)?;
        let mut blamed = BTreeSet::new();
        for (node, index) in differing {
            self.tracked(shard.id()).progress.lock().mismatches += 1;
            let first = self.first_difference(shard, node, index).await;
            let entry = first.and_then(|first| shard.group().entry(first).ok().flatten());
            let commands = entry.as_ref().and_then(|(_, proposal)| proposal.as_deref()).map(entry::describe);
            tracing::warn!(
                shard = %shard.id(), %node, index = first.unwrap_or(index), commands,
                "a replica has applied a log entry differently: it is fenced until its data is compared"
            );
            // Clients got this leader's replies to the entries of its term.
            blamed.extend(entry.filter(|(of_entry, _)| *of_entry == term).map(|_| node));
        }
        self.check(shard, CheckCause::Mismatch { blamed }).await.map(drop)
    }

    async fn first_difference(&self, shard: &Shard, node: NodeId, index: u64) -> Option<u64> {
        let wanted = HashesWanted { shard: shard.id().0, count: HASHES_KEPT, up_to: index };
        let replica = self.ask_hashes(node, vec![wanted]).await.ok()?.shards.pop()?;
        let other = RollingHashes { index: replica.index, values: replica.hashes.into() };
        shard.hashes(HASHES_KEPT, index).first_difference(&other, index)
    }
}

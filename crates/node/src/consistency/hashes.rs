//! Compares the replicas' rolling hashes, and traces a mismatch to the log entry that caused it.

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

/// The result of polling the other replicas of a shard.
#[derive(Debug, Default)]
pub(super) struct PolledHashes {
    /// The replicas outside quarantine whose hash differs from the leader's, each with the log index that was compared.
    pub(super) differing: BTreeMap<NodeId, u64>,
    /// Each replica's [`Shard::built_from`].
    pub(super) built_from: BTreeMap<NodeId, u64>,
}

impl Checker {
    /// Polls the hashes of all shards in `led`, with one RPC per node. Skips replicas already known to match up to the
    /// last entry.
    pub(super) async fn poll(&self, led: &[Arc<Shard>]) -> BTreeMap<ShardId, PolledHashes> {
        let mut wanted: BTreeMap<NodeId, Vec<HashesWanted>> = BTreeMap::new();
        for shard in led {
            let status = shard.group().status();
            let up_to = shard.hashes(0, u64::MAX).index;
            let tracked = self.tracked(shard.id());
            let verdict = shard.verdict();
            let mut progress = tracked.progress.lock();
            if std::mem::replace(&mut progress.term, status.term) != status.term {
                progress.equal.clear();
                (progress.backoff, progress.retry_at) = (None, None);
            }
            let is_open = |node: &NodeId| {
                if verdict.quarantined.contains(node) {
                    verdict.rebuilding == Some(*node)
                } else {
                    *node != self.node && progress.equal.get(node).copied().unwrap_or(0) < up_to
                }
            };
            for node in following(&status, self.node).into_iter().filter(is_open) {
                wanted.entry(node).or_default().push(HashesWanted { shard: shard.id().0, count: 1, up_to });
            }
        }
        let asked = wanted
            .into_iter()
            .map(|(node, shards)| async move { (node, self.ask_hashes(node, shards, RPC_TIMEOUT).await) });
        let mut polled: BTreeMap<ShardId, PolledHashes> = BTreeMap::new();
        for (node, answer) in join_all(asked).await {
            // Errors are ignored: the next poll retries.
            for replica in answer.into_iter().flat_map(|answer| answer.shards) {
                let Some(shard) = led.iter().find(|shard| shard.id().0 == replica.shard) else { continue };
                let polled = polled.entry(shard.id()).or_default();
                polled.built_from.insert(node, replica.built_from);
                match shard.hashes(1, replica.index).get(replica.index).zip(replica.hashes.last()) {
                    Some((own, other)) if own == *other => {
                        self.tracked(shard.id()).progress.lock().equal.insert(node, replica.index);
                    }
                    Some(_) if !shard.verdict().quarantined.contains(&node) => {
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
        timeout: std::time::Duration,
    ) -> Result<HashesResponse, Status> {
        let request = HashesRequest { cluster: bytes_of_u128(self.cluster.0), shards };
        within(timeout, self.peers.consistency(node)?.hashes(request)).await
    }

    /// Quarantines the replicas whose hashes differ, finds the first differing entry, and runs a full check for the
    /// verdict.
    pub(super) async fn trace(
        &self,
        shard: &Arc<Shard>,
        differing: BTreeMap<NodeId, u64>,
    ) -> Result<(), Status> {
        let term = shard.group().status().term;
        let before = shard.verdict();
        let differing: Vec<(NodeId, u64)> =
            differing.into_iter().filter(|(node, _)| !before.quarantined.contains(node)).collect();
        let quarantined =
            before.quarantined.iter().copied().chain(differing.iter().map(|(node, _)| *node)).collect();
        // Quarantine first: a full check may take minutes, during which they must neither serve reads nor become leader.
        shard
            .propose_verdict(term, &Verdict { quarantined, recheck: true, ..before })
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
                "a replica has applied a log entry differently: it is quarantined until its data is compared"
            );
            // For entries of this leader's term, clients received this leader's replies, so the other replica is the
            // wrong one.
            blamed.extend(entry.filter(|(of_entry, _)| *of_entry == term).map(|_| node));
        }
        self.check(shard, CheckCause::Mismatch { blamed }).await.map(drop)
    }

    async fn first_difference(&self, shard: &Shard, node: NodeId, index: u64) -> Option<u64> {
        let wanted = HashesWanted { shard: shard.id().0, count: HASHES_KEPT, up_to: index };
        let replica = self.ask_hashes(node, vec![wanted], RPC_TIMEOUT).await.ok()?.shards.pop()?;
        let other = RollingHashes { index: replica.index, values: replica.hashes.into() };
        shard.hashes(HASHES_KEPT, index).first_difference(&other, index)
    }
}

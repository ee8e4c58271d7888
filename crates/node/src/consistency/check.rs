//! A full check of a shard: compares digests, records the verdict, and saves the keys that differ.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use meridian_engine::Verdict;
use meridian_proto::{
    consistency::{CheckRequest, CheckResponse, ComparedReplica, Difference, SaveRequest},
    convert::bytes_of_u128,
};
use meridian_topology::{BackupChange, NodeId, ShardId};
use tonic::Status;

use super::{
    Checker,
    digests::{ReplicaDigests, part_to_wire, run_to_wire},
    judge::{CheckCause, CheckRound, judge},
    not_proposed, numbers,
};
use crate::{Shard, archiver::request_base, shard::consistency::DatabaseRuns};

/// Rate limits for scanning a replica's state: for routine checks, and for all others.
pub(super) const ROUTINE_BYTES_PER_SECOND: u64 = 8 << 20;
const URGENT_BYTES_PER_SECOND: u64 = 64 << 20;
/// The maximum number of differences reported to an administrator.
const DIFFERENCES_MAX: usize = 1000;

impl Checker {
    /// Runs a full check of a shard that this node leads, on an administrator's request.
    ///
    /// # Errors
    /// If this node does not lead the shard, the cluster is not upgraded yet, or the requested repair is not possible.
    pub async fn check_now(&self, request: &CheckRequest) -> Result<CheckResponse, Status> {
        let id = ShardId(request.shard);
        let from = Some(NodeId(request.repair_from)).filter(|node| node.0 != 0);
        let tracked = self.tracked(id);
        let _turn = tracked.urgent_turn().await;
        if id == ShardId::META {
            return self.check_meta(from).await;
        }
        let shard = self.shards.get(id).filter(|shard| shard.group().can_propose());
        let shard = shard.ok_or_else(|| Status::unavailable("this node does not lead the shard"))?;
        if from.is_some() && shard.verdict().is_repairing() {
            return Err(Status::failed_precondition("replicas are being rebuilt already"));
        }
        let mut digests =
            self.check(&shard, from.map_or(CheckCause::Asked, |from| CheckCause::Repair { from })).await?;
        let trusted = from.unwrap_or(self.node);
        let runs = digests.differing_runs(trusted);
        if request.keys && !runs.is_empty() {
            digests = self.digests(&shard, &runs, URGENT_BYTES_PER_SECOND).await?;
        }
        Ok(CheckResponse { repairing: shard.verdict().is_repairing(), ..report(&digests, trusted) })
    }

    /// Compares digests and proposes the resulting verdict. The caller must hold the shard's `turn` lock.
    pub(super) async fn check(
        &self,
        shard: &Arc<Shard>,
        cause: CheckCause,
    ) -> Result<ReplicaDigests, Status> {
        let status = shard.group().status();
        let mut generations = self.generations(&status);
        let rate =
            if cause == CheckCause::Routine { ROUTINE_BYTES_PER_SECOND } else { URGENT_BYTES_PER_SECOND };
        let now_ms = shard.now_ms();
        let digests = self.digests(shard, &DatabaseRuns::new(), rate).await?;
        let round = CheckRound {
            leader: self.node,
            term: status.term,
            index: digests.index,
            now_ms,
            members: digests.replicas.keys().copied().collect(),
            voters: status.voters.len() as u64,
            totals: digests.totals(),
        };
        let trusted = if let CheckCause::Repair { from } = cause {
            can_repair(&round, &status.voters, from)?
        } else {
            self.node
        };
        let before = shard.verdict();
        // No verdict during a rebuild: the state of the replica being rebuilt keeps changing.
        let judged = judge(&before, &round, &cause);
        let judged = if before.rebuilding.is_none() { judged } else { None };
        let Some(mut after) = judged else {
            return Ok(digests);
        };
        let is_news = |node: &&NodeId| {
            !before.quarantined.contains(node) || before.recheck || after.pending.contains(node)
        };
        let found: BTreeSet<NodeId> = after
            .quarantined
            .iter()
            .filter(is_news)
            .filter(|node| round.totals.contains_key(node))
            .copied()
            .collect();
        if !found.is_empty() {
            self.tracked(shard.id()).progress.lock().mismatches +=
                found.difference(&before.quarantined).count() as u64;
            // Quarantine without waiting for the salvage files, unless another replica is the trusted one: this leader
            // might then be quarantined and transfer leadership before they are written.
            if trusted == self.node {
                let quarantine = Verdict { quarantined: after.quarantined.clone(), ..before.clone() };
                shard.propose_verdict(round.term, &quarantine).await.map_err(not_proposed)?;
            }
            let unsaved = self.save_variants(shard, &found, trusted, &digests.differing_runs(trusted)).await;
            if !matches!(cause, CheckCause::Repair { .. }) {
                after.pending.retain(|node| !unsaved.contains(node));
            }
        }
        self.propose(shard, round.term, &before, &after).await?;
        generations.retain(|node, _| round.totals.contains_key(node));
        self.tracked(shard.id()).progress.lock().processes.record(round.term, generations);
        log(shard.id(), &before, &after, &found);
        Ok(digests)
    }

    /// Proposes a verdict. If it ends a divergence, a scheduled backup follows, because the last backup or later change
    /// records may stem from a discarded replica.
    async fn propose(
        &self,
        shard: &Shard,
        term: u64,
        before: &Verdict,
        after: &Verdict,
    ) -> Result<(), Status> {
        let map = self.current_map.map();
        let needs_base =
            !before.quarantined.is_empty() && after.quarantined.is_empty() && map.backups.schedule.is_some();
        let request = || Box::pin(request_base(&self.current_map, self.peers.dialer(), BackupChange::Repair));
        // The first request outlasts a failover. The second is for a backup that begins in between, and is marked as diverged.
        if needs_base {
            request().await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        shard.propose_verdict(term, after).await.map_err(not_proposed)?;
        if needs_base && let Err(error) = request().await {
            tracing::warn!(shard = %shard.id(), %error, "no backup could be requested after a repair");
        }
        Ok(())
    }

    /// Has the diverged replicas and the trusted one write their keys in `runs` to salvage files. Returns the nodes
    /// that failed to.
    async fn save_variants(
        &self,
        shard: &Arc<Shard>,
        differing: &BTreeSet<NodeId>,
        trusted: NodeId,
        runs: &DatabaseRuns,
    ) -> BTreeSet<NodeId> {
        let save = async |node: NodeId| {
            if node == self.node {
                return self.salvage.save_runs(shard, runs).await;
            }
            let runs = runs.iter().map(|&(database, first)| run_to_wire(database, first)).collect();
            let request = SaveRequest { cluster: bytes_of_u128(self.cluster.0), shard: shard.id().0, runs };
            Ok(self.peers.consistency(node)?.save(request).await?.into_inner().files)
        };
        let nodes: Vec<NodeId> = differing.iter().copied().chain([trusted]).collect();
        let mut unsaved = BTreeSet::new();
        for (node, saved) in nodes.iter().zip(join_all(nodes.iter().map(|node| save(*node))).await) {
            match saved {
                Ok(files) => {
                    tracing::info!(shard = %shard.id(), %node, ?files, "a replica has saved the keys in which replicas differ")
                }
                Err(status) => {
                    tracing::warn!(shard = %shard.id(), %node, reason = status.message(), "a replica has not saved the keys in which replicas differ");
                    unsaved.insert(*node);
                }
            }
        }
        unsaved
    }
}

/// Returns `from` if the shard can be repaired from that replica: all members were compared, and a voter has the same
/// data.
pub(super) fn can_repair(
    round: &CheckRound,
    voters: &BTreeSet<NodeId>,
    from: NodeId,
) -> Result<NodeId, Status> {
    let refuse = |why: String| Err(Status::failed_precondition(format!("nothing was repaired: {why}")));
    if !round.members.contains(&from) {
        return refuse(format!("node {from} has no replica of the shard"));
    }
    if let Some(silent) = round.members.iter().find(|node| !round.totals.contains_key(node)) {
        return refuse(format!("the replica on node {silent} was not compared"));
    }
    if !voters.iter().any(|voter| round.totals.get(voter) == round.totals.get(&from)) {
        return refuse(format!("the replica on node {from} has no vote, and no voter has its data"));
    }
    Ok(from)
}

fn log(shard: ShardId, before: &Verdict, after: &Verdict, found: &BTreeSet<NodeId>) {
    for node in found {
        if after.pending.contains(node) {
            tracing::error!(%shard, %node, "replicas differ: one is quarantined, and will be rebuilt");
        } else {
            tracing::error!(
                %shard, %node,
                "replicas differ: one is quarantined. Compare them with `meridian check --keys`, and choose with `meridian check --repair --from NODE`"
            );
        }
    }
    if before.is_suspect() && !after.is_suspect() {
        tracing::info!(%shard, "the replicas are equal");
    }
}

fn report(digests: &ReplicaDigests, trusted: NodeId) -> CheckResponse {
    let replicas = digests.replicas.iter().map(|(node, digest)| match digest {
        Ok(digest) => {
            ComparedReplica { node: node.0, digest: bytes_of_u128(digest.total()), error: String::new() }
        }
        Err(error) => ComparedReplica { node: node.0, error: error.clone(), ..ComparedReplica::default() },
    });
    let all = digests.differences(trusted);
    // Keep the end of the list: single keys sort last and are the most informative.
    let mut differences: Vec<Difference> = (all.iter().rev().take(DIFFERENCES_MAX))
        .map(|(part, nodes)| Difference { part: Some(part_to_wire(part)), nodes: numbers(nodes) })
        .collect();
    differences.reverse();
    CheckResponse {
        index: digests.index,
        replicas: replicas.collect(),
        differences,
        difference_count: all.len() as u64,
        cut: digests.is_cut(),
        repairing: false,
    }
}

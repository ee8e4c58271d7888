//! Compares the replicas of the meta group. Each replica hashes its whole state, and the hashes at the same log index are
//! compared. The larger the state, the longer the pause between two comparisons.
//!
//! A diverged replica is reported, but rebuilt only on an administrator's request.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use meridian_meta::{Control, state::MetaState};
use meridian_proto::{
    admin::ConsistencyStatus,
    consistency::{CheckResponse, ComparedReplica, HashesWanted, ReplaceRequest, ReplicaHashes},
    convert::bytes_of_u128,
};
use meridian_rt::{Backoff, Retry, blocking, clock::Instant, net::sha256};
use meridian_topology::{NodeId, ShardId};
use tokio::task::JoinSet;
use tonic::Status;

use super::{
    Checker, RPC_TIMEOUT, check::can_repair, digests::reason, following, judge::CheckRound, members, numbers,
};
use crate::{VERSION, grpc::peers::within};

/// How many attempts are made to find all replicas at the same index, and the delay between attempts.
const COMPARE_ATTEMPTS_MAX: u32 = 20;
const COMPARE_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(100));
/// With many databases, routine comparisons pause for this many times as long as the leader's hash has taken, and for
/// [`LARGE_REST_MIN`] if no other replica was at its index.
const REST_FACTOR: u32 = 200;
const LARGE_REST_MIN: Duration = Duration::from_secs(30);
/// How long a replica may take for its hash, besides the usual timeout, for each thousand databases.
const HASH_TIME_PER_THOUSAND: Duration = Duration::from_millis(100);

/// The meta leader's comparison results in its current term.
#[derive(Debug, Default)]
pub(super) struct MetaComparison {
    term: u64,
    equal: BTreeSet<NodeId>,
    differing: BTreeSet<NodeId>,
    /// The last index at which all replicas matched, and when it was last known to be the newest applied entry.
    passed: Option<(u64, Instant)>,
    /// No routine comparison begins before this time, also in a later term.
    rests_until: Option<Instant>,
}

impl MetaComparison {
    pub(super) fn status(&self, mismatches: u64, watched_ms: u64) -> ConsistencyStatus {
        ConsistencyStatus {
            diverged: numbers(&self.differing),
            repairing: false,
            compared: numbers(&self.equal),
            passed_age_ms: self
                .passed
                .map(|(_, at)| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX)),
            compared_index: self.passed.map_or(0, |(index, _)| index),
            mismatches,
            watched_ms,
        }
    }
}

/// Each member's hash, or the reason why it is missing.
type MetaHashes = BTreeMap<NodeId, Result<u64, String>>;

/// The hash of a state, and the time that it has taken.
async fn hash_of(state: MetaState) -> (u64, Duration) {
    blocking::offload(move || {
        let begun = Instant::now();
        let hash =
            u64::from_str_radix(&sha256(&state.encode())[..16], 16).expect("a hash has hexadecimal digits");
        (hash, begun.elapsed())
    })
    .await
}

impl Checker {
    fn control(&self) -> Option<Control> {
        self.local_replicas.upgrade()?.control.borrow().clone()
    }

    /// Hashes the state of this node's meta replica, if its last entry is at `index`.
    pub(super) async fn meta_hash(&self, index: u64) -> Option<ReplicaHashes> {
        let (_, state) = self.control()?.copy_of_state(Some(index))?;
        let (hash, _) = hash_of(state).await;
        Some(ReplicaHashes { shard: ShardId::META.0, index, hashes: vec![hash], built_from: 0 })
    }

    fn led_meta(&self) -> Option<Control> {
        self.control().filter(|control| control.group().can_propose())
    }

    /// Compares the replicas if one has not been compared in this term, or if `is_time` is set and there are new
    /// entries.
    pub(super) async fn poll_meta(self: &Arc<Self>, tasks: &mut JoinSet<()>, is_time: bool) {
        let Some(control) = self.led_meta() else { return };
        let status = control.group().status();
        let is_due = {
            let tracked = self.tracked(ShardId::META);
            let meta = &mut tracked.progress.lock().meta;
            if meta.term != status.term {
                *meta = MetaComparison {
                    term: status.term,
                    rests_until: meta.rests_until,
                    ..MetaComparison::default()
                };
            }
            meta.passed = meta
                .passed
                .map(|(index, at)| (index, if index == status.applied { Instant::now() } else { at }));
            let is_new = |node: &NodeId| !meta.equal.contains(node) && !meta.differing.contains(node);
            let has_news = following(&status, self.node).iter().any(is_new)
                || is_time && meta.passed.is_none_or(|(index, _)| index < status.applied);
            has_news && meta.rests_until.is_none_or(|until| until <= Instant::now())
        };
        if is_due && self.current_map.map().databases.is_large() {
            // It takes seconds, in which the hashes of the shards must still be polled.
            self.tracked(ShardId::META).progress.lock().meta.rests_until =
                Some(Instant::now() + LARGE_REST_MIN);
            let checker = Arc::clone(self);
            tasks.spawn(async move { drop(checker.compare_meta(&control).await) });
        } else if is_due {
            self.compare_meta(&control).await;
        }
    }

    async fn compare_meta(&self, control: &Control) -> Option<(u64, MetaHashes)> {
        let status = control.group().status();
        let (index, state) = control.copy_of_state(None)?;
        let is_large = state.map().databases.is_large();
        let timeout = RPC_TIMEOUT + HASH_TIME_PER_THOUSAND * (state.map().databases.len() / 1000) as u32;
        let following = following(&status, self.node);
        let hash = async |node: NodeId| {
            if !following.contains(&node) {
                return Err("it does not answer".to_owned());
            }
            let wanted = HashesWanted { shard: ShardId::META.0, count: 1, up_to: index };
            let mut answer =
                self.ask_hashes(node, vec![wanted], timeout).await.map_err(|status| reason(&status))?;
            if answer.version != VERSION {
                return Err(format!("it runs version {}", answer.version));
            }
            let hash = answer
                .shards
                .pop()
                .filter(|replica| replica.index == index)
                .and_then(|mut replica| replica.hashes.pop());
            hash.ok_or_else(|| "it is at a different log index".to_owned())
        };
        let members = members(&status);
        let others = || members.iter().copied().filter(|node| *node != self.node);
        let (answers, (own, took)) = tokio::join!(biased; join_all(others().map(hash)), hash_of(state));
        let mut hashes: MetaHashes = others().zip(answers).collect();
        hashes.extend(members.contains(&self.node).then_some((self.node, Ok(own))));
        let tracked = self.tracked(ShardId::META);
        let progress = &mut *tracked.progress.lock();
        let meta = &mut progress.meta;
        if is_large && hashes.values().flatten().count() > 1 {
            meta.rests_until = Some(Instant::now() + took * REST_FACTOR);
        }
        meta.differing.retain(|node| members.contains(node));
        for (node, hash) in hashes.iter().filter_map(|(node, hash)| Some((*node, *hash.as_ref().ok()?))) {
            if hash == own {
                meta.equal.insert(node);
                meta.differing.remove(&node);
            } else if meta.differing.insert(node) {
                meta.equal.remove(&node);
                progress.mismatches += 1;
                tracing::error!(%node, index, "replicas of the meta group differ: choose with `meridian check --shard meta --repair --from NODE`");
            }
        }
        if hashes.values().all(|hash| *hash == Ok(own)) {
            meta.passed = Some((index, Instant::now()));
        }
        Some((index, hashes))
    }

    /// Compares the replicas on an administrator's request. With `from`, also takes one step of a repair from that
    /// replica.
    pub(super) async fn check_meta(&self, from: Option<NodeId>) -> Result<CheckResponse, Status> {
        let not_led = || {
            Status::unavailable("this node does not lead the meta group, or not all nodes run this version")
        };
        let control = self.led_meta().ok_or_else(not_led)?;
        let (mut index, mut hashes) = self.compare_meta(&control).await.ok_or_else(not_led)?;
        let mut retry = Retry::times(COMPARE_BACKOFF, COMPARE_ATTEMPTS_MAX - 1);
        while !hashes.values().all(Result::is_ok) && retry.wait().await.is_ok() {
            (index, hashes) = self.compare_meta(&control).await.ok_or_else(not_led)?;
        }
        let repairing = match from {
            Some(from) => self.repair_meta(&control, &hashes, from).await?,
            None => false,
        };
        let replica = |(node, hash): (NodeId, Result<u64, String>)| match hash {
            Ok(hash) => {
                ComparedReplica { node: node.0, digest: bytes_of_u128(hash.into()), error: String::new() }
            }
            Err(error) => ComparedReplica { node: node.0, error, ..ComparedReplica::default() },
        };
        Ok(CheckResponse {
            index,
            replicas: hashes.into_iter().map(replica).collect(),
            repairing,
            ..CheckResponse::default()
        })
    }

    /// Transfers leadership to `from` if this leader differs from it; otherwise has one diverged replica rebuilt.
    /// Returns whether there was anything to repair.
    async fn repair_meta(
        &self,
        control: &Control,
        hashes: &MetaHashes,
        from: NodeId,
    ) -> Result<bool, Status> {
        let group = control.group();
        let status = control.group().status();
        let totals = hashes
            .iter()
            .filter_map(|(node, hash)| Some((*node, u128::from(*hash.as_ref().ok()?))))
            .collect();
        let members = hashes.keys().copied().collect();
        let round = CheckRound {
            leader: self.node,
            term: status.term,
            index: 0,
            now_ms: 0,
            members,
            voters: 0,
            totals,
        };
        can_repair(&round, &status.voters, from)?;
        let Some((wrong, _)) = hashes.iter().find(|(_, hash)| **hash != hashes[&from]) else {
            return Ok(false);
        };
        if hashes[&self.node] != hashes[&from] {
            group.transfer(from).await.map_err(|error| Status::failed_precondition(error.to_string()))?;
            return Ok(true);
        }
        // Compact the log first: the new replica must not replay the entries that made the old one diverge.
        group.shorten_log();
        let mut retry = Retry::times(COMPARE_BACKOFF, COMPARE_ATTEMPTS_MAX - 1);
        while group.status().purged < status.applied {
            if retry.wait().await.is_err() {
                return Err(Status::failed_precondition(
                    "nothing was repaired: the leader has written no snapshot",
                ));
            }
        }
        let request = ReplaceRequest { cluster: bytes_of_u128(self.cluster.0) };
        within(RPC_TIMEOUT, self.peers.consistency(*wrong)?.replace(request)).await.map(|_| true)
    }
}

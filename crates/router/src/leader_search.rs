//! Finds the leader of a link's shard: after the link has lost its target, when the target is silent, and when the
//! replica in this process sees an election.
//!
//! A node is normally probed before it becomes the target. Across regions that would add a round trip to a failover, so
//! a node that a replica has just voted for or seen elected is used at once. If it does not lead after all, it rejects the commands.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::{NodeId, ShardId};
use tokio::{sync::watch, time::sleep};

use crate::{Link, Router, link::LinkTarget};

/// Initial and maximum backoff between two probes of one node.
const PROBE_BACKOFF_FIRST: Duration = Duration::from_millis(2);
const PROBE_BACKOFF_MAX: Duration = Duration::from_millis(20);

/// The last leader that one replica has named.
#[derive(Debug, Default)]
struct LeaderHints(Option<NodeId>);

impl LeaderHints {
    /// Records a hint. Returns the node if it is newly elected. The first leader that a replica names may be long gone.
    fn newly_elected(&mut self, hint: Option<NodeId>) -> Option<NodeId> {
        let node = hint?;
        self.0.replace(node).is_some_and(|before| before != node).then_some(node)
    }
}

/// The state of a search for one probed node.
struct ProbedNode {
    node: NodeId,
    backoff: Backoff,
    hints: LeaderHints,
}

impl ProbedNode {
    fn new(node: NodeId) -> ProbedNode {
        ProbedNode {
            node,
            backoff: Backoff::new(PROBE_BACKOFF_FIRST, PROBE_BACKOFF_MAX),
            hints: LeaderHints::default(),
        }
    }

    /// Probes the node after `delay`. Fails with its leader hint.
    async fn probe(
        self,
        router: &Weak<Router>,
        shard: ShardId,
        delay: Duration,
    ) -> (ProbedNode, Result<LinkTarget, Option<NodeId>>) {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let answer = match router.upgrade() {
            Some(router) => router.ask(shard, self.node).await,
            None => Err(None),
        };
        (self, answer)
    }
}

/// The target for a newly elected node, if it should be used without a probe.
fn unprobed_target(router: &Router, shard: ShardId, node: NodeId) -> Option<LinkTarget> {
    if !router.map().spans_regions(shard) {
        return None;
    }
    match router.local.as_ref().filter(|local| local.id == node) {
        Some(local) => local.replicas.replica(shard).map(LinkTarget::Local),
        None => Some(router.peer(node)).filter(|peer| peer.is_up()).map(LinkTarget::Remote),
    }
}

/// Probes the shard's replicas, each at its own pace so that a dead or distant one delays no other, and retargets the
/// link to the leader. `hint` is probed first. Gives up when `is_needed` returns false.
async fn search(
    router: &Weak<Router>,
    link: &Arc<Link>,
    mut hint: Option<NodeId>,
    is_needed: impl Fn() -> bool,
) {
    let shard = link.shard();
    let current = link.target();
    let mut probes = FuturesUnordered::new();
    let mut probed = BTreeSet::from_iter(current);
    let mut answer = None;
    while is_needed() {
        let Some(held) = router.upgrade() else { return };
        let map = held.map();
        if !map.shards.contains_key(&shard) && link.is_idle() {
            // The shard has been removed, and its link is no longer used.
            return;
        }
        held.watch_replica(shard, link);
        let replicas = map.shards.get(&shard).map(|info| &info.replicas);
        let found = match answer.take() {
            Some((ProbedNode { node, .. }, Ok(target))) => Some((node, target)),
            Some((mut asked, Err(named))) => {
                hint = named;
                let elected = asked.hints.newly_elected(named).filter(|node| Some(*node) != current);
                // A node that is dropped must not be added again below, or it would be probed without backoff.
                let is_replica = replicas.is_some_and(|replicas| replicas.contains_key(&asked.node));
                if is_replica || map.nodes.contains_key(&asked.node) {
                    let delay = asked.backoff.next_delay();
                    probes.push(asked.probe(router, shard, delay));
                } else {
                    probed.remove(&asked.node);
                }
                elected.and_then(|node| Some((node, unprobed_target(&held, shard, node)?)))
            }
            None => None,
        };
        if let Some((node, target)) = found {
            tracing::debug!(%shard, %node, "leader found");
            return link.retarget(node, target);
        }
        hint = hint.filter(|node| map.nodes.contains_key(node));
        for node in hint.into_iter().chain(replicas.into_iter().flat_map(BTreeMap::keys).copied()) {
            if probed.insert(node) {
                let delay =
                    if hint.is_none_or(|hint| hint == node) { Duration::ZERO } else { PROBE_BACKOFF_MAX };
                probes.push(ProbedNode::new(node).probe(router, shard, delay));
            }
        }
        drop(held);
        answer = probes.next().await;
        if answer.is_none() {
            // The shard has no replicas yet.
            sleep(PROBE_BACKOFF_MAX).await;
        }
    }
}

/// Searches for the leader of a link that has no target.
pub(crate) async fn find_leader(router: Weak<Router>, link: Arc<Link>, hint: Option<NodeId>) {
    // Avoid a busy loop: a leader may reject a retry at once, for example with a full queue or before it has its
    // lease.
    if let Some(earliest) =
        link.found_at().map(|at| at + PROBE_BACKOFF_FIRST).filter(|at| *at > Instant::now())
    {
        tokio::time::sleep_until(earliest).await;
    }
    // A target that was set meanwhile ends this search, even if it is lost again: that has started another.
    let found_at = link.found_at();
    search(&router, &link, hint, || link.target().is_none() && link.found_at() == found_at).await;
}

/// Searches for a successor of a link's target for as long as that is silent.
pub(crate) async fn watch_stalled(router: Weak<Router>, link: Arc<Link>) {
    let target = link.target();
    search(&router, &link, None, || link.is_stalled() && link.target() == target).await;
}

/// Retargets a link to a presumed leader, if that node confirms its leadership.
pub(crate) async fn verify(router: Weak<Router>, link: Arc<Link>, node: NodeId) {
    let Some(router) = router.upgrade() else { return };
    if let Ok(target) = router.ask(link.shard(), node).await
        && link.target() != Some(node)
    {
        link.retarget(node, target);
    }
}

/// Follows the leader changes seen by the replica in this process, until it is closed.
pub(crate) async fn follow_replica(
    router: &Weak<Router>,
    link: &Arc<Link>,
    mut changes: watch::Receiver<Option<NodeId>>,
) {
    let mut hints = LeaderHints::default();
    hints.newly_elected(*changes.borrow());
    let mut elected = None;
    while changes.changed().await.is_ok() {
        let leader = *changes.borrow_and_update();
        // A winner is named twice: as the candidate, and as the leader.
        let was_candidate = std::mem::replace(&mut elected, hints.newly_elected(leader)) == leader;
        let is_new = elected.is_some() || was_candidate;
        let Some(leader) = leader.filter(|leader| link.target() != Some(*leader)) else { continue };
        let held = if is_new { router.upgrade() } else { None };
        match held.and_then(|router| unprobed_target(&router, link.shard(), leader)) {
            Some(target) => link.retarget(leader, target),
            // A replica names its leader before that accepts commands, so one probe is not enough. No command may come
            // to correct the link, and its target is advertised to cluster clients.
            None => {
                let is_current = || changes.has_changed().is_ok_and(|has_changed| !has_changed);
                search(router, link, Some(leader), || is_current() && link.target() != Some(leader)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;

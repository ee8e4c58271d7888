//! At the end of a run, every replica was compared since its node's last start, and in its leader's term.

use std::{collections::BTreeMap, time::Duration};

use meridian_node::{Member, Shard};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{NodeId, ShardId};

use super::{operator::POLL_INTERVAL, world::World};
use crate::invariants::Violation;

const INVARIANT: &str = "replicas are compared after a restart and a change of leader";
/// How long the checks may take. It covers the backoff after those that the faults have interrupted.
const TIMEOUT: Duration = Duration::from_secs(120);
/// A replica that is silent for longer cannot be compared.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// For each shard and node, the time of the last check that any node knew of when that node last started.
pub(super) type ChecksBeforeStart = BTreeMap<(ShardId, NodeId), u64>;

/// Records the start of a node, which is not among the world's members yet.
pub(super) fn note_start(world: &World, started: &Member) {
    let mut before = world.checks_before_start.lock();
    for shard in world.members.lock().values().flat_map(|member| member.shards.all()) {
        let known = before.entry((shard.id(), started.id)).or_default();
        *known = shard.verdict().checked_ms.max(*known);
    }
}

/// Waits until no check is outstanding.
pub(super) async fn verify(world: &World) -> Result<(), Violation> {
    let mut retry = Retry::within(Backoff::fixed(POLL_INTERVAL), TIMEOUT);
    loop {
        let shards: Vec<_> = world.members.lock().values().flat_map(|member| member.shards.all()).collect();
        let Some(lack) = shards.iter().find_map(|shard| outstanding(world, shard)) else { return Ok(()) };
        retry.next_poll().await.map_err(|_| Violation::new(INVARIANT, lack))?;
    }
}

/// Describes the check that a shard's leader still owes.
fn outstanding(world: &World, shard: &Shard) -> Option<String> {
    let status = shard.group().status();
    if !shard.group().can_propose() {
        return None;
    }
    let leader = status.leader?;
    let followers =
        status.silent_for.iter().filter(|(node, silence)| **node != leader && **silence < SILENCE_MAX);
    let mut replicas: Vec<NodeId> = followers.map(|(node, _)| *node).collect();
    replicas.retain(|node| status.voters.contains(node) || status.learners.contains(node));
    if replicas.is_empty() {
        return None;
    }
    replicas.push(leader);
    let verdict = shard.verdict();
    let before = world.checks_before_start.lock();
    let is_compared = |node: &NodeId| {
        verdict.checked_term == status.term
            && verdict.compared.contains(node)
            && before.get(&(shard.id(), *node)).is_none_or(|checked_ms| verdict.checked_ms != *checked_ms)
    };
    let node = replicas.iter().find(|node| !is_compared(node))?;
    Some(format!("shard {} in term {}, node {node}: {verdict:?}", shard.id(), status.term))
}

//! Chooses the initial voters of a new shard.
//!
//! A quorum of them acknowledges the first write, so that quorum must be as large as it will be with the target number of
//! voters. Nodes that are unreachable, lost or out of disk space therefore become voters too if there are no others: a
//! smaller group would have a smaller quorum.

use std::collections::BTreeSet;

use meridian_topology::{NodeId, ShardId};

use super::{Cause, Members, NextStep, Problem, Step, View};

/// Bootstraps the shard with the `wanted` voters, topped up to the target number, once a quorum of them is ready.
pub(super) fn next(view: &View<'_>, shard: ShardId, wanted: &Members) -> NextStep<Step> {
    let target_voters = target_voters(view, shard);
    let mut voters: BTreeSet<NodeId> = wanted.voters.clone();
    let mut others: Vec<NodeId> = usable(view).filter(|node| !voters.contains(node)).collect();
    others.sort_by_key(|node| {
        (!view.may_get_replicas(*node), !view.present.contains(node), view.lost.contains(node))
    });
    let missing = target_voters.saturating_sub(voters.len());
    voters.extend(others.into_iter().take(missing));
    let ready = voters.iter().filter(|node| view.may_get_replicas(**node)).count();
    let is_large_enough = quorum(view.map.group_size_for(voters.len())) >= quorum(target_voters);
    if !is_large_enough || ready < quorum(voters.len()) {
        return NextStep::Blocked(Problem::NotBootstrapped {
            target_voters,
            cause: view.shortage(shard, target_voters),
        });
    }
    // Only the map records where the data is, so it must be as durable as the data: the meta group grows to its own target
    // quorum first.
    let meta = view.map.shards.get(&ShardId::META).map_or(0, |meta| meta.voters().count());
    let meta_target_voters = self::target_voters(view, ShardId::META);
    if quorum(meta) >= quorum(meta_target_voters) {
        return NextStep::Step(Step::Bootstrap { shard, voters });
    }
    match usable(view).filter(|node| view.may_get_replicas(*node)).count() {
        // Enough nodes are ready, so the meta group is about to grow.
        ready if quorum(view.map.group_size_for(ready)) >= quorum(meta_target_voters) => {
            NextStep::Waiting("the voters of the meta group")
        }
        // `init` expects no further nodes, so the meta group may never reach its target. Waiting would block the shard for good.
        _ if view.map.expected_nodes == 0 => NextStep::Step(Step::Bootstrap { shard, voters }),
        _ => NextStep::Blocked(Problem::NotBootstrapped {
            target_voters: meta_target_voters,
            cause: view.shortage(shard, meta_target_voters),
        }),
    }
}

/// The problem of a shard that has never had a leader because too few of its first voters can open their replicas.
pub(super) fn blocker(view: &View<'_>, shard: ShardId) -> Option<Problem> {
    let info = view.map.shards.get(&shard).filter(|info| info.leader_term == 0)?;
    let causes: Vec<Cause> = info.voters().filter_map(|node| view.unfit(node)).collect();
    let target_voters = info.voters().count();
    (target_voters - causes.len() < quorum(target_voters))
        .then_some(Problem::NotBootstrapped { target_voters, cause: *causes.first()? })
}

/// The number of voters that a shard should have, given the nodes that the cluster has or still expects.
fn target_voters(view: &View<'_>, shard: ShardId) -> usize {
    let asked = view.map.shards.get(&shard).map_or(1, |info| view.map.requested_voters(&info.placement));
    let to_come =
        (view.map.expected_nodes as usize).saturating_sub(view.map.nodes.len() + view.map.removed.len());
    view.map.group_size_for(asked.min(usable(view).count() + to_come))
}

fn usable<'v>(view: &'v View<'_>) -> impl Iterator<Item = NodeId> + 'v {
    view.map.nodes.keys().copied().filter(|node| view.map.is_active(*node))
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

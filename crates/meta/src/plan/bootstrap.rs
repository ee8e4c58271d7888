//! Chooses the initial voters of a new shard.
//!
//! A majority of them acknowledges the first write, so their quorum must be no smaller than that of the promised
//! number of voters. Silent, lost or full nodes become voters too if there are no others: a smaller group would have a
//! smaller quorum.

use std::collections::BTreeSet;

use meridian_topology::{NodeId, ShardId};

use super::{Cause, Members, NextStep, Problem, Step, View};

pub(super) fn next(view: &View<'_>, shard: ShardId, wanted: &Members) -> NextStep<Step> {
    let promised = promised(view, shard);
    let mut voters: BTreeSet<NodeId> = wanted.voters.clone();
    let mut others: Vec<NodeId> = usable(view).filter(|node| !voters.contains(node)).collect();
    others.sort_by_key(|node| {
        (!view.may_get_replicas(*node), !view.present.contains(node), view.lost.contains(node))
    });
    let missing = promised.saturating_sub(voters.len());
    voters.extend(others.into_iter().take(missing));
    let ready = voters.iter().filter(|node| view.may_get_replicas(**node)).count();
    let is_large_enough = quorum(view.map.voters_among(voters.len())) >= quorum(promised);
    if !is_large_enough || ready < quorum(voters.len()) {
        return NextStep::Blocked(Problem::NotFounded { promised, cause: view.shortage(shard, promised) });
    }
    // The map says which nodes have the data, so the meta group must reach its own promised quorum first.
    let meta = view.map.shards.get(&ShardId::META).map_or(0, |meta| meta.voters().count());
    let meta_promised = self::promised(view, ShardId::META);
    if quorum(meta) >= quorum(meta_promised) {
        return NextStep::Step(Step::Found { shard, voters });
    }
    match usable(view).filter(|node| view.may_get_replicas(*node)).count() {
        ready if quorum(view.map.voters_among(ready)) >= quorum(meta_promised) => {
            NextStep::Waiting("the voters of the meta group")
        }
        // The meta group can only add nodes that are present, and the shard need not wait for absent ones.
        _ if view.map.expected_nodes == 0 => NextStep::Step(Step::Found { shard, voters }),
        _ => NextStep::Blocked(Problem::NotFounded {
            promised: meta_promised,
            cause: view.shortage(shard, meta_promised),
        }),
    }
}

/// The problem of a shard that has never had a leader because too few of its first voters can open their replicas.
pub(super) fn without_room(view: &View<'_>, shard: ShardId) -> Option<Problem> {
    let info = view.map.shards.get(&shard).filter(|info| info.leader_term == 0)?;
    let causes: Vec<Cause> = info.voters().filter_map(|node| view.unfit(node)).collect();
    let promised = info.voters().count();
    (promised - causes.len() < quorum(promised))
        .then_some(Problem::NotFounded { promised, cause: *causes.first()? })
}

/// The number of voters that a shard should have, given the nodes that the cluster has or still expects.
fn promised(view: &View<'_>, shard: ShardId) -> usize {
    let asked = view.map.shards.get(&shard).map_or(1, |info| view.map.voters_for(&info.placement));
    let to_come =
        (view.map.expected_nodes as usize).saturating_sub(view.map.nodes.len() + view.map.removed.len());
    view.map.voters_among(asked.min(usable(view).count() + to_come))
}

fn usable<'v>(view: &'v View<'_>) -> impl Iterator<Item = NodeId> + 'v {
    view.map.nodes.keys().copied().filter(|node| view.map.is_active(*node))
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

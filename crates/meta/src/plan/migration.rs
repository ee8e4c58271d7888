//! Decides whether the next step for the slots of a database ([`next_slots`]) can be taken now.

use meridian_topology::{DatabaseId, Format};

use super::{Assessment, NextStep, Problem, SlotStep, View, next_slots, review::quorum_problem};
use crate::state::shard_limit;

/// The way ahead of a database's slots. Shards without a quorum are blockers of their own.
pub fn next_move(view: &View<'_>, shards: &Assessment, id: DatabaseId) -> NextStep<SlotStep> {
    let Some(database) = view.map.databases.get(&id) else { return NextStep::Done };
    if database.moving.is_some() {
        return NextStep::Waiting("a move");
    }
    let Some(step) = next_slots(view.map, id) else { return NextStep::Done };
    // Replicas of earlier formats may decide differently about the end of a move.
    if view.map.format < Format::CONSISTENCY {
        return NextStep::Blocked(Problem::OldFormat);
    }
    let SlotStep::Move { to, runs } = &step else {
        let (there, most) = shard_limit(view.map);
        return if there < most {
            NextStep::Step(step)
        } else {
            NextStep::Blocked(Problem::ShardLimit { there, most })
        };
    };
    let from = runs.first().and_then(|run| database.slots.shard_of(run.first));
    let Some((from, target)) = from.zip(view.map.shards.get(to)) else { return NextStep::Done };
    let is_led = target.leader_term > 0 && matches!(shards.get(to), Some(NextStep::Done | NextStep::Blocked(_)));
    if !is_led || [from, *to].into_iter().any(|shard| quorum_problem(view, shard).is_some()) {
        return NextStep::Waiting("its shards");
    }
    // The target acknowledges writes from the end of the move on.
    let (copies, needed) = (view.copies(*to).count(), view.copies(from).count());
    let needed = needed.min(view.map.voters_for(&target.placement));
    if copies < needed {
        return NextStep::Blocked(Problem::SmallTarget { copies, needed, cause: view.shortage(*to, needed) });
    }
    NextStep::Step(step)
}

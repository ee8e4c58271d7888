//! Decides whether the next step of a database's slot move ([`next_slots`]) can be taken now.

use meridian_topology::{DatabaseId, Feature};

use super::{Assessment, NextStep, Problem, SlotStep, View, next_slots, review::quorum_problem};

/// The planner's verdict on a database's slots. A shard without a quorum only makes it wait, since that shard has its
/// own blocker.
pub fn next_slot_move_step(view: &View<'_>, shards: &Assessment, id: DatabaseId) -> NextStep<SlotStep> {
    let Some(database) = view.map.databases.get(&id) else { return NextStep::Done };
    if database.moving.is_some() {
        return NextStep::Waiting("a move");
    }
    let Some(step) = next_slots(view.map, id) else { return NextStep::Done };
    // In earlier formats, replicas may disagree about the outcome of a move.
    if !view.map.format.has(Feature::SafeSlotMoves) {
        return NextStep::Blocked(Problem::OldFormat);
    }
    let SlotStep::Move { to, runs } = &step else {
        let (there, most) = view.map.shard_limit();
        return if there < most {
            NextStep::Step(step)
        } else {
            NextStep::Blocked(Problem::ShardLimit { there, most })
        };
    };
    let from = runs.first().and_then(|run| database.slots.shard_of(run.first));
    let Some((from, target)) = from.zip(view.map.shards.get(to)) else { return NextStep::Done };
    let is_led =
        target.leader_term > 0 && matches!(shards.get(to), Some(NextStep::Done | NextStep::Blocked(_)));
    if !is_led || [from, *to].into_iter().any(|shard| quorum_problem(view, shard).is_some()) {
        return NextStep::Waiting("its shards");
    }
    // The target acknowledges writes as soon as the move ends, so it needs its replicas beforehand.
    let copies = view.copies(*to).count();
    let needed = view.copies(from).count();
    let needed = needed.min(view.map.requested_voters(&target.placement));
    if copies < needed {
        return NextStep::Blocked(Problem::SmallTarget { copies, needed, cause: view.shortage(*to, needed) });
    }
    NextStep::Step(step)
}

//! Decides whether the next step of a database's slot move ([`next_slots`]) can be taken now.

use meridian_topology::DatabaseId;

use super::{
    Assessment, NextStep, NodeRoom, Problem, SlotStep, SlotTransfer, View, next_slots, review::quorum_problem,
};

const SIZES: &str = "the sizes of its slots";

/// The planner's verdict on a database's slots. A shard without a quorum only makes it wait, since that shard has its
/// own blocker.
pub fn next_slot_move_step(view: &View<'_>, shards: &Assessment, id: DatabaseId) -> NextStep<SlotStep> {
    let Some(database) = view.map.databases.get(&id) else { return NextStep::Done };
    if database.moving.is_some() {
        return NextStep::Waiting("a move");
    }
    let Some(step) = next_slots(view.map, id) else { return NextStep::Done };
    let Some(ref transfer @ SlotTransfer { from, to, .. }) = SlotTransfer::of(view.map, id) else {
        let (there, most) = view.map.shard_limit();
        return if there < most {
            NextStep::Step(step)
        } else {
            NextStep::Blocked(Problem::ShardLimit { there, most })
        };
    };
    let Some(target) = view.map.shards.get(&to) else { return NextStep::Done };
    let is_led =
        target.leader_term > 0 && matches!(shards.get(&to), Some(NextStep::Done | NextStep::Blocked(_)));
    if !is_led || [from, to].into_iter().any(|shard| quorum_problem(view, shard).is_some()) {
        return NextStep::Waiting("its shards");
    }
    // The target acknowledges writes as soon as the move ends, so it needs its replicas beforehand.
    let copies = view.copies(to).count();
    let needed = view.copies(from).count();
    let needed = needed.min(view.map.requested_voters(&target.placement));
    if copies < needed {
        return NextStep::Blocked(Problem::SmallTarget { copies, needed, cause: view.shortage(to, needed) });
    }
    match exceeds_shard_quota(view, transfer) {
        None => return NextStep::Waiting(SIZES),
        Some(true) => return NextStep::Blocked(Problem::ShardQuota),
        Some(false) => {}
    }
    let room = NodeRoom::of(view);
    match room.next_step(transfer) {
        Ok(Some(runs)) => NextStep::Step(SlotStep::Move { to, runs }),
        Ok(None) => NextStep::Waiting(SIZES),
        Err(node) if room.has_duplicates(node) => NextStep::Waiting("the move of another database"),
        Err(node) => NextStep::Blocked(Problem::NoRoom(node)),
    }
}

/// Whether the slots would take their target above the database's memory limit per shard; `None` until their sizes are reported.
fn exceeds_shard_quota(view: &View<'_>, transfer: &SlotTransfer) -> Option<bool> {
    let database = &view.map.databases[&transfer.database];
    let limit = database.limits.memory_bytes;
    let most = view.size(transfer.from).saturating_add(view.size(transfer.to));
    if limit == 0 || most <= limit || !database.has_slots_on(transfer.to) || view.memory.capacities.is_empty()
    {
        return Some(false);
    }
    transfer.sizes(view, transfer.from)?;
    let there = transfer.sizes(view, transfer.to)?.iter().copied().fold(0, u64::saturating_add);
    Some(there.saturating_add(transfer.bytes(view)) > limit)
}

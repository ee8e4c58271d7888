//! Lists the blockers of a cluster: steps that cannot be taken, and placement guarantees that are unmet although no
//! step is left.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::admin;
use meridian_topology::{ClusterMap, DatabaseId, NodeId, Region, ReplicaRole, ShardId};

use super::{
    Blocker, Cause, NextStep, Problem, Step, Subject, View, assess, next_slot_move_step, slot_transfers,
    steps,
};

/// How the actual state differs from the desired one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Review {
    /// The differences that need an operator.
    pub blockers: Vec<Blocker>,
    /// Shards with a step that is due or in flight.
    pub pending: BTreeSet<ShardId>,
    /// The data that are on their way.
    pub copies: Vec<admin::CopyProgress>,
}

/// Steps and events that are long overdue, each with its last error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stalls {
    /// Stalled membership changes, elections and leadership transfers.
    pub shards: BTreeMap<ShardId, String>,
    /// Stalled slot moves.
    pub moves: BTreeMap<DatabaseId, String>,
}

impl Review {
    /// Converts the review to its admin API form.
    pub fn describe(&self, map: &ClusterMap) -> admin::Review {
        admin::Review {
            archives: Vec::new(),
            shortages: Vec::new(),
            copies: self.copies.clone(),
            blockers: self.blockers.iter().map(|blocker| blocker.describe(map)).collect(),
            pending: self.pending.iter().map(|shard| shard.0).collect(),
        }
    }
}

/// Compares every shard and every database with its desired state.
pub fn review(view: &View<'_>, stalls: &Stalls) -> Review {
    let assessment = assess(view);
    let mut review = Review { copies: copies(view), ..Review::default() };
    let new_replicas = review.copies.iter().filter(|copy| copy.database.is_none());
    review.pending.extend(new_replicas.map(|copy| ShardId(copy.shard)));
    review.pending.extend(steps(view, &assessment).iter().map(Step::shard));
    for (shard, next) in &assessment {
        let problem = match (quorum_problem(view, *shard), next) {
            (Some(problem), _) => Some(problem),
            (None, NextStep::Step(_) | NextStep::Waiting(_)) => {
                review.pending.insert(*shard);
                stalls.shards.get(shard).cloned().map(Problem::Stalled)
            }
            // If no replica has to leave, report the missing copies rather than the blocked membership change.
            (None, NextStep::Blocked(problem @ Problem::CannotChange(_)))
                if !holds_up_a_drain(view, *shard) =>
            {
                unmet_placement(view, *shard).or_else(|| Some(problem.clone()))
            }
            (None, NextStep::Blocked(problem @ Problem::NoRoom(_))) => {
                let is_for_faults = |unmet: &Problem| matches!(unmet, Problem::FewCopies { cause, .. } if cause.node().is_some());
                let unmet = unmet_placement(view, *shard).filter(is_for_faults);
                review
                    .blockers
                    .extend(unmet.map(|problem| Blocker { subject: Subject::Shard(*shard), problem }));
                Some(problem.clone())
            }
            (None, NextStep::Blocked(problem)) => Some(problem.clone()),
            (None, NextStep::Done) => unmet_placement(view, *shard),
        };
        review.blockers.extend(problem.map(|problem| Blocker { subject: Subject::Shard(*shard), problem }));
    }
    let unsettled = view.map.possibly_unsettled();
    for (id, database) in
        unsettled.iter().map(|id| (id, &view.map.databases[id])).filter(|(_, one)| !one.dropped)
    {
        let problem = match next_slot_move_step(view, &assessment, *id) {
            NextStep::Done => None,
            NextStep::Blocked(problem) => Some(problem),
            NextStep::Step(_) | NextStep::Waiting(_) => {
                let stalled = if database.moving.is_some() { stalls.moves.get(id) } else { None };
                stalled
                    .cloned()
                    .map(Problem::Stalled)
                    .or_else(|| database.refusal.clone().map(Problem::MoveRefused))
            }
        };
        review.blockers.extend(problem.map(|problem| Blocker { subject: Subject::Database(*id), problem }));
    }
    review
}

/// The slot moves in flight, and the working replicas that have yet to get their data.
fn copies(view: &View<'_>) -> Vec<admin::CopyProgress> {
    let slots =
        slot_transfers(view.map).filter(|transfer| transfer.is_begun).map(|transfer| admin::CopyProgress {
            shard: transfer.to.0,
            database: Some(transfer.database.0),
            node: 0,
            copied_bytes: transfer.copied_bytes(view),
            total_bytes: transfer.bytes(view),
        });
    let is_new = |node: NodeId, shard: ShardId| {
        let role = view.map.shards.get(&shard).and_then(|info| info.replicas.get(&node));
        role.is_some_and(|role| *role != ReplicaRole::Voter)
            && view.fault(node, shard).is_none()
            && view.unfit(node).is_none()
    };
    let filling = view.memory.filling.iter().filter(|((node, shard), _)| is_new(*node, *shard));
    let replicas = filling.map(|((node, shard), bytes)| admin::CopyProgress {
        shard: shard.0,
        database: None,
        node: node.0,
        copied_bytes: *bytes,
        total_bytes: view.size(*shard),
    });
    slots.chain(replicas).collect()
}

fn holds_up_a_drain(view: &View<'_>, shard: ShardId) -> bool {
    view.map.shards[&shard].replicas.keys().any(|node| !view.map.is_active(*node))
}

/// Returns `NoQuorum` if no majority of a shard's voters works, according to the map or to the logs of its replicas.
pub(super) fn quorum_problem(view: &View<'_>, shard: ShardId) -> Option<Problem> {
    let info = view.map.shards.get(&shard)?;
    let lacks_quorum = |voters: &BTreeSet<NodeId>| {
        let faulty = voters.iter().filter(|node| view.fault(**node, shard).is_some()).count();
        faulty > 0 && 2 * faulty >= voters.len()
    };
    let mut voters: BTreeSet<NodeId> = info.voters().collect();
    if !lacks_quorum(&voters) {
        // A follower's log may just be behind. So the last leader's log decides; without that leader, one electable
        // voter is enough.
        let leader = info.leader_hint.filter(|leader| view.fault(*leader, shard).is_none());
        for candidate in leader.map_or_else(|| view.copies(shard).collect(), |leader| vec![leader]) {
            let sets = view.logged_voters.get(&(candidate, shard))?;
            sets.iter().find(|voters| lacks_quorum(voters))?;
            voters.extend(sets.iter().flatten());
        }
    }
    let faults: Vec<Cause> = voters.into_iter().filter_map(|node| view.fault(node, shard)).collect();
    (!faults.is_empty()).then_some(Problem::NoQuorum(faults))
}

/// The most serious way in which an available shard falls short of its placement.
fn unmet_placement(view: &View<'_>, shard: ShardId) -> Option<Problem> {
    let info = &view.map.shards[&shard];
    let works = |node: &NodeId| view.fault(*node, shard).is_none();
    let is_in =
        |node: NodeId, region: &Region| view.map.nodes.get(&node).is_some_and(|node| node.region == *region);
    let lacks = |region: &&Region| !info.replicas.keys().any(|node| works(node) && is_in(*node, region));
    let empty = |region: &Region, is_home| {
        let mut there =
            view.map.nodes.keys().copied().filter(|node| is_in(*node, region) && view.map.is_active(*node));
        let cause = there.find_map(|node| view.fault(node, shard).or_else(|| view.unfit(node)));
        Problem::EmptyRegion {
            region: region.clone(),
            is_home,
            cause: cause.unwrap_or(Cause::TooFewNodes(1)),
        }
    };
    if let Some(home) = info.placement.home.as_ref().filter(lacks) {
        return Some(empty(home, true));
    }
    let copies = view.copies(shard).count();
    let asked = view.map.requested_voters(&info.placement);
    let region_loss = view.map.region_not_survived(info).map(|(region, there)| Problem::RegionLoss {
        region: region.clone(),
        there,
        voters: info.voters().count(),
    });
    if copies < asked {
        return match view.shortage(shard, asked) {
            Cause::TooFewNodes(_) if region_loss.is_some() => region_loss,
            cause => Some(Problem::FewCopies { copies, asked, cause }),
        };
    }
    region_loss.or_else(|| info.placement.read_regions.iter().find(lacks).map(|region| empty(region, false)))
}

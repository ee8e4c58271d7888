//! The map keeps the state that the operator has asked for, and every difference from it has a blocker.
//!
//! Nothing here asks the planner.

use std::collections::BTreeMap;

use meridian_proto::admin::{Review, blocker::Subject};
use meridian_topology::{
    ClusterMap, Database, NodeId, NodeState, Placement, Region, ShardId, ShardInfo, Survive,
};

pub(crate) const INVARIANT: &str = "the desired state is reached or has a blocker";

/// The placement and the spread of a database; `None` if it does not exist.
type State = Option<(Placement, u32)>;

/// The states that the operator has asked for, by database.
#[derive(Debug, Default)]
pub(crate) struct Desired {
    acknowledged: BTreeMap<String, State>,
    /// Those of commands without an answer.
    possible: Vec<(String, State)>,
}

impl Desired {
    pub(crate) fn acknowledged(&mut self, name: String, state: State) {
        self.acknowledged.insert(name, state);
    }

    pub(crate) fn possible(&mut self, name: String, state: State) {
        self.possible.push((name, state));
    }

    /// The meta group has lost its majority, and with it perhaps the last commands.
    pub(crate) fn forget(&mut self) {
        self.acknowledged.clear();
    }

    fn overwritten(&self, map: &ClusterMap) -> Option<String> {
        self.acknowledged.iter().find_map(|(name, state)| {
            let there = map.database_named(name).filter(|(_, database)| !database.dropped);
            let there = there.map(|(_, database)| (database.placement.clone(), database.spread));
            (there != *state && !self.possible.contains(&(name.clone(), there.clone())))
                .then(|| format!("{name} is {there:?}, not {state:?}"))
        })
    }
}

/// A step that is still pending, or a difference without a blocker. A step that makes no progress is no excuse.
pub(crate) fn unexplained(
    map: &ClusterMap,
    review: &Review,
    desired: &Desired,
    is_destroyed: impl Fn(NodeId) -> bool,
) -> Option<String> {
    let is_blocked =
        |subject: Subject| review.blockers.iter().any(|one| one.subject.as_ref() == Some(&subject));
    let is_held_up = |shard: ShardId| is_blocked(Subject::Shard(shard.0));
    if let Some(stalled) = review.blockers.iter().find(|blocker| blocker.why == "stalled") {
        return Some(stalled.text.clone());
    }
    // New shards and moves wait for the meta group.
    if is_held_up(ShardId::META) {
        return desired.overwritten(map);
    }
    let of_shard = map.shards.iter().filter(|(shard, _)| !is_held_up(**shard)).find_map(|(shard, info)| {
        let lack =
            if review.pending.contains(&shard.0) { Some("a step") } else { lack(map, info, &is_destroyed) };
        Some(format!("shard {shard} lacks {}: {info:?}", lack?))
    });
    let has_blocker = |database: &Database| {
        is_blocked(Subject::Database(database.name.clone())) || database.uses().any(is_held_up)
    };
    let mut databases = map.databases.values();
    let of_database = databases.find(|database| !is_in_place(map, database) && !has_blocker(database));
    let of_database = of_database.map(|database| {
        let Database { name, dropped, placement, spread, moving, next, .. } = &**database;
        let shards = database.slots.shards();
        format!("{name}, dropped {dropped}, {placement:?}, spread {spread}: on {shards:?}, next {next:?}, {moving:?}")
    });
    let leaving =
        map.nodes.values().find(|node| node.state == NodeState::Leaving && review.blockers.is_empty());
    let of_node = leaving.map(|node| format!("node {} is not removed", node.id));
    desired.overwritten(map).or(of_shard).or(of_database).or(of_node)
}

/// How a shard falls short of its placement.
fn lack(map: &ClusterMap, info: &ShardInfo, is_destroyed: impl Fn(NodeId) -> bool) -> Option<&'static str> {
    let placement = &info.placement;
    let is_in =
        |node: NodeId, region: &Region| map.nodes.get(&node).is_some_and(|node| node.region == *region);
    let up = || info.voters().filter(|node| !is_destroyed(*node));
    let survives =
        |lost: &Region| 2 * up().filter(|node| !is_in(*node, lost)).count() > info.voters().count();
    let has_copy =
        |region: &Region| info.replicas.keys().any(|node| !is_destroyed(*node) && is_in(*node, region));
    let checks = [
        ("a leader", info.leader_hint.is_some_and(|leader| !is_destroyed(leader))),
        ("its copies", up().count() >= if placement.voters > 0 { placement.voters as usize } else { 3 }),
        ("its regions", placement.survive == Survive::Zone || map.regions().into_iter().all(survives)),
        ("its home and readers", placement.home.iter().chain(&placement.read_regions).all(has_copy)),
        ("active nodes", info.replicas.keys().all(|node| map.is_active(*node))),
    ];
    checks.into_iter().find(|(_, holds)| !holds).map(|(lack, _)| lack)
}

fn is_in_place(map: &ClusterMap, database: &Database) -> bool {
    let shards = database.slots.shards();
    !database.dropped
        // `init` gives `default` its shards without a spread.
        && (shards.len() == database.spread.max(1) as usize || database.name == "default" && database.spread == 0)
        && shards.iter().all(|shard| map.shards[shard].placement == database.placement)
        && database.next.is_none()
        && database.moving.is_none()
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::Blocker;

    use super::*;

    #[test]
    fn a_shard_without_copies_needs_a_blocker_and_a_lost_database_has_none() {
        let map = ClusterMap { shards: [(ShardId(1), ShardInfo::default())].into(), ..ClusterMap::default() };
        let mut review = Review::default();
        let mut desired = Desired::default();
        assert!(unexplained(&map, &review, &desired, |_| false).is_some());
        review.blockers.push(Blocker { subject: Some(Subject::Shard(1)), ..Blocker::default() });
        assert_eq!(unexplained(&map, &review, &desired, |_| false), None);
        desired.acknowledged("shop".to_owned(), Some((Placement::default(), 0)));
        assert!(unexplained(&map, &review, &desired, |_| false).is_some());
    }
}

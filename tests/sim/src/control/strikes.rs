//! Faults at the two moments that matter most: when a shard is founded, and before a replica is promoted.

use std::{collections::BTreeSet, time::Duration};

use meridian_topology::{Epoch, NodeId, ReplicaRole, ShardId};

use super::{
    scenario::{Action, Scenario},
    world::{World, host_of},
};
use crate::draw::Draw;

/// Watches the maps for such moments.
pub(super) struct Strikes {
    draw: Draw,
    epoch: Epoch,
    /// The replicas that were seen before.
    seen: BTreeSet<(ShardId, NodeId)>,
}

impl Strikes {
    pub(super) fn new(scenario: &Scenario) -> Strikes {
        Strikes { draw: Draw::new(scenario.seed, 5), epoch: Epoch(0), seen: BTreeSet::new() }
    }

    /// The faults for the replicas that are new in the newest map: they hit that node, or the leader that is to promote it.
    pub(super) fn watch(&mut self, world: &World, now: Duration) -> Vec<(Duration, Action)> {
        let map = Scenario::is_storm(now).then(|| world.newest_map()).flatten();
        let Some(map) = map.filter(|map| map.epoch > self.epoch) else { return Vec::new() };
        self.epoch = map.epoch;
        let mut targets = Vec::new();
        for (shard, info) in &map.shards {
            for (node, role) in &info.replicas {
                if self.seen.insert((*shard, *node)) && (info.leader_term == 0 || *role != ReplicaRole::Voter)
                {
                    targets.extend([*node].into_iter().chain(info.leader_hint));
                }
            }
        }
        if targets.is_empty() || !self.draw.percent(world.scenario.strikes) {
            return Vec::new();
        }
        let host = host_of(&map, *self.draw.pick(&targets));
        host.map(|host| world.scenario.outage(&mut self.draw, host, now)).unwrap_or_default()
    }
}

//! Scenarios that aim at what a replica has promised: the end of its log, and its lease.
//!
//! A broken promise shows only after several faults in a certain order, which a schedule of single faults hardly ever draws. So
//! the order is fixed here, and the nodes, times and places are drawn.

use std::{ops::Range, time::Duration};

use meridian_topology::NodeId;

use crate::{
    damage::Damage,
    draw::Draw,
    scenario::{FAULTS_BEGIN, Fault, Scenario, Stop, node_name},
};

/// Even ones damage a disk of a cluster with a control plane, and odd ones restart the voters of a distant leader.
pub const AMBUSH_SEEDS: Range<u64> = 300_000..350_000;

/// A distance grows by this much at a time, so that in most seeds no follower takes it for silence.
const DISTANCE_STEP_MS: u64 = 100;
/// A link's round trip is the shortest of this many samples.
const ROUND_TRIPS_TO_MEASURE: u64 = 16;

struct Script {
    draw: Draw,
    at: Duration,
    faults: Vec<(Duration, Fault)>,
}

impl Scenario {
    /// Replaces the faults, if the seed is one of [`AMBUSH_SEEDS`].
    pub(crate) fn set_ambush(&mut self) {
        if !AMBUSH_SEEDS.contains(&self.seed) {
            return;
        }
        self.managed = self.seed.is_multiple_of(2);
        self.nodes = if self.seed % 10 < 8 { 3 } else { 5 };
        self.replication = self.nodes as u32;
        self.voters = self.node_ids().collect();
        self.shards.truncate(1);
        (self.moves, self.skewed, self.blows) = (false, false, Vec::new());
        let mut script = Script { draw: Draw::new(self.seed, 11), at: FAULTS_BEGIN, faults: Vec::new() };
        let mut nodes: Vec<NodeId> = self.node_ids().collect();
        nodes.rotate_left(script.draw.between(0, self.nodes - 1) as usize);
        // The others are a bare majority with `one`, and so are these.
        let (one, others) = nodes.split_first().expect("there are nodes");
        let (behind, abreast) = others.split_at(others.len() / 2);
        if self.managed {
            script.damage(*one, behind, abreast);
        } else {
            script.push(Fault::Transfer(self.shards[0], *one));
            script.restart_voters(*one, behind, abreast);
        }
        (self.calm_at, self.faults) = (script.at, script.faults);
    }
}

impl Script {
    fn push(&mut self, fault: Fault) {
        self.faults.push((self.at, fault));
    }

    fn each(&mut self, nodes: &[NodeId], fault: impl Fn(NodeId) -> Fault) {
        for node in nodes.iter() {
            self.push(fault(*node));
        }
    }

    fn wait(&mut self, least_ms: u64, most_ms: u64) {
        self.at += Duration::from_millis(self.draw.between(least_ms, most_ms));
    }

    /// A bare majority writes and stops. One of it returns damaged, and meets the nodes that lack those writes.
    fn damage(&mut self, damaged: NodeId, behind: &[NodeId], abreast: &[NodeId]) {
        self.wait(1000, 1500);
        self.each(behind, |node| Fault::Stop(node, Stop::Kill));
        self.wait(1200, 1800);
        let number = self.draw.next_u64();
        let (stop, damage) = *self.draw.pick(&[
            (Stop::Power, Damage::LastBatch(number)),
            (Stop::Power, Damage::LastHeader(number)),
            (Stop::Kill, Damage::LastBatch(number)),
            (Stop::Kill, Damage::Erased),
            (Stop::Kill, Damage::Anywhere(number)),
            (Stop::Power, Damage::Anywhere(number)),
        ]);
        self.push(Fault::Stop(damaged, stop));
        // Its last acknowledgements reach the clients.
        self.wait(30, 60);
        self.each(abreast, |node| Fault::Stop(node, Stop::Kill));
        self.push(Fault::Damage(damaged, damage));
        self.push(Fault::Start(damaged));
        for _ in 0..self.draw.between(0, 2) {
            self.wait(1, 100);
            let stop = *self.draw.pick(&[Stop::Power, Stop::Kill]);
            self.push(Fault::Stop(damaged, stop));
            self.push(Fault::Start(damaged));
        }
        self.each(behind, Fault::Start);
        self.wait(1500, 2000);
        self.each(abreast, Fault::Start);
        self.push(Fault::Repair(damaged));
        self.wait(500, 500);
    }

    /// A leader moves away, and keeps only a bare majority. It then loses those voters too, which restart at once.
    fn restart_voters(&mut self, leader: NodeId, cut_off: &[NodeId], voters: &[NodeId]) {
        let one_way_ms = self.draw.between(150, 500);
        for step in 1..=one_way_ms.div_ceil(DISTANCE_STEP_MS) {
            self.wait(500, 500);
            let one_way = Duration::from_millis(one_way_ms.min(step * DISTANCE_STEP_MS));
            self.each(&[cut_off, voters].concat(), |node| Fault::Distance(leader, node, one_way));
        }
        let cut = |node| Fault::Cut(node_name(leader), node_name(node));
        // The lease grows only once the leader has measured that many round trips. Until then, reads go through the log.
        let measured_ms = 2 * one_way_ms * ROUND_TRIPS_TO_MEASURE;
        self.wait(measured_ms + 1500, measured_ms + 2000);
        self.each(cut_off, cut);
        self.wait(1500, 2000);
        self.each(voters, cut);
        self.each(voters, |node| Fault::Stop(node, Stop::Kill));
        self.wait(0, 20);
        self.each(voters, Fault::Start);
        self.wait(1500, 1500);
        self.each(&[cut_off, voters].concat(), |node| {
            Fault::Distance(leader, node, Duration::from_millis(1))
        });
    }
}

//! What is done to the cluster at a certain step of a move.
//!
//! A step takes milliseconds, so a fault that comes at a drawn time hardly ever meets it. These wait for it.

use std::time::Duration;

use meridian_engine::SlotMoveStep;
use meridian_raft::Leadership;
use meridian_topology::{NodeId, ShardId};

use crate::{
    draw::Draw,
    scenario::{Fault, Scenario, Stop, node_name},
    world::World,
};

/// A step of a move, as the logs of both shards have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The shard that is to have the slots expects them.
    Expect,
    /// The other one lends them.
    Lend,
    /// They are being copied.
    Copy,
    /// They are closed.
    Close,
    /// They are opened.
    Open,
    /// What is left of them is freed.
    Drop,
}

const STEPS: [Step; 6] = [Step::Expect, Step::Lend, Step::Copy, Step::Close, Step::Open, Step::Drop];

/// What happens then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blow {
    /// The leader of the shard that has the slots is killed.
    KillFrom,
    /// That of the one that is to have them.
    KillTo,
    /// Both.
    KillBoth,
    /// That of the meta group.
    KillMeta,
    /// The nodes that lead the two shards do not reach each other.
    Cut,
    /// Most nodes are killed: no shard has a majority.
    Majority,
}

const BLOWS: [Blow; 6] =
    [Blow::KillFrom, Blow::KillTo, Blow::KillBoth, Blow::KillMeta, Blow::Cut, Blow::Majority];

/// One of them, and how long its effect lasts.
#[derive(Clone, Copy, Debug)]
pub struct Planned {
    pub step: Step,
    pub blow: Blow,
    pub lasts: Duration,
}

/// The blows of a run, in the order in which they are waited for.
pub(crate) fn draw(draw: &mut Draw) -> Vec<Planned> {
    let count = draw.between(2, 6);
    let blow = |_| Planned {
        step: *draw.pick(&STEPS),
        blow: *draw.pick(&BLOWS),
        lasts: Duration::from_millis(draw.between(50, 2500)),
    };
    (0..count).map(blow).collect()
}

/// Where a move is at.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Since when the slots have been lent, in steps of the simulation.
    lent: u32,
}

/// Copying takes some time, in steps of the simulation, before a blow counts as one during the copy.
const COPYING: u32 = 5;

impl Watch {
    /// The step of the move that is under way, and the shards that have the slots and are to have them, as far as they are known.
    fn step(&mut self, world: &World) -> Option<(Step, Option<ShardId>, Option<ShardId>)> {
        let database = world.scenario.database();
        let mut from = None;
        let mut to = None;
        for running in world.nodes.lock().values() {
            for shard in running.shards.all() {
                match shard.slot_move_step(database) {
                    Some(SlotMoveStep::Importing) => to = Some(shard.id()),
                    Some(step) => from = Some((shard.id(), step)),
                    None => {}
                }
            }
        }
        let step = match (from.map(|(_, step)| step), to) {
            (None, None) => return None,
            (None, Some(_)) => Step::Expect,
            (Some(SlotMoveStep::Moving), _) => {
                self.lent += 1;
                if self.lent > COPYING { Step::Copy } else { Step::Lend }
            }
            (Some(SlotMoveStep::Closed), Some(_)) => Step::Close,
            (Some(SlotMoveStep::Closed), None) => Step::Open,
            (Some(_), _) => Step::Drop,
        };
        if !matches!(step, Step::Lend | Step::Copy) {
            self.lent = 0;
        }
        Some((step, from.map(|(shard, _)| shard), to))
    }

    /// What the next blow does, if its step has come: now, and when it is over.
    pub(crate) fn strike(&mut self, world: &World, planned: Planned) -> Option<(Vec<Fault>, Vec<Fault>)> {
        let (step, from, to) = self.step(world)?;
        if step != planned.step {
            return None;
        }
        // The other one is not known at the first and the last steps: there are two.
        let other = |one: Option<ShardId>| {
            one.and_then(|one| world.scenario.shards.iter().copied().find(|shard| *shard != one))
        };
        let (from, to) = (from.or_else(|| other(to)), to.or_else(|| other(from)));
        let leaders = [from, to].map(|shard| leader(world, shard?));
        let nodes: Vec<NodeId> = match planned.blow {
            Blow::KillFrom => leaders[0].into_iter().collect(),
            Blow::KillTo => leaders[1].into_iter().collect(),
            Blow::KillBoth => leaders.into_iter().flatten().collect(),
            Blow::KillMeta => leader(world, ShardId::META).into_iter().collect(),
            Blow::Majority => {
                let most = world.scenario.nodes / 2 + 1;
                world.scenario.node_ids().take(most as usize).collect()
            }
            Blow::Cut => {
                let [Some(one), Some(other)] = leaders else { return Some(Default::default()) };
                let one = node_name(one);
                let other = node_name(other);
                if one == other {
                    return Some(Default::default());
                }
                return Some((vec![Fault::Cut(one.clone(), other.clone())], vec![Fault::Mend(one, other)]));
            }
        };
        let stops = nodes.iter().map(|node| Fault::Stop(*node, Stop::Kill)).collect();
        Some((stops, nodes.into_iter().map(Fault::Start).collect()))
    }
}

/// The host that leads a shard, or believes so.
fn leader(world: &World, shard: ShardId) -> Option<NodeId> {
    let nodes = world.nodes.lock();
    let leads = |said: &Leadership, id: NodeId| said.leader == Some(id);
    let found = nodes.iter().find(|(_, running)| {
        if shard == ShardId::META {
            let member = running.member.as_ref();
            return member.is_some_and(|member| member.leading().borrow().contains_key(&shard));
        }
        running.seen.get(&shard).is_some_and(|said| leads(said, running.id))
    });
    found.map(|(host, _)| *host)
}

impl Scenario {
    /// The blows of a seed: some of the runs in which the database moves have them. Nothing else happens then.
    pub(crate) fn add_blows(&mut self) {
        let mut numbers = Draw::new(self.seed, 10);
        if self.moves && numbers.percent(60) {
            self.blows = draw(&mut numbers);
            self.faults.retain(|(_, fault)| matches!(fault, Fault::Move(..) | Fault::GiveUpMove));
            self.skewed = false;
        }
    }
}

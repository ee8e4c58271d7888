//! Cuts the power of one, some or all nodes: at once, one after the other, beside a partition, and again during the recovery.
//! Some nodes may also stay away until the others serve without them.

use std::{collections::BTreeSet, time::Duration};

use meridian_rt::clock::{Instant, wall_ms};
use meridian_topology::NodeId;
use tokio::time::{sleep, timeout};

use super::{CACHE, Run, SLACK_MS, pause};
use crate::{
    control::{TICK, scenario::Action, world::host_of},
    draw::Draw,
    invariants::Violation,
};

/// After a shorter cut, the nodes connect again before the time for an unclean election has come.
const HARMLESS_CUT: Duration = Duration::from_secs(6);

/// The power failures of a round.
#[derive(Debug, Default)]
pub(super) struct Crashes {
    pub(super) hosts: BTreeSet<NodeId>,
    /// The hosts that kept running, but were cut off for so long that the others may have gone on without them.
    pub(super) cut_off: BTreeSet<NodeId>,
    /// In ascending order.
    pub(super) times_ms: Vec<u64>,
}

impl Crashes {
    async fn cut_power(&mut self, run: &Run, draw: &mut Draw, hosts: &[NodeId]) {
        if let Some(step) = run.shared.plan.sweep_step {
            sleep(TICK * step).await;
        }
        self.hosts.extend(hosts);
        self.times_ms.push(wall_ms());
        for host in hosts.iter() {
            run.world.request(Action::CutPower(*host));
        }
        for host in hosts {
            let longest_ms = *draw.pick(&[20, 20, 20, 500, 500, 5000]);
            pause(draw, 10, longest_ms).await;
            run.world.request(Action::Start(*host));
        }
    }
}

/// Returns when all nodes are started and connected again.
pub(super) async fn strike(run: &Run, draw: &mut Draw) -> Crashes {
    let hosts = shuffled(run, draw);
    for host in &hosts {
        run.world.disk(*host).set_sync_delay(Duration::from_millis(*draw.pick(&[0, 5, 30])));
    }
    pause(draw, 300, 1800).await;
    let count = draw.between(1, hosts.len() as u64) as usize;
    let mut crashes = Crashes::default();
    match draw.between(0, 7) {
        0 => stop_gracefully(run, &hosts[..count]).await,
        1 => {
            for host in &hosts {
                crashes.cut_power(run, draw, &[*host]).await;
                pause(draw, 0, 150).await;
            }
        }
        2..5 => {
            let (cut_off, others) = hosts.split_first().expect("a cluster has nodes");
            // Only the cut-off node and the crashed ones then have the last writes.
            let (crashed, running) = others.split_at(count.min(others.len()));
            for other in running.iter() {
                run.world.request(Action::Cut(*cut_off, *other));
            }
            pause(draw, 0, 200).await;
            for other in crashed.iter() {
                run.world.request(Action::Cut(*cut_off, *other));
            }
            let cut_at = Instant::now();
            crashes.cut_power(run, draw, crashed).await;
            pause(draw, 1000, 7000).await;
            crashes.cut_off.extend((cut_at.elapsed() >= HARMLESS_CUT).then_some(*cut_off));
            for other in others.iter() {
                run.world.request(Action::Mend(*cut_off, *other));
            }
        }
        _ => crashes.cut_power(run, draw, &hosts[..count]).await,
    }
    while draw.percent(30) {
        // Without an election, the next failure simply comes later.
        let _ = timeout(Duration::from_secs(3), next_election(run)).await;
        pause(draw, 0, 150).await;
        let hosts = shuffled(run, draw);
        let count = draw.between(1, hosts.len() as u64) as usize;
        crashes.cut_power(run, draw, &hosts[..count]).await;
    }
    crashes
}

/// One host crashes. After `meanwhile`, a minority of the others crashes or is cut off, and the first returns. The minority stays
/// away until the cache acknowledges a write.
/// Every host must be a voter of the cache, and is started and connected again at the end.
///
/// Without `meanwhile`, only the first host and the minority may have the last writes.
pub(super) async fn leave_a_bare_majority(
    run: &Run,
    draw: &mut Draw,
    meanwhile: Option<impl Future<Output = Result<(), Violation>>>,
    last_write_ms: impl Fn() -> u64,
) -> Result<Crashes, Violation> {
    let hosts = shuffled(run, draw);
    let (away, majority) = hosts.split_at(hosts.len() / 2);
    let (first, healthy) = majority.split_at(1);
    let link = |action: fn(NodeId, NodeId) -> Action, others: &[NodeId]| {
        for host in away.iter() {
            for other in others.iter() {
                run.world.request(action(*host, *other));
            }
        }
    };
    let mut crashes = Crashes::default();
    let mut crash = |hosts: &[NodeId]| {
        crashes.hosts.extend(hosts);
        crashes.times_ms.push(wall_ms());
        for host in hosts.iter() {
            run.world.request(Action::CutPower(*host));
        }
    };
    pause(draw, 300, 1800).await;
    if meanwhile.is_none() {
        link(Action::Cut, healthy);
        pause(draw, 0, 200).await;
    }
    crash(first);
    if let Some(meanwhile) = meanwhile {
        meanwhile.await?;
        pause(draw, 0, 500).await;
    }
    link(Action::Cut, majority);
    let is_dead = draw.percent(50);
    if is_dead {
        crash(away);
    }
    crashes.cut_off.extend(away);
    pause(draw, 10, 2000).await;
    run.world.request(Action::Start(first[0]));
    let served_after_ms = wall_ms() + 2 * SLACK_MS;
    run.until("a write with a bare majority", |_| last_write_ms() > served_after_ms).await?;
    // The new history gets writes that the minority lacks.
    pause(draw, 0, 1000).await;
    link(Action::Mend, majority);
    if is_dead {
        for host in away.iter() {
            run.world.request(Action::Start(*host));
        }
    }
    Ok(crashes)
}

/// All hosts, often with a leader of the cache first.
fn shuffled(run: &Run, draw: &mut Draw) -> Vec<NodeId> {
    let map = run.router.map();
    let shard = *draw.pick(&map.databases[&CACHE].slots.shards());
    let hinted = map.shards[&shard].leader_hint.and_then(|node| host_of(&map, node));
    let leader = if hinted.is_some() && draw.percent(60) { hinted } else { None };
    let mut hosts: Vec<NodeId> = run.world.scenario.hosts().collect();
    hosts.sort_by_cached_key(|host| (Some(*host) != leader, draw.next_u64()));
    hosts
}

async fn stop_gracefully(run: &Run, hosts: &[NodeId]) {
    run.world.stopping.send_replace(hosts.iter().copied().collect());
    while hosts.iter().any(|host| run.world.members.lock().contains_key(host)) {
        sleep(TICK).await;
    }
    run.world.stopping.send_replace(BTreeSet::new());
    for host in hosts.iter() {
        run.world.request(Action::Start(*host));
    }
}

/// Waits until a replica of the cache has a later term than the map.
async fn next_election(run: &Run) {
    let map = run.router.map();
    let has_begun = |shard| {
        let members = run.world.members.lock();
        let mut replicas = members.values().filter_map(|member| member.shards.get(shard));
        replicas.any(|replica| replica.group().leadership().borrow().term > map.shards[&shard].leader_term)
    };
    while !map.databases[&CACHE].uses().any(has_begun) {
        sleep(TICK).await;
    }
}

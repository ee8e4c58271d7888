//! Faults of nodes, network and bucket, and slot moves, while the clients work.

use std::{sync::Arc, time::Duration};

use meridian_topology::{DatabaseChange, NodeId, Placement, ShardId, SlotMap};
use tokio::time::{Instant, sleep, timeout};

use super::{RESHARDED, Run, bucket::Health};
use crate::{control::scenario::Action, draw::Draw};

/// How long faults begin.
const STORM: Duration = Duration::from_secs(24);
/// How long a request to start a slot move may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns when all faults are over.
pub(super) async fn storm(run: &Arc<Run>) {
    let until = Instant::now() + STORM;
    let draw = |purpose| Draw::new(run.world.scenario.seed, purpose);
    tokio::join!(nodes(run, draw(7), until), bucket(run, draw(8), until), moves(run, draw(9), until));
}

pub(super) async fn pause(draw: &mut Draw, least_ms: u64, most_ms: u64) {
    sleep(Duration::from_millis(draw.between(least_ms, most_ms))).await;
}

/// Strikes one fault after the other. Some last long enough for replicas to be replaced.
async fn nodes(run: &Run, mut draw: Draw, until: Instant) {
    while Instant::now() < until {
        pause(&mut draw, 1000, 4000).await;
        outage(run, &mut draw, &[500, 2500, 6000]).await;
    }
}

/// Strikes one node, mostly a leader, for up to one of `lengths_ms`, or briefly all.
pub(super) async fn outage(run: &Run, draw: &mut Draw, lengths_ms: &[u64]) {
    let all: Vec<NodeId> = (1..=run.world.scenario.nodes).map(NodeId).collect();
    let members = run.world.members.lock().clone();
    let leaders = members.iter().flat_map(|(host, member)| vec![*host; member.leading().borrow().len()]);
    let host = *draw.pick(&leaders.chain(all.iter().copied()).collect::<Vec<_>>());
    let others = all.iter().copied().filter(|other| *other != host);
    let actions: Vec<(Action, Action)> = match draw.between(0, 4) {
        0 => vec![(Action::Kill(host), Action::Start(host))],
        1 => vec![(Action::CutPower(host), Action::Start(host))],
        2 | 3 => others.map(|other| (Action::Cut(host, other), Action::Mend(host, other))).collect(),
        _ => all.iter().map(|host| (Action::CutPower(*host), Action::Start(*host))).collect(),
    };
    // The members must not outlive their hosts.
    drop(members);
    let (begins, ends): (Vec<Action>, Vec<Action>) = actions.into_iter().unzip();
    let longest_ms = if begins.len() == all.len() { 1000 } else { *draw.pick(lengths_ms) };
    for action in begins.into_iter() {
        run.world.request(action);
    }
    pause(draw, 50, longest_ms).await;
    for action in ends.into_iter() {
        run.world.request(action);
    }
}

async fn bucket(run: &Run, mut draw: Draw, until: Instant) {
    let mut outage_ms = run.shared.plan.outage_ms;
    while Instant::now() < until {
        run.shared.bucket.set_health(Health::Flaky(*draw.pick(&[0, 5, 30])));
        pause(&mut draw, 1000, 5000).await;
        if draw.percent(50) {
            run.shared.bucket.land_late_writes().await;
        }
        if let Some(span_ms) = outage_ms.take() {
            run.shared.bucket.set_health(Health::Away);
            sleep(Duration::from_millis(span_ms)).await;
        }
    }
    run.shared.bucket.set_health(Health::Sound);
    run.shared.bucket.land_late_writes().await;
}

/// Reshards one database, and moves ranges of another between the two shared shards. Many requests fail amid faults.
async fn moves(run: &Run, mut draw: Draw, until: Instant) {
    let shared = [1, 2].map(ShardId);
    let quarters = SlotMap::spread(&[1, 2, 3, 4].map(ShardId));
    while Instant::now() < until {
        pause(&mut draw, 500, 2500).await;
        let outcome = if draw.percent(35) {
            let name = RESHARDED.to_owned();
            let spread = draw.between(1, 3) as u32;
            let change = DatabaseChange::SetPlacement { name, placement: Placement::default(), spread };
            let changed = timeout(MOVE_TIMEOUT, run.router.admin().change_database(change)).await;
            format!("spread {spread}: {:?}", changed.map(|changed| changed.is_ok()))
        } else {
            let to = *draw.pick(&shared);
            let range = draw.pick(quarters.ranges()).0;
            let runs = if draw.percent(25) { Vec::new() } else { vec![range] };
            let order = draw.percent(85).then_some((to, runs));
            format!("{order:?} at {} nodes", run.shared.moves.send(order.clone()).unwrap_or(0))
        };
        run.world.note(format!("move: {outcome}"));
    }
}

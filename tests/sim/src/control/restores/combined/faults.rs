//! Faults of nodes, delays of a coordinator, slot moves and a tenant's limits, all at the same time.

use std::time::Duration;

use meridian_rt::{Backoff, Retry};
use meridian_topology::{DatabaseChange, Limits, NodeId, Placement, ShardId};
use tokio::time::{Instant, timeout_at};

use super::{MOVED, Run, SETTLE_TIMEOUT, TENANT};
use crate::{
    control::{
        operator::POLL_INTERVAL,
        restores::faults::{outage, pause},
        scenario::Action,
    },
    draw::Draw,
    invariants::Violation,
    scenario::parts,
};

/// How long faults begin.
const STORM: Duration = Duration::from_secs(6);

/// Returns when all faults are over, and the tenant has the `usual` limits.
pub(super) async fn storm(run: &Run, usual: Limits) -> Result<(), Violation> {
    let until = Instant::now() + STORM;
    let draw = |purpose| Draw::new(run.world.scenario.seed, purpose);
    tokio::join!(
        limits(run, draw(43), usual),
        nodes(run, draw(44), until),
        delays(run, draw(45), until),
        timeout_at(until, moves(run, draw(46))),
    )
    .0
}

async fn nodes(run: &Run, mut draw: Draw, until: Instant) {
    while timeout_at(until, pause(&mut draw, 800, 3500)).await.is_ok() {
        outage(run, &mut draw, &[500, 1500]).await;
    }
}

/// Holds back the messages between the operator's proxy and a node, for about as long as shards wait for a coordinator.
async fn delays(run: &Run, mut draw: Draw, until: Instant) {
    while timeout_at(until, pause(&mut draw, 100, 700)).await.is_ok() {
        let node = NodeId(draw.between(1, run.world.scenario.nodes));
        run.world.request(Action::HoldOperator(node, true));
        pause(&mut draw, 200, 800).await;
        run.world.request(Action::HoldOperator(node, false));
    }
}

/// Reshards the database, and moves slots between its shards, for ever. Many requests fail amid faults.
async fn moves(run: &Run, mut draw: Draw) {
    loop {
        pause(&mut draw, 200, 1500).await;
        let outcome = if draw.percent(25) {
            let spread = *draw.pick(&[1, 2, 2, 3, 3]);
            let change = DatabaseChange::SetPlacement {
                name: MOVED.to_owned(),
                placement: Placement::default(),
                spread,
            };
            format!("spread {spread}: {}", run.change(change).await.is_ok())
        } else {
            let shards: Vec<ShardId> = run.router.map().databases[&TENANT].uses().collect();
            let order = (*draw.pick(&shards), vec![*draw.pick(parts())]);
            let order = draw.percent(90).then_some(order);
            format!("{order:?} at {} nodes", run.shared.moves.send(order.clone()).unwrap_or(0))
        };
        run.world.note(format!("move: {outcome}"));
    }
}

/// Gives the tenant too little memory or too low a rate for a while, and its own limit of work.
async fn limits(run: &Run, mut draw: Draw, usual: Limits) -> Result<(), Violation> {
    let bytes = draw.between(1, 8000);
    let tight = match draw.between(0, 2) {
        0 => Limits { memory_bytes: bytes, ..usual.clone() },
        1 => Limits { total_memory_bytes: bytes, ..usual.clone() },
        _ => Limits { commands_per_second: draw.between(10, 50), ..usual.clone() },
    };
    let tight = Limits { max_work: 40_000_000, ..tight };
    for (limits, longest_ms) in [(tight, 4000), (usual, 1500)] {
        pause(&mut draw, 500, longest_ms).await;
        run.world.note(format!("limits: {limits:?}"));
        let change = DatabaseChange::SetLimits { name: MOVED.to_owned(), limits };
        let retry = Retry::within(Backoff::fixed(POLL_INTERVAL), SETTLE_TIMEOUT);
        retry.run(|| run.change(change.clone()), |_| true).await?;
    }
    Ok(())
}

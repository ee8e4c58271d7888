//! Cuts the home region off while all regions write and read.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures_util::future::try_join_all;
use meridian_resp::Value;
use tokio::time::{Instant, sleep};

use super::{FAR, HOME, NEAR, SETTLING_TIME, ask, check, delays, leaders, run_on};
use crate::{
    client::number,
    control::{TICK, scenario::Action, world::World},
    draw::Draw,
    invariants::Violation,
    proxy::Connection,
};

const CLIENT_INTERVAL: Duration = Duration::from_millis(20);
/// The first write after the cut succeeds within these times: in the region of the new leader, and in the other.
const FIRST_WRITE_MAX: [Duration; 2] = [Duration::from_millis(1000), Duration::from_millis(1200)];
/// The reply's way over loopback and to the operator.
const REPORTING: Duration = Duration::from_millis(10);

/// Increments or reads a counter on a new connection. Fails if the result is older than an acknowledged one.
async fn count(command: &'static str, acknowledged: Arc<AtomicI64>) -> io::Result<()> {
    let mut connection = Connection::of_tenant().await?;
    let known = acknowledged.load(Ordering::Relaxed);
    let value = match ask(&mut connection, command).await? {
        Value::Integer(value) => value,
        text => number(&text),
    };
    if value < known + i64::from(command.starts_with("INCR")) {
        return Err(io::Error::other(format!("{command} has returned {value} after {known}")));
    }
    acknowledged.fetch_max(value, Ordering::Relaxed);
    Ok(())
}

pub(super) fn cut_home(world: &World, is_cut: bool) {
    let action = if is_cut { Action::Cut } else { Action::Mend };
    for other in [NEAR, FAR].into_iter() {
        world.request(action(HOME, other));
    }
}

/// Measures the loss of the home region, and then ends it.
pub(super) async fn lose_home(world: &World) -> Result<(), Violation> {
    let acknowledged = Arc::new(AtomicI64::new(0));
    let cut_at =
        Instant::now() + Duration::from_millis(1000 + 5 * Draw::new(world.scenario.seed, 1).between(0, 20));
    let mut clients = Vec::new();
    let traffic = async {
        while Instant::now() < cut_at + Duration::from_millis(1500) {
            // The clients at home get errors once they are cut off.
            drop(run_on(world, HOME, count("INCR counter", Arc::clone(&acknowledged))));
            for (host, command) in
                [NEAR, FAR].into_iter().flat_map(|host| [(host, "INCR counter"), (host, "GET counter")])
            {
                let client = run_on(world, host, count(command, Arc::clone(&acknowledged)));
                clients.push(tokio::task::spawn_local(async move {
                    client.await.map(|()| (host, command, Instant::now()))
                }));
            }
            sleep(CLIENT_INTERVAL).await;
        }
    };
    tokio::join!(traffic, async {
        tokio::time::sleep_until(cut_at).await;
        cut_home(world, true);
    });
    let ends =
        try_join_all(clients).await.expect("no client panics").into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut first = [NEAR, FAR].map(|wanted| {
        let writes = ends.iter().filter(|(host, command, _)| *host == wanted && command.starts_with("INCR"));
        let after_cut = writes.map(|(.., at)| at.saturating_duration_since(cut_at + REPORTING));
        after_cut.filter(|after| *after > Duration::from_millis(400)).min().unwrap_or(Duration::MAX)
    });
    first.sort_unstable();
    *world.summary.lock() = Some(format!("first writes after {first:?}"));
    cut_home(world, false);
    check(
        "the loss of a region costs a second",
        first[0] <= FIRST_WRITE_MAX[0] && first[1] <= FIRST_WRITE_MAX[1],
        format!("{first:?}"),
    )
}

/// A candidate sends its vote requests ahead of the lease's end by the delay that it has measured. Here that delay is suddenly
/// gone, so the votes arrive while the old leader still serves reads.
pub(super) async fn outlive_long_lease(world: &World) -> Result<(), Violation> {
    for delay in delays([400, 500, 600]).into_iter() {
        world.request(delay);
    }
    // A round trip is estimated by its recent minimum.
    sleep(SETTLING_TIME * 6).await;
    super::settle_at_home(world).await?;
    world.request(Action::Cut(HOME, FAR));
    sleep(Duration::from_secs(3)).await;
    world.request(Action::Delay(HOME, NEAR, TICK));
    sleep(Duration::from_millis(350)).await;
    world.request(Action::Delay(NEAR, FAR, TICK));
    world.request(Action::Cut(HOME, NEAR));
    let end = Instant::now() + SETTLING_TIME;
    while Instant::now() < end {
        check("one lease at a time", leaders(world).len() <= 1, format!("{:?} serve reads", leaders(world)))?;
        sleep(TICK).await;
    }
    check(
        "the others elect a leader",
        matches!(leaders(world)[..], [NEAR | FAR]),
        format!("{:?}", leaders(world)),
    )
}

//! Claims that something does not happen, which only simulated time can show on any machine: an idle leader's lease does not
//! lapse, restarts cause no election, leaders stay while all disks are full, a node without a majority does not fill its log,
//! and no clock expires a key early.

mod clocks;

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use meridian_router::{Router, RouterOptions};
use meridian_rt::net::Dialer;
use meridian_topology::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;

use super::{
    TICK,
    operator::{POLL_INTERVAL, look},
    scenario::{Action, Scenario},
    world::World,
    writer,
};
use crate::invariants::Violation;

/// Seeds from this one on stand for this scenario.
pub const FIRST_SEED: u64 = 4_000_000;

const HOSTS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SHARDS: u32 = 4;
/// How long the cluster gets to react to a change.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// How long nothing may happen.
const QUIET_TIME: Duration = Duration::from_secs(10);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const ELECTION: &str = "no leader heard";

/// The log lines of all nodes.
static LOG: Mutex<String> = Mutex::new(String::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Collects the lines that a process logs by default, until the guard is dropped.
pub(super) fn capture_log() -> DefaultGuard {
    let filter = EnvFilter::new(format!("info,{}", meridian_process::logging::QUIET));
    let log = tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false);
    tracing::subscriber::set_default(log.with_writer(|| LogWriter).finish())
}

pub(super) fn scenario(seed: u64) -> Scenario {
    let actions = HOSTS.map(|host| (Duration::ZERO, Action::Start(host))).into();
    Scenario { seed, nodes: 3, shards: SHARDS, actions, commands: Vec::new(), strikes: 0, restores: None }
}

/// Checks the claims in turn.
pub(super) async fn work(world: Arc<World>) -> turmoil::Result {
    let (maps, map) = watch::channel(Arc::default());
    tokio::spawn(look(Arc::clone(&world), maps, Arc::default()));
    let router =
        Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: SETTLING_TIME });
    let checks = async {
        idle_leaders_can_be_read_from_all_the_time(&world).await?;
        let writes = tokio::spawn(writer::write(Arc::clone(&world), Arc::clone(&router)));
        restarts_cause_no_election(&world).await?;
        leaders_stay_while_all_disks_are_full(&world).await?;
        writer::verify(&world, &router).await?;
        writes.abort();
        a_node_without_a_majority_does_not_fill_its_log(&world).await?;
        clocks::no_key_expires_early(&world, &router).await
    };
    checks.await.unwrap_or_else(|violation| world.fail(violation));
    Ok(())
}

async fn idle_leaders_can_be_read_from_all_the_time(world: &World) -> Result<(), Violation> {
    until("leaders on all nodes", || HOSTS.into_iter().all(|host| leads(world, host))).await?;
    sleep(SETTLING_TIME).await;
    let before = leaders(world);
    let end = Instant::now() + QUIET_TIME;
    while Instant::now() < end {
        for (shard, host, _) in before.iter().filter(|(shard, ..)| *shard != ShardId::META) {
            let replica = world.members.lock()[host].shards.get(*shard);
            let can_read = replica.is_some_and(|replica| replica.group().can_read());
            check("an idle leader can be read from", can_read, format!("shard {shard} on host {host}"))?;
        }
        sleep(TICK).await;
    }
    check("idle leaders stay", leaders(world) == before, format!("{before:?}"))
}

async fn restarts_cause_no_election(world: &World) -> Result<(), Violation> {
    LOG.lock().clear();
    for host in HOSTS {
        world.stopping.send_replace([host].into());
        until("a graceful stop", || !world.members.lock().contains_key(&host)).await?;
        world.stopping.send_replace([].into());
        // Longer than any lease.
        sleep(SETTLING_TIME / 5).await;
        world.request(Action::Start(host));
        until("leaders for the node that has come back", || leads(world, host)).await?;
        sleep(SETTLING_TIME / 2).await;
    }
    let log = LOG.lock().clone();
    check("a restart causes no election", !log.contains(ELECTION), log)?;
    // Otherwise the check above could not fail.
    world.request(Action::Kill(HOSTS[0]));
    until("an election after a kill", || LOG.lock().contains(ELECTION)).await?;
    world.request(Action::Start(HOSTS[0]));
    until("leaders for the killed node", || leads(world, HOSTS[0])).await
}

async fn leaders_stay_while_all_disks_are_full(world: &World) -> Result<(), Violation> {
    sleep(SETTLING_TIME).await;
    for host in HOSTS.iter() {
        world.request(Action::FillDisk(*host, true));
    }
    sleep(SETTLING_TIME).await;
    let before = leaders(world);
    let acknowledged = world.acknowledged.lock().len();
    sleep(QUIET_TIME).await;
    let after = leaders(world);
    check("full disks refuse writes", world.acknowledged.lock().len() == acknowledged, String::new())?;
    let stays = before == after && after.len() == SHARDS as usize + 1;
    check("leaders stay while all disks are full", stays, format!("{before:?}, then {after:?}"))?;
    for host in HOSTS.iter() {
        world.request(Action::FillDisk(*host, false));
    }
    Ok(())
}

async fn a_node_without_a_majority_does_not_fill_its_log(world: &World) -> Result<(), Violation> {
    LOG.lock().clear();
    HOSTS[1..].iter().for_each(|host| world.request(Action::Kill(*host)));
    until("the lost majority", || LOG.lock().contains("shards have lost their majority")).await?;
    LOG.lock().clear();
    sleep(QUIET_TIME).await;
    let log = LOG.lock().clone();
    // Each finding of the doctor gets one line.
    let findings: BTreeSet<&str> = log.lines().filter(|line| line.contains(" check=")).collect();
    let is_quiet = log.lines().count() <= findings.len() + 2;
    check("a node that waits for the others does not fill its log", is_quiet, log.clone())
}

fn leads(world: &World, host: NodeId) -> bool {
    leaders(world).iter().any(|(_, leader, _)| *leader == host)
}

/// The shards that are led, with the host and the term of the leader.
fn leaders(world: &World) -> Vec<(ShardId, NodeId, u64)> {
    let mut found = Vec::new();
    for (host, member) in world.members.lock().iter() {
        found.extend(member.leading().borrow().iter().map(|(shard, term)| (*shard, *host, *term)));
    }
    found
}

pub(super) async fn until(what: &'static str, holds: impl Fn() -> bool) -> Result<(), Violation> {
    let polls = async {
        while !holds() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let is_in_time = timeout(WAIT_TIMEOUT, polls).await.is_ok();
    check(what, is_in_time, format!("not within {WAIT_TIMEOUT:?}"))
}

pub(super) fn check(claim: &'static str, holds: bool, evidence: String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(claim, evidence)) }
}

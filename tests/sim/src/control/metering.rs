//! A process without a node counts commands, is cut off for two days of the ledger's time, and returns. Its usage must be billed
//! exactly once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::meta::{DatabaseUsage, RecordUsage, command::Kind};
use meridian_router::{Router, RouterOptions, UsageMeter};
use meridian_rt::{
    Backoff, Retry,
    clock::{Skew, wall_ms},
    net::Dialer,
};
use meridian_topology::DatabaseId;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    operator::{POLL_INTERVAL, ask, look},
    world::World,
};
use crate::{draw::Draw, invariants::Violation, scenario::node_name};

/// The host of the process.
pub(super) const HOST: &str = "metered";
const INVARIANT: &str = "usage is billed once";
const COMMAND_INTERVAL: Duration = Duration::from_millis(50);
/// The ledger takes a longer step of its time for an outage, during which no process ages.
const STEP_MS: u64 = 14 * 60_000;
/// More than two days, also if some steps follow a record of the meta leader and so do not count.
const STEPS: u64 = 230;
/// A step of the wall clock after which the process takes a new id.
const RENEWAL_MS: i64 = 11 * 60_000;
/// How long a healthy cluster may take to bill a command.
const BILLING_TIMEOUT: Duration = Duration::from_secs(60);

/// The bill must stay right for this long, in which the meta leader records it.
const RECORD_TIME: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
struct Commands(AtomicU64);

impl UsageMeter for Commands {
    fn usage(&self) -> DatabaseUsage {
        DatabaseUsage { commands: self.0.load(Ordering::Relaxed), ..DatabaseUsage::default() }
    }

    fn connections(&self) -> u64 {
        1
    }
}

/// Lives through the scenario, and checks the bill once the cluster has converged.
pub(super) async fn work(world: Arc<World>) -> turmoil::Result {
    let draw = &mut Draw::new(world.scenario.seed, 5);
    let skew = Skew::default();
    skew.use_here();
    let (maps, map) = watch::channel(Arc::default());
    tokio::spawn(look(Arc::clone(&world), maps, Arc::default()));
    let router =
        Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: POLL_INTERVAL });
    let commands = Arc::new(Commands::default());
    router.served().add(DatabaseId::DEFAULT, Arc::clone(&commands) as Arc<dyn UsageMeter>);
    let client = tokio::spawn(count(Arc::clone(&commands)));
    until(|| router.served().load(DatabaseId::DEFAULT).is_some()).await;
    sleep(Duration::from_millis(draw.between(0, 12_000))).await;

    world.scenario.hosts().for_each(|node| turmoil::partition(HOST, node_name(node)));
    sleep(Duration::from_millis(draw.between(100, 3000))).await;
    let first_id = router.served().process();
    skew.set_ms(RENEWAL_MS);
    until(|| router.served().process() != first_id).await;
    // The records below carry the time of this host.
    skew.set_ms(0);
    let under_first_id = commands.usage().commands;
    let is_forgotten = draw.percent(50);
    pass_two_days(&world, if is_forgotten { 0 } else { u32::MAX }).await;
    world.scenario.hosts().for_each(|node| turmoil::repair(HOST, node_name(node)));

    until(|| world.has_converged.load(Ordering::Relaxed)).await;
    client.abort();
    let counted = commands.usage().commands;
    let may_lose = is_forgotten || world.may_have_lost_writes.load(Ordering::Relaxed);
    let least = if may_lose { counted - under_first_id } else { counted };
    verify(&world, least, counted).await.unwrap_or_else(|violation| world.fail(violation));
    Ok(())
}

async fn count(commands: Arc<Commands>) {
    loop {
        sleep(COMMAND_INTERVAL).await;
        commands.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// The run's duration limits the wait.
async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Ages the processes in the ledger by empty records, because the cluster time itself cannot be hurried.
async fn pass_two_days(world: &World, silent_counters_max: u32) {
    let start_ms = wall_ms();
    let mut step = 0;
    while step < STEPS {
        let Some(control) = world.meta_leader() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let at_ms = start_ms + step * STEP_MS;
        let record =
            RecordUsage { at_ms, silent_counters_max: Some(silent_counters_max), ..RecordUsage::default() };
        match ask(control.propose(Kind::RecordUsage(record))).await {
            Ok(_) => step += 1,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Waits until at least `least` commands are billed, and fails if more than `counted` are.
async fn verify(world: &World, least: u64, counted: u64) -> Result<(), Violation> {
    let mut retry = Retry::within(Backoff::fixed(POLL_INTERVAL), BILLING_TIMEOUT);
    let mut in_range_since = None;
    loop {
        let loads = world.meta_leader().map(|control| control.loads([DatabaseId::DEFAULT].into_iter()));
        let billed = loads.and_then(|loads| loads.first()?.total).map_or(0, |total| total.commands);
        let state = format!("{billed} of {counted} commands are billed, and {least} must be");
        in_range_since =
            (least..=counted).contains(&billed).then(|| in_range_since.unwrap_or_else(Instant::now));
        if in_range_since.is_some_and(|since| since.elapsed() >= RECORD_TIME) {
            world.note(state);
            return Ok(());
        }
        if billed > counted || retry.next_poll().await.is_err() {
            return Err(Violation::new(INVARIANT, state));
        }
    }
}

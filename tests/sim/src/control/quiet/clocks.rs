//! The claim that no clock expires a key early or revives it: not one that is wrong, and not all after their correction.

use std::time::Duration;

use meridian_command::EngineCommand;
use meridian_router::Router;
use meridian_rt::clock::wall_ms;
use meridian_topology::DatabaseId;
use tokio::time::sleep;

use super::{HOSTS, SETTLING_TIME, check, leads, until};
use crate::{
    control::{scenario::Action, world::World, writer},
    draw::Draw,
    invariants::Violation,
};

const HOUR_MS: i64 = 3_600_000;
/// Enough keys to reach every shard.
const KEYS: usize = 16;
const LIFETIME_MS: u64 = 40_000;
/// How long before its expiry a key is read for the last time, and how long after it for the first.
const MARGIN_MS: u64 = 1000;

pub(super) async fn no_key_expires_early(world: &World, router: &Router) -> Result<(), Violation> {
    let mut draw = Draw::new(world.scenario.seed, 5);
    HOSTS[1..].iter().for_each(|host| world.request(Action::Start(*host)));
    until("leaders on all nodes", || HOSTS.into_iter().all(|host| leads(world, host))).await?;
    let wrong = Action::Skew(*draw.pick(&HOSTS), *draw.pick(&[-HOUR_MS, HOUR_MS]));
    world.request(wrong);
    live_through_a_restart(world, router, &mut draw, 0, 0).await?;
    // All clocks turn out to have been fast.
    let correction_ms = -*draw.pick(&[5000, HOUR_MS, 240 * HOUR_MS]);
    for host in HOSTS.iter() {
        world.request(Action::Skew(*host, correction_ms));
    }
    live_through_a_restart(world, router, &mut draw, correction_ms, 0).await?;
    // The cluster time now restarts from the clocks, and only the shards' logs are ahead. A restarted replica
    // continues from its last entry, so if it comes to lead, the keys of an idle shard expire late.
    for host in HOSTS.iter() {
        world.request(Action::Kill(*host));
    }
    sleep(SETTLING_TIME / 10).await;
    for host in HOSTS.iter() {
        world.request(Action::Start(*host));
    }
    live_through_a_restart(world, router, &mut draw, correction_ms, LIFETIME_MS).await
}

/// Writes keys with an absolute expiry, restarts a node, and watches them expire. The real time is `offset_ms` after this host's.
async fn live_through_a_restart(
    world: &World,
    router: &Router,
    draw: &mut Draw,
    offset_ms: i64,
    late_ms_max: u64,
) -> Result<(), Violation> {
    let now_ms = || wall_ms().saturating_add_signed(offset_ms);
    let wait_until = |at_ms: u64| sleep(Duration::from_millis(at_ms.saturating_sub(now_ms())));
    sleep(SETTLING_TIME).await;
    let due_ms = (now_ms() + LIFETIME_MS) / 1000 * 1000;
    let due = due_ms.to_string();
    ask_all(router, EngineCommand::Set, &[b"1", b"PXAT", due.as_bytes()], |reply| reply == "+OK").await?;
    let host = *draw.pick(&HOSTS);
    world.request(Action::Kill(host));
    sleep(SETTLING_TIME / 2).await;
    world.request(Action::Start(host));
    wait_until(due_ms - MARGIN_MS).await;
    let is_due = |reply: &str| {
        reply
            .trim_start_matches(':')
            .parse::<u64>()
            .is_ok_and(|at_ms| (due_ms..=due_ms + late_ms_max).contains(&at_ms))
    };
    ask_all(router, EngineCommand::Pexpiretime, &[], is_due).await?;
    wait_until(due_ms + late_ms_max + MARGIN_MS).await;
    ask_all(router, EngineCommand::Exists, &[], |reply| reply == ":0").await
}

/// Sends a command for all keys at once.
async fn ask_all(
    router: &Router,
    command: EngineCommand,
    rest: &[&[u8]],
    is_right: impl Fn(&str) -> bool,
) -> Result<(), Violation> {
    let asks = (0..KEYS).map(async |number| {
        let key = format!("expiring:{number}");
        let args = [&[key.as_bytes()], rest].concat();
        let reply = writer::call(router, DatabaseId::DEFAULT, command, &args).await;
        let holds =
            reply.as_ref().is_some_and(|(_, reply)| is_right(String::from_utf8_lossy(reply).trim_end()));
        check("a key expires at the real time that was set", holds, format!("{command:?} {key}: {reply:?}"))
    });
    futures_util::future::try_join_all(asks).await.map(drop)
}

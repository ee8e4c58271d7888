//! A live migration from a modelled Redis, whose runner is killed and replaced again and again during the faults.
//!
//! The source's stream consists of rounds, and each command takes one byte of it. A round counts, appends to a text in a
//! transaction, extends the lease of the round before, and takes a lease that has expired by the time it arrives.

use std::{sync::atomic::Ordering, time::Duration};

use meridian_command::EngineCommand;
use meridian_router::ShardCall;
use meridian_rt::{Backoff, Retry, retry::Expired};
use meridian_topology::{
    DatabaseChange, DatabaseId, Limits, LiveMethod, LiveMigration, LiveProgress, LiveRunner, LiveStep,
    Placement, ReadLevel, all_slots, slot_of,
};
use meridian_transfer::{FollowError, FollowTarget, FollowWriter};
use tokio::time::{Instant, sleep, timeout};

use super::{Run, SETTLE_TIMEOUT};
use crate::{draw::Draw, invariants::Violation};

const NAME: &str = "followed";
const EXACT: &str = "a migration applies every write once";
const PROGRESS: &str = "progress without faults";
const COMMANDS_PER_ROUND: u64 = 8;
const ROUND: Duration = Duration::from_millis(200);
/// The year 2255.
const NEVER_MS: u64 = 9_000_000_000_000;

/// The command that ends at `offset`, from 1 on. The counters `a` and `b` are on different shards if there are two.
fn command(offset: u64) -> String {
    let round = (offset - 1) / COMMANDS_PER_ROUND + 1;
    match (offset - 1) % COMMANDS_PER_ROUND {
        0 => "INCR a".to_owned(),
        1 => "MULTI".to_owned(),
        2 => format!("APPEND {{b}}list {round},"),
        3 => "INCR b".to_owned(),
        4 => "EXEC".to_owned(),
        5 => format!("PEXPIREAT lease{} {NEVER_MS}", round - 1),
        6 => format!("SET lease{round} held PXAT 1"),
        _ => "PING".to_owned(),
    }
}

/// Creates the database and begins its migration. Call it before any fault.
pub(super) async fn begin(run: &Run) -> Result<(), Violation> {
    let spread = if run.world.scenario.seed.is_multiple_of(4) { 0 } else { 2 };
    let limits = Limits::default();
    let placement = Placement::default();
    let reads = ReadLevel::default();
    let name = NAME.to_owned();
    let users = Vec::new();
    run.change(DatabaseChange::Create {
        name,
        limits,
        users,
        placement,
        spread,
        reads,
        closed: false,
        quota_by_size: false,
        restore: None,
    })
    .await?;
    run.until("voters", |map| map.shards.values().all(|shard| shard.voters().count() == 3)).await?;
    let migration = LiveMigration::new("redis://source", LiveMethod::Psync);
    let begun = run.router.admin().begin_live_migration(NAME, migration).await;
    begun.map(drop).map_err(|error| Violation::new(PROGRESS, format!("a migration: {error}")))
}

/// Follows the source until the faults are over, cuts over, and checks the data.
pub(super) async fn follow(run: &Run) -> Result<(), Violation> {
    let mut draw = Draw::new(run.world.scenario.seed, 20);
    let begun = Instant::now();
    let rounds = || (begun.elapsed().as_millis() / ROUND.as_millis()) as u64 + 1;
    let mut runners = 0;
    while !run.is_ending.load(Ordering::Relaxed) {
        runners += 1;
        let life = Duration::from_millis(draw.between(300, 6000));
        if let Ok(ended) = timeout(life, Box::pin(runner(run, runners, &rounds, None))).await {
            ended?;
            sleep(ROUND).await;
        }
    }
    let last = rounds();
    let mut retry = Retry::within(Backoff::fixed(ROUND), SETTLE_TIMEOUT);
    loop {
        runners += 1;
        if let Some(database) = Box::pin(runner(run, runners, &|| last, Some(last))).await? {
            cut_over(run, retry).await?;
            return check(run, database, last).await;
        }
        retry
            .wait()
            .await
            .map_err(|Expired| Violation::new(PROGRESS, "the migration does not catch up".to_owned()))?;
    }
}

/// One process of `migrate`. Returns the database once it has the round `last`, and `None` if it cannot start.
async fn runner(
    run: &Run,
    number: u64,
    rounds: &dyn Fn() -> u64,
    last: Option<u64>,
) -> Result<Option<DatabaseId>, Violation> {
    let admin = run.router.admin();
    let Ok(Some(seen)) = admin.live_migration(NAME).await else { return Ok(None) };
    let own = LiveRunner { address: format!("runner:{number}"), secret: String::new() };
    let Ok(seen) = admin.change_live_migration(&seen, |live| live.runner = Some(own)).await else {
        return Ok(None);
    };
    let target =
        FollowTarget { database: seen.id, token: seen.fence.token, source: 0, slots: vec![all_slots()] };
    let failed = |error: FollowError| Violation::new(EXACT, format!("runner {number}: {error}"));
    let mut writer = match FollowWriter::open(&run.router, target).await {
        Err(error) if error.is_transient() => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    let resumed = writer.position().map(|position| position.offset);
    run.world.note(format!("runner {number} continues at {resumed:?}"));
    if resumed.is_none() {
        writer.begin_copy("source", 0).and_then(|()| writer.end_copy(0)).map_err(failed)?;
    }
    let mut sent = resumed.unwrap_or(0);
    loop {
        // Until the end, a commit may fall into a transaction.
        let end =
            rounds() * COMMANDS_PER_ROUND - if last.is_some() { 0 } else { number % COMMANDS_PER_ROUND };
        while sent < end {
            sent += 1;
            let line = command(sent);
            writer.push(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), sent).map_err(failed)?;
        }
        match writer.commit().await {
            Ok(()) if last.is_some() => return Ok(Some(seen.id)),
            Err(error) if !error.is_transient() => return Err(failed(error)),
            _ => sleep(ROUND).await,
        }
    }
}

/// Takes the steps up to the cutover, and repeats each that fails.
async fn cut_over(run: &Run, mut retry: Retry) -> Result<(), Violation> {
    let admin = run.router.admin();
    loop {
        if let Ok(Some(seen)) = admin.live_migration(NAME).await {
            let next = match seen.migration.step {
                LiveStep::Copying => LiveStep::Following,
                LiveStep::Following => LiveStep::Pausing,
                LiveStep::Pausing => LiveStep::Demoting,
                LiveStep::CutOver if admin.await_mode(&seen).await.is_ok() => {
                    // The comparison of the meta group's replicas covers the report.
                    let progress = LiveProgress { stale_keys: Some(1), ..LiveProgress::default() };
                    if admin.report_live_migration(&seen, progress).await.is_ok() {
                        return Ok(());
                    }
                    LiveStep::CutOver
                }
                _ => LiveStep::CutOver,
            };
            let changed = admin.change_live_migration(&seen, |live| live.step = next).await;
            run.world.note(format!("the step {next}: {}", changed.is_ok()));
        }
        retry
            .wait()
            .await
            .map_err(|Expired| Violation::new(PROGRESS, "the cutover does not end".to_owned()))?;
    }
}

async fn check(run: &Run, database: DatabaseId, rounds: u64) -> Result<(), Violation> {
    let list: String = (1..=rounds).map(|round| format!("{round},")).collect();
    let counters = ["a", "b"].map(|key| (key.to_owned(), Some(rounds.to_string())));
    let leases =
        (1..=rounds).map(|round| (format!("lease{round}"), (round < rounds).then(|| "held".to_owned())));
    let table = run.router.table();
    for (key, value) in counters.into_iter().chain([("{b}list".to_owned(), Some(list))]).chain(leases) {
        let link = table.link(table.owner(database, slot_of(key.as_bytes())).expect("the database exists"));
        let call = ShardCall::of(database, EngineCommand::Get, [key.as_bytes()].into_iter());
        let replies = run.router.execute(link, call).await;
        let found = replies
            .and_then(|replies| replies.first().map(|reply| String::from_utf8_lossy(reply).into_owned()));
        let wanted =
            value.map_or_else(|| "$-1\r\n".to_owned(), |value| format!("${}\r\n{value}\r\n", value.len()));
        if !found.as_ref().is_ok_and(|found| *found == wanted) {
            return Err(Violation::new(EXACT, format!("{key} is {found:?}, not {wanted:?}")));
        }
    }
    Ok(())
}

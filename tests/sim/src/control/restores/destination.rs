//! Harms the destination and the meta leader's clock. Pruning must keep everything that a restore needs and delete the
//! rest, and the cluster map must say what the destination holds.

use std::time::Duration;

use meridian_backup::{ARCHIVE_FOLDER, keys_at};
use meridian_rt::clock::wall_ms;
use meridian_topology::{BackupChange, ClusterMap, DatabaseChange, DatabaseId, Limits, ShardId};
use tokio::time::{sleep, timeout};

use super::{HOUR_MS, POLL_INTERVAL, RESHARDED, Run, history::Contents};
use crate::{
    control::{scenario::Action, world::host_of},
    invariants::Violation,
};

const CONSERVATIVE: &str = "pruning is conservative";
const TRUTHFUL: &str = "the map says what the destination holds";
const BRIEF_INTERVAL_MS: u64 = 4000;
const MONTH_MS: i64 = 30 * 24 * 3_600_000;
const WRONG_CLOCK: Duration = Duration::from_secs(10);
/// The time within which a loss at the destination must be reported.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// Call it when the cluster is calm.
pub(super) async fn suffer(run: &Run) -> Result<(), Violation> {
    run.schedule(BRIEF_INTERVAL_MS).await?;
    next_backup(run).await?;
    let range = |map: &ClusterMap| map.backups.databases[&DatabaseId::DEFAULT].restorable;
    run.until("a range", |map| range(map).is_some_and(|range| range.from_ms < range.until_ms)).await?;
    let first_ms = range(&run.router.map()).expect("it has one").from_ms;
    let wanted = contents_at(run, first_ms).await?;
    lock_a_backup(run).await?;
    let suffixes = [format!("/{RESHARDED}.rdb"), format!("/{RESHARDED}.rdb.enc")];
    run.shared.bucket.remove(|path| suffixes.iter().any(|suffix| path.ends_with(suffix))).await;
    set_the_clock_ahead(run).await?;
    for _ in 0..3 {
        next_backup(run).await?;
    }
    if contents_at(run, first_ms).await? != wanted {
        return Err(Violation::new(CONSERVATIVE, format!("the contents at {first_ms} have changed")));
    }

    run.schedule(HOUR_MS).await?;
    // A new schedule has a job due at once, which may have ended by now.
    let is_hourly = |map: &ClusterMap| map.backups.schedule.iter().any(|one| one.every_ms == HOUR_MS);
    let has_ended = |map: &ClusterMap| map.backups.next_ms > 0 && map.backups.failures == 0;
    run.until("the first hourly backup", |map| is_hourly(map) && has_ended(map)).await?;
    run.shared.bucket.remove(|path| path.starts_with(ARCHIVE_FOLDER)).await;
    reported(run, "the loss of the archive", |map| range(map).is_none_or(|range| range.from_ms > first_ms))
        .await?;
    run.until("a pause between jobs", |map| map.backups.is_between_jobs() && !map.backups.needs_base).await?;
    follow_a_repair(run).await?;
    run.shared.bucket.remove(|_| true).await;
    reported(run, "the loss of the destination", |map| map.backups.destination_error.is_some()).await?;
    match run.shared.bucket.paths().await.first() {
        Some(path) => Err(Violation::new(TRUTHFUL, format!("{path} was written to an emptied destination"))),
        None => Ok(()),
    }
}

/// The end of a divergence makes a job due ahead of the schedule.
async fn follow_a_repair(run: &Run) -> Result<(), Violation> {
    let before = run.router.map().backups.last_job;
    run.change(DatabaseChange::Backups(BackupChange::Repair)).await?;
    // The job waits for a multiple of the previous one's duration, which the lost archive has made long.
    let rested_ms = run.router.map().backups.rested_ms;
    while run.router.map().backups.last_job == before && wall_ms() < rested_ms {
        sleep(POLL_INTERVAL).await;
    }
    let has_ended = |map: &ClusterMap| {
        map.backups.last_job > before && map.backups.is_between_jobs() && !map.backups.needs_base
    };
    run.until("the job after a repair", has_ended).await
}

async fn contents_at(run: &Run, time_ms: u64) -> Result<Contents, Violation> {
    let items = keys_at(&run.shared.store(), "default", time_ms).await.map_err(|error| error.to_string());
    items.and_then(Contents::of).map_err(|why| Violation::new(CONSERVATIVE, why))
}

/// Waits for the next good backup, and returns its name.
async fn next_backup(run: &Run) -> Result<String, Violation> {
    let name = |map: &ClusterMap| {
        Some(map.backups.databases.get(&DatabaseId::DEFAULT)?.tested.as_ref()?.name.clone())
    };
    let before = name(&run.router.map());
    run.until("the next backup", |map| name(map).is_some() && name(map) != before).await?;
    Ok(name(&run.router.map()).expect("it has one"))
}

/// Makes one backup undeletable. Pruning must report it, and delete a later one.
async fn lock_a_backup(run: &Run) -> Result<(), Violation> {
    let bucket = &run.shared.bucket;
    bucket.lock(Some(next_backup(run).await?));
    let expired = next_backup(run).await?;
    for _ in 0..3 {
        next_backup(run).await?;
    }
    let is_left = bucket.paths().await.iter().any(|path| path.starts_with(&expired));
    let error = run.router.map().backups.error.clone();
    bucket.lock(None);
    if is_left || error.is_none() {
        return Err(Violation::new(
            CONSERVATIVE,
            format!("{expired} is left: {is_left}; reported: {error:?}"),
        ));
    }
    Ok(())
}

async fn set_the_clock_ahead(run: &Run) -> Result<(), Violation> {
    let map = run.router.map();
    let leader = map.shards[&ShardId::META].leader_hint.and_then(|leader| host_of(&map, leader));
    let host =
        leader.ok_or_else(|| Violation::new("progress without faults", "the meta group has no leader"))?;
    run.world.request(Action::Skew(host, MONTH_MS));
    sleep(Duration::from_millis(10)).await;
    // Any change of the map makes the leader look at the schedule.
    let limits = Limits { connections: 100, ..Limits::default() };
    run.change(DatabaseChange::SetLimits { name: RESHARDED.to_owned(), limits }).await?;
    sleep(WRONG_CLOCK).await;
    run.world.request(Action::Skew(host, 0));
    Ok(())
}

async fn reported(run: &Run, loss: &str, is_shown: impl Fn(&ClusterMap) -> bool) -> Result<(), Violation> {
    let late =
        |_| Err(Violation::new(TRUTHFUL, format!("{loss} is not reported: {:?}", run.router.map().backups)));
    timeout(REPORT_TIME, run.until(loss, is_shown)).await.unwrap_or_else(late)
}

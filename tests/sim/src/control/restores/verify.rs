//! Restores every database to every second of a run, and compares the result with its history.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use meridian_backup::{BackupError, keys_at};
use meridian_engine::{RdbFile, RdbItem};
use meridian_router::RdbStream;
use meridian_rt::{Backoff, Retry, clock::wall_ms, retry::Expired};
use meridian_topology::{DatabaseChange, DatabaseId};
use tokio::time::sleep;

use super::{EARLIER_DESTINATION, MOVED, Run, SETTLE_TIMEOUT, clients::PLANTED, history::Contents};
use crate::invariants::Violation;

const EQUAL: &str = "a restore equals the history";
pub(super) const RESTORABLE: &str = "every second is restorable";
/// Every database must be restorable to this many seconds, and to this many if a spool has overflowed.
const SECONDS_MIN: usize = 20;
const SECONDS_MIN_AFTER_OVERFLOW: usize = 1;
/// No key is written with a longer time to live.
pub(super) const LEASE_MAX: Duration = Duration::from_secs(6);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Call it once the clients have ended and all faults are over.
pub(super) async fn every_second(run: &Run, databases: &BTreeMap<&str, DatabaseId>) -> Result<(), Violation> {
    // From then on the data stays as it is.
    sleep(LEASE_MAX + Duration::from_millis(2 * run.shared.plan.slack_ms())).await;
    let mut last_ms = BTreeMap::new();
    for (name, id) in databases {
        last_ms.insert(*id, compare_with_live(run, name, *id).await?);
    }
    if run.shared.plan.drops {
        run.change(DatabaseChange::Drop { name: MOVED.to_owned() }).await?;
        run.until("the end of a drop", |map| !map.databases.contains_key(&databases[MOVED])).await?;
    }
    let mut restored = 0;
    let mut refused = 0;
    for (name, id) in databases {
        let first_ms = run.first_backups_ms.lock()[id] + run.shared.plan.slack_ms();
        let seconds = first_ms.div_ceil(1000)..=last_ms[id] / 1000;
        let count = compare_with_history(run, name, *id, seconds.clone()).await?;
        (restored, refused) = (restored + count, refused + seconds.count() - count);
    }
    let shown = run.shared.bucket.find(PLANTED.as_bytes()).await.expect("the bucket is in memory");
    if shown.is_some() == run.shared.plan.encrypts {
        return Err(Violation::new("only a plain bucket shows keys", format!("{shown:?}")));
    }
    let changes: usize = run.histories.lock().values().map(|history| history.len()).sum();
    *run.world.summary.lock() =
        Some(format!("{changes} changes, {restored} seconds restored, {refused} refused"));
    Ok(())
}

/// Waits until a second after the last change can be restored, compares it with the live data, and returns its time.
async fn compare_with_live(run: &Run, name: &str, id: DatabaseId) -> Result<u64, Violation> {
    let store = run.shared.store();
    let mut retry = Retry::within(Backoff::fixed(RETRY_INTERVAL), SETTLE_TIMEOUT);
    let mut time_ms = wall_ms().next_multiple_of(1000);
    sleep(RETRY_INTERVAL).await;
    loop {
        let why = match (keys_at(&store, name, time_ms).await, export(run, id).await) {
            (Ok(items), Ok(live)) => {
                let restored = Contents::of(items).map_err(|why| Violation::new(EQUAL, why))?;
                let differs =
                    || Violation::new(EQUAL, format!("{name} at {time_ms}: {restored:?}, but live {live:?}"));
                return if restored == live { Ok(time_ms) } else { Err(differs()) };
            }
            (Err(BackupError::Unrestorable { later_ms: Some(later_ms), .. }), _) if may_have_gaps(run) => {
                time_ms = later_ms.next_multiple_of(1000);
                format!("the archive has a gap until {later_ms}")
            }
            (Err(error), _) => error.to_string(),
            (_, Err(why)) => why,
        };
        retry.next_poll().await.map_err(|Expired| Violation::new(RESTORABLE, why))?;
    }
}

/// Returns the number of seconds that could be restored.
async fn compare_with_history(
    run: &Run,
    name: &str,
    id: DatabaseId,
    seconds: impl Iterator<Item = u64>,
) -> Result<usize, Violation> {
    let store = run.shared.store();
    let delay_ms = run.shared.plan.expiry_delay_ms();
    let mut count = 0;
    for time_ms in seconds.map(|second| second * 1000) {
        let mut restored = keys_at(&store, name, time_ms).await;
        if run.shared.plan.hands_over && restored.is_err() {
            restored = keys_at(&run.shared.store_at(EARLIER_DESTINATION), name, time_ms).await;
        }
        match restored {
            Ok(items) => {
                let checked = Contents::of(items)
                    .and_then(|found| run.histories.lock()[&id].check(time_ms, &found, delay_ms));
                checked.map_err(|why| Violation::new(EQUAL, format!("{name} at {time_ms}: {why}")))?;
                count += 1;
            }
            Err(BackupError::Unrestorable { .. }) if may_have_gaps(run) => {
                run.world.note(format!("{name} at {time_ms} is refused"));
            }
            Err(error) => return Err(Violation::new(RESTORABLE, format!("{name} at {time_ms}: {error}"))),
        }
    }
    if count < if may_have_gaps(run) { SECONDS_MIN_AFTER_OVERFLOW } else { SECONDS_MIN } {
        return Err(Violation::new(RESTORABLE, format!("{name} can be restored to only {count} seconds")));
    }
    Ok(count)
}

fn may_have_gaps(run: &Run) -> bool {
    run.has_overflowed.load(Ordering::Relaxed)
}

/// The live data. It fails while slots move.
pub(super) async fn export(run: &Run, id: DatabaseId) -> Result<Contents, String> {
    Contents::of(export_items(run, id).await?)
}

pub(super) async fn export_items(run: &Run, id: DatabaseId) -> Result<Vec<RdbItem>, String> {
    let mut stream = RdbStream::begin(&run.router, id).await.map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await.map_err(|error| error.to_string())? {
        bytes.extend(chunk);
    }
    let mut file = RdbFile::open(&bytes[..]).expect("an export has a header");
    Ok(std::iter::from_fn(|| file.next_item().expect("an export is whole")).collect())
}

//! Lets the cluster live twice from the same disk images, with one destination. Both lives write to one database, and create
//! another with the same name, id and shard. A restore must give the life that had its time, or be refused.

use std::{sync::Arc, time::Duration};

use meridian_backup::{BackupError, PointInTime, RestorePoint, keys_at};
use meridian_command::{EngineCommand, wire};
use meridian_router::ShardCall;
use meridian_rt::{Backoff, Retry, clock::wall_ms};
use meridian_topology::{BackupChange, DatabaseChange, DatabaseId, NodeId, slot_of};
use tokio::time::sleep;

use super::{
    Run, SETTLE_TIMEOUT,
    history::{Contents, Entry, History},
};
use crate::{control::scenario::Action, draw::Draw, invariants::Violation};

/// The database that the images have, and the one that each life creates.
const NAMES: [&str; 2] = ["kept", "tenant"];
const ONE_HISTORY: &str = "a restore gives one history";
const NO_GUESS: &str = "a restore does not guess";
const PROGRESS: &str = "progress without faults";
const POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// The writes of one life, in the order of [`NAMES`].
struct Life {
    run: Arc<Run>,
    histories: [History; 2],
    begun_ms: u64,
    /// A time after its last write, to which both databases can be restored.
    ended_ms: u64,
    /// A backup of the database that it has created.
    backup: String,
}

/// Call it when the cluster is calm.
pub(super) async fn live_twice(run: &Run) -> Result<(), Violation> {
    run.create(NAMES[0], 0).await?;
    let mut draw = Draw::new(run.world.scenario.seed, 30);
    let lost = Box::pin(live(run, Action::TakeImages, "lost", &mut draw)).await?;
    let current = Box::pin(live(run, Action::RollBack, "current", &mut draw)).await?;
    let store = run.shared.store();
    for (number, name) in NAMES.into_iter().enumerate() {
        for time_ms in
            (lost.begun_ms..=current.ended_ms).step_by(1000).chain([lost.ended_ms, current.ended_ms])
        {
            let life = if time_ms < current.begun_ms { &lost } else { &current };
            let checked = match keys_at(&store, name, time_ms).await {
                Ok(items) => Contents::of(items).and_then(|found| {
                    life.histories[number].check(time_ms, &found, run.shared.plan.expiry_delay_ms())
                }),
                Err(BackupError::Unrestorable { .. }) if time_ms != life.ended_ms => Ok(()),
                Err(error) => Err(error.to_string()),
            };
            checked.map_err(|why| Violation::new(ONE_HISTORY, format!("{name} at {time_ms}: {why}")))?;
        }
    }
    current.check_latest(0, None).await?;
    expect_refusal(run, NAMES[1], "several clusters or databases").await?;
    current.check_latest(1, Some(&current.backup)).await?;
    let closed = current.run.router.admin().close_database(NAMES[0]).await;
    closed.map_err(|error| Violation::new(PROGRESS, format!("closing a database: {error}")))?;
    expect_refusal(run, NAMES[0], "had not finished filling it").await
}

/// Restarts all nodes after an action on their disks, and writes for some seconds.
async fn live(before: &Run, action: Action, label: &str, draw: &mut Draw) -> Result<Life, Violation> {
    let world = &before.world;
    world.request(action);
    sleep(Duration::from_secs(2)).await;
    let begun_ms = wall_ms();
    (1..=world.scenario.nodes).for_each(|node| world.request(Action::Start(NodeId(node))));
    // The router of another life would ignore this one's maps, whose epochs are lower.
    let run = Run::new(Arc::clone(world), Arc::clone(&before.shared));
    run.until("a map", |map| map.database_named(NAMES[0]).is_some()).await?;
    let kept = run.router.map().database_named(NAMES[0]).expect("the map has it").0;
    let mut histories = [History::default(), History::default()];
    set(&run, kept, &mut histories[0], label, 0).await?;
    let tenant = run.create(NAMES[1], 1).await?;
    let backup = backup_of(&run, tenant).await?;
    for serial in 1..draw.between(5, 40) {
        for (id, history) in [kept, tenant].into_iter().zip(&mut histories) {
            set(&run, id, history, label, serial).await?;
        }
        sleep(Duration::from_millis(draw.between(10, 600))).await;
    }
    let store = run.shared.store();
    let mut retry = Retry::within(POLL_BACKOFF, SETTLE_TIMEOUT);
    let mut ended_ms = wall_ms() + 2 * run.shared.plan.slack_ms();
    loop {
        let kept = keys_at(&store, NAMES[0], ended_ms).await;
        let tenant = keys_at(&store, NAMES[1], ended_ms).await;
        let Err(error) = kept.and(tenant) else {
            return Ok(Life { run, histories, begun_ms, ended_ms, backup });
        };
        if let BackupError::Unrestorable { later_ms: Some(later_ms), .. } = error {
            ended_ms = later_ms;
        }
        retry
            .next_poll()
            .await
            .map_err(|_| Violation::new(PROGRESS, format!("the {label} life: {error}")))?;
    }
}

/// Has a new database backed up, and returns the name of the backup.
async fn backup_of(run: &Run, id: DatabaseId) -> Result<String, Violation> {
    let tested = || run.router.map().backups.databases.get(&id)?.tested.clone();
    let schedule = run.router.map().backups.schedule.clone();
    // A schedule that is set begins a job at once.
    run.change(DatabaseChange::Backups(BackupChange::Schedule(schedule))).await?;
    run.until("a backup of a new database", |_| tested().is_some()).await?;
    Ok(tested().expect("it has one").name)
}

/// Sets a new key in the group `label`.
pub(super) async fn set(
    run: &Run,
    id: DatabaseId,
    history: &mut History,
    label: &str,
    serial: u64,
) -> Result<(), Violation> {
    let slack_ms = run.shared.plan.slack_ms();
    let invoked_ms = wall_ms();
    let record = wire::record(EngineCommand::Set, &[format!("{{{label}}}{serial}").as_bytes(), b"1"]);
    let failed = |why: String| Violation::new(PROGRESS, format!("a write of the {label} life: {why}"));
    let table = run.router.table();
    let owner = table.owner(id, slot_of(label.as_bytes())).ok_or_else(|| failed("no map".to_owned()))?;
    let link = table.link(owner);
    let call =
        ShardCall::encoded(id, true, 1, record.to_vec()).planned_at(table.version_on(id, link.shard()));
    let replies = run.router.execute(link, call).await.map_err(|error| failed(error.to_string()))?;
    let reply = replies.first().map_err(|error| failed(error.to_string()))?;
    if !reply.starts_with(b"+OK") {
        return Err(failed(reply.escape_ascii().to_string()));
    }
    history.record(label, invoked_ms - slack_ms..=wall_ms() + slack_ms, |keys| {
        keys.insert((0, serial.to_string()), Entry { parts: vec!["1".to_owned()], expiry_ms: None });
    });
    Ok(())
}

impl Life {
    /// Checks that the latest time of a database has all writes of this life.
    async fn check_latest(&self, number: usize, backup: Option<&str>) -> Result<(), Violation> {
        let store = self.run.shared.store();
        let name = NAMES[number];
        let items = async {
            RestorePoint::find(&store, name, PointInTime::Latest, backup).await?.items(&store).await
        };
        let found = items.await.map_err(|error| error.to_string()).and_then(Contents::of);
        let checked = found.and_then(|found| {
            self.histories[number].check(self.ended_ms, &found, self.run.shared.plan.expiry_delay_ms())
        });
        checked
            .map_err(|why| Violation::new(ONE_HISTORY, format!("the latest {name} from {backup:?}: {why}")))
    }
}

/// Waits until the latest time of a database is refused with this complaint.
async fn expect_refusal(run: &Run, name: &str, complaint: &str) -> Result<(), Violation> {
    let store = run.shared.store();
    let mut retry = Retry::within(POLL_BACKOFF, SETTLE_TIMEOUT);
    loop {
        let outcome = match RestorePoint::find(&store, name, PointInTime::Latest, None).await {
            Err(error) if error.to_string().contains(complaint) => return Ok(()),
            outcome => outcome.map(|point| point.time_ms()),
        };
        retry
            .next_poll()
            .await
            .map_err(|_| Violation::new(NO_GUESS, format!("the latest {name}: {outcome:?}")))?;
    }
}

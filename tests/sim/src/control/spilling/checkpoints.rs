//! Keys change during a checkpoint: before its walk, or between that and its commit. The commit then fails, or the change is a
//! script that exceeds its budget. A restart shows what the checkpoint has written.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use meridian_engine::Engine;
use meridian_rt::{
    disk::{DiskChange, DiskFault},
    simulation::Step,
};
use meridian_topology::Limits;

use super::{
    CRAMPED_BYTES, ROOMY, Run, check,
    clients::{is_error, key},
    gates::Hold,
    replicas::{TREES, ends_with},
};
use crate::invariants::Violation;

const KEYS: usize = 8;
const VALUE_BYTES: usize = CRAMPED_BYTES as usize;
const PHASES: [Step; 2] = [Step::SnapshotWalk, Step::SnapshotCommit];

/// How the commit of a checkpoint fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// Its rows do not replace the old ones.
    Lost,
    /// They do, but the sync of the folder fails.
    Reached,
    /// So does the next sync, so the replica cannot tell, and has to be opened again.
    Unknown,
}

/// Begins a checkpoint of the victim with a changed and a deleted key, and holds it at a step.
pub(super) async fn hold_checkpoint(run: &Run, step: Step) -> Result<Hold, Violation> {
    run.spill().await?;
    let checkpoint = run.hold(run.victim, step);
    run.execute(&format!("SET {} {}; DEL {}", key(0), run.value(VALUE_BYTES), key(1))).await?;
    let index = run.index();
    run.until("a checkpoint is held", || !run.seek_checkpoint(run.victim, index) && checkpoint.is_reached())
        .await?;
    Ok(checkpoint)
}

/// Waits until the victim has applied all acknowledged writes, and checks that its checkpoint has not ended before.
pub(super) async fn apply_during(run: &Run, checkpoint: &Hold) -> Result<(), Violation> {
    let index = run.index();
    run.until("the victim applies entries", || run.has_applied(run.victim, index)).await?;
    let is_running = checkpoint.is_reached() && run.snapshot_index(run.victim) < index;
    check("the checkpoint is still running", is_running, format!("{:?}", run.status(run.victim)))
}

/// Lets one checkpoint take effect, and holds the next.
async fn finish(run: &Run, checkpoint: &Hold) -> Result<(), Violation> {
    let before = run.snapshot_index(run.victim);
    checkpoint.allow(1);
    run.until("the checkpoint takes effect", || run.snapshot_index(run.victim) > before).await
}

pub(super) async fn fail_commits(run: &Run) -> Result<String, Violation> {
    let failures = [Failure::Reached, Failure::Lost, Failure::Unknown];
    for step in PHASES {
        for failure in failures {
            run.world.note(format!("{failure:?} after {step:?}"));
            run.lead(run.shard, if run.between(0, 1) == 0 { ROOMY } else { run.victim }).await?;
            run.fill(0..KEYS, VALUE_BYTES).await?;
            fail_commit(run, step, failure).await?;
            run.verify().await?;
        }
    }
    Ok(format!("{} failed commits", PHASES.len() * failures.len()))
}

async fn fail_commit(run: &Run, step: Step, failure: Failure) -> Result<(), Violation> {
    let checkpoint = hold_checkpoint(run, step).await?;
    // The checkpoint has the first key as changed and the second as deleted. The third is cold.
    for key in (0..3).map(key) {
        for line in
            [format!("SET {key} first"), format!("DEL {key}"), format!("APPEND {key} {}", run.value(1))]
        {
            run.execute(&line).await?;
        }
    }
    apply_during(run, &checkpoint).await?;
    let before = run.snapshot_index(run.victim);
    let group = run.replica(run.victim, run.shard).expect("it has just applied entries").group().clone();
    let errors_left = inject(run, failure);
    checkpoint.allow(1);
    run.until("the commit fails", || errors_left.load(Ordering::Relaxed) == 0).await?;
    run.world.disk(run.victim).intercept(None);
    match failure {
        Failure::Reached => {
            run.until("the commit counts all the same", || run.snapshot_index(run.victim) > before).await?;
            run.verify().await?;
        }
        Failure::Lost => {
            run.verify().await?;
            let after = run.snapshot_index(run.victim);
            check("a lost commit does not count", after == before, format!("{before}, then {after}"))?;
            let index = run.index();
            let retry = || !run.seek_checkpoint(run.victim, index) && checkpoint.is_reached();
            run.until("the checkpoint is tried again", retry).await?;
            finish(run, &checkpoint).await?;
        }
        Failure::Unknown => run.until("the replica stops", || group.status().failure.is_some()).await?,
    }
    drop(group);
    run.restart(run.victim).await
}

/// Makes the victim's next commit fail. Returns the number of errors that are still to come.
fn inject(run: &Run, failure: Failure) -> Arc<AtomicUsize> {
    let errors_left = Arc::new(AtomicUsize::new(if failure == Failure::Unknown { 2 } else { 1 }));
    let left = Arc::clone(&errors_left);
    let mut is_replaced = false;
    run.world.disk(run.victim).intercept(Some(Box::new(move |change, path| {
        let replaces_rows = change == DiskChange::Rename && ends_with(path, ".rows.next");
        is_replaced |= replaces_rows;
        let is_due = match failure {
            Failure::Lost => replaces_rows,
            _ => is_replaced && change == DiskChange::Sync && path == Path::new(TREES),
        };
        let take =
            || left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        (is_due && take()).then_some(DiskFault::Error)
    })));
    errors_left
}

pub(super) async fn stop_scripts(run: &Run) -> Result<String, Violation> {
    let limited = run.set_limits(Limits { max_work: Limits::MAX_WORK_MIN, ..Limits::default() }).await;
    check("the budget is lowered", limited.is_ok(), format!("{limited:?}"))?;
    let mut loaded = 0;
    for step in PHASES {
        for flush in ["FLUSHDB", "FLUSHALL"] {
            run.lead(run.shard, if run.between(0, 1) == 0 { ROOMY } else { run.victim }).await?;
            run.execute(&format!("SELECT 1; SET other {}", run.value(VALUE_BYTES))).await?;
            run.fill(0..KEYS, VALUE_BYTES).await?;
            loaded += stop_script(run, step, flush).await?;
            run.verify().await?;
        }
    }
    Ok(format!("{} stopped scripts have loaded {loaded} keys", 2 * PHASES.len()))
}

/// Returns the number of keys that the script has read from the victim's tree.
async fn stop_script(run: &Run, step: Step, flush: &str) -> Result<u64, Violation> {
    let checkpoint = hold_checkpoint(run, step).await?;
    let disk_reads = || run.inspect(run.victim, Engine::disk_reads).unwrap_or(0);
    let before = disk_reads();
    // An error of the flush would end the script with another reply.
    let script = format!(
        "for n = 0, {KEYS} do redis.call(n % 2 == 0 and 'APPEND' or 'GETSET', '{{k}}' .. n, 'x') end \
         redis.call('DEL', '{{k}}2') redis.call('{flush}') redis.call('SET', '{{k}}3', 'new') while true do end"
    );
    let reply = run.ask(["EVAL", &script, "0"]).await?;
    check("the script exceeds its budget", is_error(&reply, "exceeded its limit"), format!("{reply:?}"))?;
    apply_during(run, &checkpoint).await?;
    let loaded = disk_reads() - before;
    check("the script loads cold keys", loaded >= KEYS as u64 - 2, format!("{loaded}"))?;
    finish(run, &checkpoint).await?;
    run.verify().await?;
    run.restart(run.victim).await?;
    Ok(loaded)
}

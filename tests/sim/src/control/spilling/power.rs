//! Cuts the victim's power at each step of an operation on its tree and its snapshots, and again while it recovers.

use std::{path::Path, sync::Arc};

use meridian_engine::Engine;
use meridian_rt::{
    disk::{DiskChange, DiskFault},
    simulation::Step,
};
use parking_lot::Mutex;

use super::{
    CRAMPED_BYTES, ROOMY, Run, check,
    clients::key,
    replicas::{SNAPSHOTS, TREES, ends_with},
};
use crate::{control::scenario::Action, invariants::Violation};

/// Together they take twice the larger of the small caches.
const KEYS: usize = 16;
const VALUE_BYTES: usize = 2 * CRAMPED_BYTES as usize / KEYS;
/// About the steps of a start that has to complete a checkpoint.
const RECOVERY_STEPS: u64 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    FirstSpill,
    Checkpoint,
    Rebuild,
    Restore,
}

impl Operation {
    /// Whether a change of this file is the operation's first.
    fn begins_at(self, path: &Path) -> bool {
        match self {
            Operation::FirstSpill => path.starts_with(TREES),
            Operation::Checkpoint => true,
            Operation::Rebuild => ends_with(path, ".tree.next"),
            Operation::Restore => ends_with(path, ".partial"),
        }
    }

    /// The endings of files whose renaming must be among its steps.
    fn renames(self) -> &'static [&'static str] {
        match self {
            Operation::FirstSpill | Operation::Rebuild => &[".tree.next", ".rows.next", ".pending"],
            Operation::Checkpoint => &[".rows.next", ".pending"],
            Operation::Restore => &[".partial", ".tree.next", ".rows.next"],
        }
    }
}

/// A change of a tree or a snapshot. Its position would not identify it, because the remains of earlier cuts add changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DiskStep {
    change: DiskChange,
    /// The file's name from its first dot on, or the folder's name.
    kind: String,
    /// How many such changes the operation has made before.
    repeats: usize,
}

/// The step at which the power has failed.
type Cut = Arc<Mutex<Option<DiskStep>>>;

/// Cuts the victim's power instead of the first step that `is_chosen`, from the first path on that `begins_at`.
fn arm(
    run: &Run,
    begins_at: impl Fn(&Path) -> bool + Send + 'static,
    mut is_chosen: impl FnMut(&DiskStep) -> bool + Send + 'static,
) -> Cut {
    let cut = Cut::default();
    let noted = Arc::clone(&cut);
    let world = Arc::downgrade(&run.world);
    let host = run.victim;
    let mut made: Vec<DiskStep> = Vec::new();
    run.world.disk(host).intercept(Some(Box::new(move |change, path| {
        // No file has the last ending, so the attempt to delete one changes nothing.
        let counts =
            (path.starts_with(TREES) || path.starts_with(SNAPSHOTS)) && !ends_with(path, ".next.next");
        if !counts || made.is_empty() && !begins_at(path) {
            return None;
        }
        let name = path.file_name()?.to_str()?;
        let kind = name[name.find('.').unwrap_or(0)..].to_owned();
        let repeats = made.iter().filter(|step| step.change == change && step.kind == kind).count();
        let step = made.push_mut(DiskStep { change, kind, repeats });
        if !is_chosen(step) {
            return None;
        }
        *noted.lock() = Some(step.clone());
        world.upgrade()?.request(Action::CutPower(host));
        Some(DiskFault::PowerCut)
    })));
    cut
}

pub(super) async fn cut_at_each_step(run: &Run) -> Result<String, Violation> {
    run.fill(0..KEYS, VALUE_BYTES).await?;
    let mut summary = Vec::new();
    for operation in [Operation::Checkpoint, Operation::Rebuild, Operation::Restore, Operation::FirstSpill] {
        let mut cuts = Vec::new();
        let mut replays = 0;
        while let Some(cut) = attempt(run, operation, cuts.clone()).await? {
            run.world.note(format!("{operation:?}: the power has failed at {cut:?}"));
            cuts.push(cut);
            replays += usize::from(
                cut_again(run, (cuts.len() as u64 + run.world.scenario.seed / 4).is_multiple_of(2)).await?,
            );
            run.start(run.victim).await?;
            run.compare_replicas().await?;
        }
        let is_cut =
            |kind: &&str| cuts.iter().any(|step| step.change == DiskChange::Rename && step.kind == *kind);
        let is_whole = operation.renames().iter().all(is_cut) && (1..cuts.len()).contains(&replays);
        check(
            "the power fails at each step, and again",
            is_whole,
            format!("{operation:?}: {replays}, {cuts:?}"),
        )?;
        run.verify().await?;
        summary.push(format!("{operation:?} {} ({replays} again in the replay)", cuts.len()));
    }
    let map = run.router.map();
    let durability = map.guaranteed_durability(&map.databases[&run.database]);
    Ok(format!("durability {durability:?}, cuts: {}", summary.join(", ")))
}

/// Overwrites, extends and deletes some keys, in two entries. A second `APPEND` in a replay would show.
async fn change_keys(run: &Run) -> Result<(), Violation> {
    let any = || key(run.between(0, KEYS as u64 + 3) as usize);
    let sets = [(); 2].map(|()| format!("SET {} {}", any(), run.value(VALUE_BYTES))).join("; ");
    run.execute(&format!("DEL {}; {sets}", key(KEYS + run.between(0, 3) as usize))).await?;
    run.execute(&format!("APPEND {} +", any())).await
}

/// Makes the victim begin an operation, and cuts the power at its first step that is not among `done`. Returns that, if any.
async fn attempt(
    run: &Run,
    operation: Operation,
    done: Vec<DiskStep>,
) -> Result<Option<DiskStep>, Violation> {
    let leads = operation == Operation::Checkpoint && run.between(0, 2) == 0;
    let sender = if run.between(0, 1) == 0 { ROOMY } else { run.peer };
    run.lead(run.shard, if leads { run.victim } else { sender }).await?;
    prepare(run, operation).await?;
    let trees = || run.files(run.victim, TREES, ".tree");
    let before = trees();
    let cut = arm(run, move |path| operation.begins_at(path), move |step| !done.contains(step));
    match operation {
        Operation::FirstSpill => run.fill(0..KEYS, VALUE_BYTES).await?,
        Operation::Checkpoint => run.execute(&format!("APPEND {} +; DEL {}", key(0), key(KEYS))).await?,
        Operation::Rebuild => run.execute(&format!("APPEND {} +; SELECT 1; FLUSHDB", key(0))).await?,
        Operation::Restore => run.world.request(Action::Start(run.victim)),
    }
    let index = run.index();
    let has_ended = || match operation {
        Operation::FirstSpill | Operation::Checkpoint => run.seek_checkpoint(run.victim, index),
        Operation::Rebuild => trees().len() == 1 && trees() != before,
        Operation::Restore => run.has_applied(run.victim, index),
    };
    run.until("the power fails, or the operation ends", || cut.lock().is_some() || has_ended()).await?;
    run.world.disk(run.victim).intercept(None);
    Ok(cut.lock().take())
}

async fn prepare(run: &Run, operation: Operation) -> Result<(), Violation> {
    match operation {
        Operation::FirstSpill => {
            // A replica loses its tree when it receives a snapshot without keys.
            run.cut_power(run.victim).await?;
            run.execute("FLUSHALL").await?;
            run.purge_logs(Some(run.victim)).await?;
            run.start(run.victim).await?;
            let is_plain = run.inspect(run.victim, Engine::is_spilled) == Some(false);
            let trees = run.files(run.victim, TREES, "");
            check("the victim has no tree", is_plain && trees.is_empty(), format!("{trees:?}"))
        }
        Operation::Checkpoint => run.spill().await,
        Operation::Rebuild => {
            run.until("an interrupted rebuild has ended", || {
                let trees = run.files(run.victim, TREES, ".rows");
                let disk = run.world.disk(run.victim).mount();
                let bytes = |name| disk.open(&Path::new(TREES).join(name), false).and_then(|file| file.len());
                matches!(&trees[..], [name] if bytes(name).is_ok_and(|bytes| bytes < 5 * CRAMPED_BYTES))
            })
            .await?;
            // Dropping files removes half of the dead rows, and the rest must still be more than a third of the tree.
            let sets: Vec<_> =
                (0..4 * KEYS).map(|n| format!("SET {} {}", key(n), run.value(2 * VALUE_BYTES))).collect();
            run.execute(&format!("SELECT 1; {}", sets.join("; "))).await?;
            run.spill().await
        }
        Operation::Restore => {
            run.spill().await?;
            run.cut_power(run.victim).await?;
            change_keys(run).await?;
            run.purge_logs(Some(run.victim)).await
        }
    }
}

/// Starts the victim, and cuts its power again: at a step of its recovery if `is_early`, or else amid the entries after its snapshot. Returns
/// whether it was the latter.
async fn cut_again(run: &Run, is_early: bool) -> Result<bool, Violation> {
    run.cut_power(run.victim).await?;
    change_keys(run).await?;
    let mut steps_before = 0..run.between(0, RECOVERY_STEPS);
    let cut = arm(run, move |_| is_early, move |_| steps_before.next().is_none());
    let replay = run.hold(run.victim, Step::Apply);
    replay.allow(1);
    run.world.request(Action::Start(run.victim));
    run.until("the recovery is interrupted", || cut.lock().is_some() || replay.is_reached()).await?;
    run.world.disk(run.victim).intercept(None);
    run.cut_power(run.victim).await?;
    Ok(cut.lock().is_none())
}

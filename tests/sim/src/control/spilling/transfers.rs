//! A spilled leader sends a checkpoint while ten others replace it. The transfer breaks and resumes. It then completes, or loses
//! its leader.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_rt::{disk::DiskChange, simulation::Step};
use parking_lot::Mutex;

use super::{
    ROOMY, Run, check,
    clients::key,
    gates::Hold,
    replicas::{SNAPSHOTS, ends_with},
};
use crate::{control::scenario::Action, invariants::Violation};

/// Together they take more than four blocks of a transfer.
const KEYS: usize = 70;
const VALUE_BYTES: usize = 16 << 10;
const CHECKPOINTS: usize = 10;

pub(super) async fn outlast_checkpoints(run: &Run) -> Result<String, Violation> {
    run.fill(0..KEYS, VALUE_BYTES).await?;
    for loses_leader in [false, true] {
        run.lead(run.shard, run.peer).await?;
        run.spill().await?;
        run.cut_power(run.victim).await?;
        change_keys(run).await?;
        run.purge_logs(Some(run.victim)).await?;
        // The request to purge may also apply to the next checkpoint, and would take the log after the one that is sent.
        replace_checkpoint(run).await?;
        let installed = watch_installs(run);
        let blocks = run.hold(run.peer, Step::TransferBlock);
        run.world.request(Action::Start(run.victim));
        let partial = send_block(run, &blocks).await?;
        for _ in 0..CHECKPOINTS {
            replace_checkpoint(run).await?;
        }
        send_block(run, &blocks).await?;
        run.world.request(Action::Cut(run.peer, run.victim));
        run.until("the transfer breaks", || blocks.waiting() == 0).await?;
        run.world.request(Action::Mend(run.peer, run.victim));
        let resumed = send_block(run, &blocks).await?;
        check("the transfer resumes", resumed == partial, format!("{partial:?}, then {resumed:?}"))?;
        if loses_leader {
            run.cut_power(run.peer).await?;
        }
        drop(blocks);
        let index = run.index();
        run.until("the victim catches up", || run.has_applied(run.victim, index)).await?;
        let installed = installed.lock().clone();
        let is_as_planned = installed.len() == 1 && installed.contains(&partial) != loses_leader;
        check(
            "only a transfer that keeps its leader completes",
            is_as_planned,
            format!("{partial:?}: {installed:?}"),
        )?;
        if loses_leader {
            check("another host has taken over", run.leader(run.shard) == Some(ROOMY), String::new())?;
            change_keys(run).await?;
            run.start(run.peer).await?;
        }
        run.spill().await?;
        run.verify().await?;
        let left = run.files(run.victim, SNAPSHOTS, ".partial");
        check("no partial snapshot is left", left.is_empty(), format!("{left:?}"))?;
    }
    Ok(format!("2 broken transfers, each beside {CHECKPOINTS} checkpoints"))
}

async fn replace_checkpoint(run: &Run) -> Result<(), Violation> {
    change_keys(run).await?;
    let index = run.index();
    run.until("the leader replaces its checkpoint", || run.seek_checkpoint(run.peer, index)).await
}

/// A transfer that read a newer view than its own would deliver an `APPEND` twice.
async fn change_keys(run: &Run) -> Result<(), Violation> {
    let any = || key(run.between(0, KEYS as u64 - 1) as usize);
    let replaced = any();
    let value = run.value(VALUE_BYTES);
    run.execute(&format!("APPEND {} +; APPEND {} +; DEL {replaced}; APPEND {replaced} {value}", any(), any()))
        .await
}

/// The received files that the victim installs from now on.
fn watch_installs(run: &Run) -> Arc<Mutex<BTreeSet<PathBuf>>> {
    let installed = Arc::<Mutex<BTreeSet<PathBuf>>>::default();
    let noted = Arc::clone(&installed);
    run.world.disk(run.victim).intercept(Some(Box::new(move |change, path| {
        if change == DiskChange::Rename && ends_with(path, ".partial") {
            noted.lock().insert(path.to_owned());
        }
        None
    })));
    installed
}

/// The victim's largest partial snapshot, with its size.
fn received(run: &Run) -> Option<(u64, PathBuf)> {
    let disk = run.world.disk(run.victim).mount();
    let paths =
        run.files(run.victim, SNAPSHOTS, ".partial").into_iter().map(|name| Path::new(SNAPSHOTS).join(name));
    paths.filter_map(|path| Some((disk.open(&path, false).ok()?.len().ok()?, path))).max()
}

/// Lets one block through, and returns the file that has grown by it.
async fn send_block(run: &Run, blocks: &Hold) -> Result<PathBuf, Violation> {
    run.until("a transfer is held", || blocks.is_reached()).await?;
    let bytes = || received(run).map_or(0, |(bytes, _)| bytes);
    let before = bytes();
    blocks.allow(1);
    run.until("a block arrives", || bytes() > before + VALUE_BYTES as u64 && blocks.is_reached()).await?;
    Ok(received(run).expect("it has just grown").1)
}

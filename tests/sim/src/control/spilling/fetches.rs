//! A follower's fetch is delayed while its key changes, is checkpointed and leaves memory, or while a snapshot replaces the state.
//! The fetch arrives just before the entry that it was made for, or the next, which must not see the old value.

use std::time::Duration;

use meridian_rt::simulation::Step;

use super::{CRAMPED_BYTES, ROOMY, Run, check, gates::Hold};
use crate::{control::scenario::Action, invariants::Violation};

/// A follower learns of a commit two such latencies after it has got the entry. It is cut off in between.
const LATENCY: Duration = Duration::from_millis(25);
/// Neither spilling host keeps such a value in memory once it is clean.
const VALUE_BYTES: usize = CRAMPED_BYTES as usize;

pub(super) async fn delay(run: &Run) -> Result<String, Violation> {
    run.lead(run.shard, ROOMY).await?;
    run.links(ROOMY, |one, other| Action::Delay(one, other, LATENCY));
    let overwrite = format!("SET {{k}}0 {}", run.value(2 * VALUE_BYTES));
    // After a flush, the slot gets another cold key, so that a lookup has to ask the tree.
    let flush = format!("FLUSHDB; SET {{k}}2 {}", run.value(VALUE_BYTES));
    let changes = [&overwrite, "DEL {k}0", &flush, "SWAPDB 0 1"];
    for change in changes {
        reset(run).await?;
        across_a_checkpoint(run, change).await?;
        run.verify().await?;
    }
    reset(run).await?;
    across_a_snapshot(run, &overwrite).await?;
    Ok(format!("{} outdated fetches", changes.len() + 1))
}

async fn reset(run: &Run) -> Result<(), Violation> {
    run.execute(&format!("SELECT 1; SET {{k}}0 {}", run.value(3 * VALUE_BYTES))).await?;
    run.fill(0..3, VALUE_BYTES).await?;
    run.spill().await?;
    run.until("the keys are cold", || run.is_cold(run.victim, "{k}0") && run.is_cold(run.victim, "{k}1"))
        .await
}

/// Lets the victim log an `APPEND` and begin its fetch, and cuts it off before it learns of the commit. Returns the entry's index.
async fn append_and_cut_off(run: &Run, fetches: &Hold) -> Result<u64, Violation> {
    let earlier = fetches.waiting();
    let cut = async {
        run.until("the fetch is held", || fetches.waiting() > earlier).await?;
        run.links(run.victim, Action::Cut);
        Ok(run.status(run.victim).map_or(0, |status| status.last_index))
    };
    Ok(tokio::try_join!(run.execute("APPEND {k}0 tail"), cut)?.1)
}

fn has_committed(run: &Run, index: u64) -> bool {
    run.status(run.victim).is_some_and(|status| status.committed >= index)
}

async fn across_a_checkpoint(run: &Run, change: &str) -> Result<(), Violation> {
    let fetches = run.hold(run.victim, Step::Fetch);
    // The victim waits for the fetch of the first write, so the key is still cold when the `APPEND` is logged.
    run.execute("APPEND {k}1 tail").await?;
    run.execute(change).await?;
    let changed = run.index();
    run.until("the victim knows that the change is committed", || has_committed(run, changed)).await?;
    let earlier = fetches.waiting();
    let appended = append_and_cut_off(run, &fetches).await?;
    check("the fetch is older than the change", !run.has_applied(run.victim, changed), change.to_owned())?;
    fetches.allow(earlier);
    run.until("the changed key is checkpointed and dropped", || {
        run.seek_checkpoint(run.victim, changed) && run.is_cold(run.victim, "{k}0")
    })
    .await?;
    run.links(run.victim, Action::Mend);
    run.until("the victim waits for the fetch", || has_committed(run, appended)).await?;
    let is_late = fetches.waiting() == 1 && !run.has_applied(run.victim, appended);
    check("the fetch is still held", is_late, format!("{:?}", run.status(run.victim)))
}

async fn across_a_snapshot(run: &Run, change: &str) -> Result<(), Violation> {
    let fetches = run.hold(run.victim, Step::Fetch);
    append_and_cut_off(run, &fetches).await?;
    run.execute(change).await?;
    let changed = run.index();
    run.purge_logs(Some(run.victim)).await?;
    run.links(run.victim, Action::Mend);
    run.until("the key is cold after a received snapshot", || {
        run.has_applied(run.victim, changed) && run.is_cold(run.victim, "{k}0")
    })
    .await?;
    check("the fetch is still held", fetches.waiting() == 1, format!("{:?}", run.status(run.victim)))?;
    run.execute("APPEND {k}0 more").await?;
    let appended = run.index();
    run.until("the victim waits for both fetches", || has_committed(run, appended) && fetches.waiting() == 2)
        .await
}

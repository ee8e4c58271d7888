//! Many cold keys expire while one of them is locked, their slots move, and the leader changes.

use meridian_engine::Engine;
use meridian_rt::clock::wall_ms;
use meridian_topology::{SLOT_COUNT, Slot, SlotRange, slot_of};

use super::{
    CRAMPED_BYTES, HOSTS, ROOMY, Run, check,
    transactions::{FAR_KEY, is_prepared, prepare, span_shards},
};
use crate::invariants::Violation;

/// The number of keys, unless the variable names another.
const KEYS: usize = 4000;
const KEYS_VARIABLE: &str = "MERIDIAN_SIM_KEYS";
/// The simulated time for writing and spilling the keys, and what 1000 keys add to it and to the time in which they expire.
const FILL_MS: u64 = 2000;
const MS_PER_THOUSAND: u64 = 20;
/// Half of the keys expire in one millisecond, and the others within this time after it.
const SPREAD_MS: u64 = 8000;
/// The locked key expires this long after the first half. No later key is reclaimed while it is locked.
const LOCKED_AFTER_MS: u64 = 500;
/// Its slot is among those that move.
const LOCKED_KEY: &str = "{b}locked";

pub(super) async fn expire_cold_keys(run: &Run) -> Result<String, Violation> {
    let count =
        std::env::var(KEYS_VARIABLE).map_or(KEYS, |text| text.parse().expect("it is a number of keys"));
    span_shards(run).await?;
    run.lead(run.shard, run.victim).await?;
    run.lead(run.second_shard(), run.peer).await?;
    let extra_ms = count as u64 / 1000 * MS_PER_THOUSAND;
    let first_ms = wall_ms() + FILL_MS + extra_ms;
    let last_ms = first_ms + SPREAD_MS + extra_ms;
    let locked_ms = first_ms + LOCKED_AFTER_MS;
    fill_cold(run, count, first_ms, last_ms).await?;
    let prepared = prepare(run, &format!("APPEND {LOCKED_KEY} tail")).await?;
    check(
        "the key is locked before it expires",
        wall_ms() < first_ms,
        format!("{} > {first_ms}", wall_ms()),
    )?;

    let expiring = |shard| {
        let replica = run.replica(run.victim, shard);
        replica
            .and_then(|replica| replica.try_with_engine(Engine::key_counts))
            .map_or(0, |(_, expiring)| expiring)
    };
    let held_back = run.model.borrow().expiring_from(locked_ms);
    run.until("keys begin to expire", || expiring(run.shard) < count * 9 / 10).await?;
    let slots = moved_slots();
    run.begin_move(slots).await?;
    run.lead(run.shard, ROOMY).await?;
    let is_overdue = || wall_ms() > locked_ms + LOCKED_AFTER_MS;
    run.until("the keys before the locked one expire", || expiring(run.shard) <= held_back && is_overdue())
        .await?;
    let is_locked = HOSTS.into_iter().all(|host| is_prepared(run, host)) && expiring(run.shard) == held_back;
    check(
        "a locked key outlasts its expiry and the leader",
        is_locked,
        format!("{} of {held_back}", expiring(run.shard)),
    )?;
    // A locked key that had been reclaimed would return without an expiry.
    prepared.commit(run).await?;

    let is_moving =
        || run.inspect(run.victim, |engine| engine.slot_move_step(run.database).is_some()) == Some(true);
    run.until("the slots are on their way", is_moving).await?;
    run.lead(run.shard, run.victim).await?;
    check("the leader changes during the move", is_moving(), format!("{:?}", run.status(run.victim)))?;
    run.until_moved(slots).await?;
    let moved = expiring(run.second_shard());
    check("keys are moved before they expire", moved > count / 100, format!("{moved} of {count}"))?;
    run.until("all keys expire", || {
        wall_ms() > last_ms && expiring(run.shard) + expiring(run.second_shard()) == 0
    })
    .await?;
    run.model.borrow_mut().expire(last_ms);
    let reads = run.inspect(run.victim, Engine::disk_reads).unwrap_or(0);
    check("the keys expire cold", reads > count as u64 / 2, format!("{reads} reads for {count} keys"))?;
    Ok(format!("{count} keys, {moved} expired on another shard"))
}

/// Writes keys that expire between two Unix times, and waits until they are cold.
async fn fill_cold(run: &Run, count: usize, first_ms: u64, last_ms: u64) -> Result<(), Violation> {
    let locked_ms = first_ms + LOCKED_AFTER_MS;
    run.execute(&format!("SET {LOCKED_KEY} {} PXAT {locked_ms}", run.value(CRAMPED_BYTES as usize))).await?;
    run.execute_each(0..count, |number| {
        // The second shard's leader applies nothing during the lock, so no key may expire there.
        let name = format!("key:{number}");
        match run.between(first_ms, last_ms) {
            _ if number % 100 == 1 || slot_of(name.as_bytes()) == slot_of(FAR_KEY.as_bytes()) => {
                format!("SET {name} stays")
            }
            at_ms if number % 2 == 0 || at_ms == locked_ms => format!("SET {name} v PXAT {first_ms}"),
            at_ms => format!("SET {name} v PXAT {at_ms}"),
        }
    })
    .await?;
    run.spill().await?;
    let used = || run.inspect(run.victim, Engine::cache_use).unwrap_or_default();
    run.until("the keys are cold", || {
        used().resident < used().cold / 20 && run.is_cold(run.victim, LOCKED_KEY)
    })
    .await
}

/// The lower half of the slots.
fn moved_slots() -> SlotRange {
    let [first, last] = [0, SLOT_COUNT / 2 - 1].map(|number| Slot::new(number).expect("it is a slot"));
    assert!(slot_of(LOCKED_KEY.as_bytes()) <= last && slot_of(FAR_KEY.as_bytes()) > last);
    SlotRange { first, last }
}

//! A spilled database reaches `maxdata`. It gets an eviction policy once it fits into memory, returns there, and evicts.

use meridian_admin::spec::DatabasePatch;
use meridian_engine::Engine;
use meridian_rt::{clock::wall_ms, simulation::Step};
use meridian_topology::Limits;

use super::{
    DATABASE, HOSTS, ROOMY, Run, SPILLING, check,
    checkpoints::{apply_during, hold_checkpoint},
    clients::{is_error, key, lines, sorted},
};
use crate::invariants::Violation;

const MAXMEMORY_BYTES: usize = 512 << 10;
const MAXDATA_BYTES: usize = 2 * MAXMEMORY_BYTES;
const VALUE_BYTES: usize = 16 << 10;
/// The keys that would fill `maxdata` if only their values counted.
const KEYS_MAX: usize = MAXDATA_BYTES / VALUE_BYTES;
/// The keys that stay, so that the database fits into memory. Those from the middle on get an expiry.
const KEPT: usize = 12;
/// The quota has room for these, and for the keys without an expiry.
const QUOTA_BYTES: u64 = (16 * VALUE_BYTES) as u64;
const HOUR_MS: u64 = 3_600_000;

pub(super) async fn fill_and_evict(run: &Run) -> Result<String, Violation> {
    run.configure(&format!("maxmemory {MAXMEMORY_BYTES} maxdata {MAXDATA_BYTES}")).await?;
    let count = reach_maxdata(run).await?;
    let is_listed = async || {
        let listed = run.router.admin().database(DATABASE).await;
        listed.is_ok_and(|listed| listed.estimated_size().memory_bytes > MAXMEMORY_BYTES as u64)
    };
    run.repeat("the meta leader knows the size", async || Ok(is_listed().await)).await?;
    let refusal = set_policy(run).await;
    let is_refused = refusal.as_ref().is_err_and(|error| error.contains("stays in memory"));
    check("a database that exceeds the memory gets no policy", is_refused, format!("{refusal:?}"))?;

    run.execute_each(KEPT..count, |number| format!("DEL {}", key(number))).await?;
    let at_ms = wall_ms() + HOUR_MS;
    run.execute_each(KEPT / 2..KEPT, |number| format!("PEXPIREAT {} {at_ms}", key(number))).await?;
    let step = if run.between(0, 1) == 0 { Step::SnapshotWalk } else { Step::SnapshotCommit };
    let checkpoint = hold_checkpoint(run, step).await?;
    // The meta leader learns of the deletions with a heartbeat.
    run.repeat("a database that fits gets a policy", async || Ok(set_policy(run).await.is_ok())).await?;
    let has_policy = |engine: &Engine| engine.memory_limit_of(run.database).policy.is_some();
    run.until("the victim has the policy", || run.inspect(run.victim, has_policy) == Some(true)).await?;
    apply_during(run, &checkpoint).await?;
    drop(checkpoint);
    let is_in_memory =
        |host| run.inspect(host, |engine| engine.cache_use().cold == 0 && engine.spaces().is_empty());
    run.until("the database returns to memory", || SPILLING.map(is_in_memory) == [Some(true); 2]).await?;
    run.verify().await?;

    let evicted = evict(run, at_ms).await?;
    run.restart(run.victim).await?;
    run.until("it is in memory after a restart", || is_in_memory(run.victim) == Some(true)).await?;
    run.verify().await?;
    let lifted = run.set_limits(Limits::default()).await;
    check("the policy is lifted", lifted.is_ok(), format!("{lifted:?}"))?;
    run.until("the victim has no policy", || run.inspect(run.victim, has_policy) == Some(false)).await?;
    run.spill().await?;
    Ok(format!("OOM at {count} keys, {evicted} evicted"))
}

/// Asks for a quota with a policy, as `meridian db alter` does.
async fn set_policy(run: &Run) -> Result<(), String> {
    let mut patch = DatabasePatch::default();
    patch.limits.memory_bytes = Some(QUOTA_BYTES);
    patch.limits.eviction = Some("volatile-ttl".to_owned());
    run.router.admin().alter_database(DATABASE, &patch).await.map(drop).map_err(|error| error.to_string())
}

/// Writes until each replica has refused as the leader. Returns the number of keys.
async fn reach_maxdata(run: &Run) -> Result<usize, Violation> {
    let mut count = KEYS_MAX * 3 / 4;
    run.fill(0..count, VALUE_BYTES).await?;
    run.spill().await?;
    let mut counts = Vec::new();
    for leader in [run.peer, ROOMY, run.victim] {
        run.lead(run.shard, leader).await?;
        loop {
            let line = format!("SET {} {}", key(count), run.value(VALUE_BYTES));
            let reply = run.ask(line.split(' ')).await?;
            if is_error(&reply, "OOM") {
                break;
            }
            run.judge(ROOMY, &lines(&line), &[reply])?;
            count += 1;
            check("maxdata refuses writes", count <= KEYS_MAX + 1, format!("{count} keys on host {leader}"))?;
        }
        counts.push(count);
    }
    // Tables count a little differently on a spilled replica, which may make one key's difference.
    let is_alike = count <= counts[0] + 1 && counts[0] >= KEYS_MAX * 9 / 10;
    check("all replicas refuse at maxdata", is_alike, format!("{counts:?} of {KEYS_MAX}"))?;
    run.spill().await?;
    run.verify().await?;
    Ok(count)
}

/// Lets the victim lead, and exceeds the quota with keys that expire after `at_ms`. Returns the number of evicted keys.
async fn evict(run: &Run, at_ms: u64) -> Result<usize, Violation> {
    run.lead(run.shard, run.victim).await?;
    for number in KEPT..2 * KEPT {
        run.execute(&format!("SET {} {} PXAT {}", key(number), run.value(VALUE_BYTES), at_ms + HOUR_MS))
            .await?;
    }
    let is_within_quota = |host| run.inspect(host, |engine| engine.over_limit().len()) == Some(0);
    run.until("evictions end", || HOSTS.into_iter().all(is_within_quota)).await?;
    let listed = run.ask(["KEYS", "*"]).await?;
    let listed = sorted(&listed);
    let is_missing = |number: &usize| {
        let key = key(*number);
        !listed.contains(&key.as_str()) && run.model.borrow().keys(0).any(|(known, _)| known == key)
    };
    let evicted: Vec<usize> = (0..2 * KEPT).filter(is_missing).collect();
    let follows_policy = evicted.first().is_some_and(|first| (KEPT / 2..KEPT).contains(first));
    check(
        "keys that were cold are evicted, but none without an expiry",
        follows_policy,
        format!("{evicted:?}"),
    )?;
    let deletions: Vec<String> = evicted.iter().map(|number| format!("DEL {}", key(*number))).collect();
    run.model.borrow_mut().execute(&deletions);
    Ok(evicted.len())
}

//! With hashes of a few bits, keys share locations. One of a location's keys is deleted or expires while all are cold.

use meridian_engine::Engine;
use meridian_rt::clock::wall_ms;

use super::{
    CRAMPED_BYTES, HOSTS, ROOMY, Run, check,
    clients::{key, sorted},
};
use crate::invariants::Violation;

pub(super) const HASH_BITS: u32 = 4;
const KEYS: usize = 40;
/// No location stays in memory once it is clean.
const VALUE_BYTES: usize = CRAMPED_BYTES as usize;
/// A location with such a value is cut into pieces.
const LARGE_BYTES: usize = 80 << 10;
/// Long enough for a checkpoint and a restart.
const TIME_TO_LIVE_MS: u64 = 2500;

pub(super) async fn share_locations(run: &Run) -> Result<String, Violation> {
    run.fill(0..KEYS, VALUE_BYTES).await?;
    let shared = shared_locations(run).await?;
    for (round, leader) in [run.victim, ROOMY].into_iter().enumerate() {
        run.lead(run.shard, leader).await?;
        run.fill(0..KEYS, VALUE_BYTES).await?;
        for keys in shared.iter().skip(round).step_by(3) {
            run.execute(&format!("SET {} {}", keys[run.between(0, 1) as usize], run.value(LARGE_BYTES)))
                .await?;
        }
        let are_cold = || (0..KEYS).all(|number| run.is_cold(run.victim, &key(number)));
        run.spill().await?;
        run.until("all keys are cold", are_cold).await?;
        let at_ms = wall_ms() + TIME_TO_LIVE_MS;
        run.execute_each(0..shared.len(), |number| {
            let chosen = &shared[number][run.between(0, shared[number].len() as u64 - 1) as usize];
            if (number + round) % 2 == 0 {
                format!("DEL {chosen}")
            } else {
                format!("PEXPIREAT {chosen} {at_ms}")
            }
        })
        .await?;
        run.spill().await?;
        run.restart(run.victim).await?;
        run.until("all keys are cold again", are_cold).await?;
        let counts = |host| run.inspect(host, Engine::key_counts).unwrap_or_default();
        check(
            "keys are cold when they expire",
            counts(run.victim).1 > 0,
            format!("{:?}", counts(run.victim)),
        )?;
        run.model.borrow_mut().expire(at_ms);
        let left = run.model.borrow().len();
        run.until("only the chosen keys are gone", || HOSTS.map(counts) == [(left, 0); 3]).await?;
        run.verify().await?;
        run.spill().await?;
        run.restart(run.victim).await?;
    }
    Ok(format!("{} shared locations", shared.len()))
}

/// The keys of each location that has several. A cursor names a location, so the shortest `SCAN` returns all keys of one.
async fn shared_locations(run: &Run) -> Result<Vec<Vec<String>>, Violation> {
    let mut pages: Vec<Vec<String>> = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = run.ask(["SCAN", &cursor, "COUNT", "1"]).await?;
        let Some([next, keys]) = reply.as_array() else {
            return Err(Violation::new("a scan", format!("{reply:?}")));
        };
        pages.push(sorted(keys).into_iter().map(str::to_owned).collect());
        cursor = next.as_str().unwrap_or("0").to_owned();
        if cursor == "0" {
            break;
        }
    }
    pages.retain(|keys| !keys.is_empty());
    let locations = pages.len();
    pages.retain(|keys| keys.len() > 1);
    check(
        "keys share locations",
        locations <= 1 << HASH_BITS && pages.len() >= 4,
        format!("{locations}: {pages:?}"),
    )?;
    Ok(pages)
}

//! A row of the leader is damaged, and a command reaches its key without declaring it. The client must get the right reply from
//! another replica, and the damaged one must stop and be rebuilt.

use std::{io, path::Path};

use meridian_resp::Value;

use super::{
    CRAMPED_BYTES, ROOMY, Run, check,
    clients::{key, lines},
    replicas::TREES,
};
use crate::invariants::Violation;

const VALUE_BYTES: usize = CRAMPED_BYTES as usize;
const KEYS: usize = 6;

pub(super) async fn damage_the_leader(run: &Run) -> Result<String, Violation> {
    // Each command comes with one that has the same effect and the same reply. `pcall` must not hide the failure.
    let commands: [(&[&str], &str); 3] = [
        (&["EVAL", "return redis.call('APPEND', '{k}1', 'tail')", "0"], "APPEND {k}1 tail"),
        (
            &[
                "EVAL",
                "local _, old = pcall(redis.call, 'GET', '{k}1') redis.call('DEL', 'none') return old",
                "0",
            ],
            "GET {k}1",
        ),
        (&["SORT_RO", "{k}numbers", "BY", "nosort", "GET", "{k}*"], "GET {k}1"),
    ];
    for (words, equivalent) in commands {
        run.lead(run.shard, run.victim).await?;
        run.fill(0..KEYS, VALUE_BYTES).await?;
        let value = run.value(VALUE_BYTES);
        run.execute(&format!("SET {} {value}", key(1))).await?;
        run.ask(["RPUSH", "{k}numbers", "1"]).await?;
        run.spill().await?;
        run.until("the key is cold", || run.is_cold(run.victim, &key(1))).await?;
        let group = run.replica(run.victim, run.shard).expect("it leads").group().clone();
        let tree =
            damage(run, &value).map_err(|error| Violation::new("a row is damaged", error.to_string()))?;
        check("the damaged replica leads", run.leader(run.shard) == Some(run.victim), String::new())?;
        let replies = match run.ask(words.iter().copied()).await? {
            Value::Array(replies) if replies.len() == 1 => replies,
            reply => vec![reply],
        };
        run.judge(ROOMY, &lines(equivalent), &replies)?;
        run.until("the damaged replica stops", || group.status().failure.is_some()).await?;
        drop(group);
        run.ask(["DEL", "{k}numbers"]).await?;
        let index = run.index();
        run.until("the replica is rebuilt", || {
            let is_voter =
                run.status(run.victim).is_some_and(|status| status.voters.len() == 3 && !status.changing);
            is_voter
                && run.seek_checkpoint(run.victim, index)
                && !run.files(run.victim, TREES, ".rows").contains(&tree)
        })
        .await?;
        run.verify().await?;
    }
    Ok(format!("{} rebuilt replicas", commands.len()))
}

/// Flips a bit of a value in the victim's tree, and returns the name of the file.
fn damage(run: &Run, value: &str) -> io::Result<String> {
    let name = run.files(run.victim, TREES, ".rows").pop().ok_or(io::ErrorKind::NotFound)?;
    let file = run.world.disk(run.victim).mount().open(&Path::new(TREES).join(&name), false)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(&mut bytes, 0)?;
    let start = bytes.windows(value.len()).position(|window| window == value.as_bytes());
    let at = start.ok_or(io::ErrorKind::NotFound)? + run.between(0, value.len() as u64 - 1) as usize;
    file.write_at(&[bytes[at] ^ 1 << run.between(0, 7)], at as u64)?;
    file.sync()?;
    Ok(name)
}

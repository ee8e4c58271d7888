//! Reports, quotas and changes of the mode in a database on four shards.

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Cluster, Value, until};

use super::pipeline;
use crate::{
    WITHIN,
    databases::{db, refused},
};

pub(super) fn info_counts_acknowledged_writes(client: &mut Client) -> Result<()> {
    for _ in 0..10 {
        let info = pipeline(client, "FLUSHALL; MSET a 1 b 1 c 1 d 1; INFO keyspace")?.remove(2);
        ensure!(info.as_str().is_some_and(|text| text.contains("db0:keys=4,")), "{info:?}");
    }
    Ok(())
}

pub(super) fn a_retry_in_another_mode_runs_once(
    cluster: &Cluster,
    name: &str,
    client: &mut Client,
) -> Result<()> {
    for mode in ["refuse", "atomic"] {
        let once =
            format!("CLIENT IDEMPOTENCY flush-{mode}; FLUSHDB; CLIENT IDEMPOTENCY set-{mode}; MSET a 5 b 5");
        pipeline(client, &format!("{once}; INCR a; INCR b"))?;
        db(cluster, &["alter", name, "--cross-shard", mode])?;
        until(WITHIN, "the mode", || {
            refused(&client.call(&["COPY", "a", "b"]), "CROSSSLOT").is_ok() == (mode == "refuse")
        })?;
        let replies = pipeline(client, &format!("{once}; INCR a; INCR b"))?;
        ensure!(replies[..4].iter().all(|reply| reply.as_str() == Some("OK")), "{mode}: {replies:?}");
        ensure!(replies[4..] == [7, 7].map(Value::Integer), "{mode}: {replies:?}");
    }
    Ok(())
}

pub(super) fn renamed_keys_do_not_pass_the_quota(
    cluster: &Cluster,
    name: &str,
    client: &mut Client,
) -> Result<()> {
    db(cluster, &["alter", name, "--memory", "2mb"])?;
    client.call(&["SET", "{a}kept", "value"])?;
    until(WITHIN, "a full shard", || {
        refused(&client.call(&["SETRANGE", "{b}large", "2200000", "x"]), "OOM").is_ok()
    })?;
    refused(&client.call(&["RENAME", "{a}kept", "{b}kept"]), "OOM")?;
    ensure!(client.call(&["GET", "{a}kept"])?.as_str() == Some("value"));
    client.call(&["RPUSH", "{a}waiting", "job"])?;
    let take = "#!lua flags=allow-oom\nreturn redis.call('rpoplpush', KEYS[1], KEYS[2])";
    ensure!(client.call(&["EVAL", take, "2", "{a}waiting", "{b}active"])?.as_str() == Some("job"));
    Ok(())
}

/// Commands that run as one program with a script are refused about as early as they are without it.
pub(super) fn a_script_does_not_lift_the_quota_for_its_pipeline(cluster: &Cluster) -> Result<()> {
    let mut client = super::spread(cluster, "small", "2")?.client(cluster, 0)?;
    db(cluster, &["alter", "small", "--memory", "2MB"])?;
    until(WITHIN, "the quota", || client.call(&["SETRANGE", "{a}large", "3000000", "x"]).is_err())?;
    client.call(&["DEL", "{a}large"])?;
    let writes: Vec<String> = (0..100).map(|number| format!("SETRANGE {{a}}{number} 500000 x")).collect();
    let replies = pipeline(&mut client, &format!("EVAL return~1 2 a b; {}", writes.join("; ")))?;
    let accepted = replies.iter().filter_map(Value::as_integer).count();
    ensure!(accepted < 20, "{accepted} writes");
    Ok(())
}

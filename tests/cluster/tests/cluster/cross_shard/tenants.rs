//! Reports, quotas and changes of the mode in a database on four shards.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Value, until};

use super::pipeline;
use crate::{
    WITHIN,
    databases::{Application, db, refused},
    metrics::number,
};

pub(super) fn info_counts_acknowledged_writes(client: &mut Client) -> Result<()> {
    for _ in 0..10 {
        let info = pipeline(client, "FLUSHALL; MSET a 1 b 1 c 1 d 1; INFO keyspace")?.remove(2);
        ensure!(info.as_str().is_some_and(|text| text.contains("db0:keys=4,")), "{info:?}");
    }
    Ok(())
}

/// Neither a key that a script only names nor a run that is discarded counts as a hit or a miss.
pub(super) fn a_script_counts_the_lookups_that_it_makes(
    cluster: &Cluster,
    application: &Application,
) -> Result<()> {
    let client = &mut application.client(cluster, 0)?;
    let mut subscriber = application.client(cluster, 0)?;
    pipeline(client, "FLUSHDB; SET b 1; SETRANGE c 9000 x; CONFIG SET notify-keyspace-events Em")?;
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:keymiss"])?;
    let lookups = |client: &mut Client| -> Result<[f64; 2]> {
        let info = client.call(&["INFO", "stats"])?;
        let info = info.as_str().unwrap_or_default();
        Ok([number(info, "keyspace_hits:")?, number(info, "keyspace_misses:")?])
    };
    let script = "for _, key in ipairs{'b', 'b', 'c', ARGV[1]} do redis.call('strlen', key) end";
    let [hits, misses] = lookups(client)?;
    client.call(&["EVAL", script, "3", "a", "{b}unused", "b", "d"])?;
    let after = lookups(client)?;
    ensure!(after == [hits + 3.0, misses + 1.0], "{hits} hits and {misses} misses, then {after:?}");
    let event = subscriber.read()?;
    ensure!(event.as_array().and_then(<[Value]>::last).and_then(Value::as_str) == Some("d"), "{event:?}");
    client.call(&["CONFIG", "SET", "notify-keyspace-events", ""])?;
    pipeline(client, "FLUSHDB").map(drop)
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
    let fill = ["EVAL", "return redis.call('mset', KEYS[1], 1, KEYS[2], 2)", "2", "{a}new", "{b}new"];
    let reply = format!("{:?}", client.call(&fill));
    ensure!(reply.contains("OOM") && reply.contains("its memory quota"), "{reply}");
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

/// The database has a quota of 2 MB on each shard.
pub(super) fn a_deletion_makes_room_at_once(client: &mut Client) -> Result<()> {
    let deletions = [
        "FLUSHALL",
        "DEL {a}kept {b}large",
        "MULTI; UNLINK {a}kept; DEL {b}large; EXEC",
        "GETDEL {a}kept; PEXPIREAT {b}large 1",
        "EVAL return~redis.call('del',KEYS[1],KEYS[2]) 2 {a}kept {b}large",
    ];
    for line in deletions.repeat(5) {
        client.call(&["SET", "{a}kept", "value"])?;
        until(WITHIN, "a full shard", || {
            refused(&client.call(&["SETRANGE", "{b}large", "2200000", "x"]), "OOM").is_ok()
        })?;
        pipeline(client, line)?;
        client.call(&["SET", "b", "1"]).context(line)?;
    }
    // The deletion is prepared before the commit that fills the shard is applied.
    let large = "x".repeat(2_200_000);
    for line in deletions.repeat(2) {
        client.call(&["MSET", "{a}kept", "value", "{b}large", &large])?;
        pipeline(client, line)?;
        client.call(&["SET", "b", "1"]).context(line)?;
    }
    Ok(())
}

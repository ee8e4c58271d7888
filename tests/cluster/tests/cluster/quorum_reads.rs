//! The setting `quorum_reads`: a leader whose machine was paused, with all its clocks, answers no read with an old value.

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, HttpClient, PausedMachine, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db, meridian},
    metrics::values,
};

/// Each takes another path under a lease, and must show the text `new`.
const READS: [&[&str]; 5] = [
    &["GET", "lock"],
    &["EVAL_RO", "return redis.call('get', KEYS[1])", "1", "lock"],
    &["KEYS", "n*"],
    &["RPOP", "jobs"],
    &["FT.SEARCH", "all", "*", "NOCONTENT"],
];

/// The entries of the tenant's shard at a node.
fn entries(cluster: &Cluster, node: usize) -> Result<f64> {
    let text = HttpClient::connect(cluster.nodes()[node].metrics_listen(), "", WITHIN)?.get("/metrics")?.body;
    Ok(values(&text, "meridian_replica_last_index", &[r#"shard="2""#]).into_iter().sum())
}

#[test]
fn a_paused_leader_answers_no_read_with_an_old_value() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut machine = PausedMachine::new(folder.path())?;
    Setup::new(3).regions(&["fra", "ams", "lon"]).metrics().run_unformed(|cluster| {
        let home = 2;
        cluster.node(home).kill();
        cluster.node(home).set_environment(machine.environment());
        cluster.start_node(home)?;
        cluster.init()?;
        cluster.wait_ready()?;
        ensure!(meridian(cluster, 0, &["config", "get", "quorum_reads"])?.trim() == "no");
        ensure!(meridian(cluster, 0, &["config", "set", "quorum_reads", "perhaps"]).is_err());
        meridian(cluster, 0, &["config", "set", "quorum_reads", "yes"])?;
        db(cluster, &["create", "shop", "--home", "lon"])?;
        until(WITHIN, "the leader at home", || cluster.leaders().is_ok_and(|all| all.last() == Some(&home)))?;
        let shop = Application::new(cluster, "shop")?;
        let mut writer = shop.client(cluster, 0)?;
        writer.call(&["FT.CREATE", "all", "SCHEMA", "tag", "TAG"])?;
        writer.call(&["SET", "lock", "old"])?;
        let mut readers = READS.iter().map(|_| shop.client(cluster, home)).collect::<Result<Vec<_>>>()?;
        for (reader, read) in readers.iter_mut().zip(READS) {
            reader.call(read)?;
        }
        let before = entries(cluster, home)?;
        for _ in 0..100 {
            readers[0].call(READS[0])?;
        }
        until(WITHIN, "an entry for each read", || {
            entries(cluster, home).is_ok_and(|now| now >= before + 100.0)
        })?;

        machine.pause_during(cluster.node(home), || {
            writer.call(&["SET", "lock", "new"])?;
            writer.call(&["HSET", "new", "tag", "x"])?;
            writer.call(&["LPUSH", "jobs", "new"])?;
            for (reader, read) in readers.iter_mut().zip(READS) {
                reader.send(read)?;
            }
            Ok(())
        })?;
        for (reader, read) in readers.iter_mut().zip(READS) {
            let reply = reader.read()?;
            ensure!(shows_new(&reply), "{read:?}: {reply:?}");
        }
        Ok(())
    });
    Ok(())
}

fn shows_new(reply: &Value) -> bool {
    match reply {
        Value::Array(items) => items.iter().any(shows_new),
        Value::Map(pairs) => pairs.iter().any(|(_, value)| shows_new(value)),
        _ => reply.as_str() == Some("new"),
    }
}

//! Clients that know Redis Cluster, at the listener for them: they find the leaders, and follow them when these change.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Dev, Setup, within};
use redis::{cluster::ClusterClient, cmd};

use super::writer::Writer;
use crate::{
    WITHIN,
    databases::login,
    redirects::{clients, until_balanced},
};

/// The node with the most leaders dies and comes back, while the client writes.
fn through_a_failover(script: &'static str) {
    Setup::new(3).shards(3).cluster_clients().run(|cluster| {
        let leader = cluster.busiest()?;
        let first = cluster.nodes()[(leader + 1) % 3].cluster_listen();
        let Some(mut writer) = Writer::start(script, first, &[])? else { return Ok(()) };
        writer.go_on()?;
        cluster.node(leader).kill();
        writer.go_on()?;
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
        writer.go_on()?;
        writer.finish()
    });
}

#[test]
fn redis_py() {
    through_a_failover("cluster_redis_py.py");
}

#[test]
fn ioredis() {
    through_a_failover("cluster_ioredis.cjs");
}

#[test]
fn node_redis() {
    through_a_failover("cluster_node_redis.cjs");
}

/// Stops a node gracefully under a node-redis client that retries nothing. `after_busiest` is the node's distance from the one
/// with the most leaders. The node stays down until the client has finished, so reconnecting cannot hide an error.
fn node_redis_through_a_stop(cluster: &mut Cluster, after_busiest: usize, options: &[&str]) -> Result<()> {
    drop(clients(cluster)?);
    let stops = (cluster.busiest()? + after_busiest) % 3;
    let first = cluster.nodes()[stops].cluster_listen();
    let Some(mut writer) = Writer::start("cluster_node_redis_strict.cjs", first, options)? else {
        return Ok(());
    };
    writer.go_on()?;
    cluster.node(stops).stop(WITHIN)?;
    writer.go_on()?;
    writer.finish()
}

#[test]
fn node_redis_sees_no_error_in_a_graceful_stop() {
    for shards in [1, 3] {
        Setup::new(3)
            .shards(shards)
            .cluster_clients()
            .run(|cluster| node_redis_through_a_stop(cluster, 0, &[]));
    }
}

/// The node keeps running, as after a rebalancing of leaders. An idle client learns of the move only from the push.
#[test]
fn node_redis_sees_no_error_when_a_master_is_drained_and_killed_later() {
    Setup::new(4).cluster_clients().run(|cluster| {
        drop(clients(cluster)?);
        let master = cluster.busiest()?;
        let first = cluster.nodes()[master].cluster_listen();
        let Some(mut writer) = Writer::start("cluster_node_redis_strict.cjs", first, &[])? else {
            return Ok(());
        };
        writer.go_on()?;
        let address = cluster.nodes()[master].listen().to_string();
        let (id, _) = cluster.status(master)?.node(&address).context("the master's number")?;
        let drained = cluster.command(&["node", "drain", "--yes", &id.to_string(), "--address", &address])?;
        ensure!(drained.status.success(), "{drained:?}");
        writer.go_on()?;
        cluster.node(master).kill();
        writer.go_on()?;
        writer.finish()
    });
}

#[test]
fn node_redis_with_replicas_sees_no_error_when_a_master_or_a_replica_stops() {
    for after_busiest in [0, 1] {
        Setup::new(3)
            .cluster_clients()
            .run(|cluster| node_redis_through_a_stop(cluster, after_busiest, &["replicas"]));
    }
}

/// Databases go to the nodes of another region while clients write to them.
#[test]
fn clients_follow_a_database_that_moves() -> Result<()> {
    let dev = Dev::start(&["--regions", "fra,iad,sin", "--nodes", "9"])?;
    let address = dev.said("cluster")?.parse()?;
    let databases = [("a", "cluster_redis_py.py"), ("b", "cluster_ioredis.cjs")];
    let mut writers = Vec::new();
    for (name, script) in databases {
        dev.ask(&["db", "create", name, "--home", "fra"])?;
        let (user, password) = login(&dev.ask(&["db", "env", name])?)?;
        writers.extend(Writer::start(script, address, &[&user, &password])?);
    }
    writers.iter_mut().try_for_each(Writer::go_on)?;
    for (name, _) in databases {
        dev.ask(&["db", "alter", name, "--home", "sin", "--survive", "region"])?;
    }
    writers.iter_mut().try_for_each(Writer::go_on)?;
    writers.into_iter().try_for_each(Writer::finish)
}

#[test]
fn redis_rs() {
    Setup::new(3).shards(3).cluster_clients().run(|cluster| {
        until_balanced(cluster)?;
        let leader = cluster.busiest()?;
        let nodes = cluster.nodes().iter().map(|node| format!("redis://{}/", node.cluster_listen()));
        let client = ClusterClient::new(nodes.collect::<Vec<_>>()).context("a client")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut connection = runtime.block_on(client.get_async_connection())?;
        for number in 0..100 {
            let mut set = cmd("SET");
            let set = set.arg(format!("rs:{number}")).arg(number);
            runtime.block_on(set.exec_async(&mut connection))?;
        }
        let size: i64 = runtime.block_on(cmd("DBSIZE").query_async(&mut connection))?;
        // Those of `Cluster::wait_ready` are only read.
        ensure!(size == 100, "{size} keys");
        cluster.node(leader).kill();
        for number in 0..100 {
            let key = format!("rs:{number}");
            let get = || runtime.block_on(cmd("GET").arg(&key).query_async::<i64>(&mut connection)).ok();
            ensure!(within(WITHIN, "an answer", get)? == number, "{key}");
        }
        Ok(())
    });
}

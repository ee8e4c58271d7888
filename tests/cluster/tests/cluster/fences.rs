//! A database that a restore has closed stays closed through a failover and a resharding, until it is opened.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use meridian_admin::{ClosedDatabase, ClusterClient};
use meridian_command::{EngineCommand, ReplyError, wire};
use meridian_router::{AllShardsCall, Router, RouterOptions, RoutingTable, ShardCall};
use meridian_rt::net::{Dialer, Pool};
use meridian_testkit::{Client, Cluster, Setup, Value, until};
use meridian_topology::slot_of;
use tokio::{runtime::Runtime, sync::watch};

use crate::{WITHIN, write};

/// Runs a subcommand against a node, and returns whether it succeeded and all that it printed.
pub(crate) fn run(cluster: &Cluster, node: usize, line: &str) -> Result<(bool, String)> {
    let address = cluster.nodes()[node].listen().to_string();
    let output = cluster.command(&line.split(' ').chain(["--address", &address]).collect::<Vec<_>>())?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

fn is_loading(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("LOADING "))
}

fn check_closed(client: &mut Client) -> Result<()> {
    let lines = [
        "GET k",
        "MSET a 1 b 2 c 3",
        "FLUSHALL",
        "RANDOMKEY",
        "SCAN 0",
        "EVAL_RO return 0",
        "EVAL return 1 k",
    ];
    for line in lines {
        client.send(&line.split(' ').collect::<Vec<_>>())?;
        let reply = client.read()?;
        ensure!(is_loading(&reply), "{line}: {reply:?}");
    }
    let replies = client.pipeline(&[vec!["MULTI"], vec!["INCR", "k"], vec!["EXEC"]])?;
    ensure!(is_loading(&replies[2]), "{replies:?}");
    Ok(client.call(&["CONFIG", "SET", "hash-max-listpack-entries", "64"]).map(drop)?)
}

/// Sets the key `k` past the fence, and returns the reply. The shard redirects the command if `table` is outdated.
async fn set(router: &Router, table: &RoutingTable, closed: &ClosedDatabase, value: &str) -> Result<String> {
    let link = table.link(table.owner(closed.id, slot_of(b"k")).context("no owner")?);
    let call = ShardCall::of(closed.id, EngineCommand::Set, [b"k", value.as_bytes()].into_iter());
    let call = call.planned_at(table.version_on(closed.id, link.shard()));
    let replies = router.execute(link, call.fenced(closed.token)).await?;
    Ok(String::from_utf8_lossy(replies.first()?).into_owned())
}

#[test]
fn a_closed_database_admits_only_its_latest_restore() {
    Setup::new(3).shards(2).run(|cluster| {
        let runtime = Runtime::new()?;
        let _entered = runtime.enter();
        let killed = cluster.busiest()?;
        let node = (killed + 1) % 3;
        let seeds = [cluster.nodes()[node].listen().to_string()];
        let admin = ClusterClient::from_seeds(&seeds, Pool::new(Dialer::direct()))?;
        let (maps, map) = watch::channel(runtime.block_on(admin.map())?);
        let router =
            Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: WITHIN });
        let mut client = cluster.client(node)?;
        let mut blocked = cluster.client(node)?;
        write(&mut client, "old", 50)?;
        blocked.send(&["BLPOP", "list", "0"])?;
        until(WITHIN, "a blocked client", || {
            let info = client.call(&["INFO", "clients"]);
            info.is_ok_and(|info| info.as_str().is_some_and(|text| text.contains("blocked_clients:1")))
        })?;

        let first = runtime.block_on(admin.close_database("default"))?;
        check_closed(&mut client)?;
        ensure!(is_loading(&blocked.read()?));
        let commands = wire::fenced(first.token, &wire::record(EngineCommand::Flushall, &[])).into();
        let flush = AllShardsCall { database: first.id, everywhere: false, client: 0, count: 1, commands };
        runtime.block_on(Arc::clone(&router).call_all(flush))?;
        for line in ["status", "db list", "db show default"] {
            let (_, said) = run(cluster, node, line)?;
            ensure!(said.contains("clients get LOADING: default"), "{line}: {said}");
        }
        let vault = tempfile::tempdir()?;
        let (saved, said) = run(cluster, node, &format!("backup create {}", vault.path().display()))?;
        ensure!(!saved && said.contains("a restore is loading it"), "{said}");

        let table = router.table();
        let (moved, said) = run(cluster, node, "db alter default --spread 3")?;
        ensure!(moved, "{said}");
        maps.send_replace(runtime.block_on(admin.map())?);
        ensure!(runtime.block_on(set(&router, &table, &first, "first"))? == "+OK\r\n");
        cluster.node(killed).kill();
        check_closed(&mut client)?;
        let second = runtime.block_on(admin.close_database("default"))?;
        ensure!(runtime.block_on(set(&router, &table, &second, "second"))? == "+OK\r\n");
        ensure!(
            runtime.block_on(set(&router, &table, &first, "late"))?.contains(&*ReplyError::FENCED.text())
        );
        ensure!(runtime.block_on(admin.open_database(&first, None)).is_err_and(|error| error.is_refusal()));
        check_closed(&mut client)?;
        runtime.block_on(admin.open_database(&second, None))?;
        ensure!(client.call(&["DBSIZE"])? == Value::Integer(1));

        let abandoned = runtime.block_on(admin.close_database("default"))?;
        let (opened, said) = run(cluster, node, "db open default")?;
        ensure!(opened && said.starts_with("opened"), "{said}");
        ensure!(runtime.block_on(set(&router, &table, &abandoned, "late"))?.starts_with('-'));
        ensure!(client.call(&["GET", "k"])?.as_str() == Some("second"));
        Ok(())
    });
}

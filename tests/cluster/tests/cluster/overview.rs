//! What processes tell of the cluster: who leads, what was refused, and keys of all shards in one page.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use meridian_testkit::{Client, Cluster, Dev, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{db, refused},
};

/// Where another node leads than before, and the port of the node that is told to.
fn leaders(client: &mut Client) -> Result<Vec<(i64, i64)>> {
    let Value::Array(runs) = client.call(&["CLUSTER", "SLOTS"])? else { bail!("no array") };
    let leader = |run: &Value| match run {
        Value::Array(run) => match &run[..] {
            [Value::Integer(first), _, Value::Array(leader), ..] => match &leader[..] {
                [_, Value::Integer(port), ..] => Some((*first, *port)),
                _ => None,
            },
            _ => None,
        },
        _ => None,
    };
    let runs: Result<Vec<_>> =
        runs.iter().map(|run| leader(run).with_context(|| format!("{run:?}"))).collect();
    Ok(joined(runs?))
}

/// One run where several follow each other that one node leads.
fn joined(mut runs: Vec<(i64, i64)>) -> Vec<(i64, i64)> {
    runs.sort_unstable();
    runs.dedup_by_key(|(_, port)| *port);
    runs
}

/// Waits until all processes tell the leaders that there are. Sends nothing to any shard.
fn agree(cluster: &Cluster, running: &[usize]) -> Result<()> {
    let client = |node: &usize| Client::connect(cluster.nodes()[*node].cluster_listen(), WITHIN);
    until(WITHIN, "all to serve clients", || running.iter().all(|node| client(node).is_ok()))?;
    let mut clients = running.iter().map(client).collect::<Result<Vec<_>, _>>()?;
    until(WITHIN, "processes that tell the right leaders", || {
        let Ok(status) = cluster.status(running[0]) else { return false };
        let Ok(shards) = status.shards() else { return false };
        let port = |id: Option<u64>| {
            let node = cluster.nodes().iter().find(|node| {
                status.node(&node.listen().to_string()).is_some_and(|(found, _)| Some(found) == id)
            })?;
            Some(i64::from(node.cluster_listen().port()))
        };
        let runs = shards.iter().flat_map(|shard| {
            shard.slots.iter().map(|(first, _)| Some((i64::from(*first), port(shard.leader)?)))
        });
        let Some(expected) = runs.collect::<Option<Vec<_>>>().map(joined) else { return false };
        clients.iter_mut().all(|client| leaders(client).is_ok_and(|told| told == expected))
    })
}

#[test]
fn every_process_learns_the_leaders_of_idle_shards() {
    Setup::new(3).shards(6).cluster_clients().run(|cluster| {
        agree(cluster, &[0, 1, 2])?;
        for _ in 0..2 {
            let node = cluster.busiest()?;
            let others: Vec<usize> = (0..3).filter(|other| *other != node).collect();
            cluster.node(node).kill();
            agree(cluster, &others)?;
            cluster.start_node(node)?;
            agree(cluster, &[0, 1, 2])?;
        }
        Ok(())
    });
}

#[test]
fn refused_commands_with_keys_of_several_shards_are_counted() {
    Setup::new(3).shards(2).run(|cluster| {
        db(cluster, &["alter", "default", "--cross-shard", "refuse"])?;
        let mut client = cluster.client(1)?;
        // One key in each shard.
        until(WITHIN, "the mode", || refused(&client.call(&["SUNION", "a", "b"]), "CROSSSLOT").is_ok())?;
        for call in [&["SUNION", "b", "a"][..], &["EVAL", "return 1", "2", "a", "b"]] {
            let refused = client.call(call);
            ensure!(refused.is_err_and(|error| error.to_string().starts_with("CROSSSLOT ")), "{call:?}");
        }
        let info = client.call(&["INFO", "cluster"])?;
        let info = info.as_str().context("a text")?;
        ensure!(info.contains("meridian_crossslot_refused:3\r\n"), "{info}");
        ensure!(info.contains("meridian_crossslot_commands:SUNION=2,EVAL=1\r\n"), "{info}");
        let address = cluster.nodes()[0].listen().to_string();
        let status = cluster.command(&["status", "--address", &address])?;
        let status = String::from_utf8(status.stdout)?;
        ensure!(status.ends_with("several shards: SUNION 2, EVAL 1\n"), "{status}");
        let log = cluster.nodes()[1].log_of_run()?;
        ensure!(log.matches("refused with CROSSSLOT").count() == 1, "{log}");
        Ok(())
    });
}

#[test]
fn a_scan_of_a_few_keys_on_several_shards_is_one_page() -> Result<()> {
    let dev = Dev::start(&["--shards", "4"])?;
    let mut client = dev.client()?;
    let page = |client: &mut Client, call: &[&str]| -> Result<(String, Vec<String>)> {
        let Value::Array(parts) = client.call(call)? else { bail!("no array") };
        let [next, Value::Array(found)] = &parts[..] else { bail!("{parts:?}") };
        let found = found.iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Ok((next.as_str().context("no cursor")?.to_owned(), found))
    };
    ensure!(page(&mut client, &["SCAN", "0"])? == ("0".to_owned(), Vec::new()));
    let keys: BTreeSet<String> = (0..8).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        client.call(&["SET", key, "v"])?;
    }
    let (next, found) = page(&mut client, &["SCAN", "0"])?;
    ensure!(next == "0" && found.iter().cloned().collect::<BTreeSet<_>>() == keys, "{next} {found:?}");
    // Pages have what was asked for, and what is left comes with the next ones.
    let mut next = "0".to_owned();
    let mut seen = Vec::new();
    loop {
        let call = ["SCAN", &next, "MATCH", "key:*", "COUNT", "3", "TYPE", "string"];
        let (behind, found) = page(&mut client, &call)?;
        ensure!(found.len() == 3 || behind == "0", "{found:?}");
        seen.extend(found);
        if behind == "0" {
            break;
        }
        next = behind;
    }
    ensure!(seen.len() == keys.len() && seen.into_iter().collect::<BTreeSet<_>>() == keys);
    let (_, typed) = page(&mut client, &["SCAN", "0", "WITHTYPE", "COUNT", "100"])?;
    ensure!(typed.len() == 2 * keys.len(), "{typed:?}");
    Ok(())
}

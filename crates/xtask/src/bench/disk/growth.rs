//! Measures the costs that must not grow with the cold keys: a node's memory, a checkpoint, and the slowdown after a failover.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use meridian_testkit::{Cluster, HttpClient, memory, until};

use super::{
    Bench,
    load::{Access, Data, Traffic},
    server::{self, STEP_TIMEOUT, Server},
};
use crate::bench::{
    scale::{TOKEN, administrator, create_as},
    table::{Goal, ResultTable, Spread},
};

/// Clients that create and fill databases at once.
const CREATORS: usize = 16;

pub(super) fn measure(bench: Bench<'_>, table: &mut ResultTable) -> Result<()> {
    run_of_one_push(bench, table)?;
    failover(bench, table)?;
    idle_databases(bench, table)?;
    cold_keys(bench, table)
}

fn add_ratio(table: &mut ResultTable, name: &str, [more, less]: [u64; 2]) {
    let note = format!("{} MiB against {} MiB", more >> 20, less >> 20);
    table.noted(name, Goal::at_most(1.2, 1.2), Spread::of(vec![more as f64 / less as f64]), note);
}

/// The memory of a node after a restart, once uniform reads have filled its cache.
fn cold_keys(bench: Bench<'_>, table: &mut ResultTable) -> Result<()> {
    let large = bench.data(100);
    let measure = |data: Data| {
        let mut cluster = server::start(bench, 1)?;
        Server::of(&cluster, 0, data)?.run(Traffic::FILL, 0.0)?;
        server::restart(&mut cluster)?;
        let server = Server::of(&cluster, 0, data)?;
        let mut requests = 0;
        while requests < 2_500_000.min(data.keys) {
            requests += server.send(Traffic::of(Access::Get, 16, 0), bench.effort.seconds)?.requests;
        }
        memory(server.process)
    };
    let name = format!("memory with {} cold keys, against a tenth", large.keys);
    add_ratio(table, &name, [measure(large)?, measure(Data { keys: large.keys / 10, ..large })?]);
    Ok(())
}

/// The memory of a node after a restart, which leaves no key in its cache.
fn idle_databases(bench: Bench<'_>, table: &mut ResultTable) -> Result<()> {
    let count = (bench.data_bytes >> 20) as usize * 10 / 7;
    let mut cluster = server::start(bench, 1)?;
    administrator(&cluster)?;
    let address = cluster.nodes()[0].http_listen();
    until(STEP_TIMEOUT, "the user for HTTP", || {
        HttpClient::connect(address, TOKEN, STEP_TIMEOUT)
            .and_then(|mut http| http.get("/ping"))
            .is_ok_and(|reply| reply.status == 200)
    })?;
    let logins = in_parallel(count, |number| {
        create_as(
            &mut HttpClient::connect(address, TOKEN, STEP_TIMEOUT)?,
            &serde_json::json!({"name": format!("idle-{number}")}),
        )
    })?;
    let idle_memory = |cluster: &mut Cluster| {
        cluster.client(0)?.call(&["SET", "key:000000000000", "1"])?;
        server::await_snapshot(cluster)?;
        server::restart(cluster)?;
        let server = Server::of(cluster, 0, bench.data(100))?;
        server.await_calm()?;
        memory(server.process)
    };
    let empty = idle_memory(&mut cluster)?;
    let server = Server::of(&cluster, 0, Data { keys: 1000, value_bytes: 100 })?;
    let fill = Traffic { clients: 1, pipeline: 500, ..Traffic::FILL };
    in_parallel(count, |number| {
        Server { login: Some(logins[number].clone()), ..server.clone() }.send(fill, 0.0)
    })?;
    let name = format!("memory of {count} idle spilled databases of 1000 keys, against empty ones");
    add_ratio(table, &name, [idle_memory(&mut cluster)?, empty]);
    Ok(())
}

/// The results of `work` for each number below `count`, in any order.
fn in_parallel<T: Send>(count: usize, work: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let share = |first| (first..count).step_by(CREATORS).map(&work).collect::<Result<Vec<T>>>();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..CREATORS).map(|first| scope.spawn(move || share(first))).collect();
        let shares: Result<Vec<_>> =
            threads.into_iter().map(|one| one.join().expect("it does not panic")).collect();
        Ok(shares?.into_iter().flatten().collect())
    })
}

/// The tables of a node's only tree, with their sizes.
fn tables(data: &Path) -> Result<BTreeMap<PathBuf, u64>> {
    let tree =
        data.join("trees").read_dir()?.flatten().find(|entry| entry.path().is_dir()).context("no tree")?;
    let files = tree.path().join("tables").read_dir()?.flatten();
    Ok(files.filter_map(|file| Some((file.path(), file.metadata().ok()?.len()))).collect())
}

fn run_of_one_push(bench: Bench<'_>, table: &mut ResultTable) -> Result<()> {
    const ELEMENT_BYTES: usize = 16;
    const ELEMENTS: usize = 1_000_000;
    let cluster = server::start(bench, 1)?;
    let server = Server::of(&cluster, 0, Data { keys: 250_000, value_bytes: 1000 })?;
    server.run(Traffic::FILL, 0.0)?;
    let mut client = cluster.client(0)?;
    for first in (0..ELEMENTS).step_by(10_000) {
        let elements = (first..first + 10_000).map(|number| format!("e{number:015}"));
        client.call(&["RPUSH", "list"].map(str::to_owned).into_iter().chain(elements).collect::<Vec<_>>())?;
    }
    let mut shares = Vec::new();
    // The first checkpoint may have begun before the last element.
    server::await_snapshot(&cluster)?;
    server::await_snapshot(&cluster)?;
    for _ in 0..bench.effort.rounds {
        server.await_calm()?;
        let before = tables(cluster.nodes()[0].data())?;
        client.call(&["RPUSH", "list", "one more element"])?;
        server::await_snapshot(&cluster)?;
        let new =
            tables(cluster.nodes()[0].data())?.into_iter().filter(|(path, _)| !before.contains_key(path));
        shares.push(
            new.map(|(_, bytes)| bytes).sum::<u64>() as f64 * 100.0 / (ELEMENTS * ELEMENT_BYTES) as f64,
        );
    }
    table.add(
        "a run after one RPUSH to a million elements: % of the list",
        Goal::at_most(1.0, 1.0),
        Spread::of(shares),
    );
    Ok(())
}

/// Three nodes share this machine, so they hold a tenth of the data.
fn failover(bench: Bench<'_>, table: &mut ResultTable) -> Result<()> {
    const AFTER: Duration = Duration::from_secs(10);
    let data = Bench { data_bytes: bench.data_bytes / 10, ..bench }.data(1000);
    let mut cluster = server::start(bench, 3)?;
    let hot = Traffic::of(Access::Get, 1, 100);
    let leader = |cluster: &Cluster| cluster.leaders()?.get(1).copied().context("no shard");
    Server::of(&cluster, leader(&cluster)?, data)?.run(Traffic::FILL, 0.0)?;
    let mut ratios = Vec::new();
    for _ in 0..bench.effort.rounds {
        // After a restart, no follower has a hot key in its cache.
        for node in 0..3 {
            cluster.node(node).kill();
            cluster.start_node(node)?;
            cluster.wait_ready()?;
        }
        let old = leader(&cluster)?;
        let server = Server::of(&cluster, old, data)?;
        server.warm()?;
        let before = server.send(hot, bench.effort.seconds)?.rate;
        cluster.node(old).kill();
        let killed_at = Instant::now();
        Server::of(&cluster, (old + 1) % 3, data)?.send(hot, 2.0)?;
        let status = cluster.status((old + 1) % 3)?;
        let id = status.shards()?.get(1).and_then(|shard| shard.leader).context("no leader")?;
        let is_leader = |node: &usize| {
            status.node(&cluster.nodes()[*node].listen().to_string()).is_some_and(|(own, _)| own == id)
        };
        let server = Server::of(&cluster, (0..3).find(is_leader).context("no leader")?, data)?;
        server.send(hot, AFTER.saturating_sub(killed_at.elapsed()).as_secs_f64())?;
        ratios.push(server.send(hot, 1.0)?.rate / before);
        cluster.start_node(old)?;
        cluster.wait_ready()?;
    }
    table.add("hot GET 10 s after a failover, against before", Goal::at_least(0.8, 0.8), Spread::of(ratios));
    Ok(())
}

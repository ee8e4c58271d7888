//! A nearly full cluster grows, reshards, drains and repairs under load, and none of that costs memory that it does not have.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, peak_memory, until};

use crate::databases::{Application, db, meridian};

const MAXMEMORY: u64 = 400 << 20;
/// The memory of a process beside its data, as the page on sizing states it.
const FIXED_BYTES: u64 = 400 << 20;
/// Each database with its share of `maxmemory`, in percent.
const DATABASES: [(&str, u64); 4] = [("game", 34), ("shop", 17), ("blog", 17), ("mail", 17)];
const PLAYERS: i64 = 200_000;
const VALUE_BYTES: usize = 1000;
/// Only ends a step that hangs.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// All periods of the scaling rules up to their cooldown pass in `QUIET`.
const SETTING: &str = "rebalance_after = \"2s\"";
const QUIET: Duration = Duration::from_secs(15);

#[test]
fn a_full_cluster_grows_and_no_step_evicts_refuses_or_exhausts_memory() {
    Setup::timed(3).shards(1).http().setting(SETTING).run(|cluster| {
        cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", &MAXMEMORY.to_string()])?;
        let mut tenants = Vec::new();
        for (name, percent) in DATABASES {
            db(cluster, &["create", name, "--spread", "1"])?;
            let application = Application::new(cluster, name)?;
            let keys = fill(&mut application.client(cluster, 0)?, name == "game", MAXMEMORY * percent / 100)?;
            tenants.push((application, keys));
        }
        let shares = shares_of_nodes(cluster)?;
        ensure!(shares.iter().all(|share| (84..=88).contains(share)), "{shares:?}");
        let stop = &AtomicBool::new(false);
        let clients = [0, 0, 1].map(|at| tenants[at].0.client(cluster, 0));
        let [board, queue, other_queue] = clients;
        let mut rewriter = tenants[2].0.client(cluster, 0)?;
        thread::scope(|scope| {
            let workers = [
                scope.spawn(move || play(board?, stop)),
                scope.spawn(move || work_off(queue?, stop)),
                scope.spawn(move || work_off(other_queue?, stop)),
            ];
            let grown = grow(cluster, &mut rewriter);
            stop.store(true, Ordering::Relaxed);
            workers.into_iter().try_for_each(|worker| worker.join().expect("it does not panic")).and(grown)
        })?;
        for (application, keys) in tenants {
            let mut client = application.client(cluster, 0)?;
            for first in (0..keys).step_by(1000) {
                let names = (first..first + 1000).map(|number| format!("key:{number}"));
                let exists: Vec<String> = std::iter::once("EXISTS".to_owned()).chain(names).collect();
                ensure!(client.call(&exists)? == Value::Integer(1000), "{} lacks keys", application.name);
            }
        }
        meridian(cluster, 0, &["check"]).map(drop)
    });
}

fn grow(cluster: &mut Cluster, rewriter: &mut Client) -> Result<()> {
    for _ in 0..2 {
        cluster.add_node("local")?;
    }
    db(cluster, &["alter", "game", "--spread", "2"])?;
    await_rest(cluster)?;
    let drained = cluster.status(0)?.node(&cluster.nodes()[2].listen().to_string()).context("no node")?.0;
    meridian(cluster, 0, &["node", "drain", "--yes", &drained.to_string()])?;
    await_rest(cluster)?;
    let victim = holder_of_blog(cluster)?;
    check_peaks(cluster)?;
    cluster.node(victim).kill();
    // The log of the shard is compacted several times meanwhile.
    (0..300).try_for_each(|_| set_thousand(rewriter, 0))?;
    cluster.start_node(victim)?;
    until(STEP_TIMEOUT, "a snapshot", || {
        cluster.nodes()[victim].log_of_run().is_ok_and(|log| log.contains("snapshot received"))
    })?;
    await_rest(cluster)?;
    let mut shares = shares_of_nodes(cluster)?;
    ensure!(shares.remove(drained as usize - 1) == 0, "the drained node has data");
    let (least, most) = shares.iter().min().zip(shares.iter().max()).context("no nodes")?;
    eprintln!("the nodes end at {shares:?} %");
    // Scaling tolerates 20 points by the sizes of shards. These are rounded, and a rebuilt replica has a size of its own.
    ensure!(most - least <= 22, "{shares:?}");
    check_peaks(cluster)
}

/// Fills a database up to about `bytes`, and returns its number of plain keys.
fn fill(client: &mut Client, has_board: bool, bytes: u64) -> Result<usize> {
    if has_board {
        for first in (0..PLAYERS).step_by(1000) {
            let members =
                (first..first + 1000).flat_map(|number| ["0".to_owned(), format!("player:{number:013}")]);
            client
                .call(&["ZADD", "board"].map(str::to_owned).into_iter().chain(members).collect::<Vec<_>>())?;
        }
    }
    let mut keys = 0;
    while used_memory(client)? < bytes {
        set_thousand(client, keys)?;
        keys += 1000;
    }
    Ok(keys)
}

fn used_memory(client: &mut Client) -> Result<u64> {
    let info = client.call(&["INFO", "memory"])?;
    let mut lines = info.as_str().context("no text")?.lines();
    Ok(lines.find_map(|line| line.strip_prefix("used_memory:")).context("no size")?.parse()?)
}

fn set_thousand(client: &mut Client, first: usize) -> Result<()> {
    let set = |number| vec!["SET".to_owned(), format!("key:{number}"), "x".repeat(VALUE_BYTES)];
    let replies = client.pipeline(&(first..first + 1000).map(set).collect::<Vec<_>>())?;
    ensure!(replies.iter().all(|reply| reply.as_str() == Some("OK")), "{:?}", replies.last());
    Ok(())
}

/// Raises the scores of the leaderboard in turn, and checks each.
fn play(mut client: Client, stop: &AtomicBool) -> Result<()> {
    for turn in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let reply = client.call(&["ZINCRBY", "board", "1", &format!("player:{:013}", turn % PLAYERS)])?;
        ensure!(reply == Value::Double((turn / PLAYERS + 1) as f64), "turn {turn}: {reply:?}");
    }
    Ok(())
}

/// Keeps a thousand jobs in a queue, and checks that they come out in order.
fn work_off(mut client: Client, stop: &AtomicBool) -> Result<()> {
    for job in (0_i64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        ensure!(client.call(&["RPUSH", "queue", &job.to_string()])? == Value::Integer(job.min(1000) + 1));
        if job >= 1000 {
            let popped = client.call(&["LPOP", "queue"])?;
            ensure!(popped.as_str() == Some(&(job - 1000).to_string()), "job {job}: {popped:?}");
        }
    }
    Ok(())
}

fn status(cluster: &Cluster) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(&meridian(cluster, 0, &["status", "--json"])?)?)
}

/// The share of `maxmemory` that the data on each node take, in percent, in the order of their ids.
fn shares_of_nodes(cluster: &Cluster) -> Result<Vec<u64>> {
    let figures = crate::scaling::memory_of_nodes(cluster)?;
    Ok(figures.into_iter().map(|[bytes, _]| bytes * 100 / MAXMEMORY).collect())
}

/// A node other than the clients' that has a replica of the database `blog`.
fn holder_of_blog(cluster: &Cluster) -> Result<usize> {
    let status = status(cluster)?;
    let shards = status["shards"].as_array().context("no shards")?;
    let blog = shards.iter().find(|shard| shard["databases"][0] == "blog").context("no shard")?;
    let ids = cluster.status(0)?;
    let holds = |at: &usize| {
        let id = ids.node(&cluster.nodes()[*at].listen().to_string()).map(|(id, _)| id);
        blog["replicas"]
            .as_array()
            .is_some_and(|all| all.iter().any(|replica| replica["node"].as_u64() == id))
    };
    (1..cluster.len()).find(holds).context("no holder")
}

/// Waits until the cluster has no blocker, and its map has not changed for [`QUIET`].
fn await_rest(cluster: &Cluster) -> Result<()> {
    let mut last = (0, Instant::now());
    until(STEP_TIMEOUT, "a cluster in which nothing moves", || {
        let epoch = cluster.status(0).map_or(0, |status| status.epoch());
        if epoch != last.0 {
            last = (epoch, Instant::now());
        }
        last.1.elapsed() >= QUIET && meridian(cluster, 0, &["status", "--strict"]).is_ok()
    })
}

/// Every process runs, and has stayed within its cap.
fn check_peaks(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let peak = peak_memory(node.process_id().context("it has died")?)?;
        eprintln!("{}: at most {} MiB", node.name(), peak >> 20);
        ensure!(peak <= MAXMEMORY * 3 / 2 + FIXED_BYTES, "{} took {} MiB", node.name(), peak >> 20);
    }
    Ok(())
}

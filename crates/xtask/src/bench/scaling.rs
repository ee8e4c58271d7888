//! The waits of clients while the cluster balances itself.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Value, until};

use super::{
    Effort, scale, setup,
    table::{Goal, ResultTable, Spread},
};

const DECISION_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two writes of a client whose waits are measured.
const PACE: Duration = Duration::from_millis(2);
/// Keeps a shard's leader busy for about a millisecond. A write would also run on the followers, which share the leader's cores.
const HEAVY: &str = "local sum = 0 for i = 1, 100000 do sum = sum + i end return redis.call('GET', KEYS[1])";
/// The keys of 100 bytes in each database.
const KEYS: usize = 50_000;

/// Measures the longest wait in each round of each action.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let waits = |action: fn(&Path) -> Result<Duration>| {
        let millis = (0..effort.rounds).map(|_| Ok(action(binary)?.as_secs_f64() * 1e3));
        millis.collect::<Result<_>>().map(Spread::of)
    };
    table.forwarded("unless the client's node leads");
    let goal = || Goal::at_most(100.0, 50.0);
    table.add("longest wait while a heavy database moves: ms", goal(), waits(move_database)?);
    table.add("longest wait while a new node takes a replica: ms", goal(), waits(move_replica)?);
    table.add("longest wait while a busy database splits: ms", goal(), waits(split)?);
    Ok(())
}

/// Runs an administration command, and returns its JSON.
fn json(cluster: &Cluster, arguments: &[&str]) -> Result<serde_json::Value> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[arguments, &["--json", "--address", &address]].concat())?;
    ensure!(output.status.success(), "{output:?}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Creates and fills a database. Returns clients of it, at the nodes in turn.
fn database<const CLIENTS: usize>(cluster: &Cluster, name: &str, spread: u32) -> Result<[Client; CLIENTS]> {
    let body = serde_json::json!({"name": name, "placement": {"spread": spread}});
    let (user, password) = scale::create_as(&mut scale::administrator(cluster)?, &body)?;
    let log_in = |node| {
        let mut client = cluster.client(node % cluster.nodes().len())?;
        client.call(&["AUTH", &user, &password])?;
        anyhow::Ok(client)
    };
    let mut clients = (0..CLIENTS).map(log_in).collect::<Result<Vec<Client>>>()?;
    let value = "v".repeat(100);
    let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
    for keys in keys.chunks(500) {
        let writes: Vec<Vec<&str>> = keys.iter().map(|key| vec!["SET", key, &value]).collect();
        let replies = clients[0].pipeline(&writes)?;
        ensure!(replies.iter().all(|reply| *reply == Value::Simple("OK".into())), "{replies:?}");
    }
    clients.try_into().ok().context("a client is missing")
}

fn until_done(cluster: &Cluster, action: &str) -> Result<()> {
    until(DECISION_TIMEOUT, action, || {
        let is_done = |one: &serde_json::Value| one["action"] == action && one["outcome"] == "done";
        json(cluster, &["scaling", "log"])
            .is_ok_and(|log| log["decisions"].as_array().is_some_and(|all| all.iter().any(is_done)))
    })
}

/// The longest wait of the `paced` clients during `scene`, while the `heavy` ones run scripts. Fails if any gets an error.
fn longest_wait(
    paced: Vec<Client>,
    heavy: Vec<Client>,
    scene: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let stop = &AtomicBool::new(false);
    let work = move |mut client: Client, is_paced: bool| {
        let mut longest = Duration::ZERO;
        let mut calls = 0_u64;
        while !stop.load(Ordering::Relaxed) {
            if is_paced {
                let begun = Instant::now();
                client.call(&["INCR", "paced"])?;
                longest = longest.max(begun.elapsed());
                thread::sleep(PACE);
            } else {
                client.call(&["EVAL_RO", HEAVY, "1", &format!("heavy:{}", calls % 500)])?;
                calls += 1;
            }
        }
        anyhow::Ok(longest)
    };
    thread::scope(|scope| {
        let clients =
            paced.into_iter().map(|one| (one, true)).chain(heavy.into_iter().map(|one| (one, false)));
        let workers: Vec<_> =
            clients.map(|(client, is_paced)| scope.spawn(move || work(client, is_paced))).collect();
        let played = scene();
        stop.store(true, Ordering::Relaxed);
        let mut waits = workers.into_iter().map(|worker| worker.join().expect("it does not panic"));
        played.and(waits.try_fold(Duration::ZERO, |longest, wait| Ok(longest.max(wait?))))
    })
}

fn move_database(binary: &Path) -> Result<Duration> {
    let cluster = setup(binary, 3, 1).http().setting("rebalance_after = \"3s\"").start()?;
    let [neighbour] = database(&cluster, "neighbour", 0)?;
    let [own, heavy, more] = database(&cluster, "heavy", 0)?;
    longest_wait(vec![neighbour, own], vec![heavy, more], || until_done(&cluster, "move_database"))
}

fn move_replica(binary: &Path) -> Result<Duration> {
    let mut cluster = setup(binary, 3, 1).http().setting("rebalance_after = \"1s\"").start()?;
    cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", "64mb"])?;
    let mut clients = Vec::new();
    for name in ["a", "b", "c", "d"] {
        clients.extend(database::<1>(&cluster, name, 1)?);
    }
    longest_wait(clients, Vec::new(), || {
        cluster.add_node("local")?;
        until_done(&cluster, "move_replica")
    })
}

fn split(binary: &Path) -> Result<Duration> {
    let cluster = setup(binary, 3, 1).http().setting("rebalance_after = \"100ms\"").start()?;
    let [paced, heavy @ ..] = database::<7>(&cluster, "busy", 1)?;
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&["db", "alter", "busy", "--spread", "auto:1-2", "--address", &address])?;
    ensure!(output.status.success(), "{output:?}");
    longest_wait(vec![paced], heavy.into(), || until_done(&cluster, "split_shard"))
}

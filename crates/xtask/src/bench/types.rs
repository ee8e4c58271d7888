//! Commands of every data type, scripts and transactions.
//!
//! Writes are held against a redis-server that syncs every write (`appendfsync always`), reads against a plain one.

use std::{
    net::SocketAddr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, bail, ensure};
use meridian_testkit::{Client, RedisServer, Value};

use super::{
    Effort, FORWARDED, setup, shard_leader,
    table::{Goal, ResultTable},
    throughput::{Pair, ThroughputRun, benchmark},
};

const CLIENTS: u32 = 50;
const DEPTHS: [u32; 2] = [1, 16];
/// Keys that the commands are spread over.
const KEYS: u64 = 10_000;
/// The most requests of a run.
const REQUESTS_MAX: u64 = 500_000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests at each depth, times it, when they are only exercised.
const EXERCISE: u64 = 5000;
/// Elements that every list has at first. An LPOP that finds nothing changes nothing: redis does not sync it.
const LIST_LENGTH: usize = 200;
/// Connections that send transactions.
const TRANSACTION_CLIENTS: usize = 16;

/// One command; `__rand_int__` stands for a random number.
struct Workload {
    name: &'static str,
    write: bool,
    command: &'static [&'static str],
}

const fn write(name: &'static str, command: &'static [&'static str]) -> Workload {
    Workload { name, write: true, command }
}

const fn read(name: &'static str, command: &'static [&'static str]) -> Workload {
    Workload { name, write: false, command }
}

pub(super) const SCRIPT: &[&str] = &["EVAL", "return redis.call('incr', KEYS[1])", "1", "count:__rand_int__"];
const R: &str = "k:__rand_int__";

const WORKLOADS: &[Workload] = &[
    write("LPUSH", &["LPUSH", "list:__rand_int__", "xxxxxxxx"]),
    write("LPOP", &["LPOP", "list:__rand_int__"]),
    write("SADD", &["SADD", "set:__rand_int__", "member:__rand_int__"]),
    write("HSET", &["HSET", "hash:__rand_int__", "field:__rand_int__", "xxxxxxxx"]),
    write("ZADD", &["ZADD", "zset:__rand_int__", "__rand_int__", "member:__rand_int__"]),
    write("XADD", &["XADD", "stream:__rand_int__", "MAXLEN", "~", "1000", "*", "field", "xxxxxxxx"]),
    write("EVAL", SCRIPT),
    write(
        "MSET of 10",
        &["MSET", R, "x", R, "x", R, "x", R, "x", R, "x", R, "x", R, "x", R, "x", R, "x", R, "x"],
    ),
    read("MGET of 10", &["MGET", R, R, R, R, R, R, R, R, R, R]),
    read("LRANGE 100", &["LRANGE", "long-list", "0", "99"]),
    read("ZRANGE 100", &["ZRANGE", "long-zset", "0", "99"]),
];

/// Sends all of them, and the commands of strings, without measuring.
pub(super) fn exercise(address: SocketAddr) -> Result<()> {
    fill(address)?;
    let strings = [write("SET", &["SET", R, "xxxxxxxx"]), read("GET", &["GET", R])];
    for depth in DEPTHS {
        let requests = EXERCISE * u64::from(depth);
        for workload in strings.iter().chain(WORKLOADS) {
            run(address, workload, depth, requests)?;
        }
        transactions(address, depth, requests)?;
    }
    Ok(())
}

/// Measures all of them.
pub(super) fn measure(binary: &Path, shards: u32, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let cluster = setup(binary, 3, shards).start()?;
    let (ours, forwarded) = match shards {
        1 => (shard_leader(&cluster)?, "none"),
        _ => (cluster.client_addresses()[0], FORWARDED),
    };
    table.forwarded(forwarded);
    let synced = RedisServer::start(&["--appendonly", "yes", "--appendfsync", "always"])?;
    let plain = RedisServer::start(&[])?;
    let (Some(synced), Some(plain)) = (synced, plain) else { bail!("redis-server is not on PATH") };
    for address in [ours, synced.address(), plain.address()] {
        fill(address)?;
    }
    for workload in WORKLOADS {
        let theirs = if workload.write { synced.address() } else { plain.address() };
        for depth in DEPTHS {
            let run = |address, requests| run(address, workload, depth, requests);
            let pair = compare(ours, theirs, effort, u64::from(CLIENTS * depth), run)?;
            row(table, &format!("{} at {depth}", workload.name), workload.write, depth, &pair);
        }
    }
    for depth in DEPTHS {
        let run = |address, requests| transactions(address, depth, requests);
        let pair = compare(ours, synced.address(), effort, u64::from(CLIENTS * depth), run)?;
        row(table, &format!("MULTI of 5 at {depth}"), true, depth, &pair);
    }
    Ok(())
}

/// Requests per second of one run.
fn run(address: SocketAddr, workload: &Workload, depth: u32, requests: u64) -> Result<f64> {
    let keys = KEYS.to_string();
    benchmark(address, [CLIENTS, depth], requests, &[&["-r", &keys], workload.command].concat())
}

fn row(table: &mut ResultTable, name: &str, write: bool, depth: u32, pair: &Pair) {
    match (write, depth) {
        (true, 16) => table.ratio(name, Goal::at_least(0.5, 1.0), pair),
        (true, _) => table.ratio(name, None, pair),
        (false, _) => table.ratio(name, Goal::at_least(0.4, 0.8), pair),
    }
}

/// What the reads look at and the pops take, the same on all sides.
fn fill(address: SocketAddr) -> Result<()> {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let members = (0..100).map(|number| number.to_string()).flat_map(|number| {
        [words(&["RPUSH", "long-list", &number]), words(&["ZADD", "long-zset", &number, &number])]
    });
    // As redis-benchmark spells them.
    let keys = (0..KEYS).flat_map(|number| {
        let mut push = words(&["RPUSH", &format!("list:{number:012}")]);
        push.resize(2 + LIST_LENGTH, "xxxxxxxx".to_owned());
        [words(&["SET", &format!("k:{number:012}"), "x"]), push]
    });
    let mut client = Client::connect(address, REPLY_TIMEOUT)?;
    for reply in client.pipeline(&members.chain(keys).collect::<Vec<_>>())? {
        ensure!(!matches!(reply, Value::Error(_)), "{reply:?}");
    }
    Ok(())
}

fn compare(
    ours: SocketAddr,
    theirs: SocketAddr,
    effort: Effort,
    least: u64,
    run: impl Fn(SocketAddr, u64) -> Result<f64>,
) -> Result<Pair> {
    let pilot = |address| -> Result<u64> {
        let few = 200.max(least * 20);
        Ok(((run(address, few)? * effort.seconds) as u64).clamp(few, REQUESTS_MAX))
    };
    let counts = [pilot(ours)?, pilot(theirs)?];
    let timed = |address, requests| Ok(ThroughputRun { rate: run(address, requests)?, cpu_micros: 0.0 });
    let rounds = effort.in_turns(|| timed(ours, counts[0]), || timed(theirs, counts[1]))?;
    Ok(Pair::of(rounds))
}

/// Transactions of five commands per second, each connection with `depth` of them under way.
fn transactions(address: SocketAddr, depth: u32, requests: u64) -> Result<f64> {
    let each = requests.div_ceil(TRANSACTION_CLIENTS as u64).div_ceil(u64::from(depth));
    let began = Instant::now();
    let threads: Vec<_> = (0..TRANSACTION_CLIENTS)
        .map(|number| thread::spawn(move || transact(address, number, depth, each)))
        .collect();
    for thread in threads {
        thread.join().map_err(|_| anyhow!("a client has failed"))??;
    }
    let done = each * u64::from(depth) * TRANSACTION_CLIENTS as u64;
    Ok(done as f64 / began.elapsed().as_secs_f64())
}

fn transact(address: SocketAddr, number: usize, depth: u32, times: u64) -> Result<()> {
    let mut client = Client::connect(address, REPLY_TIMEOUT)?;
    let keys: Vec<String> = (0..5).map(|key| format!("{{t{number}}}{key}")).collect();
    for _ in 0..times {
        for _ in 0..depth {
            client.send(&["MULTI"])?;
            for key in &keys {
                client.send(&["INCR", key])?;
            }
            client.send(&["EXEC"])?;
        }
        for _ in 0..depth {
            for _ in 0..6 {
                client.read()?;
            }
            let reply = client.read()?;
            let whole = matches!(&reply, Value::Array(replies) if replies.len() == 5);
            ensure!(whole, "EXEC: {reply:?}");
        }
    }
    Ok(())
}

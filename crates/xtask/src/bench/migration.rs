//! A live migration from a redis-server into one shard on three nodes: its copy, its following, and the pauses that a client sees.

use std::{
    net::SocketAddr,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{CallError, Client, Cluster, Process, RedisServer, Value, until};

use super::{
    Effort,
    backup::administer,
    setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::benchmark,
};

const TIMEOUT: Duration = Duration::from_secs(600);
/// The source never ends the link, so that the measurement is of meridian.
const SOURCE_SETTINGS: [&str; 4] =
    ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"];
/// Sets the keys that redis-benchmark chooses from.
const FILL: &str = "for i = 0, ARGV[1] - 1 do redis.call('SET', string.format('key:%012d', i), string.format('%064d', i)) end";

/// The figures of one migration.
struct Round {
    copied_per_second: f64,
    followed_per_second: f64,
    compared_per_second: f64,
    cutover_ms: f64,
    rollback_ms: f64,
}

pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let rounds = (0..effort.rounds).map(|_| migrate(binary, effort.keys)).collect::<Result<Vec<_>>>()?;
    let spread = |figure: fn(&Round) -> f64| Spread::of(rounds.iter().map(figure).collect());
    let keys = format!("{} keys", effort.keys);
    let followed = spread(|round| round.followed_per_second);
    table.add("migration: pipelined SET followed per second", Goal::at_least(100_000.0, 150_000.0), followed);
    table.noted(
        "migration: pause at cutover, ms",
        Goal::at_most(1000.0, 250.0),
        spread(|round| round.cutover_ms),
        keys.clone(),
    );
    table.noted(
        "migration: pause at rollback, ms",
        Goal::at_most(1000.0, 250.0),
        spread(|round| round.rollback_ms),
        keys.clone(),
    );
    table.noted(
        "migration: keys copied per second",
        None,
        spread(|round| round.copied_per_second),
        keys.clone(),
    );
    table.noted("migration: keys compared per second", None, spread(|round| round.compared_per_second), keys);
    Ok(())
}

fn migrate(binary: &Path, keys: u64) -> Result<Round> {
    let cluster = setup(binary, 3, 1).start()?;
    let redis = RedisServer::start(&SOURCE_SETTINGS)?.context("redis-server is not on PATH")?;
    let mut source = Client::connect(redis.address(), TIMEOUT)?;
    let folder = cluster.nodes()[0].folder();
    source.call(&["EVAL", FILL, "0", &keys.to_string()])?;
    let mut command = Command::new(binary);
    command.args(["migrate", "start", &format!("redis://{}", redis.address())]);
    command
        .args(["--address", &cluster.nodes()[0].listen().to_string(), "--dir"])
        .arg(folder.join("migration"));
    let mut runner = Process::new("migrate start".to_owned(), folder.join("migration.log"));
    let begun = Instant::now();
    runner.start(&mut command, None)?;
    until(TIMEOUT, "the copy", || {
        runner.has_ended() || runner.log_of_run().is_ok_and(|log| log.contains("following"))
    })?;
    ensure!(!runner.has_ended(), "{}", runner.log_of_run()?);
    let per_second = |count: u64, begun: Instant| count as f64 / begun.elapsed().as_secs_f64();
    let copied_per_second = per_second(keys, begun);

    // The source takes the writes as fast as it can. The runner acknowledges only those that the shard has committed.
    let writes = 2 * keys;
    let begun = Instant::now();
    benchmark(redis.address(), [50, 16], writes, &["-t", "set", "-r", &keys.to_string(), "-d", "64"])?;
    source.call(&["SET", "last", "x"])?;
    ensure!(source.call(&["WAIT", "1", "0"])? == Value::Integer(1));
    let followed_per_second = per_second(writes, begun);
    let begun = Instant::now();
    administer(&cluster, &["migrate", "compare", "default"])?;
    let compared_per_second = per_second(keys, begun);
    let meridian = shard_leader(&cluster)?;
    let cutover_ms = pause_ms(&cluster, "cutover", [redis.address(), meridian])?;
    let rollback_ms = pause_ms(&cluster, "rollback", [meridian, redis.address()])?;
    Ok(Round { copied_per_second, followed_per_second, compared_per_second, cutover_ms, rollback_ms })
}

/// The time from the last increment that the first side acknowledges to the first of the second, in milliseconds. No number
/// may be missing or repeated.
fn pause_ms(cluster: &Cluster, verb: &str, sides: [SocketAddr; 2]) -> Result<f64> {
    let has_ended = AtomicBool::new(false);
    let count = |address| -> Result<Vec<(i64, Instant)>> {
        let mut client = Client::connect(address, TIMEOUT)?;
        let mut counts = Vec::new();
        loop {
            let is_last = has_ended.load(Relaxed);
            match client.call(&["INCR", verb]) {
                Err(CallError::Refused(text)) if text.starts_with("READONLY") => {}
                count => counts.push((count?.as_integer().context("no number")?, Instant::now())),
            }
            if is_last {
                return Ok(counts);
            }
            thread::sleep(Duration::from_millis(1));
        }
    };
    let (switched, [before, after]) = thread::scope(|scope| {
        let writers = sides.map(|address| scope.spawn(move || count(address)));
        let switched = administer(cluster, &["migrate", verb, "default"]);
        has_ended.store(true, Relaxed);
        (switched, writers.map(|writer| writer.join().map_err(|_| anyhow!("a writer has panicked"))))
    });
    switched?;
    let before = before??;
    let after = after??;
    let (last, first) = before.last().zip(after.first()).context("a side has taken no write")?;
    ensure!(last.0 + 1 == first.0, "{verb}: the count has gone from {} to {}", last.0, first.0);
    Ok(first.1.saturating_duration_since(last.1).as_secs_f64() * 1e3)
}

//! A single server is migrated into a database with several shards, while its commands combine keys of different ones.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use meridian_testkit::{Client, Cluster, RedisServer, Setup, Value, until};

use super::{
    contents, kill_leader,
    rig::{Migration, application, await_value, info, old_server},
    traffic::Traffic,
};
use crate::WITHIN;

/// `{b}`, `{c}` and `{a}` are on different shards. Each line depends on what earlier rounds have left, `#` is the round,
/// and `%` repeats every 16 rounds.
const ROUND: &str = "\
RPUSH {a}wait # x#;LMOVE {a}wait {b}active LEFT RIGHT;RPOPLPUSH {b}active {c}done;LMOVE {c}done {a}wait RIGHT LEFT;\
MULTI;SET {a}new # PX 3600000;RENAME {a}new {a}next;RENAME {a}next {b}current;APPEND {b}current !;COPY {b}current {c}copy:#;EXEC;\
RENAMENX {c}copy:# {a}kept:#;MSETNX {a}one:# 1 {b}two:# 2;MSET {a}m # {c}m #;DEL {a}one:# {b}two:# {c}m;\
SADD {a}set % x%;SMOVE {a}set {b}set %;SUNIONSTORE {c}union {a}set {b}set;SINTERSTORE {c}none {a}set {b}set;\
ZADD {a}scores # m%;ZUNIONSTORE {b}sum 2 {a}scores {b}sum;ZRANGESTORE {c}top {b}sum 0 3;\
PFADD {a}seen #;PFMERGE {b}seen {a}seen;SETBIT {a}bits # 1;BITOP XOR {c}bits {a}bits {c}bits;\
SET weight:% -#;HSET name:% first n#;LPUSH {a}ids %;LTRIM {a}ids 0 4;SORT {a}ids BY weight:* GET name:*->first STORE {b}sorted;\
SELECT 4;HSET {a}moved n #;SWAPDB 4 5;SELECT 5;COPY {a}moved {b}moved DB 4 REPLACE;MOVE {a}moved 6;SELECT 6;\
RENAME {a}moved {c}moved;COPY {c}moved {b}moved:% DB 0 REPLACE;FLUSHDB;SELECT 0";

/// Paces the writer, so that an unoptimised cluster follows it on a busy machine.
const POLLS_PER_ROUND: usize = 64;

const SCRIPT: &str =
    "redis.call('RPUSH', '{c}log', redis.call('LMOVE', '{a}wait', '{b}active', 'LEFT', 'LEFT'))";

fn round(client: &mut Client, number: u64) -> Result<()> {
    let text = ROUND.replace('#', &number.to_string()).replace('%', &(number % 16).to_string());
    let mut commands: Vec<Vec<&str>> = text.split(';').map(|line| line.split(' ').collect()).collect();
    commands.push(vec!["EVAL", SCRIPT, "0"]);
    let replies = client.pipeline(&commands)?;
    let error = replies.iter().find(|reply| matches!(reply, Value::Error(_)));
    error.map_or(Ok(()), |error| Err(anyhow!("round {number}: {error:?}")))
}

/// Sends rounds to the source until it is stopped.
struct Crosser {
    rounds: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<Result<()>>,
}

impl Crosser {
    fn start(address: SocketAddr) -> Crosser {
        let rounds = Arc::<AtomicU64>::default();
        let is_stopped = Arc::<AtomicBool>::default();
        let count = Arc::clone(&rounds);
        let stop = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            let mut client = application(address)?;
            let mut outcome = Ok(());
            let mut polls = 0;
            until(Duration::from_secs(3600), "the end of the test", || {
                polls += 1;
                if polls % POLLS_PER_ROUND == 0 {
                    outcome = round(&mut client, count.fetch_add(1, Relaxed) + 1);
                }
                outcome.is_err() || stop.load(Relaxed)
            })?;
            outcome
        });
        Crosser { rounds, is_stopped, thread }
    }

    fn wait_for_rounds(&self) -> Result<()> {
        let wanted = self.rounds.load(Relaxed) + 3;
        until(WITHIN, "rounds", || self.rounds.load(Relaxed) >= wanted || self.thread.is_finished())
    }

    /// Returns the number of the last round.
    fn stop(self) -> Result<u64> {
        self.is_stopped.store(true, Relaxed);
        self.thread.join().map_err(|_| anyhow!("the writer has panicked"))??;
        Ok(self.rounds.load(Relaxed))
    }
}

#[test]
fn redis_7_goes_into_three_shards_and_back() -> Result<()> {
    there_and_back(0, "replica")
}

#[test]
fn redis_8_goes_into_three_shards_and_back_as_a_client() -> Result<()> {
    there_and_back(1, "client")
}

#[test]
fn valkey_goes_into_three_shards_and_back() -> Result<()> {
    there_and_back(2, "replica")
}

fn there_and_back(program: usize, way_back: &str) -> Result<()> {
    let Some(program) = RedisServer::programs().into_iter().nth(program) else { return Ok(()) };
    let Some((server, mut source)) = old_server(&program, &["--repl-backlog-size", "32mb"])? else {
        return Ok(());
    };
    contents::fill(&mut source, "")?;
    Setup::new(3).run(|cluster| {
        let url = format!("redis://{}", server.address());
        let node = (cluster.busiest()? + 1) % 3;
        let mut migration = Migration::spread(cluster, node, &url, &[], 3)?;
        let traffic = Traffic::start(server.address(), migration.clients);
        let crosser = Crosser::start(server.address());
        migration.restart()?;
        for _ in 0..3 {
            crosser.wait_for_rounds()?;
            migration.runner.kill();
            migration.start()?;
        }
        kill_leader(cluster, &traffic, Traffic::wait_for_source)?;
        crosser.wait_for_rounds()?;
        let last = crosser.stop()?;
        traffic.check(&[server.address()])?;
        ensure!(info(&mut source, "sync_full")? == "1", "an interruption has led to a new copy");

        migration.expect(
            &format!("cutover shop --max-pause 1m --way-back {way_back}"),
            0,
            "writes paused for",
        )?;
        let mut client = migration.client()?;
        (1..=3).try_for_each(|more| round(&mut client, last + more))?;
        migration.runner.kill();
        traffic.wait_for_meridian()?;
        (4..=6).try_for_each(|more| round(&mut client, last + more))?;
        migration.start()?;
        traffic.check(&[server.address()])?;
        migration.expect("rollback shop --max-pause 1m", 0, "the source takes the writes")?;
        traffic.wait_for_source()?;
        traffic.check_after_rollback(&[server.address()])?;
        migration.finish("is read-only")
    });
    Ok(())
}

fn limit(cluster: &Cluster, migration: &Migration, memory: &str) -> Result<()> {
    let altered =
        cluster.command(&["db", "alter", "shop", "--memory", memory, "--address", &migration.address])?;
    ensure!(altered.status.success(), "{}", String::from_utf8_lossy(&altered.stderr));
    Ok(())
}

/// Leaves a RENAME applied on the shard that loses the key, and not on the full one that gets it. Kills the runner then.
fn rename_halfway(cluster: &Cluster, migration: &mut Migration, source: &mut Client) -> Result<()> {
    source.call(&["SET", "{a}from", "value"])?;
    let mut client = migration.client()?;
    await_value(&mut client, "{a}from", "value")?;
    limit(cluster, migration, "1mb")?;
    source.call(&["RENAME", "{a}from", "{b}to"])?;
    migration.await_status(1, "memory is full")?;
    until(WITHIN, "one half", || client.call(&["GET", "{a}from"]).is_ok_and(|value| value == Value::Null))?;
    migration.runner.kill();
    ensure!(client.call(&["GET", "{b}to"])? == Value::Null);
    Ok(())
}

#[test]
fn a_command_that_only_some_shards_have_is_completed_by_the_next_runner() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &[])? else { return Ok(()) };
    source.call(&["SETRANGE", "{b}ballast", "2000000", "x"])?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::spread(cluster, 0, &format!("redis://{}", server.address()), &[], 3)?;
        migration.restart()?;
        // Without the stored effects, only a new copy has the value.
        for (loses_effects, full_syncs) in [(false, "1"), (true, "2")] {
            rename_halfway(cluster, &mut migration, &mut source)?;
            if loses_effects {
                std::fs::remove_file(migration.folder()?.join("streams/0/effects"))?;
            }
            limit(cluster, &migration, "100mb")?;
            migration.start()?;
            await_value(&mut migration.client()?, "{b}to", "value")?;
            migration.restart()?;
            ensure!(info(&mut source, "sync_full")? == full_syncs);
            source.call(&["DEL", "{b}to"])?;
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn large_keys_and_keys_whose_time_is_over_cross_shards() -> Result<()> {
    let Some((server, mut source)) = old_server("redis-server", &["--repl-backlog-size", "32mb"])? else {
        return Ok(());
    };
    source.call(&["EVAL", "for i = 1, 200000 do redis.call('RPUSH', '{a}queue', i) end", "0"])?;
    Setup::new(1).run(|cluster| {
        let mut migration = Migration::spread(cluster, 0, &format!("redis://{}", server.address()), &[], 3)?;
        migration.restart()?;
        let mut client = migration.client()?;
        source.call(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"])?;
        source.pipeline(&[vec!["SET", "{a}lease", "mine", "PX", "3000"], vec!["SET", "mark", "1"]])?;
        await_value(&mut client, "mark", "1")?;
        migration.runner.kill();
        source.pipeline(&[vec!["RENAME", "{a}lease", "{b}lease"], vec!["PERSIST", "{b}lease"]])?;
        until(WITHIN, "the first expiry", || {
            client.call(&["GET", "{a}lease"]).is_ok_and(|value| value == Value::Null)
        })?;
        migration.start()?;
        source.pipeline(&vec![vec!["RPOPLPUSH", "{a}queue", "{b}active"]; 20_000])?;
        source.pipeline(&[vec!["RENAME", "{a}queue", "{c}queue"], vec!["SET", "{c}mark", "2"]])?;
        await_value(&mut client, "{c}mark", "2")?;
        migration.expect("compare shop", 0, " 0 differ")?;
        ensure!(client.call(&["LLEN", "{c}queue"])? == Value::Integer(180_000));
        ensure!(info(&mut source, "sync_full")? == "1");
        Ok(())
    });
    Ok(())
}

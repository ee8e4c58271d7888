//! Scripts and transactions that run into a limit: they have no effect, are reported, and leave time to other databases.

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Setup, Value, until};

use crate::{
    WITHIN,
    databases::{Application, db},
    doctor::{evidence, finds},
};

/// Moves all jobs from the sorted set to the list, as Laravel does. In between, it loops `ARGV[1]` times.
const MIGRATE: &str = "local jobs = redis.call('zrange', KEYS[1], 0, -1) redis.call('zremrangebyrank', KEYS[1], 0, -1) \
    redis.call('publish', 'moved', #jobs) for i = 1, ARGV[1] do end return redis.call('rpush', KEYS[2], unpack(jobs))";
const JOBS: i64 = 1000;
/// With four shards, the two are on different ones.
const KEYS: [&str; 2] = ["a", "b"];

fn tenant(cluster: &Cluster, name: &str, flags: &[&str]) -> Result<Client> {
    db(cluster, &[&["create", name], flags].concat())?;
    Application::new(cluster, name)?.client(cluster, 0)
}

/// The error with which the last of these commands ends.
fn error_of(client: &mut Client, commands: &[Vec<&str>]) -> Result<String> {
    match client.pipeline(commands)?.pop() {
        Some(Value::Error(text)) => Ok(text),
        other => anyhow::bail!("{commands:?}: {other:?}"),
    }
}

/// Waits until the shard of every key enforces `limit`, which shows in the error of a command that exceeds it.
fn await_limit(client: &mut Client, limit: &str) -> Result<()> {
    for key in KEYS.map(|key| format!("{{{key}}}text")) {
        client.call(&["SETRANGE", &key, "1000000", "x"])?;
        let combine = [vec!["BITOP", "OR"], vec![key.as_str(); 4000]].concat();
        until(WITHIN, "the limit of work", || {
            let error = error_of(client, std::slice::from_ref(&combine));
            error.is_ok_and(|error| error.contains(&format!("limit of {limit} ")))
        })?;
    }
    Ok(())
}

fn a_stop_has_no_effect_and_names_its_remedy(cluster: &Cluster, name: &str, flags: &[&str]) -> Result<()> {
    let [delayed, queue] = KEYS;
    let mut client = tenant(cluster, name, &[&["--max-work", "2000000"], flags].concat())?;
    let mut subscriber = Application::new(cluster, name)?.client(cluster, 0)?;
    subscriber.call(&["SUBSCRIBE", "moved"])?;
    await_limit(&mut client, "2000000")?;
    let fill = format!("for i = 1, {JOBS} do redis.call('zadd', KEYS[1], i, 'job ' .. i) end");
    client.call(&["EVAL", &fill, "1", delayed])?;
    let sha = client.call(&["SCRIPT", "LOAD", MIGRATE])?;
    let sha = sha.as_str().context("a SHA-1")?;
    let migrate = vec!["EVALSHA", sha, "2", delayed, queue, "3000000"];
    let remedy = format!("`meridian db alter {name} --max-work UNITS`");

    let error = error_of(&mut client, std::slice::from_ref(&migrate))?;
    ensure!(
        error.contains(&format!("the script {sha} of the database {name} ")) && error.contains(&remedy),
        "{error}"
    );
    // The last command fails at a large key, which over shards stays with its own.
    client.call(&["EVAL", "for i = 1, 1000 do redis.call('sadd', KEYS[1], 'm' .. i) end", "1", "{b}set"])?;
    let draw = vec!["SRANDMEMBER", "{b}set", "-4611686018427387903"];
    let script = "redis.call('del', KEYS[1]) redis.call('spop', KEYS[2]) redis.pcall(unpack(ARGV)) return 1";
    let error =
        error_of(&mut client, &[[vec!["EVAL", script, "2", delayed, "{b}set"], draw.clone()].concat()])?;
    ensure!(error.contains(&remedy), "{error}");
    // Over shards, the last one is refused by a prepare, before it runs.
    let pairs: Vec<&str> = ["ZADD", queue].into_iter().chain(["0", "x"].repeat(100_000)).collect();
    for last in [migrate.clone(), draw, pairs] {
        let commands = [
            vec!["MULTI"],
            vec!["PUBLISH", "moved", "0"],
            vec!["DEL", delayed],
            vec!["ZADD", delayed, "0", "x"],
            last,
            vec!["EXEC"],
        ];
        let error = error_of(&mut client, &commands)?;
        ensure!(error.starts_with("EXECABORT") && error.contains("had no effect: raise it with"), "{error}");
    }
    ensure!(client.call(&["ZCARD", delayed])? == Value::Integer(JOBS));
    ensure!(client.call(&["SCARD", "{b}set"])? == Value::Integer(1000));

    // The finding names the script that was stopped most often.
    until(WITHIN, "a finding that names the script", || {
        finds(cluster, "script_stopped", &format!("database {name}"), || Ok(())).is_ok_and(|finding| {
            finding["severity"] == "critical"
                && evidence(&finding).contains(sha)
                && finding.to_string().contains(&remedy)
        })
    })?;
    let log = cluster.nodes()[0].log_of_run()?;
    ensure!(log.lines().any(|line| line.contains(sha) && line.contains(&remedy)), "{log}");

    db(cluster, &["alter", name, "--max-work", "0"])?;
    await_limit(&mut client, "50000000")?;
    ensure!(client.call(&migrate)? == Value::Integer(JOBS));
    // No message has come before this one.
    let message = subscriber.read()?;
    ensure!(message.as_array().and_then(|words| words[2].as_str()) == Some(&JOBS.to_string()), "{message:?}");
    Ok(())
}

#[test]
fn a_stop_on_one_shard_and_on_four_has_no_effect_and_names_its_remedy() {
    Setup::new(1).run(|cluster| {
        a_stop_has_no_effect_and_names_its_remedy(cluster, "shop", &[]).context("one shard")?;
        a_stop_has_no_effect_and_names_its_remedy(cluster, "spread", &["--spread", "4"])
            .context("four shards")
    });
}

#[test]
fn the_limit_of_work_moves_with_its_database_and_applies_to_the_default_one() {
    Setup::new(1).run(|cluster| {
        let mut client = tenant(cluster, "shop", &["--max-work", "3000000"])?;
        db(cluster, &["alter", "shop", "--spread", "2"])?;
        db(cluster, &["alter", "default", "--max-work", "4000000"])?;
        await_limit(&mut cluster.client(0)?, "4000000")?;
        await_limit(&mut client, "3000000")
    });
}

#[test]
fn a_stop_is_reported_although_its_client_has_timed_out() {
    Setup::timed(1).setting("command_timeout = \"1s\"").run(|cluster| {
        let endless = vec!["EVAL", "redis.call('set', KEYS[1], 1) while true do end", "1", "a"];
        error_of(&mut cluster.client(0)?, &[endless])?;
        finds(cluster, "script_stopped", "database default", || Ok(())).map(drop)
    });
}

mod timed {
    use std::{
        sync::atomic::{AtomicBool, Ordering},
        time::{Duration, Instant},
    };

    use super::*;

    /// The share of `span` for which a client's writes have waited behind other work.
    fn share_of_waiting(client: &mut Client, span: Duration) -> Result<f64> {
        let begun = Instant::now();
        let mut waited = Duration::ZERO;
        while begun.elapsed() < span {
            let sent = Instant::now();
            client.call(&["INCR", "n"])?;
            waited +=
                Some(sent.elapsed()).filter(|took| *took > Duration::from_millis(30)).unwrap_or_default();
        }
        Ok(waited.div_duration_f64(begun.elapsed()))
    }

    #[test]
    fn a_database_that_keeps_running_into_its_limit_leaves_most_of_the_time_to_its_neighbours() {
        Setup::timed(1).run(|cluster| {
            let mut neighbour = tenant(cluster, "neighbour", &[])?;
            neighbour.call(&["SET", "n", "0"])?;
            await_limit(&mut tenant(cluster, "hostile", &["--max-work", "30000000"])?, "30000000")?;
            let hostile = Application::new(cluster, "hostile")?;
            let is_over = AtomicBool::new(false);
            let attack = |mut client: Client, name: &str| -> Result<usize> {
                let mut stops = 0;
                while !is_over.load(Ordering::Relaxed) {
                    let error = error_of(&mut client, &[vec![name, "while true do end", "0"]])?;
                    stops += usize::from(error.contains("was stopped"));
                }
                Ok(stops)
            };
            std::thread::scope(|scope| {
                let mut attackers = Vec::new();
                for name in ["EVAL", "EVAL", "EVAL_RO", "EVAL_RO"] {
                    let client = hostile.client(cluster, 0)?;
                    attackers.push(scope.spawn(move || attack(client, name)));
                }
                let share = share_of_waiting(&mut neighbour, Duration::from_secs(10));
                is_over.store(true, Ordering::Relaxed);
                let stops = attackers.into_iter().map(|attacker| attacker.join().expect("no panic"));
                let stops = stops.sum::<Result<usize>>()?;
                let share = share?;
                ensure!(
                    stops >= 4 && share < 0.45,
                    "the neighbour has waited for {share:.2} of the time, behind {stops} stops"
                );
                Ok(())
            })
        });
    }
}

#[test]
fn a_start_does_not_run_old_stopped_scripts_again() {
    Setup::new(1).run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["CONFIG", "SET", "script-max-instructions", "20000000"])?;
        let endless = [vec!["EVAL", "redis.call('set', KEYS[1], 1) while true do end", "1", "key"]];
        let has_snapshot = |log: String| {
            log.lines().any(|line| line.contains("snapshot written") && line.contains("shard=1"))
        };
        // The entries are far too short for a snapshot by size.
        until(WITHIN, "a snapshot", || {
            error_of(&mut client, &endless).is_ok() && cluster.nodes()[0].log_of_run().is_ok_and(has_snapshot)
        })?;
        client.call(&["SET", "kept", "1"])?;
        cluster.node(0).kill();
        cluster.start_node(0)?;
        let mut client = cluster.client(0)?;
        ensure!(client.call(&["EXISTS", "key", "kept"])? == Value::Integer(1));
        Ok(())
    });
}

#[test]
fn a_script_that_may_write_is_reported_as_unkillable() {
    Setup::new(3).run(|cluster| {
        let [mut client, mut other] = [cluster.client(0)?, cluster.client(1)?];
        client.send(&["EVAL", "while true do end", "0"])?;
        let mut says = |code: &str| {
            error_of(&mut other, &[vec!["SCRIPT", "KILL"]]).is_ok_and(|error| error.starts_with(code))
        };
        until(WITHIN, "the running script", || says("UNKILLABLE "))?;
        until(WITHIN, "its stop", || says("NOTBUSY "))
    });
}

//! How long clients wait around a fault. The bounds leave room for a machine with other work; `cargo xtask bench` holds
//! the figures against what is wanted.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use meridian_testkit::{CallError, Client, Cluster, Setup, until, within};

use crate::{WITHIN, faults::around, write};

/// The longest gap in acknowledged writes after a node was killed is 1 s, and as much again for the machine.
const GAP_OF_KILL: Duration = Duration::from_secs(2);
/// A graceful stop hands leaders over: 50 ms, and room for the machine.
const GAP_OF_STOP: Duration = Duration::from_millis(500);
/// How long a question may take that nobody has to be asked: a tenth of a second, and room for the machine.
const AT_ONCE: Duration = Duration::from_millis(400);
/// For so long a node stands still while it is asked about.
const STANDSTILL: Duration = Duration::from_secs(5);
/// How often a node is stopped where the median counts. 50 ms are wanted, with a release build on a machine of its own:
/// 25 to 45 there are 45 to 70 in a test build, and 110 beside a compiler.
const STOPS: usize = 10;
const GAP_MEDIAN: Duration = Duration::from_millis(200);

#[test]
fn the_kill_of_the_busiest_node_is_a_short_gap() {
    Setup::timed(3).shards(4).run(|cluster| {
        let node = cluster.busiest()?;
        measured(cluster, "kill -9", node, GAP_OF_KILL, |cluster| {
            cluster.node(node).kill();
            Ok(())
        })
    });
}

#[test]
fn a_graceful_stop_is_hardly_noticed() {
    Setup::timed(3).shards(4).run(|cluster| {
        let node = cluster.busiest()?;
        measured(cluster, "SIGTERM", node, GAP_OF_STOP, |cluster| {
            let exit = cluster.node(node).stop(WITHIN)?;
            ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
            Ok(())
        })
    });
}

/// A node that leads most is stopped and comes back, ten times over: it hands its leaders over and is given leaders again.
#[test]
fn most_restarts_are_not_noticed() {
    Setup::timed(3).shards(16).run(|cluster| {
        let mut stops = Vec::new();
        let mut returns = Vec::new();
        for _ in 0..STOPS {
            let node = cluster.busiest()?;
            let (record, gap) = around(cluster, node, |cluster| {
                let exit = cluster.node(node).stop(WITHIN)?;
                ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
                Ok(())
            })?;
            stops.push(gap);
            record.verify(&mut cluster.client((node + 1) % 3)?)?;
            let (record, gap) = around(cluster, node, |cluster| {
                cluster.start_node(node)?;
                cluster.wait_ready()?;
                until(WITHIN, "leaders for the node that has come back", || {
                    cluster
                        .leaders()
                        .is_ok_and(|leaders| leaders.iter().filter(|leader| **leader == node).count() >= 4)
                })
            })?;
            returns.push(gap);
            record.verify(&mut cluster.client(node)?)?;
        }
        bounded("SIGTERM", stops)?;
        bounded("coming back", returns)
    });
}

fn bounded(what: &str, mut gaps: Vec<Duration>) -> Result<()> {
    gaps.sort_unstable();
    let median = gaps[gaps.len() / 2];
    eprintln!("{what}: median of the longest gaps {median:?}, of all {gaps:?}");
    ensure!(median <= GAP_MEDIAN, "{what}: {gaps:?}, median at most {GAP_MEDIAN:?}");
    Ok(())
}

#[test]
fn a_leader_that_stands_still_is_replaced() {
    Setup::timed(3).shards(4).run(|cluster| {
        let node = cluster.busiest()?;
        measured(cluster, "SIGSTOP", node, 2 * GAP_OF_KILL, |cluster| cluster.node(node).pause())?;
        cluster.node(node).resume()?;
        cluster.wait_ready()
    });
}

/// What is only told for information comes at once: what was last heard of the node, not what it says.
#[test]
fn questions_do_not_wait_for_a_node_that_stands_still() {
    const QUESTIONS: [&[&str]; 7] = [
        &["INFO"],
        &["INFO", "everything"],
        &["ROLE"],
        &["MEMORY", "STATS"],
        &["CONFIG", "GET", "*"],
        &["CLUSTER", "SLOTS"],
        &["CONFIG", "RESETSTAT"],
    ];
    Setup::timed(3).shards(3).run(|cluster| {
        let mut client = cluster.client(0)?;
        write(&mut client, "key", 100)?;
        let text = |client: &mut Client, section: &str| {
            client.call(&["INFO", section]).ok()?.as_str().map(str::to_owned)
        };
        until(WITHIN, "all keys", || {
            text(&mut client, "keyspace").is_some_and(|info| info.contains("db0:keys=100,"))
        })?;
        client.call(&["CONFIG", "GET", "*"])?;
        cluster.node(1).pause()?;
        let begun = Instant::now();
        let mut longest = Duration::ZERO;
        while begun.elapsed() < STANDSTILL {
            for question in QUESTIONS {
                let asked = Instant::now();
                client.call(question)?;
                longest = longest.max(asked.elapsed());
                ensure!(longest <= AT_ONCE, "{question:?} took {longest:?}");
            }
            let keyspace = text(&mut client, "keyspace").unwrap_or_default();
            ensure!(keyspace.contains("db0:keys=100,"), "{keyspace}");
        }
        eprintln!("the slowest answer took {longest:?}");
        let replication = text(&mut client, "replication").unwrap_or_default();
        ensure!(replication.contains("connected_slaves:1\r"), "{replication}");
        // Other clients are shown only the process that they ask.
        client.call(&["CLIENT", "SETINFO", "lib-name", "Lettuce"])?;
        let nodes = client.call(&["CLUSTER", "NODES"])?;
        ensure!(nodes.as_str().is_some_and(|nodes| nodes.matches(",fail ").count() == 1), "{nodes:?}");
        cluster.node(1).resume()?;
        cluster.wait_ready()
    });
}

/// Three shards of one node: little to replay, little that takes long, and more that takes no time. They are opened in this
/// order, and the second keeps even a fast processor busy for far longer than the meta group's election, which all wait for.
#[test]
fn after_a_restart_no_shard_waits_for_another_to_replay_its_log() {
    // Keys of the three shards.
    const LITTLE: &str = "b";
    const LONG: &str = "c";
    const MUCH: &str = "a";
    const COUNT: &str = "local n = 0 for i = 1, 2000000 do n = n + i end return redis.call('INCR', KEYS[1])";
    /// Only entries that are known to be committed are replayed before a shard is open: that is written down for 64 at a time.
    const ENTRIES: usize = 70;
    Setup::timed(1).shards(3).run(|cluster| {
        let mut client = cluster.client(0)?;
        client.call(&["SET", LITTLE, "1"])?;
        let begun = Instant::now();
        for _ in 0..ENTRIES {
            client.call(&["EVAL", COUNT, "1", LONG])?;
            client.call(&["SET", MUCH, &"x".repeat(10_000)])?;
        }
        let took = begun.elapsed();
        cluster.node(0).kill();
        cluster.start_node(0)?;
        let answered = [LITTLE, LONG, MUCH].map(|key| {
            let address = cluster.nodes()[0].client_listen();
            std::thread::spawn(move || {
                within(WITHIN, "an answer", || {
                    Client::connect(address, WITHIN).ok()?.call(&["EXISTS", key]).ok().map(|_| Instant::now())
                })
            })
        });
        let [little, long, much] = answered.map(|answer| answer.join().expect("no panic"));
        let little = little?;
        let long = long?;
        let much = much?;
        let ahead = long.saturating_duration_since(little.max(much));
        ensure!(ahead > took / 4, "the others were served {ahead:?} before the shard that took {took:?}");
        Ok(())
    });
}

/// The threads that run commands have heartbeats to send too, and here every node has only one.
#[test]
fn slow_commands_cause_no_election() {
    Setup::timed(3).shards(2).setting("threads = 1").run(|cluster| {
        let mut client = cluster.client(0)?;
        write(&mut client, "key", 150_000)?;
        let terms = |cluster: &Cluster| -> Result<Vec<Option<u64>>> {
            Ok(cluster.status(0)?.shards()?.iter().map(|shard| shard.term).collect())
        };
        let before = terms(cluster)?;
        for _ in 0..5 {
            client.call(&["KEYS", "*no*such*key*"])?;
        }
        // Each script then takes about half a second, which is longer than a lease.
        client.call(&["CONFIG", "SET", "command-max-work", "60000000"])?;
        for name in ["EVAL", "EVAL_RO"] {
            for key in ["key:1", "key:2", "key:3"] {
                let refused = client.call(&[name, "while true do end", "1", key]);
                let Err(CallError::Refused(text)) = refused else { bail!("{name}: {refused:?}") };
                ensure!(text.contains("exceeded its limit"), "{name}: {text}");
            }
        }
        let after = terms(cluster)?;
        ensure!(before == after, "terms were {before:?} and are {after:?}");
        Ok(())
    });
}

fn measured(
    cluster: &mut Cluster,
    what: &str,
    node: usize,
    bound: Duration,
    fault: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let (record, gap) = around(cluster, node, fault)?;
    eprintln!("{what}: longest gap {} ms, {} writes acknowledged", gap.as_millis(), record.acknowledged());
    record.verify(&mut cluster.client((node + 1) % cluster.len())?)?;
    ensure!(gap <= bound, "{what}: a gap of {gap:?}, at most {bound:?} is allowed");
    Ok(())
}

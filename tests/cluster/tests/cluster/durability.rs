//! Databases that acknowledge writes from memory: their commands, and what crashes do to them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use meridian_testkit::{Cluster, Load, LoadOptions, RedisServer, Setup, SlowSync, Value, until, within};

use crate::WITHIN;

const RISK: &str = "the writes of the last 100 ms";
const LOSS: &str = "a majority of the voters has crashed";

/// The exit code and the output of a command at a node.
pub(crate) fn ask(cluster: &Cluster, node: usize, line: &str) -> Result<(Option<i32>, String)> {
    let address = cluster.nodes()[node].listen().to_string();
    let output = cluster.command(&line.split(' ').chain(["--address", &address]).collect::<Vec<_>>())?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

fn says(cluster: &Cluster, line: &str, code: i32, text: &str) -> Result<()> {
    let answer = ask(cluster, 0, line)?;
    ensure!(answer.0 == Some(code) && answer.1.contains(text), "{line}: {answer:?}");
    Ok(())
}

fn lower(cluster: &Cluster) -> Result<()> {
    says(cluster, "db alter default --durability memory --yes", 0, "changed")
}

fn restart(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    for node in nodes.iter() {
        cluster.node(*node).kill();
    }
    nodes.iter().try_for_each(|node| cluster.start_node(*node))
}

fn increment(cluster: &Cluster, node: usize) -> Result<i64> {
    within(WITHIN, "a write", || cluster.client(node).ok()?.call(&["INCR", "count"]).ok()?.as_integer())
}

#[test]
fn the_durability_changes_online_and_the_commands_name_its_risk() {
    Setup::new(3).shards(1).run(|cluster| {
        says(cluster, "db create cache --durability ram", 2, "write disk or memory")?;
        says(cluster, "db create cache --durability memory --dry-run", 0, RISK)?;
        for name in ["cache", "sessions"] {
            says(cluster, &format!("db create {name} --durability memory"), 0, "created")?;
        }
        says(cluster, "db show cache", 0, RISK)?;
        says(cluster, "db show cache --json", 0, r#""durability":"memory""#)?;
        says(cluster, "db explain cache", 0, RISK)?;
        says(cluster, "db move default --to 2", 1, "another durability")?;
        says(cluster, "db alter sessions --durability disk", 0, "changed")?;
        ensure!(!ask(cluster, 0, "db explain sessions")?.1.contains(RISK));
        says(cluster, "db explain cache", 0, RISK)?;

        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        says(cluster, "db alter default --durability memory", 2, "--yes")?;
        lower(cluster)?;
        ensure!(cluster.client(0)?.call(&["WAITAOF", "1", "0", "0"]).is_err());
        load.wait_acknowledged(100, WITHIN)?;
        says(cluster, "db alter default --durability disk", 0, "changed")?;
        load.wait_acknowledged(100, WITHIN)?;
        restart(cluster, &[0, 1, 2])?;
        increment(cluster, 0)?;
        load.stop()?.verify(&mut cluster.client(0)?)
    });
}

#[test]
fn one_crash_at_a_time_and_a_graceful_stop_of_all_nodes_lose_nothing() {
    Setup::new(3).shards(1).run(|cluster| {
        lower(cluster)?;
        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        for node in 0..3 {
            restart(cluster, &[node])?;
            cluster.wait_ready()?;
            load.wait_acknowledged(500, WITHIN)?;
        }
        (0..3).try_for_each(|node| cluster.node(node).terminate())?;
        for node in 0..3 {
            ensure!(cluster.node(node).wait_exit(WITHIN)?.code == Some(0));
        }
        (0..3).try_for_each(|node| cluster.start_node(node))?;
        cluster.wait_ready()?;
        load.stop()?.verify(&mut cluster.client(0)?)?;
        ensure!(!ask(cluster, 0, "events")?.1.contains(LOSS));
        Ok(())
    });
}

#[test]
fn a_crashed_majority_returns_with_a_prefix_and_the_survivor_and_a_redis_replica_follow_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    Setup::new(3).shards(1).expect_error("lost their majority").run_unformed(|cluster| {
        slow.form(cluster)?;
        lower(cluster)?;
        let leader = cluster.leaders()?[1];
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let source = cluster.client_addresses()[leader];
        let replica =
            RedisServer::start(&["--replicaof", &source.ip().to_string(), &source.port().to_string()])?;
        let replica_has = |count: i64| {
            let count = Value::Bulk(count.to_string().into());
            let get = |redis: &RedisServer| {
                meridian_testkit::Client::connect(redis.address(), WITHIN).ok()?.call(&["GET", "count"]).ok()
            };
            until(WITHIN, "the Redis replica", || {
                replica.as_ref().is_none_or(|redis| get(redis).as_ref() == Some(&count))
            })
        };
        let kept = increment(cluster, leader)?;
        replica_has(kept)?;
        let mut client = cluster.client(leader)?;
        slow.set(Duration::from_secs(2))?;
        let lost = client.call(&["INCRBY", "count", "100"])?;
        cluster.node(leader).pause()?;
        for node in others.iter() {
            cluster.node(*node).kill();
        }
        slow.set(Duration::ZERO)?;
        others.iter().try_for_each(|node| cluster.start_node(*node))?;
        let resumed = increment(cluster, others[0])?;
        // The write survives if it had to wait for the sync of one of the cluster's own entries.
        ensure!([Some(kept), lost.as_integer()].contains(&Some(resumed - 1)), "{resumed} after {lost:?}");
        cluster.node(leader).resume()?;
        cluster.wait_ready()?;
        replica_has(increment(cluster, leader)?)?;
        until(WITHIN, "equal replicas", || says(cluster, "check", 0, "").is_ok())?;
        says(cluster, "events", 0, LOSS)?;
        says(cluster, "doctor", 1, "writes_lost, shard 1")
    });
    Ok(())
}

#[test]
fn two_of_three_voters_serve_again_although_one_of_them_has_crashed() {
    Setup::new(3).shards(1).expect_error("lost their majority").run(|cluster| {
        lower(cluster)?;
        let leader = cluster.leaders()?[1];
        let healthy = (leader + 1) % 3;
        let crashed = (leader + 2) % 3;
        // The second write is acknowledged from memory, and leaves no proof that it was the last.
        increment(cluster, leader)?;
        cluster.client(leader)?.pipeline(&[vec!["INCR", "count"], vec!["WAIT", "2", "0"]])?;
        cluster.node(leader).kill();
        restart(cluster, &[crashed])?;
        within(WITHIN, "a leader", || cluster.client(healthy).ok()?.call(&["GET", "count"]).ok())?;
        ensure!(increment(cluster, healthy)? == 3);
        until(WITHIN, "the report", || {
            ask(cluster, healthy, "events").is_ok_and(|(_, said)| said.contains(LOSS))
        })
    });
}

#[test]
fn a_change_to_disk_holds_although_a_crashed_voter_has_missed_it() {
    Setup::new(3).shards(1).expect_error("lost their majority").run(|cluster| {
        lower(cluster)?;
        let leader = cluster.leaders()?[1];
        let healthy = (leader + 1) % 3;
        let crashed = (leader + 2) % 3;
        cluster.client(leader)?.pipeline(&[vec!["INCR", "count"], vec!["WAIT", "2", "0"]])?;
        cluster.node(crashed).kill();
        // Its exit code also tells of the missing copy.
        ask(cluster, healthy, "db alter default --durability disk")?;
        until(WITHIN, "the change", || {
            ask(cluster, healthy, "db show default")
                .is_ok_and(|(code, said)| code == Some(0) && !said.contains(RISK))
        })?;
        let count = increment(cluster, leader)?;
        cluster.node(leader).kill();
        cluster.start_node(crashed)?;
        within(WITHIN, "a leader", || cluster.client(healthy).ok()?.call(&["GET", "count"]).ok())?;
        ensure!(increment(cluster, healthy)? == count + 1);
        cluster.start_node(leader)?;
        cluster.wait_ready()?;
        ensure!(!ask(cluster, healthy, "events")?.1.contains(LOSS));
        Ok(())
    });
}

#[test]
fn a_survivor_that_has_crashed_too_serves_after_recover() {
    Setup::new(3).shards(1).expect_error("lost their majority").run(|cluster| {
        lower(cluster)?;
        let leader = cluster.leaders()?[1];
        let survivor = (leader + 1) % 3;
        let status = cluster.status(0)?;
        let lost = [leader, (leader + 2) % 3];
        let id_of =
            |node: usize| Some(status.node(&cluster.nodes()[node].listen().to_string())?.0.to_string());
        let id = lost.into_iter().filter_map(id_of).collect::<Vec<_>>().join(",");
        cluster.client(leader)?.pipeline(&[vec!["INCR", "count"], vec!["WAIT", "2", "0"]])?;
        for node in lost.iter() {
            cluster.node(*node).kill();
        }
        restart(cluster, &[survivor])?;
        let (code, plan) = within(WITHIN, "the restarted node's answer", || {
            let planned = ask(cluster, survivor, &format!("recover --lost {id}")).ok();
            planned.filter(|(_, plan)| !plan.contains("nobody answers"))
        })?;
        ensure!(code == Some(0) && plan.contains("even acknowledged ones"), "{plan}");
        let confirmation = plan.split_whitespace().last().unwrap_or_default();
        let recovered = ask(cluster, survivor, &format!("recover --lost {id} --confirm {confirmation}"))?;
        ensure!(recovered.0 == Some(0), "{recovered:?}");
        ensure!(increment(cluster, survivor)? == 2);
        Ok(())
    });
}

#[test]
fn a_loss_causes_neither_a_gap_nor_a_backup_of_a_database_on_disk() -> Result<()> {
    let folder = tempfile::tempdir()?;
    Setup::new(1).shards(1).run(|cluster| {
        lower(cluster)?;
        says(cluster, "db create ledger", 0, "created")?;
        says(cluster, &format!("backup schedule {} --archive 7d", folder.path().display()), 0, "")?;
        let status = |cluster: &Cluster, name: &str| {
            let all: serde_json::Value =
                serde_json::from_str(ask(cluster, 0, "backup status --json").ok()?.1.lines().next()?).ok()?;
            all["databases"].as_array()?.iter().find(|one| one["name"] == name).cloned()
        };
        let first =
            within(WITHIN, "a backup", || Some(status(cluster, "default")?["backup"].as_str()?.to_owned()))?;
        increment(cluster, 0)?;
        restart(cluster, &[0])?;
        let mut had_gap = false;
        until(WITHIN * 2, "a backup of the new history", || {
            had_gap |= status(cluster, "ledger").is_some_and(|ledger| ledger["archive_gap"] == true);
            status(cluster, "default")
                .is_some_and(|cache| cache["backup"] != first && cache["archive_gap"] != true)
        })?;
        ensure!(!had_gap && status(cluster, "ledger").is_some_and(|ledger| ledger["backup"] == first));
        Ok(())
    });
    Ok(())
}

mod timed {
    use super::*;

    #[test]
    fn a_slow_disk_slows_only_the_writes_that_wait_for_it() -> Result<()> {
        const SYNC: Duration = Duration::from_millis(30);
        let folder = tempfile::tempdir()?;
        let slow = SlowSync::new(folder.path())?;
        Setup::timed(3).shards(1).run_unformed(|cluster| {
            slow.form(cluster)?;
            slow.set(SYNC)?;
            let mut client = cluster.client(0)?;
            let mut sorted_times = || -> Result<Vec<Duration>> {
                let timed = |_| {
                    let sent = Instant::now();
                    client.call(&["SET", "key", "value"]).map(|_| sent.elapsed())
                };
                let mut times = (0..21).map(timed).collect::<Result<Vec<_>, _>>()?;
                times.sort_unstable();
                Ok(times)
            };
            let disk = sorted_times()?;
            lower(cluster)?;
            let memory = sorted_times()?;
            ensure!(disk[0] >= SYNC && memory[10] < SYNC / 2, "{disk:?} {memory:?}");
            Ok(())
        });
        Ok(())
    }
}

//! Processes die, stand still and come back, while clients write.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, Load, LoadOptions, LoadRecord, Setup, Value, seeds, until};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{WITHIN, call_until_acknowledged};

/// Writes that are acknowledged before and after a fault.
const AROUND: u64 = 200;

#[test]
fn a_power_cut_of_all_nodes_loses_nothing() {
    Setup::new(3).shards(4).run(|cluster| {
        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        load.wait_acknowledged(AROUND, WITHIN)?;
        for node in 0..3 {
            cluster.node(node).kill();
        }
        let record = load.stop()?;
        for node in [1, 2, 0] {
            cluster.start_node(node)?;
        }
        cluster.wait_ready()?;
        for node in 0..3 {
            record.verify(&mut cluster.client(node)?)?;
        }
        Ok(())
    });
}

#[test]
fn every_node_can_be_killed_stopped_and_halted_in_turn() {
    Setup::new(3).shards(4).run(|cluster| {
        let mut records = Vec::new();
        for node in 0..3 {
            for fault in [Fault::Kill, Fault::Stop, Fault::Pause] {
                let (record, gap) = around(cluster, node, |cluster| fault.strike(cluster, node))?;
                eprintln!("node {node}, {fault:?}: longest gap {} ms", gap.as_millis());
                // Coming back is not to be noticed either.
                let (back, gap) = around(cluster, node, |cluster| {
                    fault.heal(cluster, node)?;
                    cluster.wait_ready()
                })?;
                eprintln!("node {node}, back: longest gap {} ms", gap.as_millis());
                records.extend([record, back]);
            }
        }
        // At the end, so that what an earlier fault has kept is not lost by a later one.
        for (node, record) in records.iter().enumerate() {
            record.verify(&mut cluster.client(node % 3)?)?;
        }
        Ok(())
    });
}

/// The simulation shows that the graceful stop causes no election.
#[test]
fn a_graceful_stop_transfers_leadership_and_a_kill_causes_an_election() {
    Setup::new(3).shards(2).run(|cluster| {
        let node = cluster.busiest()?;
        let (record, _) = around(cluster, node, |cluster| Fault::Stop.strike(cluster, node))?;
        wait_for_successors(cluster, node)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;

        let node = cluster.busiest()?;
        let before = elections_beside(cluster, node)?;
        Fault::Kill.strike(cluster, node)?;
        wait_for_successors(cluster, node)?;
        ensure!(elections_beside(cluster, node)? > before, "no log shows the election");
        record.verify(&mut cluster.client((node + 1) % 3)?)
    });
}

/// How often the other nodes have missed a leader and stood for election. Terms cannot tell: a transfer raises them too.
fn elections_beside(cluster: &Cluster, node: usize) -> Result<usize> {
    let others = (0..cluster.len()).filter(|other| *other != node);
    others.map(|other| Ok(cluster.nodes()[other].log_of_run()?.matches("no leader heard").count())).sum()
}

/// Waits until other nodes lead all shards.
fn wait_for_successors(cluster: &Cluster, node: usize) -> Result<()> {
    until(WITHIN, "other leaders", || cluster.leaders().is_ok_and(|leaders| !leaders.contains(&node)))
}

/// What happens to a process.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// It dies.
    Kill,
    /// It is asked to stop, and does.
    Stop,
    /// It stands still.
    Pause,
}

impl Fault {
    fn strike(self, cluster: &mut Cluster, node: usize) -> Result<()> {
        match self {
            Fault::Kill => cluster.node(node).kill(),
            Fault::Stop => {
                let exit = cluster.node(node).stop(WITHIN)?;
                ensure!(exit.code == Some(0), "exit code {:?}\n{}", exit.code, exit.log);
            }
            Fault::Pause => cluster.node(node).pause()?,
        }
        Ok(())
    }

    fn heal(self, cluster: &mut Cluster, node: usize) -> Result<()> {
        match self {
            Fault::Kill | Fault::Stop => cluster.start_node(node),
            Fault::Pause => cluster.node(node).resume(),
        }
    }
}

/// `MERIDIAN_SEEDS=0..10` for more of them: where the faults meet the moves is a matter of moments.
#[test]
fn replicas_move_to_nodes_that_join_while_others_break() {
    for seed in seeds().unwrap_or(0..1) {
        let mut random = StdRng::seed_from_u64(seed);
        Setup::new(3).regions(&["r1"]).shards(16).run(|cluster| {
            let load = Load::start(LoadOptions::new(cluster.client_addresses()));
            load.wait_acknowledged(AROUND, WITHIN)?;
            for region in ["r2", "r3", "r1"] {
                cluster.add_node(region)?;
                for _ in 0..2 {
                    // A moment after the last change, so that much is under way.
                    load.wait_acknowledged(1 << random.random_range(0..9), WITHIN)?;
                    let node = random.random_range(0..cluster.len());
                    let fault = [Fault::Kill, Fault::Pause][random.random_range(0..2)];
                    let long = 1 << random.random_range(0..11);
                    eprintln!("seed {seed}: {fault:?} of node {node} for {long} writes");
                    fault.strike(cluster, node)?;
                    load.wait_acknowledged(long, WITHIN)?;
                    fault.heal(cluster, node)?;
                }
            }
            cluster.wait_ready()?;
            let record = load.stop()?;
            for node in 0..cluster.len() {
                record.verify(&mut cluster.client(node)?)?;
            }
            Ok(())
        });
    }
}

#[test]
fn a_node_that_stood_still_does_not_answer_from_the_past() {
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        let other = (leader + 1) % 3;
        let mut before = cluster.client(leader)?;
        before.call(&["SET", "stale", "old"])?;
        cluster.node(leader).pause()?;
        // Asked of a leader that does not yet know that it is none.
        before.send(&["GET", "stale"])?;
        cluster.client(other)?.call(&["SET", "stale", "new"])?;
        cluster.node(leader).resume()?;
        // The question came before the answer to the write: both values are right for it, but not for the next.
        let first = before.read()?;
        ensure!(matches!(first.as_str(), Some("old" | "new")), "{first:?}");
        let second = before.call(&["GET", "stale"])?;
        ensure!(second.as_str() == Some("new"), "{second:?} after {first:?}");
        cluster.wait_ready()
    });
}

#[test]
fn writers_at_a_node_that_stands_still_lose_nothing() {
    Setup::new(3).shards(4).run(|cluster| {
        let leader = cluster.busiest()?;
        let load = Load::start(LoadOptions::new(cluster.client_addresses()));
        load.wait_acknowledged(AROUND, WITHIN)?;
        cluster.node(leader).pause()?;
        load.wait_acknowledged(AROUND, WITHIN)?;
        cluster.node(leader).resume()?;
        cluster.wait_ready()?;
        load.wait_acknowledged(AROUND, WITHIN)?;
        let record = load.stop()?;
        let failures = record.failures(&[0, 1, 2]);
        ensure!(failures.is_empty(), "clients saw errors: {failures:#?}");
        record.verify(&mut cluster.client(leader)?)
    });
}

#[test]
fn without_a_majority_nothing_is_acknowledged() {
    Setup::timed(3).setting("command_timeout = \"1s\"").run(|cluster| {
        let survivor = 0;
        call_until_acknowledged(&mut cluster.client(survivor)?, &["SET", "a", "1"])?;
        cluster.node(1).kill();
        cluster.node(2).kill();
        let mut client = cluster.client(survivor)?;
        // Twice: the first may still be under way when the leader learns that it is alone.
        for _ in 0..2 {
            let refused = client.call(&["SET", "a", "2"]);
            ensure!(refused.is_err(), "acknowledged by one of three: {refused:?}");
        }
        cluster.start_node(1)?;
        cluster.wait_ready()?;
        let value = cluster.client(1)?.call(&["GET", "a"])?;
        ensure!(matches!(value.as_str(), Some("1" | "2")), "{value:?}");
        call_until_acknowledged(&mut cluster.client(survivor)?, &["SET", "a", "3"])
    });
}

#[test]
fn commands_wait_through_the_loss_of_their_leader() {
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        let mut clients: Vec<Client> = Vec::new();
        for node in (0..3).filter(|node| *node != leader) {
            for _ in 0..20 {
                clients.push(cluster.client(node)?);
            }
        }
        cluster.node(leader).kill();
        // More than one command each, sent while nobody leads.
        for (index, client) in clients.iter_mut().enumerate() {
            client.send(&["INCR", "count"])?;
            client.send(&["SET", &format!("w:{index}"), "x"])?;
        }
        let mut seen = Vec::new();
        for client in &mut clients {
            seen.push(client.read()?.as_integer().context("INCR answers a number")?);
            ensure!(client.read()? == Value::Simple("OK".into()), "SET");
        }
        seen.sort_unstable();
        ensure!(seen.iter().copied().eq(1..=40), "every increment happened once: {seen:?}");
        Ok(())
    });
}

#[test]
fn wait_counts_those_who_have_it_and_no_others() {
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        let [near, far] = [(leader + 1) % 3, (leader + 2) % 3];
        let mut clients = [cluster.client(leader)?, cluster.client(near)?];
        for client in &mut clients {
            client.call(&["SET", "a", "1"])?;
            ensure!(client.call(&["WAIT", "2", "0"])? == Value::Integer(2), "both others have it");
        }
        cluster.node(far).kill();
        for client in &mut clients {
            client.call(&["SET", "a", "2"])?;
            ensure!(client.call(&["WAIT", "2", "300"])? == Value::Integer(1), "one of the others has it");
            ensure!(client.call(&["WAIT", "1", "0"])? == Value::Integer(1), "one is enough");
            client.send(&["WAIT", "2", "0"])?;
        }
        cluster.start_node(far)?;
        for client in &mut clients {
            ensure!(client.read()? == Value::Integer(2), "until the third has it too");
        }
        Ok(())
    });
}

#[test]
fn a_pipeline_is_not_resumed_after_one_of_its_commands_has_timed_out() {
    // Several times the window, and the megabyte that a connection reads ahead.
    const LONG: usize = 200_000;
    Setup::timed(3).setting("command_timeout = \"1s\"").run(|cluster| {
        let sets = |keys: std::ops::Range<usize>| {
            keys.map(|key| format!("SET key:{key} old\r\n")).collect::<String>()
        };
        let pipelines = [
            "SET a old\r\nDBSIZE\r\n".repeat(20) + "SET last old\r\n",
            "SET a old\r\nWATCH w\r\nMULTI\r\nSET last old\r\nEXEC\r\nSET last old\r\n".to_owned(),
            "SET a old\r\nPUBLISH changed a\r\n".to_owned(),
            "MSET a old b old c old\r\nPUBLISH changed a\r\n".to_owned(),
            "MULTI\r\nSET a old\r\nSET b old\r\nEXEC\r\nPUBLISH changed a\r\n".to_owned(),
            "SET a old\r\nBLMOVE list last LEFT LEFT 0\r\n".to_owned(),
        ];
        let mut clients = pipelines.iter().map(|_| cluster.client(0)).collect::<Result<Vec<_>>>()?;
        let mut long = cluster.client(0)?;
        call_until_acknowledged(&mut long, &["RPUSH", "list", "element"])?;
        (1..3).for_each(|node| cluster.node(node).kill());
        for (client, pipeline) in clients.iter_mut().zip(&pipelines) {
            client.send_raw(pipeline.as_bytes())?;
        }
        // This is more than the node's socket holds, so the connection may close before all of it is sent.
        if long.send_raw(sets(0..LONG).as_bytes()).is_ok() {
            let replies = std::iter::from_fn(|| long.read().ok()).take(LONG).count();
            ensure!(replies < LONG / 2, "{replies} commands of the long pipeline were read");
        }
        for (client, pipeline) in clients.iter_mut().zip(&pipelines) {
            let replies = pipeline.lines().map(|_| client.read()).collect::<Result<Vec<_>, _>>()?;
            let last = replies.last().and_then(Value::as_str).unwrap_or_default();
            ensure!(last.starts_with("CLUSTERDOWN An earlier command"), "{pipeline:.40}: {last}");
        }
        (1..3).try_for_each(|node| cluster.start_node(node))?;
        cluster.wait_ready()?;
        for client in &mut clients {
            let found = client.call(&["EXISTS", "last", &format!("key:{}", LONG - 1)])?;
            ensure!(found == Value::Integer(0), "{found:?}");
        }
        Ok(())
    });
}

#[test]
fn wait_hurries_what_is_held_back() {
    Setup::new(3).shards(1).setting("surplus_delay = \"60s\"").run(|cluster| {
        let mut client = cluster.client(0)?;
        count_for_a_second(&mut client)?;
        let replicas = client.call(&["WAIT", "2", "20000"])?;
        ensure!(replicas == Value::Integer(2), "{replicas:?}");
        Ok(())
    });
}

#[test]
fn a_leader_that_holds_entries_back_hands_over_all_of_them() {
    Setup::new(3).shards(1).setting("surplus_delay = \"60s\"").run(|cluster| {
        let leader = cluster.busiest()?;
        let mut client = cluster.client((leader + 1) % 3)?;
        let count = count_for_a_second(&mut client)?;
        cluster.node(leader).stop(WITHIN)?;
        ensure!(client.call(&["INCR", "count"])? == Value::Integer(count + 1));
        Ok(())
    });
}

#[test]
fn deferred_replication_ends_when_either_follower_dies_while_idle() {
    Setup::new(3).shards(1).setting("surplus_delay = \"60s\"").run(|cluster| {
        for offset in 1..3 {
            let leader = cluster.leaders()?[1];
            let mut client = cluster.client(leader)?;
            client.call(&["DEL", "count"])?;
            let count = count_for_a_second(&mut client)?;
            let follower = (leader + offset) % 3;
            cluster.node(follower).kill();
            ensure!(client.call(&["INCR", "count"])? == Value::Integer(count + 1));
            cluster.start_node(follower)?;
            cluster.wait_ready()?;
        }
        Ok(())
    });
}

/// Meanwhile the leader learns who is quick, and begins to hold entries back from the other one.
fn count_for_a_second(client: &mut Client) -> Result<i64> {
    let mut count = 0;
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(1) {
        count += 1;
        ensure!(client.call(&["INCR", "count"])? == Value::Integer(count));
    }
    Ok(count)
}

/// Does something to a node while clients write through the others, who must not notice more than a delay. Yields
/// what became of their writes, and the longest gap since the fault.
pub(crate) fn around(
    cluster: &mut Cluster,
    node: usize,
    fault: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<(LoadRecord, Duration)> {
    let mut targets = cluster.client_addresses();
    targets.remove(node);
    let all: Vec<usize> = (0..targets.len()).collect();
    let load = Load::start(LoadOptions::new(targets));
    load.wait_acknowledged(AROUND, WITHIN)?;
    let from = load.now();
    fault(cluster)?;
    load.wait_acknowledged(AROUND, WITHIN)?;
    let to = load.now();
    let record = load.stop()?;
    let failures = record.failures(&all);
    ensure!(failures.is_empty(), "clients saw errors: {failures:#?}");
    let gap = record.longest_gap(&all, from, to);
    Ok((record, gap))
}

#[test]
fn concurrent_changes_of_a_setting_leave_all_shards_with_one_value() {
    Setup::new(3).shards(4).run(|cluster| {
        let mut clients = [cluster.client(0)?, cluster.client(1)?];
        for _ in 0..20 {
            for (client, value) in clients.iter_mut().zip([1, 500]) {
                client.send_raw(format!("CONFIG SET set-max-intset-entries {value}\r\n").as_bytes())?;
            }
            for client in &mut clients {
                ensure!(client.read()?.as_str() == Some("OK"));
            }
            let encoding = |key| -> Result<Value> {
                clients[0].pipeline(&[vec!["DEL", key], vec!["SADD", key, "1", "2"]])?;
                Ok(clients[0].call(&["OBJECT", "ENCODING", key])?)
            };
            let encodings = ["a", "b", "c", "d"].into_iter().map(encoding).collect::<Result<Vec<_>>>()?;
            ensure!(encodings.iter().all(|one| *one == encodings[0]), "{encodings:?}");
        }
        Ok(())
    });
}

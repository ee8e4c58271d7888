//! The durability `memory` against `disk`, on a fast and a slow disk, and with one voter against a redis-server.

use std::{
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Client, Cluster, RedisServer, SlowSync, can_preload};

use super::{
    Effort, setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::{Endpoint, Workload, compare},
};

const SLOW_SYNC: Duration = Duration::from_millis(2);

/// Measures all of it, with the clients at the leader of one shard.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let slow = SlowSync::new(folder.path())?;
    let [memory, disk] = [start(binary, &slow)?, start(binary, &slow)?];
    let at_leader = |name, cluster: &Cluster| {
        Ok::<_, anyhow::Error>(Endpoint::new(name, shard_leader(cluster)?, cluster.process_ids(), ()))
    };
    alter(&memory, &["--durability", "memory", "--yes"])?;
    let lone = Workload::set(1, 1);
    let pair = compare(&mut at_leader("memory", &memory)?, &mut at_leader("disk", &disk)?, lone, effort)?;
    table.ratio(&format!("{lone}, memory against disk"), Goal::at_least(1.4, 1.4), &pair);

    for (name, cluster, goal) in [("memory", &memory, Some(Goal::at_most(1.1, 1.1))), ("disk", &disk, None)] {
        if !can_preload(binary)? {
            eprintln!(
                "bench: {name} is not measured on a slow disk, which needs a dynamically linked binary"
            );
            continue;
        }
        let leader = shard_leader(cluster)?;
        let with = |delay| slow.set(delay).and_then(|()| median_millis(leader, effort));
        let rounds = effort.in_turns(|| with(SLOW_SYNC), || with(Duration::ZERO))?;
        let [slowed, fast] =
            [0, 1].map(|side| Spread::of(rounds.iter().map(|round| round[side]).collect()).median);
        ensure!(
            goal.is_some() || slowed > SLOW_SYNC.as_secs_f64() * 1e3,
            "the slow disk does not slow the log"
        );
        table.noted(
            &format!("{lone}, {name}: p50 with a sync of 2 ms against a fast one"),
            goal,
            Spread::of(rounds.iter().map(|[slowed, fast]| slowed / fast).collect()),
            format!("{slowed:.2} ms against {fast:.2} ms"),
        );
    }
    slow.set(Duration::ZERO)?;
    drop(disk);

    alter(&memory, &["--voters", "1"])?;
    let redis = RedisServer::start(&[])?.context("redis-server is not on PATH")?;
    let mut theirs = Endpoint::new("redis", redis.address(), vec![redis.process_id()], redis);
    for workload in [Workload::set(50, 1), Workload::set(50, 16)] {
        let pair = compare(&mut at_leader("memory", &memory)?, &mut theirs, workload, effort)?;
        table.ratio(
            &format!("{workload}, memory and one voter, against redis"),
            Goal::at_least(0.8, 0.8),
            &pair,
        );
    }
    Ok(())
}

fn start(binary: &Path, slow: &SlowSync) -> Result<Cluster> {
    let mut cluster = setup(binary, 3, 1).spawn()?;
    slow.form(&mut cluster)?;
    Ok(cluster)
}

fn alter(cluster: &Cluster, flags: &[&str]) -> Result<()> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[&["db", "alter", "default", "--address", &address], flags].concat())?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// The median time of a lone client's writes.
fn median_millis(address: SocketAddr, effort: Effort) -> Result<f64> {
    let mut client = Client::connect(address, Duration::from_secs(30))?;
    let begun = Instant::now();
    let mut millis = Vec::new();
    while begun.elapsed().as_secs_f64() < effort.seconds {
        let sent = Instant::now();
        client.call(&["SET", "timed", "value"])?;
        millis.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Spread::of(millis).median)
}

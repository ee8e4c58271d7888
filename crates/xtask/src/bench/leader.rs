//! The path of commands without forwarding: clients at the leader of one shard, against a redis-server.

use std::path::Path;

use anyhow::{Context, Result};
use meridian_testkit::{RedisServer, cpu_time};

use super::{
    Effort, setup, shard_leader,
    table::{Goal, ResultTable},
    throughput::{Endpoint, Pair, ThroughputRun, Workload, benchmark, compare},
    types::SCRIPT,
};

/// Against a redis-server without persistence.
const GOALS: [(Workload, f64); 3] =
    [(Workload::get(50, 1), 1.0), (Workload::get(50, 16), 1.0), (Workload::set(50, 16), 0.45)];
/// The scripts of a run, for each second that it should take.
const SCRIPTS_PER_SECOND: f64 = 100_000.0;

/// Measures reads, pipelined writes and scripts.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let redis = |arguments| RedisServer::start(arguments)?.context("redis-server is not on PATH");
    let cluster = setup(binary, 3, 1).start()?;
    let leader = shard_leader(&cluster)?;
    let mut ours = Endpoint::new("meridian", leader, cluster.process_ids(), ());
    let plain = redis(&[])?;
    let mut theirs = Endpoint::new("redis", plain.address(), vec![plain.process_id()], plain);
    for (workload, goal) in GOALS {
        let pair = compare(&mut ours, &mut theirs, workload, effort)?;
        table.ratio(&format!("{workload}, at the leader"), Goal::at_least(goal, goal), &pair);
    }
    let synced = redis(&["--appendonly", "yes", "--appendfsync", "always"])?;
    let requests = SCRIPTS_PER_SECOND * effort.seconds;
    let run = |address, processes: &[u32]| {
        let before = cpu_time(processes)?;
        let rate = benchmark(address, [50, 16], requests as u64, &[&["-r", "10000"], SCRIPT].concat())?;
        let cpu = cpu_time(processes)?.saturating_sub(before);
        Ok(ThroughputRun { rate, cpu_micros: cpu.as_secs_f64() * 1e6 / requests })
    };
    let rounds = effort
        .in_turns(|| run(leader, &cluster.process_ids()), || run(synced.address(), &[synced.process_id()]))?;
    table.ratio("EVAL at 16, against appendfsync always", Goal::at_least(0.8, 0.8), &Pair::of(rounds));
    Ok(())
}

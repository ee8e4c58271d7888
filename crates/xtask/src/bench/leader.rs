//! The path of commands without forwarding: clients at the leader of one shard, against a redis-server.

use std::path::Path;

use anyhow::{Context, Result};
use meridian_testkit::{RedisServer, cpu_time};

use super::{
    Effort, process_at, setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::{Endpoint, Pair, ThroughputRun, Workload, benchmark, compare},
    types::SCRIPT,
};

/// Against a redis-server without persistence: the least rate, and the most CPU time at the leader.
const GOALS: [(Workload, f64, f64); 3] =
    [(Workload::get(50, 1), 1.0, 1.0), (Workload::get(50, 16), 1.0, 1.0), (Workload::set(50, 16), 0.45, 1.6)];
/// The scripts of a run, for each second that it should take.
const SCRIPTS_PER_SECOND: f64 = 100_000.0;

/// Measures reads, pipelined writes and scripts.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let redis = |arguments| RedisServer::start(arguments)?.context("redis-server is not on PATH");
    let cluster = setup(binary, 3, 1).start()?;
    let leader = shard_leader(&cluster)?;
    let process = process_at(&cluster, leader)?;
    let mut ours = Endpoint::new("meridian", leader, cluster.process_ids(), ()).led_by(process);
    let plain = redis(&[])?;
    let mut theirs = Endpoint::new("redis", plain.address(), vec![plain.process_id()], plain);
    for (workload, goal, cpu_goal) in GOALS {
        let pair = compare(&mut ours, &mut theirs, workload, effort)?;
        table.ratio(&format!("{workload}, at the leader"), Goal::at_least(goal, goal), &pair);
        add_leader_cpu(table, &workload.to_string(), cpu_goal, &pair, ours.leader_micros(effort.rounds));
    }
    let synced = redis(&["--appendonly", "yes", "--appendfsync", "always"])?;
    let requests = SCRIPTS_PER_SECOND * effort.seconds;
    let run = |address, processes: &[u32]| {
        let before = cpu_time(processes)?;
        let rate = benchmark(address, [50, 16], requests as u64, &[&["-r", "10000"], SCRIPT].concat())?;
        let cpu = cpu_time(processes)?.saturating_sub(before);
        Ok(ThroughputRun { rate, cpu_micros: cpu.as_secs_f64() * 1e6 / requests })
    };
    let mut at_leader = Vec::new();
    let ours = || {
        let before = cpu_time(&[process])?;
        let measured = run(leader, &cluster.process_ids())?;
        at_leader.push(cpu_time(&[process])?.saturating_sub(before).as_secs_f64() * 1e6 / requests);
        Ok(measured)
    };
    let pair = Pair::of(effort.in_turns(ours, || run(synced.address(), &[synced.process_id()]))?);
    table.ratio("EVAL at 16, against appendfsync always", Goal::at_least(0.8, 0.8), &pair);
    add_leader_cpu(table, "EVAL at 16", 1.5, &pair, at_leader);
    Ok(())
}

/// Three replicas share the cores here, so the leader's CPU time says more about three machines than the rate does.
fn add_leader_cpu(table: &mut ResultTable, name: &str, goal: f64, pair: &Pair, micros: Vec<f64>) {
    let ratio = pair.leader_cpu_ratio(&micros);
    let note = format!("{:.2} against {:.2} µs", Spread::of(micros).median, pair.cpu_micros()[1].median);
    table.noted(
        &format!("{name}: the leader's CPU time, against Redis"),
        Goal::at_most(goal, goal),
        ratio,
        note,
    );
}

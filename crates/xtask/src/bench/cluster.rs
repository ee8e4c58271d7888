//! Clients that ask the leaders themselves, against the same clients at one process that forwards.

use std::path::Path;

use anyhow::{Result, ensure};
use meridian_testkit::{Value, cpu_time};

use super::{
    Effort, setup,
    table::{Goal, ResultTable, Spread},
    throughput::{Pair, ThroughputRun, benchmark},
};

/// Clients, and commands in each of their pipelines.
const SHAPES: [(u32, u32); 2] = [(50, 1), (50, 16)];
/// Requests of the run that finds out how many take as long as a run shall.
const PILOT: u64 = 20_000;

/// Requests per second over four shards.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let cluster = setup(binary, 3, 4).cluster_clients().start()?;
    let processes = cluster.process_ids();
    let aware = cluster.nodes()[0].cluster_listen();
    let one = cluster.client_addresses()[0];
    for command in ["get", "set"] {
        for (clients, pipeline) in SHAPES {
            let what = ["-t", command, "-r", "100000", "-d", "64"];
            let run = |is_aware: bool, requests: u64| -> Result<ThroughputRun> {
                let (address, more) = if is_aware { (aware, &["--cluster"][..]) } else { (one, &[][..]) };
                let before = cpu_time(&processes)?;
                let rate = benchmark(address, [clients, pipeline], requests, &[&what[..], more].concat())?;
                let cpu = cpu_time(&processes)?.saturating_sub(before);
                Ok(ThroughputRun { rate, cpu_micros: cpu.as_secs_f64() * 1e6 / requests as f64 })
            };
            let counts =
                [run(true, PILOT)?, run(false, PILOT)?].map(|run| (run.rate * effort.seconds) as u64);
            let rounds = effort.in_turns(|| run(true, counts[0]), || run(false, counts[1]))?;
            let name = format!(
                "{} at {pipeline}, client for Redis Cluster against one process",
                command.to_uppercase()
            );
            let cpu = rounds.iter().map(|[ours, theirs]| theirs.cpu_micros / ours.cpu_micros).collect();
            table.ratio(&name, Goal::at_least(1.2, 1.5), &Pair::of(rounds));
            // The clients run on the same machine and take most of it where servers take little.
            table.add(
                &format!("{name}: requests for the same CPU"),
                Goal::at_least(1.2, 1.5),
                Spread::of(cpu),
            );
        }
    }
    let keys = cluster.client(0)?.call(&["DBSIZE"])?;
    ensure!(keys != Value::Integer(0), "nothing was written");
    Ok(())
}

//! Compares the binary with another meridian, such as a release: one shard each, with the clients at its leader.

use std::path::Path;

use anyhow::Result;

use super::{
    Effort, setup, shard_leader,
    table::{Goal, ResultTable},
    throughput::{Endpoint, Pair, Workload, interleave},
};

const WORKLOADS: [Workload; 6] = [
    Workload::set(1, 1),
    Workload::set(50, 1),
    Workload::set(50, 16),
    Workload::get(1, 1),
    Workload::get(50, 1),
    Workload::get(50, 16),
];

/// Runs each workload on both, in turns. Each round has new clusters, because the layout of a process's memory affects its speed.
pub(super) fn measure(binary: &Path, other: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let start = |name, binary| -> Result<_> {
        let cluster = setup(binary, 3, 1).start()?;
        Ok(Endpoint::new(name, shard_leader(&cluster)?, cluster.process_ids(), cluster))
    };
    let mut rounds = WORKLOADS.map(|_| Vec::new());
    for _ in 0..effort.rounds {
        let mut ours = start("meridian", binary)?;
        let mut theirs = start("the other binary", other)?;
        for (workload, rounds) in WORKLOADS.into_iter().zip(&mut rounds) {
            rounds.push(interleave(&mut ours, &mut theirs, workload, effort)?);
        }
    }
    for (workload, pair) in WORKLOADS.into_iter().zip(rounds.map(Pair::of)) {
        table.ratio(&format!("{workload}, against the other binary"), Goal::at_least(1.0, 1.0), &pair);
        let [ours, theirs] = pair.cpu_micros();
        table.noted(&format!("{workload}: CPU µs"), None, ours, format!("against {:.2}", theirs.median));
    }
    Ok(())
}

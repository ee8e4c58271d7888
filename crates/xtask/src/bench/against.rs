//! Compares the binary with another meridian, such as a release. The clients are at the leader of the first shard.

use std::path::Path;

use anyhow::Result;

use super::{
    Effort, process_at, setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::{Endpoint, Pair, Workload, interleave},
};

/// The number of shards, and what the clients do.
const WORKLOADS: [(u32, Workload); 8] = [
    (1, Workload::set(1, 1)),
    (1, Workload::set(50, 1)),
    (1, Workload::set(50, 16)),
    (1, Workload::get(1, 1)),
    (1, Workload::get(50, 1)),
    (1, Workload::get(50, 16)),
    (4, Workload::set(50, 16)),
    (4, Workload::get(50, 16)),
];

/// Runs each workload on both, in turns. Each round has new clusters, because the layout of a process's memory affects its speed.
pub(super) fn measure(binary: &Path, other: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    for workloads in WORKLOADS.chunk_by(|one, next| one.0 == next.0) {
        let shards = workloads[0].0;
        let start = |name, binary| -> Result<_> {
            let cluster = setup(binary, 3, shards).start()?;
            let leader = shard_leader(&cluster)?;
            let process = process_at(&cluster, leader)?;
            Ok(Endpoint::new(name, leader, cluster.process_ids(), cluster).led_by(process))
        };
        let mut rounds = vec![(Vec::new(), [Vec::new(), Vec::new()]); workloads.len()];
        for _ in 0..effort.rounds {
            let mut ours = start("meridian", binary)?;
            let mut theirs = start("the other binary", other)?;
            for ((_, workload), (runs, at_leader)) in workloads.iter().zip(&mut rounds) {
                runs.push(interleave(&mut ours, &mut theirs, *workload, effort)?);
                at_leader[0].extend(ours.leader_micros(1));
                at_leader[1].extend(theirs.leader_micros(1));
            }
        }
        for ((_, workload), (runs, at_leader)) in workloads.iter().zip(rounds) {
            let name = format!("{workload}, --shards {shards}");
            table.ratio(
                &format!("{name}, against the other binary"),
                Goal::at_least(1.0, 1.0),
                &Pair::of(runs),
            );
            let [ours, theirs] = at_leader.map(Spread::of);
            table.noted(
                &format!("{name}: the leader's CPU µs"),
                None,
                ours,
                format!("against {:.2}", theirs.median),
            );
        }
    }
    Ok(())
}

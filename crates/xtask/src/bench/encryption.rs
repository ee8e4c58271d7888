//! Compares a cluster that encrypts its data directories with one that does not: one shard each, with the clients at
//! its leader.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use meridian_testkit::Setup;

use super::{
    Effort, setup, shard_leader,
    table::{Goal, ResultTable},
    throughput::{Endpoint, Workload, compare},
};
use crate::process::output;

const WORKLOADS: [Workload; 2] = [Workload::set(50, 16), Workload::set(50, 64)];

/// Runs each workload on both, in turns.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let key = folder.path().join("node.key");
    output(Command::new(binary).args(["key", "create"]).arg(&key))?;
    let start = |name, setup: Setup, is_encrypted| -> Result<_> {
        let cluster = setup.start()?;
        let has_keys = cluster.nodes().iter().map(|node| node.data().join("keys").exists());
        ensure!(has_keys.eq([is_encrypted; 3]), "not all nodes of the {name} cluster are {name}");
        Ok(Endpoint::new(name, shard_leader(&cluster)?, cluster.process_ids(), cluster))
    };
    let with_key = setup(binary, 3, 1).setting(&format!("key_file = {:?}", key.display().to_string()));
    let mut encrypted = start("encrypted", with_key, true)?;
    let mut plain = start("plain", setup(binary, 3, 1), false)?;
    for workload in WORKLOADS {
        let pair = compare(&mut encrypted, &mut plain, workload, effort)?;
        table.ratio(&format!("{workload}, encrypted against plain"), Goal::at_least(0.95, 0.95), &pair);
        let [encrypted, plain] = pair.cpu_micros();
        table.noted(
            &format!("{workload}, encrypted: CPU µs"),
            None,
            encrypted,
            format!("against {:.2}", plain.median),
        );
    }
    Ok(())
}

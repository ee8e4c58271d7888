//! Compares a cluster that archives its changes to a folder with one that does not: one shard each, with the clients at
//! its leader. The folder is on the nodes' disk, which a bucket would spare. It also times a restore from that archive.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, Value, until};
use serde_json::Value as Json;

use super::{
    Effort,
    backup::administer,
    setup, shard_leader,
    table::{Goal, ResultTable, Spread},
    throughput::{Endpoint, Workload, compare},
};
use crate::process::output;

const WORKLOADS: [Workload; 2] = [Workload::set(50, 16), Workload::set(50, 64)];
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs each workload on both, in turns.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let with = setup(binary, 3, 1).start()?;
    let without = setup(binary, 3, 1).start()?;
    let folder = with.nodes()[0].folder().join("backups");
    let path = folder.to_str().context("the path is not UTF-8")?;
    administer(&with, &["backup", "schedule", path, "--every", "24h", "--keep", "1d", "--archive", "1d"])?;
    wait_archived(&with)?;
    measure_replay(binary, &with, &folder, effort, table)?;
    let mut archived = Endpoint::new("archived", shard_leader(&with)?, with.process_ids(), ());
    let mut plain = Endpoint::new("plain", shard_leader(&without)?, without.process_ids(), ());
    for workload in WORKLOADS {
        let pair = compare(&mut archived, &mut plain, workload, effort)?;
        table.ratio(&format!("{workload}, archived against plain"), Goal::at_least(0.90, 0.90), &pair);
        let [archived, plain] = pair.cpu_micros();
        table.noted(
            &format!("{workload}, archived: CPU µs"),
            None,
            archived,
            format!("against {:.2}", plain.median),
        );
    }
    wait_archived(&with)
}

/// Times whole restores to a file. The backup is empty, so every key comes from the archive.
fn measure_replay(
    binary: &Path,
    cluster: &Cluster,
    folder: &Path,
    effort: Effort,
    table: &mut ResultTable,
) -> Result<()> {
    let mut client = cluster.client(0)?;
    let changes = 2 * effort.keys;
    let keys = effort.keys / 10;
    for first in (0..changes).step_by(1000) {
        // A prime stride, so that consecutive changes do not go to neighbouring keys.
        let set = |at| vec!["SET".to_owned(), format!("key:{:012}", at * 7919 % keys), format!("{at:064}")];
        let replies = client.pipeline(&(first..first + 1000).map(set).collect::<Vec<_>>())?;
        ensure!(replies.iter().all(|reply| *reply == Value::Simple("OK".into())), "{replies:?}");
    }
    client.call(&["SWAPDB", "14", "15"])?;
    until(WAIT_TIMEOUT, "the last change in the archive", || {
        let events = output(Command::new(binary).args(["backup", "events"]).arg(folder));
        events.is_ok_and(|events| events.contains("SWAPDB"))
    })?;
    let mut rates = Vec::new();
    for round in 0..effort.rounds {
        let mut restore = Command::new(binary);
        let begun = Instant::now();
        restore.args(["backup", "restore"]).arg(folder).args(["--db", "default", "--at", "latest"]);
        let said = output(restore.arg("--to-file").arg(folder.with_file_name(format!("{round}.rdb"))))?;
        rates.push(changes as f64 / begun.elapsed().as_secs_f64());
        ensure!(said.contains(&format!(" {keys} keys")), "{said}");
    }
    let goal = Goal::at_least(500_000.0, 500_000.0);
    let note = format!("{changes} SETs of {keys} keys");
    table.noted("restore to a point in time: changes/s", goal, Spread::of(rates), note);
    Ok(())
}

/// Waits until the archive has all changes. Changes that were dropped buy no speed.
fn wait_archived(cluster: &Cluster) -> Result<()> {
    until(WAIT_TIMEOUT, "a backup, and an archive without lag or gap", || {
        let status = administer(cluster, &["backup", "status", "--json"]).unwrap_or_default();
        let status: Json = serde_json::from_str(&status).unwrap_or_default();
        let database = &status["databases"][0];
        database["lag_ms"] == 0 && database["backup"].as_str().is_some_and(|name| name.ends_with("-1"))
    })
}

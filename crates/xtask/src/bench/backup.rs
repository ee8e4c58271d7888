//! The latency that a scheduled backup and its restore test add to the clients of another database on the same shard.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{Cluster, Value, until};

use super::{
    Effort,
    open_loop::{OpenLoopLoad, TimedReply},
    setup, shard_leader,
    stalls::Watch,
    table::{Goal, ResultTable, Spread},
};

const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The load runs in slices of this length, until the backup has ended.
const SLICE: Duration = Duration::from_millis(200);
/// The name, the request and the reply of each measured command. Each is sent 1000 times a second.
const COMMANDS: [(&str, &str, &str); 2] =
    [("GET", "GET read\r\n", "$1\r\nx\r\n"), ("SET", "SET written x\r\n", "+OK\r\n")];

/// Measures at the shard's leader, which reads the keys for every backup. The nodes take turns at testing it.
pub(super) fn measure(binary: &Path, effort: Effort, table: &mut ResultTable) -> Result<()> {
    let cluster = setup(binary, 3, 1).start()?;
    fill(&cluster, effort.keys)?;
    let leader = shard_leader(&cluster)?;
    let folder = cluster.nodes()[0].folder();
    let mut took = Vec::new();
    let during_backup = || {
        let destination = folder.join(format!("backups-{}", took.len()));
        let begun = Instant::now();
        let tails = tails_during(leader, folder, || back_up(&cluster, &destination))?;
        took.push(begun.elapsed().as_secs_f64());
        check_tested(&cluster)?;
        fs::remove_dir_all(destination)?;
        Ok(tails)
    };
    let idle = || {
        thread::sleep(Duration::from_secs_f64(effort.seconds * 2.0));
        Ok(())
    };
    let rounds = effort.in_turns(during_backup, || tails_during(leader, folder, idle))?;
    let took = Spread::of(took).median;
    for (index, (command, ..)) in COMMANDS.into_iter().enumerate() {
        let added = rounds.iter().map(|[with, without]| with[index] - without[index]).collect();
        let without = Spread::of(rounds.iter().map(|[_, without]| without[index]).collect()).median;
        table.noted(
            &format!("{command} during the backup and test of another database: ms added to p99"),
            Goal::at_most(2.0, 1.0),
            Spread::of(added),
            format!("{without:.2} ms without; {} keys in {took:.1} s", effort.keys),
        );
    }
    Ok(())
}

/// Runs `meridian` against the cluster, and returns its output.
pub(super) fn administer(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[arguments, &["--address", &address]].concat())?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Creates the database to back up, and the key that the load reads in `default`.
fn fill(cluster: &Cluster, keys: u64) -> Result<()> {
    let mut client = cluster.client(0)?;
    client.call(&["SET", "read", "x"])?;
    administer(cluster, &["db", "create", "large"])?;
    let variables = administer(cluster, &["db", "env", "large"])?;
    let login = variables.split_once("redis://").and_then(|(_, url)| url.split_once('@')?.0.split_once(':'));
    let (user, password) = login.context("`db env` has printed no credentials")?;
    client.call(&["AUTH", user, password])?;
    for first in (0..keys).step_by(1000) {
        let set = |at| vec!["SET".to_owned(), format!("key:{at:012}"), format!("{at:064}")];
        let replies = client.pipeline(&(first..keys.min(first + 1000)).map(set).collect::<Vec<_>>())?;
        ensure!(replies.iter().all(|reply| *reply == Value::Simple("OK".into())), "{replies:?}");
    }
    Ok(())
}

/// Sets a schedule, which begins a backup, and waits for the manifest. Asking the cluster would take CPU from it.
fn back_up(cluster: &Cluster, destination: &Path) -> Result<()> {
    let path = destination.to_str().context("the path is not UTF-8")?;
    administer(cluster, &["backup", "schedule", path, "--keep", "1d", "--archive", "off"])?;
    until(BACKUP_TIMEOUT, "the manifest", || {
        let mut backups = fs::read_dir(destination).into_iter().flatten().flatten();
        backups.any(|backup| backup.path().join("manifest.json").exists())
    })
}

fn check_tested(cluster: &Cluster) -> Result<()> {
    until(WAIT_TIMEOUT, "two databases with a good backup", || {
        administer(cluster, &["backup", "status"])
            .is_ok_and(|status| status.lines().filter(|line| line.trim_end().ends_with(" ok")).count() == 2)
    })
}

/// The 99th percentile of each command while `work` runs, in milliseconds. Stalls of the disk under `folder` are left out:
/// only here do the backups share a disk with the logs.
fn tails_during(address: SocketAddr, folder: &Path, work: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
    let watch = Watch::start(folder)?;
    let has_ended = AtomicBool::new(false);
    let load = |request: &str, reply| -> Result<Vec<TimedReply>> {
        let slice = OpenLoopLoad { connections: 4, interval: Duration::from_millis(1), lasts: SLICE, reply };
        let mut answers = Vec::new();
        while !has_ended.load(Relaxed) {
            answers.extend(slice.run(address, || request.to_owned())?);
        }
        Ok(answers)
    };
    let (worked, loads) = thread::scope(|scope| {
        let loads = COMMANDS.map(|(_, request, reply)| scope.spawn(move || load(request, reply)));
        let worked = work();
        has_ended.store(true, Relaxed);
        (worked, loads.map(|load| load.join().map_err(|_| anyhow!("the load has panicked"))))
    });
    let stalls = watch.finish()?;
    worked?;
    let tails = loads.into_iter().map(|answers| {
        let answers = answers??.into_iter().filter(|answer| !stalls.met(answer));
        let mut latencies: Vec<Duration> = answers.map(|answer| answer.latency).collect();
        latencies.sort();
        let tail = latencies.get(latencies.len() * 99 / 100).context("the disk has stalled all the time")?;
        Ok(tail.as_secs_f64() * 1e3)
    });
    tails.collect()
}

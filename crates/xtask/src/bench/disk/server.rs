//! Starts the servers of the benchmarks about disks, and measures what their processes use.

use std::{
    ffi::OsString,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Cluster, cpu_time, disk_traffic, until, within_every};

use super::{
    Bench, CACHE,
    load::{self, Access, Data, Served, Traffic},
};
use crate::bench::{
    Effort, setup,
    table::{Goal, ResultTable, Spread},
    throughput::{Pair, ThroughputRun},
};

/// Only ends a step that hangs.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3600);

/// A cluster of one shard whose nodes have the small memory, and may use their disks.
pub(super) fn start(bench: Bench<'_>, nodes: usize) -> Result<Cluster> {
    let cluster = setup(bench.binary, nodes, 1).http().wrapper(&bench.groups.wrapper()).start()?;
    let maxdata = (bench.data_bytes * 3).max(4 << 30).to_string();
    cluster.client(0)?.call(&["CONFIG", "SET", "maxmemory", CACHE, "maxdata", &maxdata])?;
    Ok(cluster)
}

/// The output of a command for the first node, which must succeed.
pub(super) fn ask(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let address = cluster.nodes()[0].listen().to_string();
    let output = cluster.command(&[arguments, &["--address", &address]].concat())?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Kills the first node and starts it again. Returns the seconds until it serves a key, and its CPU seconds until then.
pub(super) fn restart(cluster: &mut Cluster) -> Result<[f64; 2]> {
    let begun = Instant::now();
    cluster.node(0).kill();
    cluster.start_node(0)?;
    within_every(Duration::from_millis(5), STEP_TIMEOUT, "a restarted node", || {
        let length = cluster.client(0).ok()?.call(&["STRLEN", "key:000000000000"]).ok()?;
        length.as_integer().filter(|length| *length > 0)
    })?;
    Ok([begun.elapsed(), cpu_time(&cluster.process_ids()[..1])?].map(|time| time.as_secs_f64()))
}

/// Overwrites one key of 10 KB until the first node has written another snapshot. A replay then has next to nothing to do.
pub(super) fn await_snapshot(cluster: &Cluster) -> Result<()> {
    let folder = cluster.nodes()[0].data().join("snapshots");
    let files = || -> Result<Vec<OsString>> {
        let names = folder.read_dir()?.flatten().map(|entry| entry.file_name());
        Ok(names
            .filter(|name| {
                name.to_string_lossy().starts_with("0000000001")
                    && name.to_string_lossy().ends_with(".snapshot")
            })
            .collect())
    };
    let before = files()?;
    let mut client = cluster.client(0)?;
    let filler = "x".repeat(10_000);
    let begun = Instant::now();
    while files()?.iter().all(|name| before.contains(name)) {
        ensure!(begun.elapsed() < STEP_TIMEOUT, "no snapshot was written");
        client.pipeline(&vec![vec!["SET", "filler", &filler]; 20])?;
    }
    Ok(())
}

/// A process with its data.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) address: SocketAddr,
    pub(super) process: u32,
    pub(super) login: Option<(String, String)>,
    pub(super) data: Data,
}

/// One run, with what the server has used for each request.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) served: Served,
    pub(super) cpu_micros: f64,
    /// Read from the device, and written to it.
    pub(super) bytes: [f64; 2],
}

impl Server {
    pub(super) fn of(cluster: &Cluster, node: usize, data: Data) -> Result<Server> {
        let process = cluster.nodes()[node].process_id().context("the node has died")?;
        Ok(Server { address: cluster.nodes()[node].client_listen(), process, login: None, data })
    }

    pub(super) fn send(&self, traffic: Traffic, seconds: f64) -> Result<Served> {
        load::run(self.address, self.login.as_ref(), self.data, traffic, seconds)
    }

    /// Runs the traffic. The costs include the checkpoints and merges that follow it.
    pub(super) fn run(&self, traffic: Traffic, seconds: f64) -> Result<Run> {
        let before = (cpu_time(&[self.process])?, disk_traffic(self.process)?);
        let served = self.send(traffic, seconds)?;
        if traffic.access != Access::Get {
            self.await_calm()?;
        }
        let after = (cpu_time(&[self.process])?, disk_traffic(self.process)?);
        let requests = served.requests as f64;
        let cpu_micros = after.0.saturating_sub(before.0).as_secs_f64() * 1e6 / requests;
        Ok(Run {
            served,
            cpu_micros,
            bytes: [0, 1].map(|way| (after.1[way] - before.1[way]) as f64 / requests),
        })
    }

    /// Reads the hot keys, so that the server's caches have them.
    pub(super) fn warm(&self) -> Result<()> {
        let mut requests = 0;
        while requests < 8 * super::HOT_KEYS {
            requests += self.send(Traffic::of(Access::Get, 16, 100), 0.5)?.requests;
        }
        Ok(())
    }

    /// Waits until the process takes less than a twentieth of a core.
    pub(super) fn await_calm(&self) -> Result<()> {
        const WINDOW: Duration = Duration::from_secs(1);
        until(STEP_TIMEOUT, "an idle server", || {
            let before = cpu_time(&[self.process]);
            thread::sleep(WINDOW);
            // The next request finds out that it has died.
            before
                .ok()
                .zip(cpu_time(&[self.process]).ok())
                .is_none_or(|(before, after)| after.saturating_sub(before) < WINDOW / 20)
        })
    }
}

/// The runs of two servers, round by round.
pub(super) struct Rounds(pub(super) Vec<[Run; 2]>);

impl Rounds {
    pub(super) fn of([ours, theirs]: [&Server; 2], traffic: Traffic, effort: Effort) -> Result<Rounds> {
        if traffic.hot_percent > 0 {
            [ours, theirs].iter().try_for_each(|server| server.warm())?;
        }
        effort
            .in_turns(|| ours.run(traffic, effort.seconds), || theirs.run(traffic, effort.seconds))
            .map(Rounds)
    }

    /// Adds the ratio of the rates, and one of the CPU times.
    pub(super) fn add_to(&self, table: &mut ResultTable, name: &str, rate: Option<f64>, cpu: Option<f64>) {
        let runs = |runs: &[Run; 2]| {
            runs.map(|run| ThroughputRun { rate: run.served.rate, cpu_micros: run.cpu_micros })
        };
        table.ratio(
            name,
            rate.map(|rate| Goal::at_least(rate, rate)),
            &Pair::of(self.0.iter().map(runs).collect()),
        );
        let median = |side: usize, way: usize| {
            Spread::of(self.0.iter().map(|runs| runs[side].bytes[way]).collect()).median
        };
        let note = format!(
            "per request, {:.0} B read and {:.0} B written, against {:.0} and {:.0}",
            median(0, 0),
            median(0, 1),
            median(1, 0),
            median(1, 1)
        );
        let ratios = self.0.iter().map(|[ours, theirs]| ours.cpu_micros / theirs.cpu_micros).collect();
        table.noted(
            &format!("{name}: CPU"),
            cpu.map(|cpu| Goal::at_most(cpu, cpu)),
            Spread::of(ratios),
            note,
        );
    }
}

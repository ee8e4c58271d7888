//! Sidekiq in Sentinel mode, which puts every worker on the leader. Its `BRPOP` removes a job for good, so a job that is
//! handed to a dead connection is lost.

use std::{collections::BTreeSet, fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Context, Result, bail};
use meridian_testkit::{Client, Cluster, External, Setup, until};
use tempfile::TempDir;

use super::library::is_installed_for_full_tier;
use crate::WITHIN;

const THREADS: usize = 5;

/// A worker process and a process that pushes jobs.
struct Application {
    processes: Vec<External>,
    folder: TempDir,
    wanted: usize,
}

impl Application {
    fn start(cluster: &Cluster) -> Result<Application> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/sidekiq_app.rb");
        let folder = tempfile::tempdir()?;
        for name in ["wanted", "pushed", "ran"] {
            fs::write(folder.path().join(name), "")?;
        }
        let sentinels: Vec<String> = cluster.client_addresses().iter().map(SocketAddr::to_string).collect();
        let mut worker = Command::new("sidekiq");
        worker.args(["--concurrency", &THREADS.to_string(), "--require"]);
        let mut processes = Vec::new();
        for mut command in [worker, Command::new("ruby")] {
            command.arg(&script).env("FOLDER", folder.path()).env("SENTINELS", sentinels.join(","));
            processes.push(External::start(&mut command)?);
        }
        Ok(Application { processes, folder, wanted: 0 })
    }

    /// The numbers of the jobs in the file `pushed` or `ran`.
    fn jobs(&self, name: &str) -> BTreeSet<u64> {
        let text = fs::read_to_string(self.folder.path().join(name)).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    /// Waits until `count` more jobs have been pushed without an error, and all of those have run.
    fn run_jobs(&mut self, count: usize) -> Result<()> {
        self.wanted += count;
        fs::write(self.folder.path().join("wanted"), self.wanted.to_string())?;
        let outcome = until(WITHIN, "every pushed job runs", || {
            let pushed = self.jobs("pushed");
            pushed.len() == self.wanted && pushed.is_subset(&self.jobs("ran"))
        });
        if let Some(ended) = self.processes.iter_mut().position(External::has_ended) {
            bail!("a process has ended: {}", self.processes.remove(ended).finish(WITHIN)?);
        }
        outcome.with_context(|| {
            let pushed = self.jobs("pushed");
            format!("of {} pushed jobs, {:?} never ran", pushed.len(), &pushed - &self.jobs("ran"))
        })
    }
}

fn are_all_threads_blocked(client: &mut Client) -> bool {
    let wanted = format!("blocked_clients:{THREADS}");
    let info = client.call(&["INFO", "clients"]);
    info.is_ok_and(|info| info.as_str().is_some_and(|text| text.lines().any(|line| line == wanted)))
}

#[test]
fn every_job_runs_that_is_pushed_after_the_workers_node_is_killed() -> Result<()> {
    if !is_installed_for_full_tier("Sidekiq", Command::new("sidekiq").arg("--version"))? {
        return Ok(());
    }
    Setup::new(3).run(|cluster| {
        let leader = cluster.busiest()?;
        let mut client = cluster.client(leader)?;
        let mut application = Application::start(cluster)?;
        until(WITHIN, "idle workers at the leader", || are_all_threads_blocked(&mut client))?;
        // A worker's BRPOP times out after two seconds. These jobs renew the calls, so that they outlast the election.
        application.run_jobs(2 * THREADS)?;
        until(WITHIN, "idle workers at the leader", || are_all_threads_blocked(&mut client))?;
        cluster.node(leader).kill();
        application.run_jobs(10 * THREADS)
    });
    Ok(())
}

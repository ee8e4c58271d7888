//! The machines, each a network namespace with its files from `meridian setup`, and their bucket.

use std::{
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use meridian_testkit::{Network, Process, binary, log_complaints, memory, within_every};
use serde_json::Value as Json;
use tempfile::TempDir;

use crate::{
    WITHIN,
    backups::s3::{BUCKET, S3},
};

pub(super) const MACHINES: usize = 5;
/// The limit for a repair, or for the backups of all databases.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Machines {
    pub(super) nodes: Vec<Process>,
    network: Network,
    bucket: S3,
    folder: TempDir,
}

impl Machines {
    /// `None` if the test is skipped.
    pub(super) fn set_up() -> Result<Option<Machines>> {
        let Some(network) = Network::new(MACHINES)? else { return Ok(None) };
        let folder = tempfile::Builder::new().prefix("meridian-everything-").tempdir()?;
        let process = |machine| {
            Process::new(format!("machine {machine}"), folder.path().join(format!("{machine}.log")))
        };
        let nodes = (0..MACHINES).map(process).collect();
        let bucket = S3::start_at(network.outside_address())?.with_full_pages();
        let hosts: Vec<String> =
            (0..MACHINES).map(|machine| format!("{}=fra/z{machine}", network.address(machine))).collect();
        let machines = Machines { nodes, network, bucket, folder };
        machines.admin(&format!("setup {} --backups s3://{BUCKET}/kv", hosts.join(" ")))?;
        Ok(Some(machines))
    }

    /// Keeps the folder after the test.
    pub(super) fn keep(&mut self) -> &Path {
        self.folder.disable_cleanup(true);
        self.folder.path()
    }

    /// A file of the administrator.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join("cluster/admin").join(name)
    }

    pub(super) fn client_addresses(&self) -> Vec<SocketAddr> {
        (0..MACHINES).map(|machine| (self.network.address(machine), 6380).into()).collect()
    }

    fn prepare(&self, mut command: Command, line: &str) -> Command {
        command.args(line.split_whitespace()).current_dir(&self.folder).env_clear();
        command.envs(env::var_os("PATH").map(|path| ("PATH", path))).envs(self.bucket.environment());
        command
    }

    fn output(&self, line: &str) -> Result<Output> {
        Ok(self.prepare(Command::new(binary()?), line).env("MERIDIAN_PROFILE", "cluster/admin").output()?)
    }

    /// The output of an administration command that must succeed.
    pub(super) fn admin(&self, line: &str) -> Result<String> {
        let output = self.output(line)?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The JSON of a report, whatever its exit code.
    fn report(&self, line: &str) -> Result<Json> {
        let output = self.output(&format!("{line} --json"))?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{line}: {output:?}"))
    }

    /// Repeats a report until `obstacle` finds none in it, or fails.
    pub(super) fn until(&self, line: &str, obstacle: impl Fn(&Json) -> Result<Option<String>>) -> Result<()> {
        let mut last = String::new();
        let ended = within_every(POLL_INTERVAL, SETTLE_TIMEOUT, line, || {
            match self
                .report(line)
                .map_or_else(|error| Ok(Some(error.to_string())), |report| obstacle(&report))
            {
                Ok(Some(found)) => last = found,
                ended => return Some(ended.map(drop)),
            }
            None
        });
        ended.context(last)?
    }

    pub(super) fn node_id(&self, machine: usize) -> Result<u64> {
        let status = self.report("status")?;
        let address = format!("{}:7400", self.network.address(machine));
        let node = status["nodes"].as_array().into_iter().flatten().find(|node| node["address"] == address);
        node.and_then(|node| node["id"].as_u64()).with_context(|| format!("no node has {address}"))
    }

    fn data(&self, machine: usize) -> PathBuf {
        self.folder.path().join(format!("data-{machine}"))
    }

    pub(super) fn start(&mut self, machine: usize) -> Result<()> {
        let mut command = self.prepare(self.network.command(machine, &binary()?), "start --config node.toml");
        command.current_dir(self.folder.path().join(format!("cluster/{}", self.network.address(machine))));
        // A day of automatic scaling takes five minutes.
        command.env("MERIDIAN_REBALANCE_AFTER", "1s").arg("--data").arg(self.data(machine));
        self.nodes[machine].start(&mut command, None)
    }

    pub(super) fn stop(&mut self, machine: usize) -> Result<()> {
        let exit = self.nodes[machine].stop(WITHIN)?;
        ensure!(exit.code == Some(0), "{exit:?}");
        Ok(())
    }

    /// Kills a node, and deletes its data.
    pub(super) fn wipe(&mut self, machine: usize) -> Result<()> {
        self.nodes[machine].kill();
        Ok(fs::remove_dir_all(self.data(machine))?)
    }

    /// Cuts or mends the lines between a machine and all others.
    pub(super) fn connect(&self, machine: usize, is_connected: bool) -> Result<()> {
        let change = if is_connected { Network::mend } else { Network::cut };
        let mut others = (0..MACHINES).filter(|other| *other != machine);
        others.try_for_each(|other| {
            change(&self.network, machine, other).and(change(&self.network, other, machine))
        })
    }

    /// Makes a cluster without a backup schedule.
    pub(super) fn form(&mut self) -> Result<()> {
        (0..MACHINES).try_for_each(|machine| self.start(machine))?;
        self.admin("init --bare").and_then(|_| super::findings::until_redundant(self))
    }

    pub(super) fn restore(&self) -> Result<()> {
        self.admin(&format!(
            "backup restore s3://{BUCKET}/kv --at latest --backup-key-file cluster/admin/backup.key"
        ))
        .map(drop)
    }

    /// A node's bytes of memory and of disk.
    pub(super) fn usage(&self, machine: usize) -> Result<[u64; 2]> {
        // `du` fails for a file that is deleted meanwhile, but still prints the total.
        let total =
            Command::new("du").args(["--summarize", "--block-size=1"]).arg(self.data(machine)).output()?;
        let stored = str::from_utf8(&total.stdout)?.split('\t').next().unwrap_or_default().parse()?;
        Ok([memory(self.nodes[machine].process_id().context("it has ended")?)?, stored])
    }

    pub(super) fn check_logs(&self) -> Result<()> {
        for node in &self.nodes {
            let complaints = log_complaints(node.log(), &[]);
            ensure!(complaints.is_empty(), "{complaints:#?}");
        }
        Ok(())
    }

    pub(super) fn check_findings(&self, allowed: &[&str]) -> Result<()> {
        let logs =
            self.nodes.iter().map(|node| fs::read_to_string(node.log())).collect::<Result<String, _>>()?;
        let found: Vec<&str> = super::findings::unexplained(&logs, allowed).collect();
        ensure!(
            found.is_empty(),
            "{} findings without a cause: {:#?}",
            found.len(),
            &found[..found.len().min(20)]
        );
        Ok(())
    }
}

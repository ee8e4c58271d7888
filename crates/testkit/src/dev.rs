//! `meridian dev`: a cluster in one process.

use std::{
    fs::{self, File},
    net::SocketAddr,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{
    Client, Process,
    cluster::{self, REPLY_TIMEOUT, binary, without_settings},
    wait::until,
};

/// How long it may take to be ready, on a machine that is busy with other tests.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A running `meridian dev`.
#[derive(Debug)]
pub struct Dev {
    binary: PathBuf,
    process: Process,
    stdout: PathBuf,
    greeting: String,
    _folder: TempDir,
}

impl Dev {
    /// Starts one at a free port, with further arguments, and waits until it says that it is ready.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start(arguments: &[&str]) -> Result<Dev> {
        Dev::start_with(arguments, [])
    }

    /// The same, with further variables in its environment.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_with<'a>(
        arguments: &[&str],
        environment: impl IntoIterator<Item = (&'a str, &'a Path)>,
    ) -> Result<Dev> {
        Dev::of(binary()?, arguments, environment)
    }

    /// The same of another binary.
    ///
    /// # Errors
    /// If it does not start.
    pub fn of<'a>(
        binary: PathBuf,
        arguments: &[&str],
        environment: impl IntoIterator<Item = (&'a str, &'a Path)>,
    ) -> Result<Dev> {
        let folder = tempfile::tempdir()?;
        let stdout = folder.path().join("stdout");
        let mut command = Command::new(std::path::absolute(&binary)?);
        // Snapshot files go there.
        command.current_dir(folder.path());
        without_settings(&mut command);
        command.envs(environment);
        // It is killed, and cannot remove what it has put there.
        command.env("TMPDIR", folder.path()).args(["dev", "--port", "0"]).args(arguments);
        let mut process = Process::new("meridian dev".to_owned(), folder.path().join("log"));
        process.start(&mut command, Some(Stdio::from(File::create(&stdout)?)))?;
        let mut dev = Dev { binary, process, stdout, greeting: String::new(), _folder: folder };
        until(READY_TIMEOUT, "the greeting", || {
            dev.greeting = fs::read_to_string(&dev.stdout).unwrap_or_default();
            dev.process.has_ended() || dev.greeting.contains("redis-cli")
        })?;
        ensure!(dev.greeting.contains("redis-cli"), "it ended: {}{}", dev.greeting, dev.log_of_run()?);
        Ok(dev)
    }

    /// What it says when it is ready.
    pub fn greeting(&self) -> &str {
        &self.greeting
    }

    /// The second word of the line that begins with this one.
    ///
    /// # Errors
    /// If there is no such line.
    pub fn said(&self, word: &str) -> Result<&str> {
        let mut lines = self.greeting.lines().map(str::split_whitespace);
        let line = lines.find_map(|mut words| (words.next() == Some(word)).then(|| words.next()).flatten());
        line.with_context(|| format!("no line with {word}:\n{}", self.greeting))
    }

    /// Where it keeps its data.
    ///
    /// # Errors
    /// If it does not say.
    pub fn data(&self) -> Result<&Path> {
        self.said("data").map(Path::new)
    }

    /// Where its first node is reached by administrators.
    ///
    /// # Errors
    /// If it does not say.
    pub fn node_address(&self) -> Result<&str> {
        let mut nodes = self.greeting.lines().filter_map(|line| line.trim_start().strip_prefix("node"));
        nodes.next().and_then(|node| node.split_whitespace().nth(1)).context("no node")
    }

    /// Runs a subcommand of the binary against its first node, and answers what that prints.
    ///
    /// # Errors
    /// If it fails.
    pub fn ask(&self, arguments: &[&str]) -> Result<String> {
        self.ask_with(arguments, &[])
    }

    /// The same, with variables in its environment.
    ///
    /// # Errors
    /// If it fails.
    pub fn ask_with(&self, arguments: &[&str], environment: &[(&str, &str)]) -> Result<String> {
        let address = self.node_address()?;
        let arguments = [arguments, &["--address", address]].concat();
        let environment = environment.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let output = cluster::command(&self.binary, &arguments, &environment.collect::<Vec<_>>())?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The value of one of the variables that `db env` prints for a database.
    ///
    /// # Errors
    /// If the command fails, or prints no such variable.
    pub fn variable(&self, database: &str, name: &str) -> Result<String> {
        let said = self.ask(&["db", "env", database])?;
        let value = said.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Ok(value.with_context(|| format!("no {name}:\n{said}"))?.trim_matches('"').to_owned())
    }

    /// A client of the proxy in the region of that number, logged in with the credentials of a `REDIS_URL`.
    ///
    /// # Errors
    /// If there is no such region, or the login fails.
    pub fn client_in(&self, region: usize, url: &str) -> Result<Client> {
        let (login, _) = url.trim_start_matches("redis://").split_once('@').context("a login")?;
        let (user, password) = login.split_once(':').context("a password")?;
        let mut clients = self.greeting.lines().filter_map(|line| line.trim_start().strip_prefix("clients"));
        let line = clients.nth(region).context("a region has a proxy")?;
        let address: SocketAddr = line.split_whitespace().next().context("an address")?.parse()?;
        let mut client = Client::connect(address, REPLY_TIMEOUT)?;
        until(REPLY_TIMEOUT, "the user", || client.call(&["AUTH", user, password]).is_ok())?;
        Ok(client)
    }

    /// A client.
    ///
    /// # Errors
    /// If it accepts none.
    pub fn client(&self) -> Result<Client> {
        let address: SocketAddr = self.said("clients")?.parse()?;
        Ok(Client::connect(address, REPLY_TIMEOUT)?)
    }
}

impl Deref for Dev {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Dev {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

//! A source, and the processes of one migration into the database `shop`.

use std::{net::SocketAddr, path::PathBuf, process::Command};

use anyhow::{Context, Result, anyhow, ensure};
use meridian_testkit::{Client, Cluster, Process, RedisServer, binary, until, within};
use tempfile::TempDir;

use super::relay::{Relay, Trap};
use crate::WITHIN;

/// A real server with the user `app`, and a client of it. `None` if the program is missing and the test is skipped.
pub(super) fn old_server(program: &str, arguments: &[&str]) -> Result<Option<(RedisServer, Client)>> {
    let common = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];
    let Some(server) = RedisServer::of(program, &[&common, arguments].concat())? else { return Ok(None) };
    let mut client = Client::connect(server.address(), WITHIN)?;
    client.call(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"])?;
    Ok(Some((server, client)))
}

/// A client that is logged in as `app`, on either side.
pub(super) fn application(address: SocketAddr) -> Result<Client> {
    let mut client = Client::connect(address, WITHIN)?;
    client.call(&["AUTH", "app", "secret"])?;
    Ok(client)
}

/// Makes a server a replica, and waits until it follows.
pub(super) fn attach(server: &RedisServer, client: &mut Client, master: SocketAddr) -> Result<()> {
    client.call(&["CONFIG", "SET", "replica-announce-ip", &server.address().ip().to_string()])?;
    client.call(&["REPLICAOF", &master.ip().to_string(), &master.port().to_string()])?;
    until(WITHIN, "the replica", || info(client, "master_link_status").is_ok_and(|link| link == "up"))
}

/// Restarts a server at its address, without its data and its changed settings. Returns a new client. Its
/// program must have an absolute path.
pub(super) fn restart_empty(server: &RedisServer, mut client: Client) -> Result<Client> {
    let before = info(&mut client, "run_id")?;
    client.send(&["DEBUG", "RESTART"])?;
    within(WITHIN, "the restart", || {
        let mut client = Client::connect(server.address(), WITHIN).ok()?;
        (info(&mut client, "run_id").ok()? != before).then_some(client)
    })
}

/// Waits until a string has a value.
pub(super) fn await_value(client: &mut Client, key: &str, value: &str) -> Result<()> {
    until(WITHIN, &format!("{key} = {value}"), || {
        client.call(&["GET", key]).is_ok_and(|own| own.as_str() == Some(value))
    })
}

/// A field of INFO.
pub(super) fn info(client: &mut Client, name: &str) -> Result<String> {
    let text = client.call(&["INFO"])?;
    let mut lines = text.as_str().unwrap_or_default().lines();
    Ok(lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).context("no such field")?.to_owned())
}

/// The processes that are killed during a switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victims {
    Runner,
    /// The runner, and the command that has asked for the switch.
    Both,
}

pub(super) struct Migration {
    /// `meridian migrate start`.
    pub(super) runner: Process,
    /// Its arguments besides the source and the database.
    pub(super) more: Vec<String>,
    /// The addresses of one node, for administrators and for clients.
    pub(super) address: String,
    pub(super) clients: SocketAddr,
    url: String,
    folder: TempDir,
}

impl Migration {
    /// Creates the database, through the node `node`.
    pub(super) fn new(cluster: &Cluster, node: usize, url: &str, more: &[&str]) -> Result<Migration> {
        Migration::spread(cluster, node, url, more, 0)
    }

    /// As [`Migration::new`], for a database with shards of its own.
    pub(super) fn spread(
        cluster: &Cluster,
        node: usize,
        url: &str,
        more: &[&str],
        shards: u32,
    ) -> Result<Migration> {
        let node = &cluster.nodes()[node];
        let folder = tempfile::tempdir()?;
        let address = node.listen().to_string();
        let shards = shards.to_string();
        let arguments = ["db", "create", "shop", "--address", &address, "--spread", &shards];
        let created = cluster.command(&arguments[..if shards == "0" { 5 } else { 7 }])?;
        ensure!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
        Ok(Migration {
            runner: Process::new("migrate start".to_owned(), folder.path().join("log")),
            more: more.iter().map(ToString::to_string).collect(),
            clients: node.client_listen(),
            url: url.to_owned(),
            address,
            folder,
        })
    }

    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(binary()?);
        command.arg("migrate").args(line.split(' ')).args(["--address", &self.address]);
        command.env("XDG_STATE_HOME", self.folder.path());
        Ok(command)
    }

    /// Runs a subcommand, which must end with `code` and print `text`. Returns all that it has printed.
    pub(super) fn expect(&self, line: &str, code: i32, text: &str) -> Result<String> {
        let output = self.command(line)?.output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && said.contains(text),
            "{line}: {}: {said}",
            output.status
        );
        Ok(said)
    }

    /// Waits until `status` ends with `code` and prints `text`.
    pub(super) fn await_status(&self, code: i32, text: &str) -> Result<()> {
        let waited = until(WITHIN, "the status", || self.expect("status", code, text).is_ok());
        waited.or_else(|_| self.expect("status", code, text).map(drop))
    }

    /// Waits until the runner exits with 1 and has printed `text`.
    pub(super) fn await_failure(&mut self, text: &str) -> Result<()> {
        let exit = self.runner.wait_exit(WITHIN)?;
        ensure!(exit.code == Some(1) && exit.log.contains(text), "{}", exit.log);
        Ok(())
    }

    /// The runner's folder.
    pub(super) fn folder(&self) -> Result<PathBuf> {
        Ok(std::fs::read_dir(self.folder.path().join("meridian"))?.next().context("no folder")??.path())
    }

    /// Starts the runner, and waits until it has taken over.
    pub(super) fn start(&mut self) -> Result<()> {
        let mut command = self.command(&format!("start {} --db shop --users", self.url))?;
        self.runner.start(command.args(&self.more), None)?;
        self.wait_for_line(&["; method: "])
    }

    /// Kills the runner, starts another, and waits until it follows the source.
    pub(super) fn restart(&mut self) -> Result<()> {
        self.runner.kill();
        self.start()?;
        let mut last = anyhow!("it was not run");
        // The record may still say `following` from the last runner, but only a runner with a copy can compare.
        let compared =
            within(WITHIN, "a complete copy", || match self.expect("compare shop", 0, " 0 differ") {
                Err(error) if error.to_string().contains("the copy is not complete") => {
                    last = error;
                    None
                }
                compared => Some(compared),
            });
        compared.map_err(|error| error.context(last))?.map(drop)
    }

    fn wait_for_line(&mut self, texts: &[&str]) -> Result<()> {
        let has_line = |runner: &Process| {
            runner.log_of_run().is_ok_and(|log| texts.iter().any(|text| log.contains(text)))
        };
        until(WITHIN, "the runner", || has_line(&self.runner) || self.runner.has_ended())?;
        ensure!(has_line(&self.runner), "the runner has ended");
        Ok(())
    }

    /// Begins a switch, and kills when it springs the trap. Returns the exit code of the command.
    pub(super) fn kill_during(
        &mut self,
        line: &str,
        relay: &Relay,
        trap: Trap,
        victims: Victims,
    ) -> Result<Option<i32>> {
        let mut switch = Process::new(line.to_owned(), self.folder.path().join("log"));
        relay.arm(trap);
        switch.start(&mut self.command(&format!("{line} --max-pause 1m"))?, None)?;
        until(WITHIN, "the trap", || relay.has_sprung() || switch.has_ended())?;
        ensure!(relay.has_sprung(), "{line} has ended before {trap:?}");
        if victims == Victims::Both {
            switch.kill();
        }
        self.runner.kill();
        Ok(if victims == Victims::Both { None } else { switch.wait_exit(WITHIN)?.code })
    }

    /// Ends the migration, which must leave no runner, no record and no file.
    pub(super) fn finish(&mut self, state: &str) -> Result<()> {
        for _ in 0..2 {
            self.expect("finish shop", 0, state)?;
        }
        ensure!(!self.runner.is_running() || self.runner.wait_exit(WITHIN)?.code == Some(0));
        ensure!(std::fs::read_dir(self.folder.path().join("meridian"))?.count() == 0, "the folder is left");
        self.expect("status", 0, "no database is being migrated").map(drop)
    }

    pub(super) fn client(&self) -> Result<Client> {
        application(self.clients)
    }
}

impl Drop for Migration {
    fn drop(&mut self) {
        // The test runner shows this only if the test fails.
        eprintln!(
            "--- the log of migrate\n{}",
            std::fs::read_to_string(self.runner.log()).unwrap_or_default()
        );
    }
}

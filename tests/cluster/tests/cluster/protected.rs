//! Protected mode: a new cluster that needs no password serves its own machine only.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};
use meridian_testkit::{Client, Network, Process, Release, binary, until, within};
use tempfile::TempDir;

use crate::WITHIN;

/// What is told first to whoever comes from another machine.
const DENIED: &str =
    "DENIED Redis is running in protected mode because protected mode is enabled and no password is set";

/// A node on a machine of its own.
struct Machine {
    network: Network,
    node: Process,
    folder: TempDir,
}

impl Machine {
    fn new() -> Result<Option<Machine>> {
        let Some(network) = Network::new(1)? else {
            return Ok(None);
        };
        let folder = tempfile::tempdir()?;
        let node = Process::new("node".to_owned(), folder.path().join("log"));
        Ok(Some(Machine { network, node, folder }))
    }

    fn address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.network.address(0), port)
    }

    fn start(&mut self, arguments: &[&str]) -> Result<()> {
        self.start_binary(&binary()?, arguments)
    }

    fn start_binary(&mut self, binary: &Path, arguments: &[&str]) -> Result<()> {
        let data = self.folder.path().join("data").display().to_string();
        let listen = self.address(7400).to_string();
        let mut command = self.network.command(0, binary);
        command.args(["start", "--data", &data, "--listen", &listen]);
        command.args(["--client-listen", "0.0.0.0:6379", "--http-listen", "0.0.0.0:8079"]).args(arguments);
        self.node.start(&mut command, None)
    }

    /// Runs a program there until it succeeds, and answers what it prints.
    fn run(&self, program: &Path, arguments: &[&str]) -> Result<String> {
        within(WITHIN, &format!("{arguments:?}"), || {
            let mut command: Command = self.network.command(0, program);
            let output = command.args(arguments).stdin(Stdio::null()).output().ok()?;
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        })
    }

    /// What somebody elsewhere is told who sends PING.
    fn ping(&self) -> Result<String> {
        within(WITHIN, "an answer to PING", || {
            let mut client = Client::connect(self.address(6379), WITHIN).ok()?;
            // Whoever is refused may have been told before it has asked.
            let _ = client.send(&["PING"]);
            client.read().ok().map(|reply| format!("{reply:?}"))
        })
    }
}

#[test]
fn a_new_cluster_without_a_password_keeps_other_machines_out() -> Result<()> {
    let Some(mut machine) = Machine::new()? else { return Ok(()) };
    machine.start(&[])?;
    let listen = machine.address(7400).to_string();
    machine.run(&binary()?, &["init", "--address", &listen])?;
    ensure!(machine.ping()?.contains(DENIED), "{}", machine.ping()?);
    let mut http = TcpStream::connect(machine.address(8079))?;
    http.write_all(b"GET /ping HTTP/1.1\r\nhost: a\r\nconnection: close\r\nauthorization: Bearer x\r\n\r\n")?;
    let mut said = String::new();
    http.read_to_string(&mut said)?;
    ensure!(said.starts_with("HTTP/1.1 403") && said.contains(DENIED), "{said}");
    let status = || {
        Command::new(binary()?).args(["status", "--address", &listen]).output().map_err(anyhow::Error::from)
    };
    let refused = status()?;
    ensure!(!refused.status.success() && String::from_utf8(refused.stderr)?.contains("protected_mode"));
    // The machine itself is served, by whichever of its addresses.
    let own = machine.network.address(0).to_string();
    let cli = Path::new("redis-cli");
    for host in ["127.0.0.1", &own] {
        ensure!(machine.run(cli, &["-h", host, "PING"])? == "PONG\n", "{host}");
    }
    ensure!(machine.run(cli, &["CONFIG", "GET", "protected-mode"])?.contains("yes"), "it is shown");
    machine.run(cli, &["CONFIG", "SET", "protected-mode", "no"])?;
    ensure!(machine.ping()?.contains("PONG"), "{}", machine.ping()?);
    machine.run(cli, &["CONFIG", "SET", "protected-mode", "yes"])?;
    machine.run(cli, &["CONFIG", "SET", "requirepass", "hush"])?;
    ensure!(machine.ping()?.contains("NOAUTH"), "{}", machine.ping()?);
    machine.run(cli, &["-a", "hush", "CONFIG", "SET", "requirepass", ""])?;
    // It is as it was made, and a setting counts over that.
    machine.node.kill();
    machine.start(&[])?;
    ensure!(machine.ping()?.contains(DENIED), "{}", machine.ping()?);
    machine.node.kill();
    machine.start(&["--protected-mode", "no"])?;
    ensure!(machine.ping()?.contains("PONG"), "{}", machine.ping()?);
    until(WITHIN, "the status from another machine", || status().is_ok_and(|output| output.status.success()))
}

#[test]
fn an_upgrade_without_a_secret_keeps_its_nodes_and_says_what_to_set() -> Result<()> {
    let Some(release) = Release::find(Release::NEWEST)? else { return Ok(()) };
    let Some(mut machine) = Machine::new()? else { return Ok(()) };
    let listen = machine.address(7400).to_string();
    let status = |words: &[&str]| {
        until(WITHIN, &format!("{words:?} from another machine"), || {
            let output = binary()
                .and_then(|own| Ok(Command::new(own).args(["status", "--address", &listen]).output()?));
            output.is_ok_and(|output| {
                let said = String::from_utf8_lossy(&output.stdout);
                output.status.success() && words.iter().all(|word| said.contains(word))
            })
        })
    };
    machine.start_binary(release.binary(), &[])?;
    machine.run(release.binary(), &["init", "--address", &listen])?;
    machine.node.kill();
    machine.start(&[])?;
    // A change in the meta group comes after any rise of the format.
    machine.run(&binary()?, &["db", "create", "shop", "--address", &listen])?;
    status(&["format 7", "The upgrade to format 8 waits"])?;
    machine.node.kill();
    machine.start(&["--protected-mode", "no"])?;
    status(&["format 8"])
}

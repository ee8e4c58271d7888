//! `README.md` and `deploy/README.md` keep their word: what they tell a reader to save and to type is done here, in their
//! order, and prints what they show.
//!
//! The reader has three machines, each a network namespace with a directory of its own, and sits at the first. A comment
//! behind a command, `# on each machine` or `# on 10.0.0.2`, says where it is typed. Only this is not as printed: `cargo run
//! --release --` is the binary under test, `npm install` takes what `scripts/setup` has installed, the machines' addresses and
//! `/var/lib` are the test's, `export` holds for the commands that follow it, and `scp` copies between their directories.

mod markdown;

use std::{
    env, fs,
    fs::File,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Network, Process, binary, client_folder, until, within};
use tempfile::TempDir;

use crate::{WITHIN, clients::missing};
use markdown::{Step, Typed, matches, steps};

/// How the documents call the machines, and where they keep their data.
const MACHINES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const DATA: &str = "/var/lib";
/// How the binary is called before it is installed.
const UNINSTALLED: &str = "cargo run --release --";

#[test]
fn the_readme_does_what_it_says() -> Result<()> {
    follow("README.md")
}

#[test]
fn the_operators_manual_does_what_it_says() -> Result<()> {
    follow("deploy/README.md")
}

fn read(document: &str) -> Result<Vec<Step>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(document);
    steps(&fs::read_to_string(&path)?).with_context(|| document.to_owned())
}

fn follow(document: &str) -> Result<()> {
    let Some(mut reader) = Reader::new()? else {
        eprintln!("SKIPPED: network namespaces cannot be made here");
        return Ok(());
    };
    let steps = read(document)?;
    ensure!(steps.iter().any(|step| matches!(step, Step::Type(_))), "{document} has no commands");
    for step in steps {
        reader.take(&step).with_context(|| format!("{document}, {step:?}"))?;
    }
    Ok(())
}

/// Whoever follows a document.
struct Reader {
    network: Network,
    /// What runs in the foreground of a terminal of each machine.
    servers: [Option<Process>; MACHINES.len()],
    /// The variables that were exported.
    exported: Vec<(String, String)>,
    folder: TempDir,
}

impl Reader {
    /// `None` if there can be no machines.
    fn new() -> Result<Option<Reader>> {
        let Some(network) = Network::new(MACHINES.len())? else { return Ok(None) };
        let reader = Reader {
            network,
            servers: Default::default(),
            exported: Vec::new(),
            folder: tempfile::tempdir()?,
        };
        for machine in 0..MACHINES.len() {
            fs::create_dir_all(reader.home(machine).join("lib"))?;
        }
        let programs = reader.folder.path().join("bin");
        fs::create_dir(&programs)?;
        symlink(binary()?, programs.join("meridian"))?;
        let copies = format!(
            "#!/bin/sh\nhost=${{3%%:*}}\nexec cp -r \"$2\" \"{}/machine-${{host##*.}}/${{3#*:}}\"\n",
            reader.folder.path().display()
        );
        fs::write(programs.join("scp"), copies)?;
        fs::set_permissions(programs.join("scp"), fs::Permissions::from_mode(0o755))?;
        Ok(Some(reader))
    }

    fn home(&self, machine: usize) -> PathBuf {
        self.folder.path().join(format!("machine-{}", machine + 1))
    }

    /// What the document says, with the addresses and directories of a machine of the test.
    fn real(&self, text: &str, machine: usize) -> String {
        let mut text = text
            .replace(UNINSTALLED, "meridian")
            .replace(DATA, &self.home(machine).join("lib").display().to_string());
        for (index, address) in MACHINES.iter().enumerate() {
            text = text.replace(address, &self.network.address(index).to_string());
        }
        text
    }

    fn take(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Save { name, text } => (0..MACHINES.len())
                .try_for_each(|at| Ok(fs::write(self.home(at).join(name), self.real(text, at))?)),
            Step::Type(typed) => {
                let (_, place) = typed.command.rsplit_once("# on ").unwrap_or_default();
                match MACHINES.iter().position(|address| place.trim() == *address) {
                    _ if place.trim() == "each machine" => {
                        (0..MACHINES.len()).try_for_each(|machine| self.type_at(machine, typed))
                    }
                    machine => self.type_at(machine.unwrap_or(0), typed),
                }
            }
            Step::Cluster => self.new_cluster(),
            Step::Destroy(machines) => machines.iter().try_for_each(|address| {
                let machine = MACHINES.iter().position(|known| known == address);
                self.destroy(machine.with_context(|| format!("there is no machine {address}"))?)
            }),
        }
    }

    /// Begins anew, with the cluster that `README.md` makes.
    fn new_cluster(&mut self) -> Result<()> {
        (0..MACHINES.len()).try_for_each(|machine| self.destroy(machine))?;
        let steps = read("README.md")?;
        let is_settings = |step: &Step| matches!(step, Step::Save { name, .. } if name.ends_with(".toml"));
        let from = steps.iter().position(is_settings).context("no settings")?;
        steps[from..].iter().try_for_each(|step| self.take(step))?;
        // Complete: every node has a replica of the shard and one of the meta group, and all of them vote.
        let complete = ["NODE…", "1 …  2  …up", "2 …  2  …up", "3 …  2  …up"].map(str::to_owned);
        self.run(0, "meridian node list", &complete)?;
        self.run(0, "meridian status > status && ! grep --quiet 'of 3 copies' status", &[])
    }

    fn destroy(&mut self, machine: usize) -> Result<()> {
        self.servers[machine] = None;
        let data = self.home(machine).join("lib");
        fs::remove_dir_all(&data)?;
        Ok(fs::create_dir(&data)?)
    }

    fn type_at(&mut self, machine: usize, typed: &Typed) -> Result<()> {
        // The machines cannot reach a registry.
        let packages = client_folder()?.join("node/node_modules");
        if typed.command.starts_with("npm install ") {
            return Ok(symlink(packages, self.home(machine).join("node_modules"))?);
        }
        if let Some((name, value)) =
            typed.command.strip_prefix("export ").and_then(|rest| rest.split_once('='))
        {
            let value = value.split_whitespace().next().unwrap_or_default();
            self.exported.push((name.to_owned(), value.to_owned()));
            return Ok(());
        }
        if typed.command.starts_with("node ") && !packages.exists() {
            return missing("@vercel/kv");
        }
        let command = self.real(&typed.command, machine);
        let expected: Vec<String> = typed.output.iter().map(|line| self.real(line, machine)).collect();
        let serves = ["meridian dev", "meridian start"].iter().any(|server| command.starts_with(server));
        match serves {
            true => self.serve(machine, &command, &expected),
            false => self.run(machine, &command, &expected),
        }
    }

    /// Runs a command to its end. People type more slowly than a test, so what was not ready is tried again.
    fn run(&self, machine: usize, line: &str, expected: &[String]) -> Result<()> {
        let mut last = anyhow!("it was not run");
        let attempt = || {
            let output = self.shell(machine, line).stdin(Stdio::null()).output().ok()?;
            let (said, complaint) =
                (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            let is_as_told = expected.is_empty() || matches(expected, &said.lines().collect::<Vec<_>>());
            last = anyhow!("{}:\n{said}{complaint}", output.status);
            (output.status.success() && is_as_told).then_some(())
        };
        within(WITHIN, "the output", attempt).map_err(|error| error.context(last.to_string()))
    }

    /// Starts a server in a terminal of its own. The one that runs there is ended by Ctrl-C first.
    fn serve(&mut self, machine: usize, line: &str, expected: &[String]) -> Result<()> {
        if let Some(mut before) = self.servers[machine].take() {
            let exit = before.interrupt(WITHIN)?;
            ensure!(exit.code == Some(0), "exit code {:?}:\n{}", exit.code, exit.log);
        }
        let stdout = self.home(machine).join("stdout");
        let mut server = Process::new(line.to_owned(), self.home(machine).join("log"));
        server
            .start(&mut self.shell(machine, &format!("exec {line}")), Some(File::create(&stdout)?.into()))?;
        let said = || fs::read_to_string(&stdout).unwrap_or_default();
        let printed = until(WITHIN, "what it prints", || {
            let is_as_told = || matches(expected, &said().lines().collect::<Vec<_>>());
            // Before it has said anything it is not there yet.
            let is_there = || !said().is_empty() || server.log_of_run().is_ok_and(|log| !log.is_empty());
            let is_ready = if expected.is_empty() { is_there() } else { is_as_told() };
            is_ready || server.has_ended()
        });
        if let Err(error) = printed {
            bail!("{error}:\n{}{}", said(), server.log_of_run()?);
        }
        ensure!(!server.has_ended(), "it ended:\n{}{}", said(), server.log_of_run()?);
        // `README.md` says to copy these lines.
        let variables: String =
            said().lines().filter(|line| line.contains("=\"")).map(|line| format!("{line}\n")).collect();
        fs::write(self.home(machine).join(".env"), variables)?;
        self.servers[machine] = Some(server);
        Ok(())
    }

    /// A line typed at a machine.
    fn shell(&self, machine: usize, line: &str) -> Command {
        let mut command = self.network.command(machine, Path::new("sh"));
        let settings = env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MERIDIAN_"));
        settings.for_each(|(name, _)| {
            command.env_remove(name);
        });
        let programs = self.folder.path().join("bin").display().to_string();
        let path = env::var("PATH").unwrap_or_default();
        command.args(["-c", line]).current_dir(self.home(machine)).envs(self.exported.iter().cloned());
        // redis-cli prints as for a person.
        command
            .env("PATH", format!("{programs}:{path}"))
            .env("FAKETTY", "1")
            .env("TMPDIR", self.home(machine));
        command
    }
}

//! Executes the steps of a page as its reader would.
//!
//! The reader has three machines, each a network namespace with its own directory. Commands run on the first, unless they
//! end with a comment such as `# on 10.0.0.2`. Only these things are not as printed:
//!
//! - `cargo run --profile quick --` is the binary under test, and `npm install` links the packages from `scripts/setup`.
//! - The machines' addresses and `/var/lib` are the test's.
//! - Each command has its own shell, so the harness carries the variables of `export` and `source` forward.

use std::{
    env, fs,
    fs::File,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Network, Process, binary, client_folder, until, within};
use tempfile::TempDir;

use super::markdown::{Step, Typed, matches, read_page};
use crate::{WITHIN, clients::missing};

/// The machines' addresses in the pages.
const MACHINES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
/// The parent of the data directory in the pages.
const DATA: &str = "/var/lib";
/// The command that runs the binary in a checkout.
const UNINSTALLED: &str = "cargo run --profile quick --";
/// Drops all databases except `default`, because several pages create one with the same name.
const DROP_DATABASES: &str = r#"meridian db list > databases &&
    awk 'NR > 1 && $1 != "default" { print $1 }' databases | xargs -I NAME meridian db drop NAME --yes"#;

/// The three machines of one walk.
pub(super) struct Reader {
    network: Network,
    /// The `meridian start` or `meridian dev` of each machine.
    servers: [Option<Process>; MACHINES.len()],
    /// Variables set by `export` and `source`. A later entry overrides an earlier one.
    exported: Vec<(String, String)>,
    folder: TempDir,
}

impl Reader {
    /// Returns `None`, and records a skip, if network namespaces cannot be created.
    pub(super) fn new() -> Result<Option<Reader>> {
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
        Ok(Some(reader))
    }

    /// Executes all steps of a page, whose path is relative to the checkout.
    pub(super) fn follow(&mut self, page: &str) -> Result<()> {
        self.exported.clear();
        read_page(page)?
            .iter()
            .take_while(|step| **step != Step::UsePackage)
            .try_for_each(|step| self.take(step).with_context(|| format!("{page}, {step:?}")))
    }

    fn home(&self, machine: usize) -> PathBuf {
        self.folder.path().join(format!("machine-{}", machine + 1))
    }

    /// Replaces the page's addresses and directories by those of the test.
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
                let machine = MACHINES.iter().position(|address| place.trim() == *address);
                self.type_at(machine.unwrap_or(0), typed)
            }
            Step::RequireDev if self.servers[0].is_some() => self.run(0, DROP_DATABASES, &[]),
            Step::RequireDev => self.serve(0, "meridian dev", &["…", "REDIS_URL=\"…\""].map(str::to_owned)),
            other => bail!("{other:?} needs machines with the package"),
        }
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
        if let Some(rest) = typed.command.strip_prefix("source ") {
            let file = self.home(machine).join(rest.split_whitespace().next().unwrap_or_default());
            let text = fs::read_to_string(file)?;
            let variables = text.lines().filter_map(|line| line.strip_suffix('"')?.split_once("=\""));
            self.exported.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
            return Ok(());
        }
        if typed.command.starts_with("node ") && !packages.exists() {
            return missing("@vercel/kv");
        }
        let command = self.real(&typed.command, machine);
        let expected: Vec<String> = typed.output.iter().map(|line| self.real(line, machine)).collect();
        let serves = ["meridian dev", "meridian start"].iter().any(|server| command.starts_with(server));
        if serves { self.serve(machine, &command, &expected) } else { self.run(machine, &command, &expected) }
    }

    /// Runs a command, and retries until it succeeds with the expected output: a test types faster than a person.
    fn run(&self, machine: usize, line: &str, expected: &[String]) -> Result<()> {
        let mut last = anyhow!("it was not run");
        let attempt = || {
            let output = self.shell(machine, line).stdin(Stdio::null()).output().ok()?;
            let said = String::from_utf8_lossy(&output.stdout);
            let complaint = String::from_utf8_lossy(&output.stderr);
            let is_expected = expected.is_empty() || matches(expected, &said.lines().collect::<Vec<_>>());
            last = anyhow!("{}:\n{said}{complaint}", output.status);
            (output.status.success() && is_expected).then_some(())
        };
        within(WITHIN, "the output", attempt).map_err(|error| error.context(last.to_string()))
    }

    /// Starts a server in the background, after stopping the machine's previous one with Ctrl-C.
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
        let printed = until(WITHIN, "the server's output", || {
            let is_expected = || matches(expected, &said().lines().collect::<Vec<_>>());
            // If the page shows no output, the first output or log line counts as ready.
            let is_there = || !said().is_empty() || server.log_of_run().is_ok_and(|log| !log.is_empty());
            let is_ready = if expected.is_empty() { is_there() } else { is_expected() };
            is_ready || server.has_ended()
        });
        if let Err(error) = printed {
            bail!("{error}:\n{}{}", said(), server.log_of_run()?);
        }
        ensure!(!server.has_ended(), "it ended:\n{}{}", said(), server.log_of_run()?);
        // The pages tell the reader to copy these lines into `.env`.
        let variables: String =
            said().lines().filter(|line| line.contains("=\"")).map(|line| format!("{line}\n")).collect();
        fs::write(self.home(machine).join(".env"), variables)?;
        self.servers[machine] = Some(server);
        Ok(())
    }

    /// A shell that runs `line` on a machine.
    fn shell(&self, machine: usize, line: &str) -> Command {
        let mut command = self.network.command(machine, Path::new("sh"));
        let settings = env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MERIDIAN_"));
        settings.for_each(|(name, _)| {
            command.env_remove(name);
        });
        let programs = self.folder.path().join("bin").display().to_string();
        let path = env::var("PATH").unwrap_or_default();
        command.args(["-c", line]).current_dir(self.home(machine)).envs(self.exported.iter().cloned());
        // FAKETTY makes redis-cli format its output as on a terminal.
        command
            .env("PATH", format!("{programs}:{path}"))
            .env("FAKETTY", "1")
            // A reader has a terminal, and agrees.
            .env("MERIDIAN_YES", "1")
            .env("XDG_STATE_HOME", self.home(machine))
            .env("TMPDIR", self.home(machine));
        command
    }
}

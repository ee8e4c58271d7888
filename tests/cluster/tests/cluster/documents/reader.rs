//! Executes the steps of a page as its reader would.
//!
//! The reader has three machines, each a network namespace with its own directory. Commands run on the first, unless they
//! end with a comment such as `# on 10.0.0.2`. Only these things are not as printed:
//!
//! - `cargo run --profile quick --` is the binary under test, and `npm install` links the packages from `scripts/setup`.
//! - The machines' addresses, `/var/lib` and `/mnt/shared` are the test's, and `scp` copies between the machines' directories.
//! - The source of a migration is a redis-server on the first machine, without TLS.
//! - Each command has its own shell, so the harness carries the variables of `export` and `source` forward.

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

use super::markdown::{Fixture, Step, Typed, matches, read_page};
use crate::{WITHIN, clients::missing};

/// The page whose commands create the [`Fixture::Cluster`].
pub(super) const CLUSTER_PAGE: &str = "docs/start/first-cluster.md";
/// The machines' addresses in the pages.
const MACHINES: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
/// The parent of the data directory in the pages.
const DATA: &str = "/var/lib";
/// A file system that all machines share in the pages.
const SHARED: &str = "/mnt/shared";
/// The sources of migrations in the pages, and the test's.
const SOURCES: [&str; 2] = ["redis://old:6379", "rediss://default:PASSWORD@example.upstash.io:6379"];
const SOURCE: &str = "redis://127.0.0.1:6380";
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
    /// The source of a migration, and its `meridian migrate start`.
    migration: Vec<Process>,
    /// The fixture that an earlier page has started.
    fixture: Option<Fixture>,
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
            migration: Vec::new(),
            fixture: None,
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

    /// Executes all steps of a page, whose path is relative to the checkout.
    pub(super) fn follow(&mut self, page: &str) -> Result<()> {
        // Pages may assume the cluster secret, but no other variable of an earlier page.
        self.exported.retain(|(name, _)| name == "MERIDIAN_CLUSTER_SECRET");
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
            .replace(SHARED, &self.folder.path().join("shared").display().to_string())
            .replace(DATA, &self.home(machine).join("lib").display().to_string());
        for source in SOURCES {
            text = text.replace(source, SOURCE);
        }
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
            Step::Require(fixture) => self.require(*fixture),
            Step::UsePackage => bail!("the package needs other machines"),
            Step::Source(rules) => {
                self.migration.clear();
                let rules = rules.join(" ");
                let settings = format!(
                    "--port 6380 --repl-diskless-sync-delay 0 --user default on nopass '~*' '&*' +@all {rules}"
                );
                self.in_background(&format!("redis-server --save '' {settings}"))?;
                self.run(0, "redis-cli -p 6380 mset a 1 b 2 c 3", &["OK".to_owned()])
            }
            Step::Destroy(machines) => machines.iter().try_for_each(|address| {
                let machine = MACHINES.iter().position(|known| known == address);
                self.destroy(machine.with_context(|| format!("there is no machine {address}"))?)
            }),
        }
    }

    /// Starts the fixture, or cleans up the one that is running.
    fn require(&mut self, fixture: Fixture) -> Result<()> {
        if let Some(running) = self.fixture.replace(fixture) {
            ensure!(running == fixture, "the page needs {fixture:?}, but its walk has {running:?}");
            return self.run(0, DROP_DATABASES, &[]);
        }
        match fixture {
            Fixture::Dev => self.serve(0, "meridian dev", &["…", "REDIS_URL=\"…\""].map(str::to_owned)),
            Fixture::Cluster => self.create_cluster(),
        }
    }

    fn create_cluster(&mut self) -> Result<()> {
        self.follow(CLUSTER_PAGE)?;
        // Waits until every node is a voter of both the shard and the meta group.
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
        if command.starts_with("meridian migrate start") {
            return self.in_background(&command);
        }
        let serves = ["meridian dev", "meridian start"].iter().any(|server| command.starts_with(server));
        match serves {
            true => self.serve(machine, &command, &expected),
            false => self.run(machine, &command, &expected),
        }
    }

    /// Starts a process of a migration on the first machine. The commands after it wait for its effects.
    fn in_background(&mut self, line: &str) -> Result<()> {
        let mut process = Process::new(line.to_owned(), self.home(0).join("migration.log"));
        process.start(&mut self.shell(0, &format!("exec {line}")), None)?;
        self.migration.push(process);
        Ok(())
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
            .env("XDG_STATE_HOME", self.home(machine))
            .env("TMPDIR", self.home(machine));
        command
    }
}

//! Executes the pages that use the Debian package, on machines that cannot see the checkout.
//!
//! Each machine has a network, mount and process namespace, with overlays on its system directories, so `dpkg` really installs
//! the package. Commands run on the administrator's machine, unless they use `ssh`. Only these things are not as printed:
//!
//! - The addresses and the bucket are the test's, and `/etc/hosts` has the endpoint's names, and `n1.test` to `n5.test`.
//! - `ssh` and `scp` enter a machine's namespaces, and the script `systemctl` beside this file stands in for systemd.
//! - A second private CA stands in for Let's Encrypt, and a receiver in the test for the webhook.
//! - The source of a migration is a redis-server on the administrator's machine, without TLS.

use std::{
    cell::Cell,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use meridian_testkit::{Network, Process, WallClock, binary, until, within};
use tempfile::TempDir;

use super::markdown::{Step, checkout, matches, read_page};
use crate::{
    WITHIN,
    backups::s3::{BUCKET, S3},
    doctor::webhook::Receiver,
};

/// The addresses in the pages. The last machine is the administrator's.
const MACHINES: [&str; 6] = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6"];
const ADMIN: usize = MACHINES.len() - 1;
/// The other Redis servers in the pages, and the test's.
const SOURCES: [&str; 3] =
    ["redis://old:6379", "redis://new:6379", "rediss://default:PASSWORD@example.upstash.io:6379"];
const SOURCE: &str = "redis://127.0.0.1:6390";
const WEBHOOK: &str = "https://hooks.example.com/meridian";
/// A test types faster than a person, so it repeats these reports until they are as printed.
const REPORTS: [&str; 4] =
    ["meridian doctor", "meridian backup status", "meridian backup events", "meridian migrate status"];
const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The first process of a machine, which reaps the others. `$1` is its folder, and `$2` the checkout.
const BOOT: &str = r#"set -e
for top in etc usr var; do
    mkdir -p "$1/$top" "$1/$top.work"
    mount -t overlay overlay -o "lowerdir=/$top,upperdir=$1/$top,workdir=$1/$top.work" "/$top"
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs "$2"
cp "$1/../bin/"* /usr/local/bin/
mkdir "$1/home"
while :; do sleep 3600 & wait; done"#;
/// Runs a command at a host. The administrator's commands stay in the test's process namespace, so they can enter the others.
const SSH: &str = r#"#!/bin/sh
machine=FOLDER/${1#root@}
shift
process=/proc/$(cat "$machine/process")/ns
exec nsenter --net=$process/net --mount=$process/mnt --pid=$process/pid_for_children \
    env -i PATH=$PATH sh -c "cd $machine/home && $*"
"#;
/// Keeps the test's wall clock in an emptied environment.
const ENV: &str = r#"#!/bin/sh
[ "$1" != -i ] || { shift && set -- -i "LD_PRELOAD=$LD_PRELOAD" "CLOCK_AHEAD=$CLOCK_AHEAD" "$@"; }
exec /usr/bin/env "$@"
"#;
const SUDO: &str = "#!/bin/sh\nexec \"$@\"\n";
const SCP: &str = r#"#!/bin/bash
if [[ $2 == root@*:/* ]]; then
    mkdir -p "$3" && ssh "${2%%:*}" tar -cC "${2#*:}" . | tar -xC "$3"
    exit
fi
host=${!#}
host=${host#root@}
exec cp "${@:1:$#-1}" "FOLDER/${host%:}/home/"
"#;
/// The certificate that certbot would have fetched. Clients trust its CA through `SSL_CERT_FILE`.
const PUBLIC_CERTIFICATE: &str = "meridian cert ca --dir public && meridian cert node kv.example.org '*.kv.example.org' --dir public &&
    live=/etc/letsencrypt/live/kv.example.org && mkdir -p $live &&
    cp public/kv.example.org/node.crt $live/fullchain.pem && cp public/kv.example.org/node.key $live/privkey.pem";

/// The machines of one walk, and their S3.
pub(super) struct Site {
    /// The first process of each machine. All others end with it.
    machines: Vec<Process>,
    /// The source of a migration, and its `meridian migrate start`.
    migration: Vec<Process>,
    network: Network,
    s3: S3,
    pub(super) webhook: Receiver,
    /// Texts of the pages, and those that the test has in their place.
    replacements: Vec<(String, String)>,
    /// The `export` and `source` commands so far, which each further command repeats.
    prelude: String,
    /// The wall clock of all machines.
    clock: WallClock,
    clock_ahead: Cell<Duration>,
    folder: TempDir,
}

impl Site {
    /// Builds the package, and installs it for the administrator. Returns `None`, and records a skip, without root.
    pub(super) fn new() -> Result<Option<Site>> {
        let Some(network) = Network::new(MACHINES.len())? else { return Ok(None) };
        let s3 = S3::start_at(network.outside_address())?;
        let folder = tempfile::tempdir()?;
        let webhook = Receiver::start(network.outside_address())?;
        let mut replacements = vec![
            ("s3://bucket/".to_owned(), format!("s3://{BUCKET}/")),
            (WEBHOOK.to_owned(), webhook.url.clone()),
        ];
        replacements.extend(SOURCES.map(|source| (source.to_owned(), SOURCE.to_owned())));
        replacements.extend(
            MACHINES.iter().zip(0..).map(|(host, at)| ((*host).to_owned(), network.address(at).to_string())),
        );
        let mut site = Site {
            machines: Vec::new(),
            migration: Vec::new(),
            network,
            s3,
            webhook,
            replacements,
            prelude: String::new(),
            clock: WallClock::new(folder.path(), 0)?,
            clock_ahead: Cell::default(),
            folder,
        };
        let programs = site.folder.path().join("bin");
        fs::create_dir(&programs)?;
        for (name, text) in [
            ("ssh", SSH),
            ("scp", SCP),
            ("env", ENV),
            ("sudo", SUDO),
            ("systemctl", include_str!("systemctl")),
        ] {
            fs::write(
                programs.join(name),
                text.replace("FOLDER", &site.folder.path().display().to_string()),
            )?;
            fs::set_permissions(programs.join(name), fs::Permissions::from_mode(0o755))?;
        }
        (0..MACHINES.len()).try_for_each(|machine| site.boot(machine))?;

        let mut package = Command::new(meridian_testkit::test_build()?.with_file_name("xtask"));
        package.args(["package", "--only", "tarball,deb", "--binary"]).arg(binary()?).current_dir(checkout());
        let packed = package.arg("--into").arg(site.place(ADMIN).join("home")).output()?;
        ensure!(packed.status.success(), "{}", String::from_utf8_lossy(&packed.stderr));
        site.run("sha256sum --check SHA256SUMS && dpkg --install meridian_*.deb", &[])?;
        // The mount on this file, which `ip netns exec` or a container may add, is not part of the overlay.
        let names = (0..ADMIN).map(|at| format!("{} n{}.test\\n", MACHINES[at], at + 1)).collect::<Vec<_>>();
        let add_names = format!(
            "printf '{}10.0.0.1 kv.example.com kv.example.org fra.kv.example.com fra.kv.example.org\\n' >> /etc/hosts",
            names.concat()
        );
        site.run(&add_names, &[])?;
        for (at, host) in MACHINES[..ADMIN].iter().enumerate() {
            symlink(site.place(at), site.folder.path().join(format!("n{}.test", at + 1)))?;
            site.run(&format!("ssh root@{host} \"{add_names}\""), &[])?;
        }
        site.run(PUBLIC_CERTIFICATE, &[])?;
        Ok(Some(site))
    }

    /// Sets a variable for all further commands.
    pub(super) fn export(&mut self, assignment: &str) {
        self.prelude += &format!("export {assignment}\n");
    }

    pub(super) fn advance_clock(&self, by: Duration) -> Result<()> {
        self.clock_ahead.update(|ahead| ahead + by);
        self.clock.set(self.clock_ahead.get().as_secs().cast_signed())
    }

    fn place(&self, machine: usize) -> PathBuf {
        self.folder.path().join(self.network.address(machine).to_string())
    }

    fn boot(&mut self, machine: usize) -> Result<()> {
        let place = self.place(machine);
        fs::create_dir(&place)?;
        let mut command = self.network.command(machine, Path::new("unshare"));
        command
            .args(["--mount", "--pid", "--fork", "--kill-child"])
            .args((machine != ADMIN).then_some("--mount-proc"));
        command.args(["sh", "-c", BOOT, "boot"]).arg(&place).arg(checkout().canonicalize()?);
        let mut first = Process::new(MACHINES[machine].to_owned(), place.join("log"));
        first.start(&mut command, None)?;
        until(WITHIN, "the machine", || place.join("home").exists() || first.has_ended())?;
        ensure!(!first.has_ended(), "the machine has not started: {}", first.log_of_run()?);
        fs::write(place.join("process"), first.process_id().context("it runs")?.to_string())?;
        self.machines.push(first);
        Ok(())
    }

    /// Executes the steps of a page from its directive `packaged` on.
    pub(super) fn follow(&mut self, page: &str) -> Result<()> {
        let steps = read_page(page)?;
        let start =
            steps.iter().position(|step| *step == Step::UsePackage).context("no directive `packaged`")?;
        steps[start + 1..].iter().try_for_each(|step| {
            eprintln!("{page}: {step:?}");
            self.take(step)
        })
    }

    fn take(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Type(typed)
                if ["export ", "source "].iter().any(|verb| typed.command.starts_with(verb)) =>
            {
                self.prelude += &format!("set -a; {}\n", typed.command);
                Ok(())
            }
            Step::Type(typed) if REPORTS.iter().any(|report| typed.command.starts_with(report)) => {
                self.retry(&typed.command, &typed.output)
            }
            Step::Type(typed) if typed.command.starts_with("meridian migrate start") => {
                self.in_background(&typed.command)
            }
            Step::Type(typed) => self.run(&typed.command, &typed.output),
            Step::Wait(command) => self.retry(command, &[]),
            Step::Let { sample, command } => {
                self.retry(&format!("({command}) > sample && test -s sample"), &[])?;
                let value = self.output("cat sample")?.trim().to_owned();
                self.replacements.push((sample.clone(), value));
                Ok(())
            }
            Step::Source(rules) => {
                self.migration.clear();
                let user = format!("default on nopass '~*' '&*' +@all {}", rules.join(" "));
                self.in_background(&format!("redis-server --save '' --dbfilename none --dir $(mktemp -d -p .) --port 6390 --repl-diskless-sync-delay 0 --user {user}"))?;
                self.retry("redis-cli -p 6390 mset a 1 b 2 c 3", &["OK".to_owned()])
            }
            Step::Destroy(machines) => machines.iter().try_for_each(|host| self.destroy(host)),
            other => bail!("{other:?} is not possible here"),
        }
    }

    /// Leaves a machine as a new one.
    pub(super) fn destroy(&self, host: &str) -> Result<()> {
        let line = "kill -9 $(cat /run/meridian.pid); systemctl stop meridian; dpkg --purge meridian; \
                    rm -r /var/lib/meridian /etc/meridian";
        self.run(&format!("ssh root@{host} '{line}'"), &[])
    }

    /// Starts a process of a migration. The commands after it wait for its effects.
    fn in_background(&mut self, line: &str) -> Result<()> {
        let mut process = Process::new(line.to_owned(), self.place(ADMIN).join("migration.log"));
        process.start(&mut self.shell(&format!("exec {line}"))?, None)?;
        self.migration.push(process);
        Ok(())
    }

    /// Checks the parts of the package and of the folders that no page prints.
    pub(super) fn check_operations(&self) -> Result<()> {
        [
            "man -w meridian-db-create || test -s /usr/share/man/man1/meridian-db-create.1.gz",
            "bash -n /usr/share/bash-completion/completions/meridian",
            "grep --quiet '^openraft v' /usr/share/doc/meridian/LICENSES-third-party.txt",
            "grep --quiet 'Lua.org, PUC-Rio' /usr/share/doc/meridian/LICENSES-third-party.txt",
            "tar -xf meridian-*.tar.gz && meridian-*/bin/meridian --version && test -s meridian-*/share/doc/meridian/LICENSE",
            // On a node, commands need no options, and the keys are for root and the node alone.
            "ssh root@10.0.0.4 meridian db show shop",
            "test -z \"$(ssh root@10.0.0.4 find /etc/meridian -perm /o=rwx -o -name ca.key -o -name admin.key)\"",
            // The administrator's machine also serves as a load balancer.
            "haproxy -D -p haproxy.pid -f cluster/10.0.0.1/haproxy.cfg",
        ]
        .iter()
        .try_for_each(|line| self.run(line, &[]))?;
        let read = "curl --silent --fail --connect-to ::127.0.0.1: -H \"Authorization: Bearer $KV_REST_API_TOKEN\" \
                    $KV_REST_API_URL/get/greeting";
        let stopped = self.run("ssh root@10.0.0.1 systemctl stop meridian", &[]);
        let served = stopped.and_then(|()| self.retry(read, &[r#"{"result":"hello"}"#.to_owned()]));
        self.run("kill $(cat haproxy.pid)", &[]).and(served)?;
        self.run("meridian db create without-the-first-node", &[])?;
        self.run("meridian init --wait 1s || code=$?; test $code = 3", &[])?;
        self.run("ssh root@10.0.0.1 'dpkg --purge meridian && test -s /etc/meridian/data.key -a -s /var/lib/meridian/identity'", &[])?;
        // Files that would not start the node change nothing.
        let refused = "scp -r cluster/10.0.0.4 root@10.0.0.4: && ssh root@10.0.0.4 \
                       'echo no_such = 7 >> 10.0.0.4/node.toml && ! 10.0.0.4/install && ! grep no_such /etc/meridian/node.toml'";
        self.run(refused, &[])?;
        // The folder of another machine must not replace the key of the data.
        self.run("scp -r cluster/10.0.0.4 root@10.0.0.2: && ! ssh root@10.0.0.2 10.0.0.4/install", &[])
    }

    /// Runs a command once: a person does not expect to repeat it.
    pub(super) fn run(&self, line: &str, expected: &[String]) -> Result<()> {
        self.execute(line, expected).map(drop)
    }

    /// Runs a command, and returns its standard output.
    pub(super) fn output(&self, line: &str) -> Result<String> {
        self.execute(line, &[])
    }

    fn real(&self, text: &str) -> String {
        self.replacements.iter().fold(text.to_owned(), |text, (printed, real)| text.replace(printed, real))
    }

    /// A shell that runs `line` on the administrator's machine.
    fn shell(&self, line: &str) -> Result<Command> {
        let process =
            format!("/proc/{}/ns", self.machines[ADMIN].process_id().context("the machine has ended")?);
        let home = self.place(ADMIN).join("home");
        let mut command = Command::new("nsenter");
        command
            .args([format!("--net={process}/net"), format!("--mount={process}/mnt")])
            .args(["bash", "-ec"]);
        command.arg(format!("cd {}\n{}{}", home.display(), self.prelude, self.real(line)));
        command.env_clear().envs([("PATH", PATH), ("FAKETTY", "1")]).envs(self.s3.environment());
        command
            .envs(self.clock.environment())
            .env("SSL_CERT_FILE", home.join("public/ca.crt"))
            // A reader has a terminal, and agrees.
            .env("MERIDIAN_YES", "1")
            .env("HOME", home);
        Ok(command)
    }

    fn execute(&self, line: &str, expected: &[String]) -> Result<String> {
        let output = self.shell(line)?.stdin(Stdio::null()).output()?;
        let [said, complaint] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        let expected: Vec<String> = expected.iter().map(|line| self.real(line)).collect();
        let is_expected = expected.is_empty() || matches(&expected, &said.lines().collect::<Vec<_>>());
        let is_quiet = !line.starts_with("meridian init")
            || !complaint.contains("does not answer")
            || !complaint.contains("warning");
        ensure!(
            output.status.success() && is_expected && is_quiet,
            "{line}: {}:\n{said}{complaint}{}",
            output.status,
            self.logs()
        );
        Ok(said.into_owned())
    }

    pub(super) fn retry(&self, line: &str, expected: &[String]) -> Result<()> {
        let mut last = anyhow!("it was not run");
        within(WITHIN, line, || self.run(line, expected).map_err(|error| last = error).ok()).map_err(|_| last)
    }

    /// The end of each node's log.
    fn logs(&self) -> String {
        let ends = (0..ADMIN).map(|machine| {
            let log =
                fs::read_to_string(self.place(machine).join("var/log/meridian.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("\n{}:\n{}", MACHINES[machine], lines[lines.len().saturating_sub(15)..].join("\n"))
        });
        ends.collect()
    }
}

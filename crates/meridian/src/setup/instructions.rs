//! Words the commands that remain after a run of `meridian setup`. Each is an indented line for a shell.

use std::{fmt::Write, os::unix::ffi::OsStrExt, path::Path};

use super::{
    SetupArguments,
    certificates::{AuthorityStep, STEP_PENDING, ValidUntil},
    plan::Plan,
};
use crate::{process, shell::word};

/// The words of the commands.
struct Commands {
    dir: String,
    program: String,
    package: String,
    /// The target of `scp`.
    remote: &'static str,
}

impl Commands {
    fn new(dir: &Path, plan: &Plan) -> Commands {
        // `scp` would take a relative path with a colon for another host, and one with a dash for an option.
        let is_ambiguous = dir.is_relative() && dir.to_string_lossy().starts_with('-')
            || dir.to_string_lossy().contains(':');
        let has_ipv6 = plan.machines.iter().any(|machine| machine.host.contains(':'));
        Commands {
            dir: word(
                if is_ambiguous { Path::new(".").join(dir) } else { dir.to_owned() }.as_os_str().as_bytes(),
            ),
            program: word(process::program()),
            package: format!("meridian_{}_*.deb", env!("CARGO_PKG_VERSION")),
            remote: if has_ipv6 { "\"root@[$host]:\"" } else { "root@$host:" },
        }
    }

    fn start(&self, hosts: &str) -> String {
        let Commands { dir, package, remote, .. } = self;
        format!(
            "{dir} has a folder for each machine, and one for the administrator. With the package in this directory, run:

  for host in {hosts}; do scp -r {dir}/$host {package} {remote}; done
  (for host in {hosts}; do ssh root@$host \"dpkg --install {package} && $host/install && systemctl enable --now meridian\" || exit; done)
"
        )
    }

    fn upgrade(&self, hosts: &str) -> String {
        let Commands { package, remote, .. } = self;
        format!(
            "For an upgrade, first install the package in this directory:
  (for host in {hosts}; do scp {package} {remote} && ssh root@$host \"dpkg --install {package}\" || exit; done)
"
        )
    }

    fn install(&self, hosts: &str, is_step: bool) -> String {
        let Commands { dir, remote, .. } = self;
        let confirmation = if is_step { format!(" && rm {dir}/{STEP_PENDING}") } else { String::new() };
        format!(
            "Install the files. The nodes reload their certificates:
  (for host in {hosts}; do scp -r {dir}/$host {remote} && ssh root@$host $host/install || exit; done){confirmation}
"
        )
    }

    fn restart(&self, hosts: &str) -> String {
        let wait = format!("{} status --strict --wait 10m --profile {}/admin", self.program, self.dir);
        format!(
            "After an upgrade, or if `install` names a changed file, restart the nodes in turn:
  (for host in {hosts}; do {wait} && ssh root@$host systemctl restart meridian || exit; done; {wait})
"
        )
    }
}

/// The commands for a run with these arguments, and the files to keep safe.
pub(super) fn render(arguments: &SetupArguments, plan: &Plan, valid_until: &ValidUntil) -> String {
    let commands = Commands::new(&arguments.dir, plan);
    let Commands { dir, program, .. } = &commands;
    let is_named = |host: &&str| !arguments.new_ca && arguments.machines.iter().any(|one| one.host == *host);
    let (named, others): (Vec<&str>, Vec<&str>) =
        plan.machines.iter().map(|machine| &*machine.host).partition(is_named);
    let [named, others] = [named, others].map(|hosts| hosts.join(" "));
    let mut text = String::new();
    if arguments.new_ca {
        text += &commands.install(&others, true);
    } else if !others.is_empty() && (named.is_empty() || arguments.changes_all_machines()) {
        text += &[commands.upgrade(&others), commands.install(&others, false), commands.restart(&others)]
            .join("\n");
        text += if named.is_empty() { "\nGive the cluster the new settings of this run:\n" } else { "\n" };
    }
    if !named.is_empty() {
        text += &commands.start(&named);
    }
    if !arguments.new_ca {
        let _ = writeln!(text, "  {program} init --profile {dir}/admin");
    }
    if plan.authority_step != AuthorityStep::Done {
        let _ = writeln!(
            text,
            "\nGive applications {dir}/ca.crt, which has both CAs. Then run `meridian setup --new-ca` again."
        );
    }
    let _ = writeln!(
        text,
        "
Keep these off the machines: {dir}/ca.key, which can issue credentials, and {dir}/admin.
Keep a copy of {dir} in a safe place: without its backup.key, no backup can be restored.
The CA and the certificates of nodes and administrators expire on {}.",
        valid_until.others
    );
    if plan.authority_step == AuthorityStep::TrustBoth {
        text +=
            "Until step 2 of --new-ca, the nodes keep their present certificates, and no run renews them.\n";
    } else if let Some(day) = &valid_until.clients {
        let _ = writeln!(
            text,
            "The certificates that clients see expire on {day}. Another run of `meridian setup` renews them."
        );
    }
    text
}

/// The DNS records that lead each region's name to its machines. Empty if no region has a name.
pub(super) fn dns_records(plan: &Plan, names: &std::collections::BTreeMap<String, String>) -> String {
    if names.is_empty() {
        return String::new();
    }
    let mut text =
        "\nCreate these DNS records, or point each name to its region's load balancer:\n".to_owned();
    for (region, name) in names {
        let hosts: Vec<&str> = plan
            .machines
            .iter()
            .filter(|machine| machine.region == *region)
            .map(|machine| &*machine.host)
            .collect();
        for host in &hosts {
            let record = match host.parse() {
                Ok(std::net::IpAddr::V4(_)) => format!("A {host}"),
                Ok(std::net::IpAddr::V6(_)) => format!("AAAA {host}"),
                Err(_) if hosts.len() == 1 => format!("CNAME {host}."),
                // A name can have only one CNAME record.
                Err(_) => format!("A <the address of {host}>"),
            };
            let _ = writeln!(text, "  {name}. {record}");
        }
    }
    text
}

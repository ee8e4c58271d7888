//! `meridian setup`: writes the files of a production cluster, and prints the commands that remain.
//!
//! The output folder has the CA, a folder for each machine, and one for the administrator. Its `setup.toml` remembers the
//! arguments, so that a later run needs only the additions.

mod certificates;
mod haproxy;
mod instructions;
mod node_file;
mod plan;
mod recovery;
mod secrets;

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, PermissionsExt},
    },
    path::{self, Path, PathBuf},
};

use meridian_security::authority;

use crate::{
    cluster::profile::{InitSettings, PROFILE_FILE, ProfileFile},
    config::{self, NODE_PORT},
    consent::Consent,
    failure::Failure,
    output,
    shell::word,
};
pub(crate) use plan::with_port;
use plan::{ADMIN_FOLDER, CLIENTS_CERT, CLIENTS_KEY, Machine, Plan};
pub(crate) use secrets::{BACKUP_KEY, s3_variables};

const PLAN_FILE: &str = "setup.toml";
/// Installs a machine's folder.
const INSTALL_SCRIPT: &str = include_str!("setup/install.sh");

pub(crate) const AFTER_HELP: &str = "Each run prints the commands that remain:
  meridian setup HOST=REGION                add a machine, or replace a dead one at its own address
  meridian setup --forget OLD NEW=REGION    replace a dead machine at a new address
  meridian setup                            renew the certificates; restart or upgrade all nodes in turn
  meridian setup --new-ca                   replace the CA. If the folder is lost, first copy each
                                            machine's /etc/meridian to cluster/HOST";

#[derive(Debug, clap::Args)]
pub(crate) struct SetupArguments {
    /// The machines, each as HOST=REGION or HOST=REGION/ZONE. HOST is the name or IP address at which the others reach it.
    /// The first region is the default home of databases
    #[arg(value_name = "HOST=REGION")]
    machines: Vec<Machine>,
    /// Host name at which applications reach the cluster: that of a load balancer, or one with the addresses of all
    /// nodes. Each region also gets the name REGION.NAME. The certificates keep earlier names
    #[arg(long, value_name = "NAME", value_parser = plan::host)]
    endpoint: Option<String>,
    /// Destination of encrypted daily backups and of the archive: s3://BUCKET/PREFIX, or the absolute path of a directory
    /// that all nodes share. For S3, the nodes get the AWS_ variables of this shell
    #[arg(long, value_name = "DESTINATION", value_parser = plan::destination)]
    backups: Option<String>,
    /// Address or network of a load balancer that runs haproxy.cfg, so that the nodes learn the addresses of its clients
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', value_parser = config::network)]
    balancer: Vec<String>,
    /// Certificate from a public CA that the nodes present to clients, with its chain. Every run copies it again
    #[arg(long, value_name = "FILE", requires = "tls_key", value_parser = config::path)]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert", value_parser = config::path)]
    tls_key: Option<PathBuf>,
    /// URL that gets a POST when a finding of `meridian doctor` appears or resolves. `meridian init` has a node test it
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Shell command that prints a node's master key, so that the key of its data does not lie on its disk
    #[arg(long, value_name = "COMMAND")]
    key_command: Option<String>,
    /// Take the next of three steps that give a running cluster a new CA and a new administrator
    #[arg(long, conflicts_with = "endpoint")]
    new_ca: bool,
    /// Leave out a machine, name or balancer of an earlier run. `meridian init` then removes the machine's node, unless that
    /// still runs. Its folder is kept
    #[arg(long, value_name = "HOST")]
    forget: Vec<String>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "cluster", value_parser = config::directory)]
    dir: PathBuf,
    #[command(flatten)]
    consent: Consent,
}

impl SetupArguments {
    /// Whether the run changes the files of machines that it does not name, beyond their `join`.
    fn changes_all_machines(&self) -> bool {
        let texts = [&self.endpoint, &self.backups, &self.key_command];
        texts.iter().any(|text| text.is_some()) || self.tls_cert.is_some() || !self.balancer.is_empty()
    }
}

/// The plan of the earlier runs, if there were any.
fn earlier_plan(arguments: &SetupArguments) -> Result<Option<Plan>, Failure> {
    let dir = &arguments.dir;
    let file = dir.join(PLAN_FILE);
    if file.try_exists().map_err(|error| about(&file, &error))? {
        return config::read_toml(&file).map(Some);
    }
    if arguments.new_ca {
        return recovery::plan_of_folders(dir, &arguments.forget).map(Some);
    }
    if dir.join(ADMIN_FOLDER).join(PROFILE_FILE).exists() {
        return Err(Failure::usage(format!(
            "{} is missing: put it back, because it lists the machines",
            file.display()
        )));
    }
    Ok(None)
}

/// Checks all arguments, and then writes or updates the files.
pub(crate) fn run(arguments: &SetupArguments) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let earlier = earlier_plan(arguments)?;
    let is_new = earlier.is_none();
    let mut plan = earlier.unwrap_or_default();
    let had_balancers = !plan.balancers.is_empty();
    let folders_of =
        |plan: &Plan| plan.machines.iter().map(|machine| dir.join(&machine.host)).collect::<Vec<_>>();
    plan.forget(&arguments.forget)?;
    let known = folders_of(&plan);
    plan.extend(arguments)?;
    plan.check()?;
    if is_new {
        plan.home = plan.machines.first().map(|machine| machine.region.clone());
    }
    let admin = dir.join(ADMIN_FOLDER);
    if !is_new {
        secrets::check_kept(&admin, &known, plan.key_command.is_none())?;
    }
    let public = plan.public_certificate(&admin, arguments.tls_cert.is_some())?;
    let node_files: Vec<String> = plan
        .machines
        .iter()
        .map(|machine| node_file::render(dir, &plan, machine, had_balancers))
        .collect::<Result<_, _>>()?;
    let environment = secrets::environment(&plan)?;
    let folders = folders_of(&plan);
    let has_stepped = arguments.new_ca && certificates::advance(dir, &folders, &mut plan, arguments.consent)?;
    if !arguments.new_ca {
        certificates::prepare_authority(dir, is_new)?;
    }

    folders.iter().chain([&admin]).try_for_each(|folder| create_private(folder))?;
    secrets::distribute(&admin, &folders, environment.as_deref(), plan.key_command.is_none())?;
    if let Some(public) = &public {
        for folder in folders.iter().chain([&admin]) {
            authority::write(&folder.join(CLIENTS_KEY), &public.key, true)?;
            authority::write(&folder.join(CLIENTS_CERT), &public.chain, false)?;
        }
    }
    let valid_until = certificates::issue(dir, &plan, has_stepped)?;
    for ((machine, folder), node_file) in plan.machines.iter().zip(&folders).zip(&node_files) {
        authority::write(&folder.join(node_file::NAME), node_file, true)?;
        authority::write(&folder.join("haproxy.cfg"), &haproxy::render(&plan, &machine.region), false)?;
        write_installer(folder, &plan)?;
    }
    let region_endpoints = plan.region_endpoints(&admin)?;
    write_toml(&admin.join(PROFILE_FILE), &profile(&plan, &region_endpoints))?;
    // Last, so that an interrupted run leaves no machine behind in the plan.
    write_toml(&dir.join(PLAN_FILE), &plan)?;
    if has_stepped {
        authority::write(&dir.join(certificates::STEP_PENDING), "", false)?;
    }

    plan.warnings().for_each(|warning| output::note(&format!("warning: {warning}")));
    secrets::note_environment(&admin, &plan, environment.as_deref());
    if plan.tls_cert.as_ref().is_some_and(|file| path::absolute(dir).is_ok_and(|dir| file.starts_with(dir))) {
        output::note(
            "warning: the certificate for clients is a copy that nothing renews: name its source with --tls-cert",
        );
    }
    if let Some(public) = &public {
        output::note(&match public.days_left {
            Some(days) => format!("the certificate for clients expires in {days} days"),
            None => "warning: the certificate for clients has expired".to_owned(),
        });
    }
    output::print(&instructions::render(arguments, &plan, &valid_until))?;
    let changes_names =
        arguments.endpoint.is_some() || !arguments.machines.is_empty() || !arguments.forget.is_empty();
    if changes_names { output::print(&instructions::dns_records(&plan, &region_endpoints)) } else { Ok(()) }
}

fn about(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("{}: {error}", path.display()))
}

fn create_private(folder: &Path) -> Result<(), Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(|error| about(folder, &error))
}

/// Writes a file that only its owner can read: it may have a webhook or a key command.
fn write_toml(path: &Path, value: &impl serde::Serialize) -> Result<(), Failure> {
    let text = toml::to_string(value).map_err(Failure::running)?;
    Ok(authority::write(
        path,
        &format!("# `meridian setup` writes this file anew at every run.\n{text}"),
        true,
    )?)
}

fn write_installer(folder: &Path, plan: &Plan) -> Result<(), Failure> {
    let directory =
        plan.backups.as_deref().filter(|destination| destination.starts_with('/')).unwrap_or_default();
    let program = std::env::current_exe().map_err(Failure::running)?;
    let script = INSTALL_SCRIPT
        .replacen("\nbackups=\n", &format!("\nbackups={}\n", word(directory)), 1)
        .replacen("\nprogram=\n", &format!("\nprogram={}\n", word(program.as_os_str().as_bytes())), 1);
    let path = folder.join("install");
    authority::write(&path, &script, false)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).map_err(|error| about(&path, &error))
}

fn profile(plan: &Plan, region_endpoints: &std::collections::BTreeMap<String, String>) -> ProfileFile {
    let addresses: Vec<String> =
        plan.machines.iter().map(|machine| with_port(&machine.host, NODE_PORT)).collect();
    let earlier = plan.endpoints.split_last().map_or(&[][..], |(_, earlier)| earlier);
    ProfileFile {
        addresses: addresses.clone(),
        node_ca: "ca.crt".to_owned(),
        node_cert: "admin.crt".to_owned(),
        node_key: "admin.key".to_owned(),
        admin_token_file: String::new(),
        cluster_secret_file: secrets::CLUSTER_SECRET.to_owned(),
        init: Some(InitSettings {
            nodes: addresses,
            endpoint: plan.endpoints.last().cloned(),
            region_endpoints: region_endpoints.clone(),
            default_home: plan.home.clone(),
            earlier_endpoints: [&plan.forgotten_endpoints, earlier].concat(),
            backups: plan.backups.clone(),
            webhook: plan.webhook.clone(),
            forgotten_nodes: plan.forgotten_machines.iter().map(|host| with_port(host, NODE_PORT)).collect(),
        }),
    }
}

#[cfg(test)]
mod tests;

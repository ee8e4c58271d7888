//! `meridian setup`: writes the files of a production cluster, and prints the commands that remain.
//!
//! The output folder has the CA, a folder for each machine, and one for the administrator. Its `setup.toml` remembers the
//! arguments, so that a later run needs only the additions.

mod haproxy;
mod node_file;
mod plan;
mod secrets;

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use meridian_security::authority::{self, CertDirectory, ExistingFiles};

use crate::{
    cluster::profile::{InitSettings, PROFILE_FILE, ProfileFile},
    config::{self, NODE_PORT},
    failure::Failure,
    output, process,
    shell::word,
};
pub(crate) use plan::with_port;
use plan::{ADMIN_FOLDER, CLIENTS_CERT, CLIENTS_KEY, Machine, Plan};
pub(crate) use secrets::{BACKUP_KEY, s3_variables};

const PLAN_FILE: &str = "setup.toml";
const AUTHORITY_DAYS: u32 = 3650;
const CERTIFICATE_DAYS: u32 = 365;
/// Installs a machine's folder.
const INSTALL_SCRIPT: &str = include_str!("setup/install.sh");

#[derive(Debug, clap::Args)]
pub(crate) struct SetupArguments {
    /// The machines, each as HOST=REGION or HOST=REGION/ZONE. HOST is the name or IP address at which the others reach it
    #[arg(value_name = "HOST=REGION")]
    machines: Vec<Machine>,
    /// Host name at which applications reach the cluster: that of a load balancer, or one with the addresses of all
    /// nodes. The certificates keep earlier names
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
    /// Leave out a machine, name or balancer of an earlier run. A machine's folder is kept, and a running node is not removed
    #[arg(long, value_name = "HOST")]
    forget: Vec<String>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = "cluster", value_parser = config::directory)]
    dir: PathBuf,
}

/// Checks all arguments, and then writes or updates the files.
pub(crate) fn run(arguments: &SetupArguments) -> Result<(), Failure> {
    let dir = &arguments.dir;
    let plan_file = dir.join(PLAN_FILE);
    let is_new = !plan_file.try_exists().map_err(|error| about(&plan_file, &error))?;
    if is_new && dir.join(ADMIN_FOLDER).join(PROFILE_FILE).exists() {
        return Err(Failure::usage(format!(
            "{} is missing: put it back, because it lists the machines",
            plan_file.display()
        )));
    }
    let mut plan = if is_new { Plan::default() } else { config::read_toml(&plan_file)? };
    let had_balancers = !plan.balancers.is_empty();
    let folders_of =
        |plan: &Plan| plan.machines.iter().map(|machine| dir.join(&machine.host)).collect::<Vec<_>>();
    plan.forget(&arguments.forget)?;
    let known = folders_of(&plan);
    plan.extend(arguments)?;
    plan.check()?;
    let admin = dir.join(ADMIN_FOLDER);
    if !is_new {
        secrets::check_kept(&admin, &known)?;
    }
    let public = plan.public_certificate(&admin, arguments.tls_cert.is_some())?;
    let node_files: Vec<String> = plan
        .machines
        .iter()
        .map(|machine| node_file::render(dir, &plan, machine, had_balancers))
        .collect::<Result<_, _>>()?;
    let environment = secrets::environment(&plan)?;
    prepare_authority(dir, is_new)?;

    let folders = folders_of(&plan);
    folders.iter().chain([&admin]).try_for_each(|folder| create_private(folder))?;
    secrets::distribute(&admin, &folders, environment.as_deref())?;
    if let Some(public) = &public {
        for folder in folders.iter().chain([&admin]) {
            authority::write(&folder.join(CLIENTS_KEY), &public.key, true)?;
            authority::write(&folder.join(CLIENTS_CERT), &public.chain, false)?;
        }
    }
    let place = CertDirectory { dir, existing: ExistingFiles::Reissue };
    for ((machine, folder), node_file) in plan.machines.iter().zip(&folders).zip(&node_files) {
        authority::make_node(place, &machine.host, &plan.endpoints, CERTIFICATE_DAYS)?;
        authority::write(&folder.join(node_file::NAME), node_file, true)?;
        authority::write(&folder.join("haproxy.cfg"), &haproxy::render(&plan, &machine.region), false)?;
        write_installer(folder, &plan)?;
    }
    let validity = authority::make_admin(place, ADMIN_FOLDER, None, CERTIFICATE_DAYS)?;
    write_toml(&admin.join(PROFILE_FILE), &profile(&plan))?;
    // Last, so that an interrupted run leaves no machine behind in the plan.
    write_toml(&plan_file, &plan)?;

    plan.warnings().for_each(|warning| output::note(&format!("warning: {warning}")));
    secrets::note_environment(&admin, &plan, environment.as_deref());
    if let Some(public) = &public {
        output::note(&match public.days_left {
            Some(days) => format!("the certificate for clients expires in {days} days"),
            None => "warning: the certificate for clients has expired".to_owned(),
        });
    }
    output::print(&instructions(dir, &plan, &validity.until))
}

fn about(path: &Path, error: &io::Error) -> Failure {
    Failure::usage(format!("{}: {error}", path.display()))
}

fn create_private(folder: &Path) -> Result<(), Failure> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(|error| about(folder, &error))
}

/// Creates the CA, unless the folder has one. A new one would cut the existing nodes off.
fn prepare_authority(dir: &Path, is_new: bool) -> Result<(), Failure> {
    let missing: Vec<PathBuf> =
        ["ca.crt", "ca.key"].iter().map(|name| dir.join(name)).filter(|file| !file.exists()).collect();
    let Some(first) = missing.first() else { return Ok(authority::CertAuthority::read(dir).map(drop)?) };
    if !is_new || missing.len() == 1 {
        return Err(Failure::usage(format!(
            "{} is missing: put it back, because it signs the certificates",
            first.display()
        )));
    }
    if fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!(
            "{} has other files: name a new directory with --dir",
            dir.display()
        )));
    }
    create_private(dir)?;
    authority::make_authority(CertDirectory { dir, existing: ExistingFiles::Refuse }, AUTHORITY_DAYS)?;
    Ok(authority::write(&dir.join(".gitignore"), "*\n", false)?)
}

fn write_toml(path: &Path, value: &impl serde::Serialize) -> Result<(), Failure> {
    let text = toml::to_string(value).map_err(Failure::running)?;
    Ok(authority::write(
        path,
        &format!("# `meridian setup` writes this file anew at every run.\n{text}"),
        false,
    )?)
}

fn write_installer(folder: &Path, plan: &Plan) -> Result<(), Failure> {
    let directory =
        plan.backups.as_deref().filter(|destination| destination.starts_with('/')).unwrap_or_default();
    let script = INSTALL_SCRIPT.replacen("\nbackups=\n", &format!("\nbackups={}\n", word(directory)), 1);
    let path = folder.join("install");
    authority::write(&path, &script, false)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).map_err(|error| about(&path, &error))
}

fn profile(plan: &Plan) -> ProfileFile {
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
            earlier_endpoints: [&plan.forgotten_endpoints, earlier].concat(),
            backups: plan.backups.clone(),
        }),
    }
}

/// The commands that remain, and the files to keep safe.
fn instructions(dir: &Path, plan: &Plan, valid_until: &str) -> String {
    // `scp` would take a relative path with a colon for another host, and one with a dash for an option.
    let is_ambiguous =
        dir.is_relative() && dir.to_string_lossy().starts_with('-') || dir.to_string_lossy().contains(':');
    let dir =
        word(if is_ambiguous { Path::new(".").join(dir) } else { dir.to_owned() }.as_os_str().as_bytes());
    let hosts: Vec<&str> = plan.machines.iter().map(|machine| &*machine.host).collect();
    let each = format!("for host in {}; do", hosts.join(" "));
    let remote =
        if hosts.iter().any(|host| host.contains(':')) { "\"root@[$host]:\"" } else { "root@$host:" };
    let package = format!("meridian_{}_*.deb", env!("CARGO_PKG_VERSION"));
    let program = word(process::program());
    format!(
        "{dir} has a folder for each machine, and one for the administrator. With the package in this directory, run:

  {each} scp -r {dir}/$host {package} {remote}; done
  {each} ssh root@$host \"dpkg --install {package} && $host/install\"; done
  {each} ssh root@$host systemctl enable --now meridian; done
  {program} init --profile {dir}/admin

Keep these off the machines: {dir}/ca.key, which can issue credentials, and {dir}/admin.
Keep a copy of {dir} in a safe place: without its backup.key, no backup can be restored.
The certificates expire on {valid_until}. Another run of `meridian setup` renews them.
"
    )
}

#[cfg(test)]
mod tests;

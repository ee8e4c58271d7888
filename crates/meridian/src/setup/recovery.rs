//! Derives the plan of a lost folder from copies of the machines' `/etc/meridian`.

use std::{fs, path::Path};

use meridian_security::authority;

use super::{
    about,
    certificates::NODE_CERT,
    node_file,
    plan::{CLIENTS_CERT, CLIENTS_KEY, Machine, Plan, with_port},
};
use crate::{
    config::{Config, NODE_PORT},
    failure::Failure,
};

/// The plan that has made the machines whose folders are in `dir`. The cluster holds the backups' destination and the webhook.
///
/// # Errors
/// Fails if there is no such folder, or one is not named after its machine.
pub(super) fn plan_of_folders(dir: &Path) -> Result<Plan, Failure> {
    let entries = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut folders: Vec<_> = entries.unwrap_or_else(|_: std::io::Error| Vec::new());
    folders.retain(|folder| folder.join(node_file::NAME).exists());
    folders.sort();
    let mut plan = Plan::default();
    for folder in &folders {
        add_machine(&mut plan, folder)?;
    }
    if plan.machines.is_empty() {
        return Err(Failure::usage(format!(
            "--new-ca: first copy /etc/meridian of each machine, as with `scp -r root@HOST:/etc/meridian {}/HOST`",
            dir.display()
        )));
    }
    Ok(plan)
}

fn add_machine(plan: &mut Plan, folder: &Path) -> Result<(), Failure> {
    let config = Config::of_file(&folder.join(node_file::NAME))?;
    let host = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if config.advertise != with_port(&host, NODE_PORT) {
        return Err(Failure::usage(format!(
            "{} has the files of {}: name the folder after that host",
            folder.display(),
            config.advertise
        )));
    }
    let own = folder.join(NODE_CERT);
    for name in authority::further_names(&own)? {
        plan.endpoints.retain(|known| *known != name);
        plan.endpoints.push(name);
    }
    let for_clients = folder.join(CLIENTS_CERT);
    if for_clients.exists() && !authority::have_one_issuer(&own, &for_clients)? {
        let absolute = |name| std::path::absolute(folder.join(name)).map_err(|error| about(folder, &error));
        (plan.tls_cert, plan.tls_key) = (Some(absolute(CLIENTS_CERT)?), Some(absolute(CLIENTS_KEY)?));
    }
    plan.balancers = config.proxy_protocol_from;
    plan.key_command = Some(config.key_command).filter(|command| !command.is_empty());
    plan.machines.push(Machine { host, region: config.region, zone: config.zone });
    Ok(())
}

//! Derives the plan of a lost folder from copies of the machines' `/etc/meridian`.

use std::{collections::BTreeSet, fs, path::Path};

use meridian_security::authority;

use super::{
    about,
    certificates::NODE_CERT,
    node_file,
    plan::{self, CLIENTS_CERT, CLIENTS_KEY, Machine, Plan, with_port},
};
use crate::{
    config::{Config, NODE_PORT},
    failure::Failure,
};

/// The plan that has made the machines whose folders are in `dir`. They have neither the backups' destination nor the webhook.
///
/// # Errors
/// Fails if there is no such folder, one is not named after its machine, or a machine that another joins has none and is not
/// `forgotten`: the new CA would cut it off.
pub(super) fn plan_of_folders(dir: &Path, forgotten: &[String]) -> Result<Plan, Failure> {
    let entries = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut folders: Vec<_> = entries.unwrap_or_else(|_: std::io::Error| Vec::new());
    folders.retain(|folder| folder.join(node_file::NAME).exists());
    folders.sort();
    let mut plan = Plan::default();
    let mut joined = BTreeSet::new();
    for folder in &folders {
        joined.extend(add_machine(&mut plan, folder)?);
    }
    let has_folder = |host: &String| plan.machines.iter().any(|machine| machine.host == *host);
    let lacking = forgotten.iter().filter_map(|name| plan::host(name).ok()).filter(|host| !has_folder(host));
    // `Plan::forget` removes these again, and has `init` remove their nodes.
    let stand_ins: Vec<_> =
        lacking.map(|host| Machine { host, region: String::new(), zone: String::new() }).collect();
    plan.machines.extend(stand_ins);
    joined.retain(|address| {
        plan.machines.iter().all(|machine| with_port(&machine.host, NODE_PORT) != *address)
    });
    if let Some(address) = joined.first() {
        return Err(Failure::usage(format!(
            "--new-ca: {} has no folder for the node at {address}: copy its /etc/meridian too, or if it is dead add --forget HOST",
            dir.display()
        )));
    }
    if plan.machines.is_empty() {
        return Err(Failure::usage(format!(
            "--new-ca: first copy /etc/meridian of each machine, as with `scp -r root@HOST:/etc/meridian {}/HOST`",
            dir.display()
        )));
    }
    Ok(plan)
}

/// Returns the addresses that the machine joins.
fn add_machine(plan: &mut Plan, folder: &Path) -> Result<Vec<String>, Failure> {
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
    let names = authority::further_names(&own)?;
    let is_below_another =
        |name: &String| name.split_once('.').is_some_and(|(_, rest)| names.iter().any(|one| one == rest));
    let own_name = |name: &String| format!("{}.{name}", config.region.to_string().to_ascii_lowercase());
    let names_regions = names.iter().any(|name| names.contains(&own_name(name)));
    plan.names_regions |= names_regions;
    for name in names.iter().filter(|name| !(names_regions && is_below_another(name))).cloned() {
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
    Ok(config.join)
}

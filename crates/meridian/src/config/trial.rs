//! `meridian config print`: checks the files that the settings name, and on request whether they fit this machine's node.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use meridian_admin::{AdminError, NodeClient};
use meridian_node::{Keyring, peek_data};
use meridian_proto::convert::u128_of_bytes;
use meridian_rt::net::{Dialer, Pool};
use meridian_security::{
    authority,
    key_source::{KeySource, load_backup_keys},
};
use meridian_topology::{ClusterId, ClusterMap, NodeId};

use super::Config;
use crate::{failure::Failure, key, output, process, security::tls::Tls};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the settings, unless a start would refuse them.
///
/// # Errors
/// Fails if a file is unusable. With `checks_node`, also if the node would lose its data, its backups or its cluster.
pub(crate) fn print(config: &Config, checks_node: bool) -> Result<(), Failure> {
    let tls = Tls::check(config)?;
    // A key command may have effects, so it runs only on request.
    let source = key::source::of(config).filter(|source| checks_node || matches!(source, KeySource::File(_)));
    let masters = source.as_ref().map(KeySource::load).transpose()?;
    load_backup_keys(&config.backup_key_file)?;
    if checks_node {
        check_name(config)?;
        let found = peek_data(&config.data, Keyring::new(masters)).map_err(Failure::usage)?;
        if let Some((node, map)) = &found {
            check_identity(config, *node, map)?;
            check_backup_key(config, map)?;
        }
        process::run_client(check_peers(config, found.as_ref().map(|(_, map)| map), tls.dialer))?;
    }
    output::print(&config.to_toml()?)
}

fn check_name(config: &Config) -> Result<(), Failure> {
    let Some((host, _)) = config.advertise.rsplit_once(':') else { return Ok(()) };
    let file = &config.node_cert;
    if file.as_os_str().is_empty() || authority::is_valid_for(file, host.trim_matches(['[', ']']))? {
        return Ok(());
    }
    Err(Failure::usage(format!("node_cert: {} is not valid for {host}", file.display())))
}

/// Nodes may share a master key, so the files of another machine can open the data.
fn check_identity(config: &Config, own: NodeId, map: &ClusterMap) -> Result<(), Failure> {
    let there: Vec<NodeId> =
        map.nodes.values().filter(|node| node.address == config.advertise).map(|node| node.id).collect();
    match there.first() {
        Some(other) if !there.contains(&own) => Err(Failure::usage(format!(
            "advertise: {} is the address of node {other}, and {} has the data of node {own}",
            config.advertise,
            config.data.display()
        ))),
        _ => Ok(()),
    }
}

fn check_backup_key(config: &Config, map: &ClusterMap) -> Result<(), Failure> {
    let Some(needed) = map.backups.schedule.as_ref().and_then(|schedule| schedule.key.as_ref()) else {
        return Ok(());
    };
    let file = map.settings.over(&config.cluster_settings()).backup_key_file();
    if load_backup_keys(&file)?.is_some_and(|keys| keys.ids().any(|id| id.to_string() == *needed)) {
        return Ok(());
    }
    Err(Failure::usage(format!("backup_key_file lacks the key {needed} of the scheduled backups")))
}

/// Fails if most of the other nodes that answer would not work with this one. A few may have missed a change themselves.
async fn check_peers(config: &Config, map: Option<&ClusterMap>, dialer: Dialer) -> Result<(), Failure> {
    let members = map.into_iter().flat_map(|map| map.nodes.values()).map(|node| &node.address);
    let mut addresses: BTreeSet<&String> = members.chain(&config.join).collect();
    addresses.retain(|address| ![&config.advertise, &config.listen].contains(address));
    let pool = &Pool::new(dialer);
    let own = map.map(|map| map.cluster).filter(|cluster| *cluster != ClusterId::default());
    let verdicts = addresses.into_iter().map(|address| async move {
        match NodeClient::new(address, pool).ok()?.status(PEER_TIMEOUT).await {
            Ok(status) => match u128_of_bytes(&status.cluster).map(ClusterId).zip(own) {
                Some((other, own)) if other != own => {
                    Some(Err(format!("{address} belongs to another cluster")))
                }
                _ => Some(Ok(())),
            },
            // New files are the remedy for that.
            Err(AdminError::Tls(reason)) if reason.to_lowercase().contains("expired") => None,
            Err(error) if error.is_refusal() || matches!(error, AdminError::Tls(_)) => {
                Some(Err(error.to_string()))
            }
            Err(_) => None,
        }
    });
    let verdicts: Vec<Result<(), String>> = join_all(verdicts).await.into_iter().flatten().collect();
    let refusals: Vec<&str> =
        verdicts.iter().filter_map(|verdict| verdict.as_ref().err().map(String::as_str)).collect();
    if refusals.len() * 2 > verdicts.len() {
        return Err(Failure::usage(format!(
            "the node would be cut off from its cluster: {}",
            refusals.join("; ")
        )));
    }
    Ok(())
}

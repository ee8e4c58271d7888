//! Enforces the window of upgrades: only this release and the previous one work together, and a caller that is older than
//! the cluster's format changes nothing that it could damage.
//!
//! Callers state their format in [`Bearer::FORMAT_HEADER`]. Releases before the previous one do not.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{admin::StatusRequest, convert::bytes_of_u128};
use meridian_rt::net::{Bearer, Dialer};
use meridian_topology::{ClusterMap, Format, NodeId, TooOld};
use tonic::{Status, codegen::http::HeaderMap};

use super::{
    access::{is_report, method_of},
    peers::{PeerClients, within},
};
use crate::cluster_map::current::CurrentMap;

/// How long a starting node waits for another one to tell its format.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks the call of the method at `path` in a cluster that writes `cluster`. A caller of the previous release may only read reports, end
/// its drill, and do what a proxy needs for the commands of its clients.
///
/// # Errors
/// The reason for a refusal.
pub(crate) fn check_call(cluster: Format, path: &str, headers: &HeaderMap) -> Result<(), String> {
    let stated =
        headers.get(Bearer::FORMAT_HEADER).and_then(|format| format.to_str().ok()?.parse::<u32>().ok());
    let stated = stated.map_or(Format::FIRST, Format::from);
    if !stated.includes(Format::PREVIOUS) {
        return Err(TooOld("this process").to_string());
    }
    let is_harmless = is_report(path)
        || matches!(
            method_of(path),
            ("ExecService" | "PubSubService", _)
                | ("AdminService", "ChangeUsers" | "ReportUsage" | "ReportLoad" | "ReadAudit" | "Heal")
                | ("Consistency", "Check")
        );
    if is_harmless || stated.includes(cluster) {
        return Ok(());
    }
    Err(format!(
        "the cluster writes format {cluster}, which this process does not know: run the cluster's version of meridian, 0.{cluster}"
    ))
}

/// Refuses to join through a node of a release before the previous one. That node would admit any.
pub(crate) async fn check_seed(peers: &PeerClients, address: &str) -> Result<(), Status> {
    let request = StatusRequest { of_node: None, omits_databases: true };
    match within(STATUS_TIMEOUT, peers.at(address)?.status(request)).await?.format {
        format if Format::from(format).includes(Format::PREVIOUS) => Ok(()),
        _ => Err(Status::failed_precondition(TooOld(address).to_string())),
    }
}

/// Why this node cannot start beside another one of `map` that is running now: that one is too old, or runs the previous
/// release in an older format, in which that release expects the messages of its own predecessors.
pub(crate) async fn running_old_node(map: &ClusterMap, this: NodeId, dialer: &Dialer) -> Option<String> {
    if map.format.includes(Format::PREVIOUS) {
        return None;
    }
    let peers = &PeerClients::new(Arc::new(CurrentMap::new(map.clone())), dialer.clone());
    let others = map.nodes.keys().filter(|node| **node != this && !map.is_decommissioned(**node));
    let answers = join_all(others.map(|&node| async move {
        let request = StatusRequest { of_node: None, omits_databases: true };
        let status = within(STATUS_TIMEOUT, peers.node(node).ok()?.status(request)).await.ok()?;
        if status.cluster != bytes_of_u128(map.cluster.0) {
            return None;
        }
        let release = Format::from(status.format);
        if !release.includes(Format::PREVIOUS) {
            return Some(TooOld(format!("node {node}")).to_string());
        }
        let written = Format::from(status.map?.format);
        (release == Format::PREVIOUS && !written.includes(Format::PREVIOUS)).then(|| {
            format!(
                "node {node} runs 0.7 in format {written}, so the upgrade to 0.7 is not complete: upgrade or remove the nodes \
                 that `meridian status` names first, or stop all nodes and install 0.8 everywhere"
            )
        })
    }));
    answers.await.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_caller_reads_reports_and_serves_clients_but_copies_and_changes_nothing() {
        let [own, previous] = [Format::NEWEST, Format::PREVIOUS].map(|format| {
            HeaderMap::from_iter([(Bearer::FORMAT_HEADER.parse().unwrap(), format.number().into())])
        });
        for (path, is_harmless) in [
            ("/admin.AdminService/Status", true),
            ("/admin.AdminService/ChangeUsers", true),
            ("/admin.AdminService/Heal", true),
            ("/exec.ExecService/Statistics", true),
            ("/admin.AdminService/ChangeDatabase", false),
            ("/admin.AdminService/RecordRestore", false),
            ("/admin.AdminService/GoOnAlone", false),
            ("/admin.AdminService/AddedLater", false),
            ("/copies.Copies/Copy", false),
        ] {
            assert_eq!(check_call(Format::NEWEST, path, &previous).is_ok(), is_harmless, "{path}");
            assert_eq!(check_call(Format::PREVIOUS, path, &previous), Ok(()), "{path}");
            assert!(check_call(Format::FIRST, path, &HeaderMap::new()).is_err(), "{path}");
            assert_eq!(check_call(Format::NEWEST, path, &own), Ok(()), "{path}");
        }
        assert_eq!(check_call(Format::NEWEST, "/exec.ExecService/Exec", &previous), Ok(()));
        assert!(check_call(Format::FIRST, "/exec.ExecService/Exec", &HeaderMap::new()).is_err());
    }
}

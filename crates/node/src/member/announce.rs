//! Announces this node's details to the cluster: its new generation and address after a start, and its client
//! listeners.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_meta::control;
use meridian_proto::{
    admin::AnnounceRequest,
    convert::bytes_of_u128,
    meta::{self, AnnounceNode, command::Kind},
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::NodeInfo;
use tonic::Code;

use super::Member;
use crate::grpc::peers::within;

/// Backoff between rounds of announcements: initial and maximum delay.
const ANNOUNCE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// Timeout of an announcement RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Where clients reach the listeners of a process, as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientListeners {
    /// The address of the unnamed listener; empty if there is none.
    pub usual: String,
    /// The addresses of the named listeners, by name.
    pub named: BTreeMap<String, String>,
}

impl Member {
    /// Publishes this process's client addresses in the cluster map. Returns immediately; they are announced once the
    /// cluster's format supports listeners.
    pub fn announce_listeners(&self, listeners: ClientListeners) {
        self.client_listeners.send_replace(Some(listeners));
    }

    /// Records a node's announcement in the map, if this node is the meta leader. Returns whether the map now reflects
    /// it.
    pub(crate) async fn record_node(&self, node: meta::Node) -> Result<bool, control::ControlError> {
        let Some(control) = self.control() else { return Ok(false) };
        let announced = NodeInfo::from(node.clone());
        let is_known = control.map().borrow().nodes.get(&announced.id).is_some_and(|known| {
            known.generation > announced.generation
                || known.generation == announced.generation && serves_alike(known, &announced)
        });
        if !control.group().leadership().borrow().ready {
            return Ok(false);
        }
        if is_known {
            return Ok(true);
        }
        match control.propose(Kind::AnnounceNode(AnnounceNode { node: Some(node) })).await {
            Ok(_) => Ok(true),
            Err(control::ControlError::NotLeader(_) | control::ControlError::Unknown) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// This node's updated map entry, if the map's has outdated client addresses or an outdated secret fingerprint.
    fn news(&self) -> Option<NodeInfo> {
        let map = self.current_map.map();
        let known = map.nodes.get(&self.id)?;
        let mut node = known.clone();
        if let Some(ClientListeners { usual, named }) = self.client_listeners.borrow().clone() {
            (node.client_address, node.listeners) = (usual, named);
        }
        node.secret = self.secret;
        (!serves_alike(&node, known)).then_some(node)
    }
}

fn serves_alike(one: &NodeInfo, other: &NodeInfo) -> bool {
    one.client_address == other.client_address
        && one.listeners == other.listeners
        && one.secret == other.secret
}

/// Announces this node's start until the meta group has recorded it, and then its client addresses whenever the map
/// differs from them. Never returns.
pub(super) async fn run(member: Arc<Member>, seeds: Vec<String>) {
    let own = |member: &Member| member.current_map.map().nodes.get(&member.id).cloned();
    until_recorded(&member, &seeds, || Some(own(&member))).await;
    let mut maps = member.current_map.watch();
    let mut listeners = member.client_listeners.subscribe();
    loop {
        maps.mark_unchanged();
        listeners.mark_unchanged();
        until_recorded(&member, &seeds, || member.news().map(Some)).await;
        // Both senders live as long as the member.
        tokio::select! {
            _ = maps.changed() => {}
            _ = listeners.changed() => {}
        }
    }
}

/// Repeats an announcement to all known nodes and seeds until the meta group has recorded it, or `news` returns
/// `None`. `Some(None)` means that this node is not in the map yet.
async fn until_recorded(member: &Member, seeds: &[String], news: impl Fn() -> Option<Option<NodeInfo>>) {
    let mut retry = Retry::forever(ANNOUNCE_BACKOFF);
    while let Some(node) = news() {
        if let Some(node) = node
            && announce_once(member, seeds, (&node).into()).await
        {
            return;
        }
        retry.wait().await;
    }
}

/// Sends one round of announcements. Returns whether the map now reflects `node`.
async fn announce_once(member: &Member, seeds: &[String], node: meta::Node) -> bool {
    if let Ok(true) = member.record_node(node.clone()).await {
        return true;
    }
    let map = member.current_map.map();
    let others = map.nodes.values().filter(|other| other.id != member.id).map(|other| other.address.clone());
    let mut addresses: Vec<String> = others.chain(seeds.iter().cloned()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    let request = AnnounceRequest { cluster: bytes_of_u128(member.cluster.0), node: Some(node) };
    let request = &request;
    let mut answers: FuturesUnordered<_> = addresses
        .iter()
        .map(|address| async move {
            let mut client = member.peers.at(address)?;
            let answer = within(RPC_TIMEOUT, client.announce(request.clone())).await;
            answer.inspect_err(|status| {
                // Only a configured seed proves a misconfiguration: an address from the map may have been reused by
                // another cluster.
                if status.code() == Code::FailedPrecondition && seeds.contains(address) {
                    member.incompatibility.send_replace(Some(format!("{address}: {}", status.message())));
                }
            })
        })
        .collect();
    let mut recorded = false;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => {
                answer.nodes.into_iter().for_each(|node| member.current_map.learn(&NodeInfo::from(node)));
                recorded |= answer.recorded;
            }
            Err(status) => tracing::debug!(status = status.message(), "an announcement failed"),
        }
    }
    recorded
}

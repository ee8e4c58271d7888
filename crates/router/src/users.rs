//! Users are changed by the meta group, and then known to every proxy.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{
        AwaitEpochRequest, AwaitEpochResponse, ChangeUsersRequest, ChangeUsersResponse,
        admin_service_client::AdminServiceClient,
    },
    convert::bytes_of_u128,
    meta,
};
use meridian_rt::{clock::Instant, net::Channel};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, NodeInfo, ShardId, UserChange};
use tonic::Code;

use crate::Router;

/// How long the meta group's leader may take to answer.
const ANSWER: Duration = Duration::from_secs(2);
/// Pause after nobody was found that leads the meta group.
const RETRY: Duration = Duration::from_millis(50);
/// How long is waited for nodes that do not say whether they know of a change.
const SPREAD: Duration = Duration::from_secs(1);
/// How long the answer of a node that has waited may take.
const WAY_BACK: Duration = Duration::from_millis(300);

/// What became of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsersChanged {
    /// It was made; the map has it from this epoch on.
    Made(u64),
    /// A user was not as expected, and nothing was changed, unless `again` says that the change had been sent before and
    /// its outcome was not known. The map has what is there instead from this epoch on.
    Conflict {
        /// See above.
        again: bool,
        /// See above.
        epoch: u64,
    },
    /// It cannot be made, for this reason.
    Refused(String),
    /// The meta group could not be reached in time. `sent` says whether the change may still be made.
    Unreachable {
        /// See above.
        sent: bool,
    },
}

impl Router {
    /// Changes users of a database.
    pub async fn change_users(&self, database: DatabaseId, changes: Vec<UserChange>) -> UsersChanged {
        let changes = changes.into_iter().map(meta::UserChange::from).collect();
        let change = meta::ChangeUsers { database: database.0, changes };
        let deadline = self.deadline();
        let mut sent = false;
        let mut next = self.meta_leader();
        let mut asked = BTreeSet::new();
        while Instant::now() < deadline {
            let Some(node) = next.take().or_else(|| self.meta_voter(&asked)) else {
                asked.clear();
                next = self.meta_leader();
                tokio::time::sleep(RETRY).await;
                continue;
            };
            asked.insert(node);
            match self.change_users_at(node, change.clone()).await {
                Ok(answer) if answer.accepted => return UsersChanged::Made(answer.epoch),
                Ok(answer) if answer.conflict => {
                    return UsersChanged::Conflict { again: sent, epoch: answer.epoch };
                }
                Ok(answer) => {
                    let leader = NodeId(answer.leader);
                    next = (answer.leader != 0 && !asked.contains(&leader)).then_some(leader);
                }
                // Not that of a node of another cluster, which may have the address by now.
                Err(status)
                    if status.code() == Code::FailedPrecondition
                        && !status.message().contains("belongs to the cluster") =>
                {
                    return UsersChanged::Refused(status.message().to_owned());
                }
                Err(status) => {
                    tracing::debug!(%node, status = status.message(), "users were not changed here");
                    sent = true;
                }
            }
        }
        UsersChanged::Unreachable { sent }
    }

    async fn change_users_at(
        &self,
        node: NodeId,
        change: meta::ChangeUsers,
    ) -> Result<ChangeUsersResponse, tonic::Status> {
        let channel = self.channel(node).ok_or_else(|| tonic::Status::unavailable("no such node"))?;
        let request = ChangeUsersRequest { cluster: self.cluster_bytes(), change: Some(change) };
        let mut client = AdminServiceClient::new(channel);
        let answer = tokio::time::timeout(ANSWER, client.change_users(request)).await;
        answer.map_err(|_| tonic::Status::deadline_exceeded("no answer"))?.map(tonic::Response::into_inner)
    }

    /// Waits until every process that can be reached has the map of that epoch.
    pub async fn spread(&self, epoch: u64) {
        for process in unconfirmed(&self.map(), |node| self.channel(node.id), epoch, SPREAD).await {
            // It hears of it when it can be reached again.
            tracing::info!(process, epoch, "a process has not confirmed a change yet");
        }
    }

    fn meta_leader(&self) -> Option<NodeId> {
        self.map().shards.get(&ShardId::META)?.leader_hint
    }

    fn meta_voter(&self, asked: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.map().shards.get(&ShardId::META)?.voters().find(|node| !asked.contains(node))
    }

    fn cluster_bytes(&self) -> bytes::Bytes {
        bytes_of_u128(self.map().cluster.0)
    }
}

/// Waits up to `patience` until all nodes, and all proxies without a node, have the map of an epoch. Names those that have not
/// confirmed it. Nodes know the proxies that they have heard of in the last minute.
pub async fn unconfirmed(
    map: &ClusterMap,
    channel: impl Fn(&NodeInfo) -> Option<Channel>,
    epoch: u64,
    patience: Duration,
) -> Vec<String> {
    let request = AwaitEpochRequest {
        cluster: bytes_of_u128(map.cluster.0),
        epoch,
        timeout_ms: u64::try_from(patience.as_millis()).unwrap_or(u64::MAX),
        proxy: None,
        with_proxies: true,
    };
    let nodes = map.nodes.values().filter(|node| !map.is_decommissioned(node.id));
    let asked = nodes.map(|node| {
        let (channel, request) = (channel(node), request.clone());
        async move {
            let Some(mut client) = channel.map(AdminServiceClient::new) else { return (node, None) };
            let answer = tokio::time::timeout(patience + WAY_BACK, client.await_epoch(request)).await;
            match answer {
                // The change has revoked the credential of the asker, and the node knows it.
                Ok(Err(status))
                    if status.code() == Code::Unauthenticated && status.message().contains("revoked") =>
                {
                    (node, Some(AwaitEpochResponse { epoch, ..AwaitEpochResponse::default() }))
                }
                answer => (node, answer.ok().and_then(Result::ok).map(tonic::Response::into_inner)),
            }
        }
    });
    let (mut names, mut proxies) = (Vec::new(), BTreeMap::new());
    for (node, answer) in join_all(asked).await {
        let answer = answer.unwrap_or_default();
        if answer.epoch < epoch {
            names.push(format!("node {}", node.id));
        }
        for proxy in answer.proxies {
            proxies.entry(proxy.process).or_insert((proxy.address, false)).1 |=
                proxy.ended || proxy.epoch >= epoch;
        }
    }
    let behind = proxies.into_values().filter(|(_, has_confirmed)| !has_confirmed);
    names.extend(behind.map(|(address, _)| format!("the proxy at {address}")));
    names
}

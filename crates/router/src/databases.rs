//! Databases are made, changed and listed by the meta group.

use std::time::Duration;

use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, ListDatabasesRequest, ListNodesRequest,
        admin_service_client::AdminServiceClient, blocker::Subject,
    },
    convert::bytes_of_u128,
};
use meridian_rt::{clock::Instant, net::Channel, random};
use meridian_topology::{DatabaseChange, Format, ListedDatabase, NodeId, ShardId};
use tonic::{Code, Response, Status};

use crate::Router;

/// How long the leader of the meta group may take to answer, through another node perhaps.
const ANSWER: Duration = Duration::from_secs(5);
/// Backoff before all nodes are asked again, while the meta group elects a leader.
const RETRY: Duration = Duration::from_millis(200);
/// The list of thousands of databases fits.
const MESSAGE_BYTES: usize = 64 << 20;

/// Why a change of format 5 is refused before.
pub const TOO_EARLY: &str = "labels, expiries, allow-lists and tokens of administrators need all nodes to run this version: `meridian status` names the others";

/// Why databases were not changed or listed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManageError {
    /// The request is refused, for this reason.
    #[error("{0}")]
    Refused(String),
    /// A user or the database was changed by somebody else meanwhile.
    #[error("it was changed by somebody else meanwhile: try again")]
    Conflict,
    /// No node answers that could pass it on. A change may or may not have been made.
    #[error("the cluster does not answer in time: {0}")]
    Unreachable(String),
}

impl Router {
    /// Makes a change. When this returns, every node that can be reached knows of it.
    ///
    /// # Errors
    /// If it is refused, or nobody answers.
    pub async fn change_database(&self, change: DatabaseChange) -> Result<(), ManageError> {
        if change.needs_access_format() && self.map().format < Format::ACCESS {
            return Err(ManageError::Refused(TOO_EARLY.to_owned()));
        }
        for change in change.for_format(self.map().format) {
            self.send_change(change).await?;
        }
        Ok(())
    }

    async fn send_change(&self, change: DatabaseChange) -> Result<(), ManageError> {
        let (cluster, id) = (bytes_of_u128(self.map().cluster.0), bytes_of_u128(random::next_u128()));
        let request = ChangeDatabaseRequest { cluster, change: Some(change.into()), request: id };
        let call = |mut client: Client| {
            let request = request.clone();
            async move { client.change_database(request).await }
        };
        // Earlier formats would take a retry for a new request.
        let retries_until = (self.map().format >= Format::CONVERGENCE).then(|| Instant::now() + ANSWER);
        let answer = loop {
            match self.ask_admin(call).await {
                Err(ManageError::Unreachable(_))
                    if retries_until.is_some_and(|until| Instant::now() < until) =>
                {
                    tokio::time::sleep(RETRY).await;
                }
                answer => break answer?,
            }
        };
        if answer.conflict {
            return Err(ManageError::Conflict);
        }
        // This process hears of it by the map too.
        let mut maps = self.map_changes();
        let here = maps.wait_for(|map| map.epoch.0 >= answer.epoch);
        let _ = tokio::time::timeout(ANSWER, here).await;
        self.spread(answer.epoch).await;
        Ok(())
    }

    /// All databases, with what they use. With a name it is only that one, unless the node is of an earlier version.
    ///
    /// # Errors
    /// If nobody answers.
    pub async fn list_databases(&self, name: Option<&str>) -> Result<Vec<ListedDatabase>, ManageError> {
        let cluster = bytes_of_u128(self.map().cluster.0);
        let call = |mut client: Client| {
            let name = name.unwrap_or_default().to_owned();
            let request = ListDatabasesRequest { cluster: cluster.clone(), name };
            async move { client.list_databases(request).await }
        };
        let listed = self.ask_admin(call).await?;
        listed.try_into().map_err(|error| ManageError::Unreachable(format!("{error}")))
    }

    /// The shards that no node can serve, as the leader of the meta group says.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn shards_down(&self) -> Result<Vec<ShardId>, ManageError> {
        let cluster = bytes_of_u128(self.map().cluster.0);
        let call = |mut client: Client| {
            let request = ListNodesRequest { cluster: cluster.clone() };
            async move { client.list_nodes(request).await }
        };
        let blockers = self.ask_admin(call).await?.review.unwrap_or_default().blockers;
        let down = blockers.into_iter().filter_map(|blocker| match blocker.subject {
            Some(Subject::Shard(shard)) if blocker.shard_is_down => Some(ShardId(shard)),
            _ => None,
        });
        Ok(down.collect())
    }

    /// Asks the leader of the meta group, or whoever can pass the question on.
    async fn ask_admin<T, F>(&self, call: impl Fn(Client) -> F) -> Result<T, ManageError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let map = self.map();
        let leader = map.shards.get(&ShardId::META).and_then(|meta| meta.leader_hint);
        let others = map.nodes.keys().copied().filter(|node| Some(*node) != leader);
        let nodes: Vec<NodeId> = leader.into_iter().chain(others).collect();
        let mut last = "no node is known".to_owned();
        for node in nodes {
            let Some(channel) = self.channel(node) else { continue };
            let client = AdminServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
            match tokio::time::timeout(ANSWER, call(client)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status))
                    if matches!(
                        status.code(),
                        Code::FailedPrecondition | Code::InvalidArgument | Code::Unauthenticated
                    ) =>
                {
                    return Err(ManageError::Refused(status.message().to_owned()));
                }
                Ok(Err(status)) => last = status.message().to_owned(),
                // It may have been done.
                Err(_) => return Err(ManageError::Unreachable(format!("node {node} is silent"))),
            }
        }
        Err(ManageError::Unreachable(last))
    }
}

type Client = AdminServiceClient<Channel>;

//! Databases are made, changed and listed by the meta group.

use std::time::Duration;

use meridian_proto::{
    admin::{ChangeDatabaseRequest, ListDatabasesRequest, admin_service_client::AdminServiceClient},
    convert::bytes_of_u128,
};
use meridian_rt::net::Channel;
use meridian_topology::{DatabaseChange, Format, ListedDatabase, NodeId, ShardId};
use tonic::{Code, Response, Status};

use crate::Router;

/// How long the leader of the meta group may take to answer, through another node perhaps.
const ANSWER: Duration = Duration::from_secs(5);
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
    /// A user was changed by somebody else meanwhile.
    #[error("a user was changed by somebody else meanwhile: try again")]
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
        let cluster = bytes_of_u128(self.map().cluster.0);
        let request = ChangeDatabaseRequest { cluster, change: Some(change.into()) };
        let call = |mut client: Client| {
            let request = request.clone();
            async move { client.change_database(request).await }
        };
        let answer = self.ask_admin(call).await?;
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

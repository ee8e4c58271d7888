//! Changes users for `ACL SETUSER` and `ACL DELUSER`.
//!
//! A change names the revisions that it expects, so a second copy can only conflict. That makes it safe to resend.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use meridian_proto::{
    admin::{ChangeUsersRequest, ChangeUsersResponse},
    convert::bytes_of_u128,
    meta,
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, DatabaseId, NodeId, ShardId, UserChange};
use tonic::{Code, Status};

use crate::{
    ClusterClient, ErrorKind,
    leader::{self, Resend, RetryPolicy},
};

/// How long the meta leader may take to answer.
const CHANGE_USERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Backoff after a round in which no voter was the meta leader.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(50));

/// The outcome of a change of users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsersChanged {
    /// The change is in the map from this epoch on.
    Made(u64),
    /// A user, or the author of the change, did not have the expected revision.
    Conflict {
        /// An earlier attempt had an unknown outcome, so the conflict may be with this very change.
        again: bool,
        /// The map has the conflicting user from this epoch on.
        epoch: u64,
    },
    /// The change is invalid, for this reason.
    Refused(String),
    /// The meta leader was not reached before the deadline.
    Unreachable {
        /// The change may still take effect.
        sent: bool,
    },
}

impl ClusterClient {
    /// Changes users of a database, and retries until `deadline`. [`ClusterClient::spread`] then waits for the other processes.
    #[meridian_rt::boxed]
    pub async fn change_users(
        &self,
        database: DatabaseId,
        changes: Vec<UserChange>,
        deadline: Instant,
    ) -> UsersChanged {
        let first = match self.map().await {
            Ok(map) => map,
            Err(error) if error.is_refusal() => return UsersChanged::Refused(error.to_string()),
            Err(_) => return UsersChanged::Unreachable { sent: false },
        };
        let map = || self.followed_map().unwrap_or_else(|| first.clone());
        let changes = changes.into_iter().map(meta::UserChange::from).collect();
        let change = meta::ChangeUsers { database: database.0, changes, dependent: false };
        let request = ChangeUsersRequest {
            cluster: bytes_of_u128(first.cluster.0),
            change: Some(change),
            authors: self.authors.clone(),
        };
        let call = UsersCall { client: self, request, deadline, sent: AtomicBool::new(false) };
        let policy = RetryPolicy {
            retry: Some(Retry::until(ROUND_BACKOFF, deadline)),
            is_final: is_refusal,
            ..RetryPolicy::new(Resend::Always)
        };
        let attempt = |node| {
            let call = &call;
            let map = map();
            async move { call.attempt(&map, node).await }
        };
        let answer = leader::call(policy, || meta_voters(&map()), attempt).await;
        let sent = call.sent.into_inner();
        match answer {
            Ok((_, answer)) if answer.accepted => UsersChanged::Made(answer.epoch),
            Ok((_, answer)) => UsersChanged::Conflict { again: sent, epoch: answer.epoch },
            Err(status) if is_refusal(&status) => UsersChanged::Refused(status.message().to_owned()),
            Err(_) => UsersChanged::Unreachable { sent },
        }
    }
}

/// The attempts of one change.
struct UsersCall<'c> {
    client: &'c ClusterClient,
    request: ChangeUsersRequest,
    deadline: Instant,
    /// An attempt has failed, but may still take effect.
    sent: AtomicBool,
}

impl UsersCall<'_> {
    /// Nodes do not forward this call. A follower names the leader instead, which is asked next.
    async fn attempt(&self, map: &ClusterMap, node: NodeId) -> Result<ChangeUsersResponse, Status> {
        let is_decided = |answer: &ChangeUsersResponse| answer.accepted || answer.conflict;
        let mut answer = self.send(map, node).await?;
        if !is_decided(&answer) && answer.leader != 0 && answer.leader != node.0 {
            answer = self.send(map, NodeId(answer.leader)).await?;
        }
        if is_decided(&answer) { Ok(answer) } else { Err(Status::unavailable("no meta leader was found")) }
    }

    async fn send(&self, map: &ClusterMap, node: NodeId) -> Result<ChangeUsersResponse, Status> {
        if Instant::now() >= self.deadline {
            return Err(Status::deadline_exceeded("the deadline has passed"));
        }
        self.client.send(map, node, CHANGE_USERS_TIMEOUT, self.request.clone()).await.inspect_err(|status| {
            tracing::debug!(%node, status = status.message(), "the request to change users failed at this node");
            self.sent.store(true, Ordering::Relaxed);
        })
    }
}

/// Whether the meta leader has refused the change. A node of another cluster may have taken over an address.
fn is_refusal(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && ErrorKind::of(status).is_refusal()
}

/// The voters of the meta group, the presumed leader first.
fn meta_voters(map: &ClusterMap) -> Vec<NodeId> {
    let Some(meta) = map.shards.get(&ShardId::META) else { return Vec::new() };
    leader::distinct(meta.leader_hint.into_iter().chain(meta.voters()))
}

//! The admin service of one process, chosen by its address.

use std::{error::Error as _, time::Duration};

use meridian_proto::{
    MessageLimits,
    admin::{self, Call, ListNodesRequest, StatusRequest, StatusResponse},
};
use meridian_rt::{
    Backoff, Retry,
    net::{Bearer, Channel, Pool},
};
use meridian_topology::{AdminRole, Format, TooOld};
use tonic::{Code, Response, Status};

use crate::{
    AdminError, LeaderView,
    leader::{self, Resend, RetryPolicy},
    map_fetch::MapDetail,
};

/// Fits a map with thousands of shards or databases.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// How long a query waits for the meta group to elect a leader.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(4);
/// Backoff while the meta group elects a leader.
pub(crate) const ELECTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_millis(200));

/// The generated gRPC client of the admin service.
pub type AdminStub = admin::Client;

pub(crate) fn stub(channel: Channel) -> AdminStub {
    AdminStub::new(channel, MessageLimits::receiving(MAX_MESSAGE_BYTES))
}

/// Calls one process, which need not belong to a cluster yet. Errors name its address.
#[derive(Clone, Debug, derive_more::Display)]
#[display("{address}")]
pub struct NodeClient {
    address: String,
    pool: Pool,
    stub: AdminStub,
}

impl NodeClient {
    /// A client that connects on first use. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if the address is not a `host:port`.
    pub fn new(address: &str, pool: &Pool) -> Result<NodeClient, AdminError> {
        let channel =
            pool.channel(address).map_err(|error| AdminError::Invalid(format!("{address}: {error}")))?;
        Ok(NodeClient { address: address.to_owned(), pool: pool.clone(), stub: stub(channel) })
    }

    /// A client of another process, with the same credentials.
    ///
    /// # Errors
    /// As [`NodeClient::new`].
    pub fn to(&self, address: &str) -> Result<NodeClient, AdminError> {
        NodeClient::new(address, &self.pool)
    }

    /// The `host:port` of the process.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The pool, for connections to other processes with the same credentials.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// The gRPC client, for callers that handle the status themselves.
    pub fn stub(&self) -> AdminStub {
        self.stub.clone()
    }

    /// Makes one call.
    ///
    /// # Errors
    /// If the call fails or takes longer than `timeout`.
    pub async fn call<C: Call>(&self, timeout: Duration, request: C) -> Result<C::Response, AdminError> {
        self.response(timeout, request.send(self.stub())).await
    }

    async fn response<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, AdminError> {
        let answer = self.within(timeout, call).await?;
        answer.map(Response::into_inner).map_err(|status| AdminError::from_node(&self.address, &status))
    }

    /// Makes a query that the node forwards to the meta leader, and retries it during an election.
    ///
    /// # Errors
    /// As [`NodeClient::call`], and [`AdminError::NoLeader`] if the election does not end in time.
    pub async fn query_leader<C: Call>(
        &self,
        timeout: Duration,
        request: &C,
    ) -> Result<C::Response, AdminError> {
        let retry = Retry::within(ELECTION_BACKOFF, FAILOVER_TIMEOUT.min(timeout / 2));
        let policy = RetryPolicy {
            retry: Some(retry),
            is_final: |status| !lacks_leader(status),
            ..RetryPolicy::new(Resend::Always)
        };
        let attempts =
            leader::call(policy, || vec![self.address.clone()], |_| request.clone().send(self.stub()));
        match self.within(timeout, attempts).await? {
            Ok((_, answer)) => Ok(answer.into_inner()),
            Err(status) if lacks_leader(&status) => Err(AdminError::no_leader(&self.address, &status)),
            Err(status) => Err(AdminError::from_node(&self.address, &status)),
        }
    }

    /// Checks that the client's credential has a role.
    ///
    /// # Errors
    /// [`AdminError::Denied`] if it does not; otherwise as [`NodeClient::call`].
    #[meridian_rt::boxed]
    pub async fn require(&self, role: AdminRole, timeout: Duration) -> Result<(), AdminError> {
        let mut request = tonic::Request::new(ListNodesRequest::default());
        request.metadata_mut().insert(Bearer::ROLE_HEADER, role.to_string().parse().expect("it is a word"));
        self.response(timeout, self.stub().list_nodes(request)).await.map(drop)
    }

    /// The process's own status, whose map has no databases. Needs no meta leader.
    ///
    /// # Errors
    /// As [`NodeClient::call`], and if the process runs a release that is too old.
    #[meridian_rt::boxed]
    pub async fn status(&self, timeout: Duration) -> Result<StatusResponse, AdminError> {
        let request = StatusRequest { of_node: None, omits_databases: true };
        let status = self.call(timeout, request).await?;
        if !Format::from(status.format).includes(Format::PREVIOUS) {
            return Err(AdminError::invalid(TooOld(&self.address)));
        }
        Ok(status)
    }

    /// The cluster as the meta leader sees it.
    ///
    /// # Errors
    /// As [`NodeClient::query_leader`].
    #[meridian_rt::boxed]
    pub async fn leader_view(&self, timeout: Duration) -> Result<LeaderView, AdminError> {
        let view = self.leader_members(timeout).await?;
        Ok(LeaderView { map: self.complete(view.map, MapDetail::Whole).await?, ..view })
    }

    /// Like [`NodeClient::leader_view`], but the map has no databases.
    ///
    /// # Errors
    /// As [`NodeClient::query_leader`].
    #[meridian_rt::boxed]
    pub async fn leader_members(&self, timeout: Duration) -> Result<LeaderView, AdminError> {
        let request = ListNodesRequest { omits_databases: true, ..ListNodesRequest::default() };
        LeaderView::decode(self.query_leader(timeout, &request).await?, &self.address)
    }

    pub(crate) async fn within<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, AdminError> {
        let answer = tokio::time::timeout(timeout, work).await;
        answer.map_err(|_| AdminError::Unknown(format!("{} does not answer", self.address)))
    }
}

/// Whether an error may be caused by a failover, so that a retry can succeed.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
}

/// Whether the node answered, but could not forward the call. A status with a source comes from this client's own connection.
fn lacks_leader(status: &Status) -> bool {
    is_transient(status) && status.source().is_none()
}

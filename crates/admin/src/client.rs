//! The client of a cluster, and how it finds the meta leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_proto::{convert::bytes_of_u128, meta};
use meridian_rt::{Retry, net::Pool};
use meridian_topology::{Author, ClusterMap, JobAttempt, NodeId, ShardId};
use tokio::sync::watch;
use tonic::{Response, Status};

use crate::{
    AdminError, AdminStub, ErrorKind, NodeClient,
    leader::{self, Resend, RetryPolicy},
    node_client::stub,
};

/// How long a node of the map may take to answer, including its own call to the meta leader.
pub(crate) const ADMIN_CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a seed may take to answer a query, including an election.
pub(crate) const SEED_TIMEOUT: Duration = Duration::from_secs(10);

/// Administers a cluster. Clones are cheap and share their connections.
#[derive(Clone, Debug)]
pub struct ClusterClient {
    pub(crate) pool: Pool,
    pub(crate) discovery: Discovery,
    /// The attempt of a job on whose behalf all changes are made.
    pub(crate) attempt: Option<JobAttempt>,
    /// The credentials on whose behalf all changes are made, besides the one that this client sends.
    pub(crate) authors: Vec<meta::Author>,
}

/// How a client learns of the cluster's nodes.
#[derive(Clone, Debug)]
pub(crate) enum Discovery {
    /// Addresses that the user has named.
    Seeds(Arc<[NodeClient]>),
    /// The map that this process follows.
    Map(watch::Receiver<Arc<ClusterMap>>),
}

impl From<NodeClient> for ClusterClient {
    fn from(seed: NodeClient) -> ClusterClient {
        ClusterClient {
            pool: seed.pool().clone(),
            discovery: Discovery::Seeds(Arc::new([seed])),
            attempt: None,
            authors: Vec::new(),
        }
    }
}

impl ClusterClient {
    /// A client that uses the first of these addresses that answers. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if an address is not a `host:port`.
    pub fn from_seeds(seeds: &[String], pool: Pool) -> Result<ClusterClient, AdminError> {
        let seeds = seeds.iter().map(|address| NodeClient::new(address, &pool)).collect::<Result<_, _>>()?;
        Ok(ClusterClient { pool, discovery: Discovery::Seeds(seeds), attempt: None, authors: Vec::new() })
    }

    /// A client for a process that follows the cluster map.
    pub fn from_map(maps: watch::Receiver<Arc<ClusterMap>>, pool: Pool) -> ClusterClient {
        ClusterClient { pool, discovery: Discovery::Map(maps), attempt: None, authors: Vec::new() }
    }

    /// A client that acts for a caller of this process. The meta group refuses its changes once that caller is revoked, and
    /// those that would outlive the caller. Only for a client that follows the map.
    #[must_use]
    pub fn for_author(mut self, author: Author) -> ClusterClient {
        self.authors.push(author.into());
        self
    }

    /// The map that this process follows, or else the meta leader's.
    ///
    /// # Errors
    /// If no seed reaches the meta leader.
    #[meridian_rt::boxed]
    pub async fn map(&self) -> Result<Arc<ClusterMap>, AdminError> {
        match &self.discovery {
            Discovery::Map(maps) => Ok(current(maps)),
            Discovery::Seeds(seeds) => Ok(Arc::new(locate(seeds).await?.1)),
        }
    }

    /// The cluster id for a request. Empty with seeds: the user means the cluster at that address.
    pub(crate) fn cluster_id(&self) -> Bytes {
        match &self.discovery {
            Discovery::Map(maps) => bytes_of_u128(maps.borrow().cluster.0),
            Discovery::Seeds(_) => Bytes::new(),
        }
    }

    /// Makes a read-only call that any node forwards to the meta leader. `retry` applies to a client with a map; one with
    /// seeds always waits out an election.
    pub(crate) async fn query<T, F>(
        &self,
        retry: Option<Retry>,
        call: impl Fn(AdminStub) -> F,
    ) -> Result<T, AdminError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match &self.discovery {
            Discovery::Map(maps) => {
                self.call_any_node(maps, RetryPolicy { retry, ..RetryPolicy::new(Resend::Always) }, call)
                    .await
            }
            Discovery::Seeds(seeds) => {
                let call = &call;
                first_seed(seeds, |seed| async move { seed.query_leader(SEED_TIMEOUT, call).await }).await
            }
        }
    }

    /// Calls the meta leader, or else a node of the map that forwards the call.
    pub(crate) async fn call_any_node<T, F>(
        &self,
        maps: &watch::Receiver<Arc<ClusterMap>>,
        policy: RetryPolicy,
        call: impl Fn(AdminStub) -> F,
    ) -> Result<T, AdminError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let candidates = || {
            let map = current(maps);
            let hint = map.shards.get(&ShardId::META).and_then(|meta| meta.leader_hint);
            leader::distinct(hint.into_iter().chain(map.nodes.keys().copied()))
        };
        let attempt = |node| {
            let answer = self.stub_of(&current(maps), node).map(&call);
            async move { answer?.await }
        };
        let answer =
            leader::call(RetryPolicy { timeout: Some(ADMIN_CALL_TIMEOUT), ..policy }, candidates, attempt)
                .await;
        answer.map(|(_, answer)| answer.into_inner()).map_err(|status| AdminError::from_cluster(&status))
    }

    pub(crate) fn stub_of(&self, map: &ClusterMap, node: NodeId) -> Result<AdminStub, Status> {
        let channel = map.nodes.get(&node).and_then(|info| self.pool.channel(&info.address).ok());
        channel.map(stub).ok_or_else(|| ErrorKind::NotApplied.attach(Status::unavailable("no such node")))
    }
}

pub(crate) fn current(maps: &watch::Receiver<Arc<ClusterMap>>) -> Arc<ClusterMap> {
    Arc::clone(&maps.borrow())
}

/// The first seed that reaches the meta leader, and the leader's map.
pub(crate) async fn locate(seeds: &[NodeClient]) -> Result<(NodeClient, ClusterMap), AdminError> {
    first_seed(seeds, |seed| async move {
        seed.leader_view(SEED_TIMEOUT).await.map(|leader_view| (seed, leader_view.map))
    })
    .await
}

/// Makes a query on one seed after the other, until one answers or refuses.
pub(crate) async fn first_seed<T, F>(
    seeds: &[NodeClient],
    query: impl Fn(NodeClient) -> F,
) -> Result<T, AdminError>
where
    F: Future<Output = Result<T, AdminError>>,
{
    let mut last = AdminError::NotApplied("no node is known".to_owned());
    for seed in seeds {
        match query(seed.clone()).await {
            Err(error) if !error.is_refusal() => last = error,
            answer => return answer,
        }
    }
    Err(last)
}

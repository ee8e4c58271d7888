//! The client of a cluster, and how it finds the meta leader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_proto::{admin::Call, convert::bytes_of_u128, meta};
use meridian_rt::{Retry, net::Pool};
use meridian_topology::{Author, ClusterMap, JobAttempt, NodeId, NodeInfo, ShardId};
use tokio::sync::watch;
use tonic::Status;

use crate::{
    AdminError, ErrorKind, NodeClient,
    leader::{self, Resend, RetryPolicy},
    node_client::{ELECTION_BACKOFF, stub},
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
        self.map_from(|seed| async move { Ok(seed.leader_view(SEED_TIMEOUT).await?.map) }).await
    }

    /// The pool, for connections to single nodes with the same credentials.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Whether this process follows the cluster map, and so belongs to the cluster.
    pub fn follows_map(&self) -> bool {
        self.maps().is_some()
    }

    /// The map and its updates, if this process follows them.
    pub(crate) fn maps(&self) -> Option<&watch::Receiver<Arc<ClusterMap>>> {
        match &self.discovery {
            Discovery::Map(maps) => Some(maps),
            Discovery::Seeds(_) => None,
        }
    }

    /// The map that this process follows, if any.
    pub(crate) fn followed_map(&self) -> Option<Arc<ClusterMap>> {
        self.maps().map(|maps| Arc::clone(&maps.borrow()))
    }

    /// The followed map, or else the one that `fetch` gets from the first seed that answers.
    pub(crate) async fn map_from<F>(
        &self,
        fetch: impl Fn(NodeClient) -> F,
    ) -> Result<Arc<ClusterMap>, AdminError>
    where
        F: Future<Output = Result<ClusterMap, AdminError>>,
    {
        match self.followed_map() {
            Some(map) => Ok(map),
            None => self.first_node(fetch).await.map(Arc::new),
        }
    }

    /// The nodes to call, in order: the seeds, or those of the map with `first`, or else the meta leader, at the head.
    fn nodes(&self, first: Option<NodeId>) -> Vec<NodeClient> {
        match &self.discovery {
            Discovery::Seeds(seeds) => seeds.to_vec(),
            Discovery::Map(maps) => {
                let map = maps.borrow();
                let first = first.or(map.shards.get(&ShardId::META).and_then(|meta| meta.leader_hint));
                let nodes = leader::distinct(first.into_iter().chain(map.nodes.keys().copied()));
                nodes
                    .iter()
                    .filter_map(|node| NodeClient::new(&map.nodes.get(node)?.address, &self.pool).ok())
                    .collect()
            }
        }
    }

    /// A client of one node: the first seed, or of the map `node` or else the meta leader.
    ///
    /// # Errors
    /// If there is none.
    pub fn node_client(&self, node: Option<NodeId>) -> Result<NodeClient, AdminError> {
        if node.zip(self.followed_map()).is_some_and(|(node, map)| !map.nodes.contains_key(&node)) {
            return Err(no_node());
        }
        self.nodes(node).into_iter().next().ok_or_else(no_node)
    }

    /// The cluster id for a request. Empty with seeds: the user means the cluster at that address.
    pub(crate) fn cluster_id(&self) -> Bytes {
        self.followed_map().map(|map| bytes_of_u128(map.cluster.0)).unwrap_or_default()
    }

    /// Makes a read-only call that any node forwards to the meta leader. `retry` applies to a client with a map; one with
    /// seeds always waits out an election.
    pub(crate) async fn query<C: Call>(
        &self,
        retry: Option<Retry>,
        request: &C,
    ) -> Result<C::Response, AdminError> {
        if self.maps().is_some() {
            return self.call_any_node(retry, request).await;
        }
        self.first_node(|seed| async move { seed.query_leader(SEED_TIMEOUT, request).await }).await
    }

    /// Like [`ClusterClient::query`], and every client waits out an election.
    pub(crate) async fn query_through_election<C: Call>(
        &self,
        request: &C,
    ) -> Result<C::Response, AdminError> {
        self.query(Some(Retry::within(ELECTION_BACKOFF, ADMIN_CALL_TIMEOUT)), request).await
    }

    /// Calls the meta leader, or else a node that forwards the call. The request must be safe to send again.
    pub(crate) async fn call_any_node<C: Call>(
        &self,
        retry: Option<Retry>,
        request: &C,
    ) -> Result<C::Response, AdminError> {
        let policy =
            RetryPolicy { retry, timeout: Some(ADMIN_CALL_TIMEOUT), ..RetryPolicy::new(Resend::Always) };
        let answer =
            leader::call(policy, || self.nodes(None), |node| request.clone().send(node.stub())).await;
        answer.map(|(_, answer)| answer.into_inner()).map_err(|status| AdminError::from_cluster(&status))
    }

    /// Makes a query on one node after the other, until one answers or refuses.
    pub(crate) async fn first_node<T, F>(&self, query: impl Fn(NodeClient) -> F) -> Result<T, AdminError>
    where
        F: Future<Output = Result<T, AdminError>>,
    {
        let mut last = no_node();
        for node in self.nodes(None) {
            match query(node).await {
                Err(error) if !error.is_refusal() => last = error,
                answer => return answer,
            }
        }
        Err(last)
    }

    /// Makes one call to a node of the map.
    pub(crate) async fn call_node<C: Call>(
        &self,
        node: &NodeInfo,
        timeout: Duration,
        request: C,
    ) -> Result<C::Response, AdminError> {
        NodeClient::new(&node.address, &self.pool)?.call(timeout, request).await
    }

    /// Like [`ClusterClient::call_node`], for callers that handle the status themselves.
    pub(crate) async fn send<C: Call>(
        &self,
        map: &ClusterMap,
        node: NodeId,
        timeout: Duration,
        request: C,
    ) -> Result<C::Response, Status> {
        let channel = map.nodes.get(&node).and_then(|info| self.pool.channel(&info.address).ok());
        let channel =
            channel.ok_or_else(|| ErrorKind::NotApplied.attach(Status::unavailable("no such node")))?;
        let answer = tokio::time::timeout(timeout, request.send(stub(channel))).await;
        Ok(answer.map_err(|_| Status::unavailable(format!("node {node} is silent")))??.into_inner())
    }
}

fn no_node() -> AdminError {
    AdminError::NotApplied("no node is known".to_owned())
}

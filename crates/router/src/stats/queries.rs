//! Sends cluster-wide requests that do not go through a link: shard statistics, leader checks, running scripts, hot keys
//! and replication progress.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use meridian_command::Protocol;
use meridian_proto::exec::{
    AwaitReplicasRequest, EndScriptsRequest, EndScriptsResponse, HotKeysReport, HotKeysRequest,
    RunningFunctionRequest, ShardStatistics, StatisticsRequest, exec_service_client::ExecServiceClient,
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{DatabaseId, NodeId, ShardId};

use crate::{Link, Router, limits::MESSAGE_BYTES, peer::with_cluster_id};

/// How long a caller waits for fresh statistics, beyond the round trips to a distant node.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);
/// A new connection with TLS and its first call take this many round trips.
const CONNECT_ROUND_TRIPS: u32 = 3;
/// No caller waits for a distant node whose last report is younger.
const DISTANT_REPORT_TTL: Duration = Duration::from_secs(2);
/// How long a node may take to return its statistics or hot keys.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to kill or describe its running scripts.
const RUNNING_SCRIPTS_TIMEOUT: Duration = Duration::from_millis(500);
/// Delays before a request to a shard's leader is retried.
const LEADER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(20));

/// How much later than the requested timeout a response may arrive.
const REPLY_MARGIN: Duration = Duration::from_millis(200);

impl Router {
    /// The statistics of the shards that `database` sees, and perhaps of others, as their leaders report them. The last report
    /// stands in for a leader that does not respond at once. A shard without any report is missing.
    pub async fn statistics_for(&self, database: DatabaseId) -> Vec<ShardStatistics> {
        let asked_at = Instant::now();
        let table = self.table();
        let links = if database == DatabaseId::DEFAULT {
            self.data_links()
        } else {
            table.owners(database).map(|link| Arc::clone(table.link(link))).collect()
        };
        let map = self.map();
        let others =
            map.nodes.keys().copied().filter(|node| self.node() != Some(*node) && !self.is_lost(*node));
        let answers = others.filter_map(|node| {
            // A link may not know yet that a node nearby has become the leader.
            let led = links.iter().filter(|link| link.leader().is_none_or(|leader| leader == node));
            let oldest = led.map(|link| self.shard_stats.asked_at(database, link.shard())).min();
            let round_trip = match oldest {
                _ if !self.is_distant(node) => Some(Duration::ZERO),
                None => return None,
                Some(Some(at)) if at.elapsed() < DISTANT_REPORT_TTL => None,
                Some(_) => self.peer_table.round_trip(node),
            };
            let since = self.shard_stats.begin(node, asked_at);
            let answer = tokio::spawn(refresh_statistics(self.this()?, node, database, asked_at));
            // The call may have to open its connection.
            Some(tokio::time::timeout_at(since + round_trip? * CONNECT_ROUND_TRIPS + REFRESH_TIMEOUT, answer))
        });
        if join_all(answers.collect::<Vec<_>>()).await.iter().any(Result::is_err) {
            tracing::debug!("a node is slow to report statistics; using its last report");
        }
        let own = self.replicas_here().map(|replicas| replicas.statistics(&[database]));
        self.shard_stats.record(database, Instant::now(), own.unwrap_or_default());
        map.shards.keys().filter_map(|shard| self.shard_stats.get(database, *shard)).collect()
    }

    /// The current statistics of a shard, for the default database and `database`. Unlike [`Router::statistics_for`], it never
    /// returns an earlier report. `None` if no leader answers, or a long write lasts.
    #[meridian_rt::boxed]
    pub async fn leader_statistics(&self, shard: ShardId, database: DatabaseId) -> Option<ShardStatistics> {
        let begun = Instant::now();
        let (leader, _) = self.ask_all(shard).await?;
        let mut retry = Retry::within(LEADER_BACKOFF, STATISTICS_TIMEOUT);
        loop {
            let shards = if self.node() == Some(leader) {
                self.replicas_here()?.statistics(&[database])
            } else {
                self.request_statistics(leader, database).await?
            };
            let statistics = shards.into_iter().find(|one| one.shard == shard.0)?;
            if Duration::from_millis(statistics.age_ms) <= begun.elapsed() {
                return Some(statistics);
            }
            retry.next_poll().await.ok()?;
        }
    }

    /// The shards for which no leader responds now. Every leader is probed, so one that has lost its quorum does not
    /// count.
    pub async fn without_leader(&self) -> Vec<ShardId> {
        let asked = self.all_links().into_iter().map(|link| async move {
            let shard = link.shard();
            let leads = match link.target() {
                Some(node) => self.ask(shard, node).await.is_ok(),
                None => false,
            };
            // Leadership may have moved since the link was last used.
            let is_led = leads || self.ask_all(shard).await.is_some();
            (!is_led).then_some(shard)
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn for_this_cluster<T>(&self, message: T) -> tonic::Request<T> {
        with_cluster_id(self.map().cluster, message)
    }

    async fn request_statistics(&self, node: NodeId, database: DatabaseId) -> Option<Vec<ShardStatistics>> {
        let databases = vec![database.0];
        let mut client = ExecServiceClient::new(self.channel(node)?);
        let call = client.statistics(self.for_this_cluster(StatisticsRequest { databases }));
        Some(response_within(STATISTICS_TIMEOUT, node, "statistics", call).await?.shards)
    }

    /// Kills the running read-only scripts or functions of a database on all nodes. Returns whether there were any, or
    /// `None` if no node could be reached.
    ///
    /// This needs no shard leader. Nodes that do not respond are skipped: a partitioned node ends its scripts by
    /// itself.
    pub async fn end_scripts(&self, database: DatabaseId, functions: bool) -> Option<EndScriptsResponse> {
        let here = self.local.as_ref().map(|local| local.replicas.end_scripts(database, functions));
        let nodes: Vec<NodeId> = self.map().nodes.keys().copied().collect();
        let others = nodes.into_iter().filter(|node| self.node() != Some(*node));
        let ended = join_all(others.map(|node| self.end_scripts_of(node, database, functions))).await;
        ended.into_iter().chain([here]).flatten().reduce(|one, other| EndScriptsResponse {
            ended: one.ended || other.ended,
            has_unkillable: one.has_unkillable || other.has_unkillable,
        })
    }

    async fn end_scripts_of(
        &self,
        node: NodeId,
        database: DatabaseId,
        functions: bool,
    ) -> Option<EndScriptsResponse> {
        let mut client = ExecServiceClient::new(self.channel(node)?);
        let request = self.for_this_cluster(EndScriptsRequest { database: database.0, functions });
        response_within(RUNNING_SCRIPTS_TIMEOUT, node, "kill scripts", client.end_scripts(request)).await
    }

    /// The reply to FUNCTION STATS from a node that runs a read-only function of the database. Nodes that do not
    /// respond are skipped.
    pub async fn running_function(&self, database: DatabaseId, protocol: Protocol) -> Option<Vec<u8>> {
        let here = self.local.as_ref().and_then(|local| local.replicas.running_function(database, protocol));
        if here.is_some() {
            return here;
        }
        let request = RunningFunctionRequest { database: database.0, resp3: protocol == Protocol::Resp3 };
        let map = self.map();
        let shards = map.databases.get(&database)?.slots.shards();
        let replicas =
            shards.iter().filter_map(|shard| map.shards.get(shard)).flat_map(|info| info.replicas.keys());
        let others: BTreeSet<NodeId> = replicas.copied().filter(|node| self.node() != Some(*node)).collect();
        let mut answers: FuturesUnordered<_> =
            others.into_iter().map(|node| self.running_function_of(node, request)).collect();
        while let Some(answer) = answers.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    async fn running_function_of(&self, node: NodeId, request: RunningFunctionRequest) -> Option<Vec<u8>> {
        let mut client = ExecServiceClient::new(self.channel(node)?).max_decoding_message_size(MESSAGE_BYTES);
        let call = client.running_function(self.for_this_cluster(request));
        response_within(RUNNING_SCRIPTS_TIMEOUT, node, "running function", call).await?.stats.map(Vec::from)
    }

    /// Sends a hot-keys request to all nodes and returns their reports. Nodes that do not respond are skipped.
    pub async fn hot_keys(&self, request: HotKeysRequest) -> Vec<HotKeysReport> {
        let here = self.local.as_ref().and_then(|local| local.replicas.hot_keys(request.clone()).report);
        let nodes: Vec<NodeId> = self.map().nodes.keys().copied().collect();
        let others = nodes.into_iter().filter(|node| self.node() != Some(*node));
        let reports = join_all(others.map(|node| self.hot_keys_of(node, request.clone()))).await;
        reports.into_iter().chain([here]).flatten().collect()
    }

    async fn hot_keys_of(&self, node: NodeId, request: HotKeysRequest) -> Option<HotKeysReport> {
        let mut client = ExecServiceClient::new(self.channel(node)?).max_decoding_message_size(MESSAGE_BYTES);
        let call = client.hot_keys(self.for_this_cluster(request));
        response_within(STATISTICS_TIMEOUT, node, "hot keys", call).await?.report
    }

    /// Waits until `wanted` replicas besides the leader have persisted everything that the shard has applied so far,
    /// or until the deadline. Returns the number of such replicas.
    pub async fn await_replicas(&self, link: &Link, wanted: u32, deadline: Option<Instant>) -> u32 {
        let mut retry = Retry::new(LEADER_BACKOFF, deadline);
        loop {
            match link.target() {
                Some(node) => match self.replicas_behind(link.shard(), node, wanted, deadline).await {
                    Some(replicas) => return replicas,
                    None => link.lost(node),
                },
                None => link.seek(None),
            }
            if retry.next_poll().await.is_err() {
                return 0;
            }
        }
    }

    /// Sends the request to `node`. `None` if it does not lead the shard or does not respond.
    async fn replicas_behind(
        &self,
        shard: ShardId,
        node: NodeId,
        wanted: u32,
        deadline: Option<Instant>,
    ) -> Option<u32> {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let timeout_ms = left.map_or(0, |left| {
            // 0 would mean no limit.
            u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1)
        });
        let request = AwaitReplicasRequest { shard: shard.0, replicas: wanted, timeout_ms };
        let mut client = ExecServiceClient::new(self.channel(node)?);
        let answer = client.await_replicas(self.for_this_cluster(request));
        let answer = match left {
            // Enforce the timeout here too: a stalled node does not.
            Some(left) => tokio::time::timeout(left + REPLY_MARGIN, answer).await.ok()?,
            None => answer.await,
        };
        let response = answer.ok()?.into_inner();
        response.leads.then_some(response.replicas)
    }
}

/// Awaits a node's response. A failure or a timeout is logged under the name `request`, and gives `None`.
async fn response_within<T>(
    timeout: Duration,
    node: NodeId,
    request: &str,
    call: impl Future<Output = tonic::Result<tonic::Response<T>>>,
) -> Option<T> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(response)) => return Some(response.into_inner()),
        Ok(Err(status)) => tracing::debug!(%node, request, %status, "a request to a node failed"),
        Err(_) => tracing::debug!(%node, request, "a request to a node timed out"),
    }
    None
}

async fn refresh_statistics(router: Arc<Router>, node: NodeId, database: DatabaseId, asked_at: Instant) {
    let reports = router.request_statistics(node, database).await;
    router.shard_stats.record(database, asked_at, reports.unwrap_or_default());
    router.shard_stats.end(node);
}

//! Sends cluster-wide requests that do not go through a link: shard statistics, leader checks, running scripts, hot keys
//! and replication progress.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use meridian_command::Protocol;
use meridian_proto::exec::{
    AwaitReplicasRequest, EndScriptsRequest, HotKeysReport, HotKeysRequest, RunningFunctionRequest,
    ShardStatistics, StatisticsRequest, StatisticsResponse, exec_service_client::ExecServiceClient,
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{DatabaseId, NodeId, ShardId};
use tokio::task::JoinHandle;

use crate::{
    Link, Router,
    limits::MESSAGE_BYTES,
    peer::with_cluster_id,
    stats::shards::{self, PollAction, REFRESH_TIMEOUT},
};

/// How long a node may take to return its statistics or hot keys.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to kill or describe its running scripts.
const RUNNING_SCRIPTS_TIMEOUT: Duration = Duration::from_millis(500);
/// Delays before a request to a shard's leader is retried.
const LEADER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(20));

/// How much later than the requested timeout a response may arrive.
const REPLY_MARGIN: Duration = Duration::from_millis(200);

impl Router {
    /// The statistics of every shard, as reported by its leader. They are current for shards that this process leads.
    /// For a node that does not respond at once, its last report is used. Shards whose leaders have not reported yet
    /// are missing.
    pub async fn statistics(&self) -> Vec<ShardStatistics> {
        self.statistics_for(DatabaseId::DEFAULT).await
    }

    /// Like [`Router::statistics`], but waits for a distant node only if it leads a shard that `database` sees.
    pub async fn statistics_for(&self, database: DatabaseId) -> Vec<ShardStatistics> {
        let deadline = Instant::now() + REFRESH_TIMEOUT;
        let table = self.table();
        let links = if database == DatabaseId::DEFAULT {
            self.data_links()
        } else {
            table.owners(database).map(|link| Arc::clone(table.link(link))).collect()
        };
        let is_needed = |node: NodeId| {
            !self.is_distant(node)
                || links.iter().any(|link| link.leader().is_none_or(|leader| leader == node))
        };
        let asked = self.ask_nodes().into_iter().filter(|(node, _)| is_needed(*node));
        let answers = join_all(asked.map(|(_, answer)| answer));
        if tokio::time::timeout_at(deadline, answers).await.is_err() {
            tracing::debug!("a node is slow to report statistics; using its last report");
        }
        let own = self.replicas_here().map(|replicas| replicas.statistics(&self.served().databases()));
        let own = own.unwrap_or_default();
        self.shard_stats.shards(own, Instant::now())
    }

    /// The current statistics of a shard, for the default database and `database`. Unlike [`Router::statistics`], it never
    /// returns an earlier report. `None` if no leader answers.
    #[meridian_rt::boxed]
    pub async fn leader_statistics(&self, shard: ShardId, database: DatabaseId) -> Option<ShardStatistics> {
        let (leader, _) = self.ask_all(shard).await?;
        let shards = if self.node() == Some(leader) {
            self.replicas_here()?.statistics(&[database])
        } else {
            let request = StatisticsRequest { databases: vec![database.0], ..StatisticsRequest::default() };
            self.request_statistics(leader, request).await?.shards
        };
        shards.into_iter().find(|one| one.shard == shard.0)
    }

    /// Whether a node is in another region than this process, and as far away as regions are.
    pub fn is_distant(&self, node: NodeId) -> bool {
        let map = self.map();
        let region = |node: NodeId| map.nodes.get(&node).map(|info| &info.region);
        self.node().and_then(region) != region(node) && self.shard_stats.is_distant(node)
    }

    /// Whether a node has not answered this process for some seconds.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.node() != Some(node) && self.shard_stats.is_lost(node, Instant::now())
    }

    /// Polls all other nodes for the statistics of the shards that they lead. Returns the requests that are worth
    /// waiting for.
    fn ask_nodes(&self) -> Vec<(NodeId, JoinHandle<()>)> {
        let Some(this) = self.this() else { return Vec::new() };
        let map = self.map();
        self.shard_stats.retain(|node| map.nodes.contains_key(&node));
        let others = map.nodes.keys().copied().filter(|node| self.node() != Some(*node));
        let questions = others.filter_map(|node| {
            let now = Instant::now();
            let turn = self.shard_stats.begin(node, now);
            if turn == PollAction::Leave {
                return None;
            }
            let question = tokio::spawn(ask_node(Arc::clone(&this), node, now));
            (turn == PollAction::Ask).then_some((node, question))
        });
        questions.collect()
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

    async fn statistics_of(&self, node: NodeId) -> Option<Vec<ShardStatistics>> {
        // Only a process without a node attaches its reports: a node reports to `meridian status` itself.
        let is_alone = self.node().is_none();
        let refused = is_alone.then(|| self.cross_slot().own());
        let databases = self.served().databases().into_iter().map(|database| database.0).collect();
        let activity = self.served().activity().pending(node).filter(|_| is_alone);
        let last_sample =
            activity.as_ref().and_then(|activity| activity.samples.last()).map(|last| last.sequence);
        let request = StatisticsRequest { refused, databases, activity };
        let response = self.request_statistics(node, request).await?;
        if let Some(sequence) = last_sample {
            self.served().activity().delivered(node, sequence);
        }
        Some(response.shards)
    }

    async fn request_statistics(
        &self,
        node: NodeId,
        request: StatisticsRequest,
    ) -> Option<StatisticsResponse> {
        let mut client = ExecServiceClient::new(self.channel(node)?);
        let call = client.statistics(self.for_this_cluster(request));
        response_within(STATISTICS_TIMEOUT, node, "statistics", call).await
    }

    /// Kills the running read-only scripts or functions of a database on all nodes. Returns whether there were any, or
    /// `None` if no node could be reached.
    ///
    /// This needs no shard leader. Nodes that do not respond are skipped: a partitioned node ends its scripts by
    /// itself.
    pub async fn end_scripts(&self, database: DatabaseId, functions: bool) -> Option<bool> {
        let here = self.local.as_ref().map(|local| local.replicas.end_scripts(database, functions));
        let nodes: Vec<NodeId> = self.map().nodes.keys().copied().collect();
        let others = nodes.into_iter().filter(|node| self.node() != Some(*node));
        let ended = join_all(others.map(|node| self.end_scripts_of(node, database, functions))).await;
        ended.into_iter().chain([here]).flatten().reduce(|one, other| one || other)
    }

    async fn end_scripts_of(&self, node: NodeId, database: DatabaseId, functions: bool) -> Option<bool> {
        let mut client = ExecServiceClient::new(self.channel(node)?);
        let request = self.for_this_cluster(EndScriptsRequest { database: database.0, functions });
        Some(
            response_within(RUNNING_SCRIPTS_TIMEOUT, node, "kill scripts", client.end_scripts(request))
                .await?
                .ended,
        )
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
        match tokio::time::timeout(STATISTICS_TIMEOUT, client.hot_keys(self.for_this_cluster(request))).await
        {
            Ok(Ok(response)) => response.into_inner().report,
            Ok(Err(status)) => {
                tracing::debug!(%node, %status, "the request for hot keys failed");
                None
            }
            Err(_) => {
                tracing::debug!(%node, "the request for hot keys timed out");
                None
            }
        }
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

/// Polls a node for statistics, and retargets the links of the shards that it turns out to lead.
async fn ask_node(router: Arc<Router>, node: NodeId, now: Instant) {
    let reports = router.statistics_of(node).await;
    let leads = reports.iter().flatten().map(|shard| ShardId(shard.shard));
    let news: Vec<ShardId> = leads.filter(|shard| router.leader(*shard) != Some(node)).collect();
    router.shard_stats.end(node, now, reports);
    if !news.is_empty() {
        // Spawned, so that callers who only need the statistics do not wait for it.
        tokio::spawn(async move {
            for shard in news {
                router.follow_leader_hint(shard, node).await;
            }
        });
    }
}

/// Polls all nodes periodically for as long as the router lives. This keeps the statistics cache warm, and finds the
/// leaders of shards that this process's clients do not use.
pub(crate) async fn poll_shard_stats(router: Weak<Router>) {
    loop {
        let Some(held) = router.upgrade() else { return };
        let pause = shards::interval(held.map().nodes.len());
        held.ask_nodes();
        held.follow_local_leaders().await;
        drop(held);
        tokio::time::sleep(pause).await;
    }
}

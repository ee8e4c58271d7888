//! Asks a shard's leader to compare its replicas, and to rebuild those that have diverged.

use std::time::Duration;

use meridian_proto::{
    MessageLimits,
    consistency::{self, CheckRequest, CheckResponse},
};
use meridian_rt::{Backoff, Retry, clock::Instant};
use meridian_topology::{ClusterMap, NodeId, ShardId};
use tonic::Code;

use crate::{AdminError, NodeClient, status::StatusPoll};

/// How long a shard may be without a leader before it counts as not compared.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between two polls of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const FAILOVER_BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, POLL_INTERVAL);
/// How long the meta group is given to replace one replica.
const META_REBUILD_DELAY: Duration = Duration::from_secs(10);

/// The leader's comparison of a shard's replicas, or the reason why there is none.
pub type Comparison = Result<CheckResponse, String>;

/// An event during [`repair`].
#[derive(Clone, Debug)]
pub enum RepairEvent {
    /// The leader has started to rebuild replicas.
    Rebuilding,
    /// The repair has stopped, for this reason.
    Stopped(String),
}

/// Sends the request to the leader of its shard, and retries it through a failover. It has no timeout, because a
/// comparison reads all keys.
///
/// # Errors
/// If `seed` does not answer, or the leader rejects the credential.
#[meridian_rt::boxed]
pub async fn compare(seed: &NodeClient, request: &CheckRequest) -> Result<Comparison, AdminError> {
    let mut retry = None;
    loop {
        let poll = StatusPoll::run(seed, &[]).await?;
        let leader = poll.status().leader(ShardId(request.shard));
        let mut reason = "it has no leader".to_owned();
        if let Some(leader) = leader.and_then(|leader| poll.map.nodes.get(&leader)) {
            let channel = seed.pool().channel(&leader.address).map_err(AdminError::invalid)?;
            match consistency::Client::new(channel, MessageLimits::DEFAULT).check(request.clone()).await {
                Ok(response) => return Ok(Ok(response.into_inner())),
                Err(status) => match status.code() {
                    Code::Unauthenticated => return Err(AdminError::from_node(&leader.address, &status)),
                    Code::FailedPrecondition => return Ok(Err(status.message().to_owned())),
                    _ => status.message().clone_into(&mut reason),
                },
            }
        }
        // The deadline counts from the first failure, which may follow a long comparison.
        let retry = retry.get_or_insert_with(|| Retry::within(FAILOVER_BACKOFF, FAILOVER_TIMEOUT));
        if retry.wait().await.is_err() {
            return Ok(Err(reason));
        }
    }
}

/// Rebuilds the replicas that differ from the one on the node `source`, waits for that, and compares them again.
///
/// # Errors
/// As [`compare`].
pub async fn repair(
    seed: &NodeClient,
    map: &ClusterMap,
    request: &CheckRequest,
    source: NodeId,
    mut report: impl FnMut(RepairEvent),
) -> Result<Comparison, AdminError> {
    let shard = ShardId(request.shard);
    let rebuild = CheckRequest { repair_from: source.0, keys: false, ..request.clone() };
    // The meta group replaces one replica per request.
    let meta = if shard == ShardId::META { map.shards.get(&shard) } else { None };
    for _ in 0..meta.map_or(1, |meta| meta.replicas.len()) {
        match compare(seed, &rebuild).await? {
            Ok(response) if response.repairing => report(RepairEvent::Rebuilding),
            Ok(_) => break,
            Err(reason) => {
                report(RepairEvent::Stopped(reason));
                break;
            }
        }
        await_rebuild(seed, shard).await?;
    }
    compare(seed, request).await
}

async fn await_rebuild(seed: &NodeClient, shard: ShardId) -> Result<(), AdminError> {
    let begun = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = StatusPoll::run(seed, &[]).await?.status();
        let is_early = shard == ShardId::META && begun.elapsed() < META_REBUILD_DELAY;
        if status.is_settled(shard) && !is_early {
            return Ok(());
        }
    }
}

//! Starts the Raft group of a new shard.
//!
//! Until the shard has had a leader, all maps name the same voters. So each of them may bootstrap its empty replica with that
//! list: no single node is needed, and no particular version of the map has to be seen.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_raft::BootstrapError;
use meridian_topology::{ClusterMap, NodeId, ShardId};

use super::LocalReplicas;

/// How long the other voters wait for the preferred one. Bootstrapping starts an election, and several candidates
/// would split the vote.
const PREFERRED_VOTER_HEAD_START: Duration = Duration::from_secs(1);
/// How long the preferred voter waits for the others to open their replicas, without which they cannot vote.
const REPLICA_OPEN_DELAY: Duration = Duration::from_millis(20);

/// Bootstraps the open replica of a shard, unless the shard gets a leader first.
///
/// Boxed because it is recursive: it may reopen the replica, which spawns it again.
pub(super) fn run(local_replicas: Arc<LocalReplicas>, shard: ShardId) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // No retry here: reopening the replica runs the bootstrap again.
        if let Err(error) = bootstrap(&local_replicas, shard).await {
            tracing::error!(%shard, %error, "the shard cannot be bootstrapped");
        }
    })
}

async fn bootstrap(local_replicas: &Arc<LocalReplicas>, shard: ShardId) -> io::Result<()> {
    // A disk restored from an old image must not bootstrap a second group from its stale map.
    local_replicas.current_map.until_fresh().await;
    let map = local_replicas.current_map.map();
    let Some(voters) = first_voters(&map, shard).filter(|voters| voters.contains(&local_replicas.node))
    else {
        return Ok(());
    };
    if voters.len() > 1 {
        let is_preferred = preferred(&map, shard, &voters) == Some(local_replicas.node);
        tokio::time::sleep(if is_preferred { REPLICA_OPEN_DELAY } else { PREFERRED_VOTER_HEAD_START }).await;
    }
    if attempt(local_replicas, shard).await? == BootstrapAttempt::Over {
        return Ok(());
    }
    // This replica has voted for a candidate, which will send the first entry unless it fails first.
    tokio::time::sleep(PREFERRED_VOTER_HEAD_START).await;
    let _guard = local_replicas.open_close_lock.lock().await;
    let BootstrapAttempt::Voted(voters) = attempt(local_replicas, shard).await? else { return Ok(()) };
    let map = local_replicas.current_map.map();
    let Some(info) = map.shards.get(&shard) else { return Ok(()) };
    tracing::info!(%shard, "the first candidate has sent nothing: bootstrapping the replica that voted for it");
    local_replicas.leave(shard);
    local_replicas.host.close(shard, false).await?;
    let written = meridian_raft::bootstrap_closed(&local_replicas.log, shard, &voters).await;
    local_replicas.open(&map, shard, info).await.map_err(io::Error::other)?;
    written
}

#[derive(PartialEq, Eq)]
enum BootstrapAttempt {
    /// The replica knows its voters, or no longer needs a bootstrap.
    Over,
    /// The replica has voted for one of these initial voters, but its log is empty.
    Voted(BTreeSet<NodeId>),
}

async fn attempt(local_replicas: &LocalReplicas, shard: ShardId) -> io::Result<BootstrapAttempt> {
    let (Some(voters), Some(group)) =
        (first_voters(&local_replicas.current_map.map(), shard), local_replicas.group(shard))
    else {
        return Ok(BootstrapAttempt::Over);
    };
    match group.bootstrap(voters.clone()).await {
        // `NotEmpty`: the replica already follows a leader, or was restarted before the map recorded the leader.
        Ok(()) | Err(BootstrapError::NotEmpty) => Ok(BootstrapAttempt::Over),
        Err(BootstrapError::Voted) => Ok(BootstrapAttempt::Voted(voters)),
        Err(error) => Err(io::Error::other(error)),
    }
}

fn first_voters(map: &ClusterMap, shard: ShardId) -> Option<BTreeSet<NodeId>> {
    map.shards.get(&shard).filter(|info| info.leader_term == 0).map(|info| info.voters().collect())
}

/// The voter that should lead first: one in the home region if possible, rotating by shard id.
fn preferred(map: &ClusterMap, shard: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let home = map.shards.get(&shard)?.placement.home.as_ref();
    let is_at_home = |node: &NodeId| map.nodes.get(node).map(|node| &node.region) == home;
    let any_at_home = voters.iter().any(is_at_home);
    let candidates = voters.iter().copied().filter(|node| !any_at_home || is_at_home(node));
    let count = candidates.clone().count().max(1);
    candidates.clone().nth(shard.0.saturating_sub(1) as usize % count)
}

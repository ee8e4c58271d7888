//! Starts the Raft group of a new shard.
//!
//! Until the shard has had a leader, all maps name the same voters. So each of them may bootstrap its empty replica with that
//! list: no single node is needed, and no particular version of the map has to be seen.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_raft::BootstrapError;
use meridian_topology::{ClusterMap, NodeId, ShardId};

use super::Hosting;

/// How long the other voters leave it to the preferred one: a bootstrap stands for election, and several split the vote.
const HEAD_START: Duration = Duration::from_secs(1);
/// How long the preferred one leaves the others to open their replicas: until then they cannot vote.
const OPENING: Duration = Duration::from_millis(20);

/// Bootstraps the open replica of a shard, unless the shard gets a leader first.
pub(super) async fn run(hosting: Arc<Hosting>, shard: ShardId) {
    // A disk that was restored from an old image must not start a second group by its old map.
    hosting.known.until_fresh().await;
    let map = hosting.known.map();
    let Some(voters) = first_voters(&map, shard).filter(|voters| voters.contains(&hosting.node)) else {
        return;
    };
    if voters.len() > 1 {
        let is_preferred = preferred(&map, shard, &voters) == Some(hosting.node);
        tokio::time::sleep(if is_preferred { OPENING } else { HEAD_START }).await;
    }
    let (Some(voters), Some(group)) = (first_voters(&hosting.known.map(), shard), hosting.group(shard))
    else {
        return;
    };
    match group.bootstrap(voters).await {
        // It has voted for another one, or was restarted before the map heard of the leader.
        Ok(()) | Err(BootstrapError::NotEmpty) => {}
        // The replica is opened again, which leads here.
        Err(error) => tracing::error!(%shard, %error, "the shard cannot be bootstrapped"),
    }
}

fn first_voters(map: &ClusterMap, shard: ShardId) -> Option<BTreeSet<NodeId>> {
    map.shards.get(&shard).filter(|info| info.leader_term == 0).map(|info| info.voters().collect())
}

/// The voter that is to lead first: one in the home region, and another one for each shard.
fn preferred(map: &ClusterMap, shard: ShardId, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
    let home = map.shards.get(&shard)?.placement.home.as_ref();
    let is_at_home = |node: &NodeId| map.nodes.get(node).map(|node| &node.region) == home;
    let any_at_home = voters.iter().any(is_at_home);
    let candidates = voters.iter().copied().filter(|node| !any_at_home || is_at_home(node));
    let count = candidates.clone().count().max(1);
    candidates.clone().nth(shard.0.saturating_sub(1) as usize % count)
}

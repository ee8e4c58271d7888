//! Makes the calls of `meridian recover --lost … --confirm …` for the destroyed machines.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_proto::{
    admin::{
        ChangeDatabaseRequest, GoOnAloneRequest, HeldReplica, ListReplicasRequest,
        change_database_request::Change,
    },
    convert::bytes_of_u128,
    meta,
};
use meridian_rt::{Backoff, Retry, retry::Expired};
use meridian_topology::{ClusterMap, NodeId, NodeState, ShardId};

use super::{
    operator::{Operator, POLL_INTERVAL, ask, client},
    world::{host_of, node_on},
};
use crate::invariants::Violation;

/// How long the cluster may take for a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The replicas of the surviving hosts, by shard.
type Held = BTreeMap<ShardId, Vec<(NodeId, HeldReplica)>>;

pub(super) async fn recover(operator: &mut Operator) -> Result<(), Violation> {
    let map = operator.world.newest_map().ok_or_else(|| stuck("no node is left"))?;
    let hosts = operator.world.destroyed.lock().clone();
    let lost: Vec<NodeId> = hosts.iter().filter_map(|host| node_on(&map, *host)).collect();
    let held = held(operator, &map).await?;
    let survives = |node: NodeId| host_of(&map, node).is_some_and(|host| !hosts.contains(&host));
    let has_majority =
        |voters: &[u64]| 2 * voters.iter().filter(|node| survives(NodeId(**node))).count() > voters.len();
    let leads = |replica: &HeldReplica| replica.leads && has_majority(&replica.voters);
    // The command leaves a group alone whose majority survives: it has to elect a leader by itself.
    // A voter in doubt waits for the lost ones until they are dismissed, which only the meta group can do.
    let doubts = |node: &u64| {
        let host = host_of(&map, NodeId(*node));
        held[&ShardId::META].iter().any(|(holder, replica)| Some(*holder) == host && replica.doubts_tail)
    };
    let waits = |voters: &[u64]| {
        let left: Vec<&u64> = voters.iter().filter(|node| survives(NodeId(**node))).collect();
        left.len() < voters.len() && 2 * left.into_iter().filter(|node| !doubts(node)).count() <= voters.len()
    };
    let can_elect = |shard: &ShardId| match best(&held, *shard) {
        Some((_, replica)) if *shard == ShardId::META && waits(&replica.voters) => false,
        Some((_, replica)) => !replica.changing && has_majority(&replica.voters),
        None => has_majority(&map.shards[shard].voters().map(|node| node.0).collect::<Vec<_>>()),
    };
    let stopped: Vec<ShardId> = map
        .shards
        .iter()
        .filter(|(shard, info)| {
            !info.replicas.is_empty() && !held[shard].iter().any(|(_, replica)| leads(replica))
        })
        .map(|(shard, _)| *shard)
        .filter(|shard| !can_elect(shard))
        .collect();
    operator.world.note(format!("recovers {stopped:?} without {lost:?}: {held:?}"));
    operator.world.may_have_few_copies.store(true, Ordering::Relaxed);
    operator.world.may_have_lost_writes.fetch_or(!stopped.is_empty(), Ordering::Relaxed);
    if stopped.contains(&ShardId::META) {
        operator.desired.forget();
        go_on_alone(&map, ShardId::META, &held, &lost).await?;
    }
    retry(async || dismiss(operator, &lost).await).await?;
    let mut dead = Vec::new();
    for shard in stopped.into_iter().filter(|shard| *shard != ShardId::META) {
        if !go_on_alone(&map, shard, &held, &lost).await? {
            dead.push(shard.0);
        }
    }
    abandon(operator, &map, dead).await
}

async fn dismiss(operator: &Operator, lost: &[NodeId]) -> Result<(), String> {
    // The recovered meta group may have lost the entry by which a node had joined.
    let map = operator
        .survey
        .lock()
        .as_ref()
        .map(|survey| Arc::clone(&survey.map))
        .ok_or("no leader of the meta group")?;
    let known: Vec<NodeId> = lost
        .iter()
        .copied()
        .filter(|node| map.nodes.contains_key(node) && !map.is_decommissioned(*node))
        .collect();
    let is_done = known.is_empty() || operator.mark(&known, NodeState::Lost).await;
    is_done.then_some(()).ok_or_else(|| "the lost nodes are not dismissed".to_owned())
}

async fn held(operator: &Operator, map: &ClusterMap) -> Result<Held, Violation> {
    let mut held: Held = map.shards.keys().map(|shard| (*shard, Vec::new())).collect();
    for host in operator.running() {
        let request = ListReplicasRequest { cluster: bytes_of_u128(map.cluster.0) };
        for replica in retry(async || ask(client(host).list_replicas(request.clone())).await)
            .await?
            .into_inner()
            .replicas
        {
            held.entry(ShardId(replica.shard)).or_default().push((host, replica));
        }
    }
    Ok(held)
}

/// The most complete copy of a shard, with its host.
fn best(held: &Held, shard: ShardId) -> Option<&(NodeId, HeldReplica)> {
    let copies = held[&shard].iter().filter(|(_, replica)| replica.last_index > 0);
    copies.max_by_key(|(_, replica)| (replica.last_term, replica.last_index))
}

/// Continues a group with its best copy. Returns false if there is none.
async fn go_on_alone(
    map: &ClusterMap,
    shard: ShardId,
    held: &Held,
    lost: &[NodeId],
) -> Result<bool, Violation> {
    let Some((host, best)) = best(held, shard) else {
        return Ok(false);
    };
    let request = GoOnAloneRequest {
        cluster: bytes_of_u128(map.cluster.0),
        shard: shard.0,
        lost: lost.iter().map(|node| node.0).collect(),
        last_term: best.last_term,
        last_index: best.last_index,
    };
    retry(async || ask(client(*host).go_on_alone(request.clone())).await).await.map(|_| true)
}

async fn abandon(operator: &Operator, map: &ClusterMap, shards: Vec<u32>) -> Result<(), Violation> {
    if shards.is_empty() {
        return Ok(());
    }
    let request = ChangeDatabaseRequest {
        cluster: bytes_of_u128(map.cluster.0),
        change: Some(Change::Abandon(meta::AbandonShards { shards })),
        ..ChangeDatabaseRequest::default()
    };
    retry(async || {
        let mut outcome = Err("no node is left".to_owned());
        for host in operator.running() {
            if outcome.is_err() {
                outcome = ask(client(host).change_database(request.clone())).await.map(drop);
            }
        }
        outcome
    })
    .await
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, Violation> {
    let mut retry = Retry::within(Backoff::fixed(POLL_INTERVAL), STEP_TIMEOUT);
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => retry.wait().await.map_err(|Expired| stuck(error))?,
        }
    }
}

fn stuck(reason: impl Into<String>) -> Violation {
    Violation::new("a recovery ends", reason)
}

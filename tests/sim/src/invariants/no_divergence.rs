//! The cluster's own consistency check never finds a difference, and at the end it finds all replicas equal.

use std::{sync::Arc, time::Duration};

use meridian_node::Checker;
use meridian_proto::consistency::CheckRequest;
use meridian_topology::{NodeId, ShardId};

use super::Violation;
use crate::world::World;

pub(crate) const INVARIANT: &str = "the consistency check finds replicas equal";

/// Looks at the results of a node's checks for as long as it lives.
pub(crate) async fn watch(world: Arc<World>, node: NodeId, checker: Arc<Checker>) {
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    loop {
        tick.tick().await;
        for shard in world.scenario.groups() {
            if let Some(status) =
                checker.status(shard).filter(|status| status.mismatches > 0 || !status.diverged.is_empty())
            {
                world.demand(Err(Violation::new(
                    INVARIANT,
                    format!("shard {shard} on node {node}: {status:?}"),
                )));
            }
        }
    }
}

/// Runs a full check, if the node leads the shard. The shard passes if all replicas have answered the same digest.
pub(crate) async fn check(world: Arc<World>, checker: Arc<Checker>, shard: ShardId) {
    let request = CheckRequest { shard: shard.0, ..CheckRequest::default() };
    let checked = Box::pin(checker.check_now(&request)).await;
    world.note(format!("check of shard {shard}: {checked:?}"));
    let Ok(response) = checked else { return };
    let digests: Vec<_> =
        response.replicas.iter().map(|replica| &replica.digest).filter(|digest| !digest.is_empty()).collect();
    if digests.windows(2).any(|pair| pair[0] != pair[1]) {
        world.demand(Err(Violation::new(INVARIANT, format!("shard {shard}: {response:?}"))));
    } else if digests.len() == response.replicas.len() {
        world.checked.lock().insert(shard);
    }
}

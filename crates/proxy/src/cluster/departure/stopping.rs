//! Tells the other nodes that this one is shutting down, so that they stop listing it as a replica.
//!
//! They would notice only after several seconds of silence. A client that reloads the topology in between would keep
//! reading from a closed address.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use meridian_resp::write_command;
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{NODE_QUERY_TIMEOUT, query_name};
use crate::DatabaseState;

/// The request to another node for [`StoppingNodes::note`], followed by the sender's node id.
pub(crate) const STOPPING: &[u8] = b"STOPPING";

/// How long a notice counts. It covers the shutdown and the silence after which a node counts as lost.
const NOTICE_TTL: Duration = Duration::from_secs(8);

/// The nodes that have recently announced their shutdown, by node id.
#[derive(Debug, Default)]
pub(crate) struct StoppingNodes(Mutex<BTreeMap<String, Instant>>);

impl StoppingNodes {
    /// Records a node's notice.
    pub(crate) fn note(&self, node_id: &[u8]) {
        let mut nodes = self.0.lock();
        nodes.retain(|_, at| at.elapsed() < NOTICE_TTL);
        nodes.insert(String::from_utf8_lossy(node_id).into_owned(), Instant::now());
    }

    /// Whether the node's last notice still counts.
    pub(crate) fn contains(&self, node_id: &str) -> bool {
        self.0.lock().get(node_id).is_some_and(|at| at.elapsed() < NOTICE_TTL)
    }
}

/// Sends [`STOPPING`] to the other live nodes, and waits for at most [`NODE_QUERY_TIMEOUT`]. A node that misses it finds
/// out by itself later.
pub(super) async fn tell_other_nodes(db: &DatabaseState) {
    let own = db.cluster.summary().id;
    let mut request = Vec::new();
    write_command(&mut request, [STOPPING, own.as_bytes()].into_iter());
    let members = db.cluster.topology("").members;
    let others = members.iter().filter(|node| node.id != own && !node.lost);
    let notices = others.map(|node| db.pubsub.hub_client.ask(&query_name(&node.id), request.clone().into()));
    if timeout(NODE_QUERY_TIMEOUT, join_all(notices)).await.is_err() {
        tracing::debug!("not all nodes confirmed the shutdown notice");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_notice_expires() {
        let nodes = StoppingNodes::default();
        nodes.note(b"a");
        assert!(nodes.contains("a") && !nodes.contains("b"));
        tokio::time::sleep(NOTICE_TTL).await;
        assert!(!nodes.contains("a"));
    }
}

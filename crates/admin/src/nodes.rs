//! Drains and removes nodes.

use meridian_proto::{
    admin::{PredictDrainRequest, SetNodeStateRequest},
    meta,
};
use meridian_topology::{NodeId, NodeState};

use crate::{AdminError, ClusterClient, client::ADMIN_CALL_TIMEOUT};

impl ClusterClient {
    /// Records the desired state of nodes, and returns the epoch of the change. It does not wait for their replicas to move.
    ///
    /// # Errors
    /// A refusal, or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn set_node_state(&self, nodes: &[u64], state: NodeState) -> Result<u64, AdminError> {
        let request = SetNodeStateRequest {
            cluster: self.cluster_id(),
            nodes: nodes.to_vec(),
            state: meta::NodeState::from(state).into(),
            authors: self.authors.clone(),
        };
        // Setting a state is idempotent, so it is retried through an election like a query.
        Ok(self.query_through_election(&request).await?.epoch)
    }

    /// The redundancy that shards would lose without the replicas on `nodes`. The node `asked` is preferred for the answer.
    ///
    /// # Errors
    /// If that node does not answer.
    #[meridian_rt::boxed]
    pub async fn predict_drain(
        &self,
        asked: Option<NodeId>,
        nodes: &[u64],
    ) -> Result<Vec<String>, AdminError> {
        let request = PredictDrainRequest { cluster: self.cluster_id(), nodes: nodes.to_vec() };
        Ok(self.node_client(asked)?.call(ADMIN_CALL_TIMEOUT, request).await?.warnings)
    }
}

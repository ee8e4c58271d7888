//! Drains and removes nodes.

use meridian_proto::{
    admin::{PredictDrainRequest, SetNodeStateRequest},
    meta,
};
use meridian_rt::Retry;
use meridian_topology::{NodeId, NodeState};

use crate::{
    AdminError, AdminStub, ClusterClient, client::ADMIN_CALL_TIMEOUT, node_client::ELECTION_BACKOFF,
};

impl ClusterClient {
    /// Records the desired state of nodes. It does not wait for their replicas to move.
    ///
    /// # Errors
    /// A refusal, or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn set_node_state(&self, nodes: &[u64], state: NodeState) -> Result<(), AdminError> {
        let request = SetNodeStateRequest {
            cluster: self.cluster_id(),
            nodes: nodes.to_vec(),
            state: meta::NodeState::from(state).into(),
            authors: self.authors.clone(),
        };
        let call = |mut stub: AdminStub| {
            let request = request.clone();
            async move { stub.set_node_state(request).await }
        };
        // Setting a state is idempotent, so it is retried through an election like a query.
        self.query(Some(Retry::within(ELECTION_BACKOFF, ADMIN_CALL_TIMEOUT)), call).await.map(drop)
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
        let predict = |mut stub: AdminStub| async move { stub.predict_drain(request).await };
        Ok(self.node_client(asked)?.call(ADMIN_CALL_TIMEOUT, predict).await?.warnings)
    }
}

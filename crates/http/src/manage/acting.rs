//! This process as the operations of the management API see it: it makes every change on behalf of the request's caller.

use std::sync::Arc;

use http::StatusCode;
use meridian_admin::{AdminError, ClusterClient};
use meridian_audit::Audit;
use meridian_doctor::Diagnosis;
use meridian_proxy::DatabaseState;
use meridian_topology::{Author, ClusterMap, NodeId};

use super::operations::ManageFailure;

/// The process that serves a request. It offers no client with the process's own rights.
pub(super) struct ActingProcess {
    first: Arc<DatabaseState>,
    author: Author,
}

impl ActingProcess {
    /// `first` is the state of the default database.
    pub(super) fn new(first: &Arc<DatabaseState>, author: Author) -> ActingProcess {
        ActingProcess { first: Arc::clone(first), author }
    }

    /// Checks that the caller is still valid, and returns its expiry in Unix milliseconds.
    pub(super) fn check_caller(&self) -> Result<Option<u64>, ManageFailure> {
        let checked = self.first.process().check_author(&self.author);
        checked.map_err(|error| ManageFailure::new(StatusCode::UNAUTHORIZED, error))
    }

    /// Waits until this process is confirmed to know of every revocation.
    pub(super) async fn confirm_revocations(&self) -> Result<(), ManageFailure> {
        let reason = "this process reaches no other node, so it cannot confirm that the token is still valid";
        self.first
            .confirm_revocations()
            .await
            .map_err(|_| ManageFailure::new(StatusCode::SERVICE_UNAVAILABLE, reason))
    }

    /// A client whose changes the meta group makes only while the caller is valid.
    pub(super) fn admin(&self) -> ClusterClient {
        self.first.process().admin().for_author(self.author.clone())
    }

    /// Changes a setting of the cluster.
    pub(super) async fn set(&self, name: &str, value: Option<&str>) -> Result<(), AdminError> {
        self.first.process().set_cluster_setting(&self.admin(), name, value).await
    }

    pub(super) fn audit(&self) -> &Audit {
        self.first.process().audit()
    }

    pub(super) fn map(&self) -> Arc<ClusterMap> {
        self.first.process().map()
    }

    pub(super) fn node(&self) -> Option<NodeId> {
        self.first.process().node()
    }

    pub(super) async fn diagnosis(&self) -> Result<Arc<Diagnosis>, AdminError> {
        self.first.process().diagnosis().await
    }
}

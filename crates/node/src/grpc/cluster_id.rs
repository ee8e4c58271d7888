//! Checks that a request is meant for this node's cluster.

use meridian_proto::convert::u128_of_bytes;
use meridian_topology::ClusterId;
use tonic::{Code, Status};

/// The status with which a service refuses a request of another cluster. Callers of all versions rely on it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnMismatch {
    /// For administration, commands and consistency checks.
    FailedPrecondition,
    /// For slot moves and exports, whose callers treat `FAILED_PRECONDITION` as a final answer from the shard's
    /// leader.
    PermissionDenied,
}

impl OnMismatch {
    /// The status that a node of the cluster `own` returns.
    pub(crate) fn status(self, own: ClusterId) -> Status {
        let code = match self {
            OnMismatch::FailedPrecondition => Code::FailedPrecondition,
            OnMismatch::PermissionDenied => Code::PermissionDenied,
        };
        Status::new(code, format!("this process belongs to the cluster {own}"))
    }
}

/// Refuses a request unless its `claimed` cluster id is `own`. An empty or malformed id is refused too.
pub(crate) fn check(own: ClusterId, claimed: &[u8], on_mismatch: OnMismatch) -> Result<(), Status> {
    if u128_of_bytes(claimed).map(ClusterId) == Some(own) { Ok(()) } else { Err(on_mismatch.status(own)) }
}

#[cfg(test)]
mod tests {
    use meridian_proto::convert::bytes_of_u128;

    use super::*;

    #[test]
    fn only_the_own_cluster_id_passes_and_each_service_keeps_its_code() {
        let code = |claimed: &[u8], on_mismatch| {
            check(ClusterId(7), claimed, on_mismatch).map_err(|status| status.code())
        };
        assert_eq!(code(&bytes_of_u128(7), OnMismatch::PermissionDenied), Ok(()));
        for claimed in [&bytes_of_u128(8)[..], &[], &[7]] {
            assert_eq!(code(claimed, OnMismatch::FailedPrecondition), Err(Code::FailedPrecondition));
            assert_eq!(code(claimed, OnMismatch::PermissionDenied), Err(Code::PermissionDenied));
        }
    }
}

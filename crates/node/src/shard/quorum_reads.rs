//! Decides whether a leader may answer a client from its own state, or needs a quorum for it.
//!
//! A lease ends by the leader's clocks, and a hypervisor can stop them all. With the cluster's setting `quorum_reads`, every
//! read therefore takes the path of one whose lease is uncertain.

use std::sync::atomic::Ordering;

use meridian_raft::ProposeError;

use super::{Shard, Shards};

impl Shard {
    /// Whether a client's read may begin under the lease. Its end needs only [`meridian_raft::Group::can_read`].
    #[inline]
    pub(super) fn reads_by_lease(&self) -> bool {
        !self.has_quorum_reads.load(Ordering::Relaxed) && self.group.can_read()
    }

    /// With `quorum_reads`, waits for an entry that proves that this node still leads. For reads that cannot be logged.
    ///
    /// # Errors
    /// If the entry is not committed.
    pub(crate) async fn confirm_lease(&self) -> Result<(), ProposeError> {
        if self.has_quorum_reads.load(Ordering::Relaxed) { self.resolve_time().await } else { Ok(()) }
    }
}

impl Shards {
    /// Applies the setting `quorum_reads` to the present and future replicas.
    pub(crate) fn set_quorum_reads(&self, is_on: bool) {
        let shards = self.shards.read();
        self.has_quorum_reads.store(is_on, Ordering::Relaxed);
        for shard in shards.values() {
            shard.has_quorum_reads.store(is_on, Ordering::Relaxed);
        }
    }
}

//! Decides whether a leader may answer a client from its own state, or needs a quorum for it.
//!
//! A lease ends by the leader's clocks, and a hypervisor can stop them all. With the cluster's setting `quorum_reads`, every
//! read therefore takes the path of one whose lease is uncertain.

use std::sync::atomic::Ordering;

use meridian_command::{ReplyError, wire};
use meridian_raft::ProposeError;
use meridian_router::local::LocalReadReply;

use super::{Shard, Shards};

impl Shard {
    /// Whether a client's read may begin under the lease. Its end needs only [`meridian_raft::Group::can_read`].
    #[inline]
    pub(super) fn reads_by_lease(&self) -> bool {
        !self.has_quorum_reads.load(Ordering::Relaxed) && self.group.can_read()
    }

    /// Sends reads that cannot use the lease to the log. With `quorum_reads` that is all of them, so on a full disk they are
    /// refused before they take the space that deletions need.
    #[cold]
    pub(super) fn read_without_lease(&self, commands: &[u8], replies: &mut Vec<u8>) -> LocalReadReply {
        let is_by_quorum = self.has_quorum_reads.load(Ordering::Relaxed) && self.group.can_read();
        if !is_by_quorum || self.log_space.admit_read(commands.len()) {
            return LocalReadReply::Queue;
        }
        let mut refusal = Vec::new();
        ReplyError::DISK_FULL.write(&mut refusal);
        for _ in wire::commands(commands) {
            wire::Replies::put(replies, &refusal);
        }
        LocalReadReply::Done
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

//! The error types of this crate, one per operation.

use std::io;

use meridian_topology::NodeId;

/// Why a proposal returned no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader, or cannot lead safely. The proposal was definitely not logged.
    #[error("not proposed: this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The outcome of the proposal is unknown: it may or may not be applied.
    #[error("proposed, with unknown outcome")]
    Unknown,
}

/// Why a replica could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenReplicaError {
    /// The shard is already open.
    #[error("the shard is open already")]
    AlreadyOpen,
    /// The replica's log or snapshot could not be read or applied.
    #[error("the replica's state cannot be restored: {0}")]
    Restore(String),
    /// The replica's snapshot is damaged or missing: only other replicas can restore its state.
    #[error("the replica's snapshot is damaged: {0}")]
    Damaged(String),
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The host is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// Why a shard could not be bootstrapped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The replica has a log, or had one.
    #[error("the shard is already bootstrapped")]
    NotEmpty,
    /// The replica has voted and has no log, see [`crate::bootstrap_closed`].
    #[error("the replica has already voted")]
    Voted,
    /// This node is not among the voters.
    #[error("this node is not among the voters")]
    NotAVoter,
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// Why a leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderTransferError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter, or is already the leader.
    #[error("the target is not a voter, or is already the leader")]
    NotAVoter,
    /// The target's log is too far behind.
    #[error("the target is {entries} entries behind")]
    Behind {
        /// The number of entries that it lacks.
        entries: u64,
    },
    /// There is no link to the target.
    #[error("the target is not reachable")]
    Unreachable,
    /// The target has not answered on this link, or not recently: its replica may not be open yet, or its disk
    /// may hang.
    #[error("the target has not acknowledged a recent heartbeat")]
    Silent,
    /// The target is restoring a snapshot and could serve no requests.
    #[error("the target is restoring a snapshot")]
    Restoring,
    /// The target is quarantined: its state has diverged from the other replicas.
    #[error("the target is quarantined: its data differs")]
    Quarantined,
    /// No other node became the leader within the timeout.
    #[error("the target was not elected in time")]
    TimedOut,
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This node is not the leader.
    #[error("this node does not lead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress")]
    InProgress,
    /// A new voter must be a learner first.
    #[error("node {node} is not a learner of the shard")]
    NotALearner {
        /// The node that is not a learner.
        node: NodeId,
    },
    /// openraft rejected the change for this reason.
    #[error("{0}")]
    Refused(String),
    /// Proposed, with unknown outcome.
    #[error("proposed, with unknown outcome")]
    Unknown,
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

//! The errors of drills.

use std::time::Duration;

/// Why a drill was refused or has no report. The text is the complete message for the user.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The target does not exist, or does not fit the kind of drill.
    #[error("{0}")]
    InvalidTarget(String),
    /// The cluster is degraded, or would lose a quorum. [`crate::DrillOptions::force`] overrides this.
    #[error("{0}; --force runs the drill anyway")]
    Unsafe(String),
    /// The fault would take down every proxy that the traffic can use.
    #[error(
        "no proxy for Redis clients is left without {target}, so the effect on clients cannot be measured"
    )]
    NoProxyLeft { target: String },
    /// A node, a proxy or a leader that the drill needs is unavailable.
    #[error("{0}")]
    Unavailable(String),
    /// A node refused a fault, or the call failed.
    #[error(transparent)]
    Admin(#[from] meridian_admin::AdminError),
    /// The proxy rejected the user or the password.
    #[error("the user {user} cannot write: {reason}; --user names it, REDISCLI_AUTH has its password")]
    Login { user: String, reason: String },
    /// A command failed while the drill's keys were created, read back or deleted.
    #[error("the user {user} cannot write: {reason}")]
    Traffic { user: String, reason: String },
    /// A command of a pipeline got an error reply.
    #[error("{command}: {reason}")]
    Command { command: &'static str, reason: String },
    /// A task of the traffic has panicked.
    #[error(transparent)]
    Worker(#[from] tokio::task::JoinError),
    /// The cluster did not regain full redundancy after the fault.
    #[error("the cluster did not recover within {} s: {fault}", timeout.as_secs())]
    NotRecovered { timeout: Duration, fault: String },
    /// The caller cancelled the drill.
    #[error("interrupted; the fault has ended, or is about to end")]
    Interrupted,
}

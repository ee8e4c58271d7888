//! Runs the Raft groups of a node, one per shard. This is the only crate that uses openraft.
//!
//! A [`RaftHost`] holds the groups of a node; a [`Group`] is one replica. Entries are opaque bytes, applied to a
//! [`StateMachine`]. All groups share the node's log and one stream to every other node.
//!
//! Invariants: a proposal's outcome is reported exactly once, and *not leader* means that it was definitely not
//! logged; [`Group::can_read`] is never true on two nodes at once for one shard.

mod adaptive_timeout;
mod amnesia;
mod applying;
mod bootstrap;
mod compaction;
pub mod compression;
mod deferred_replication;
mod error;
mod group;
mod host;
mod leader_sync;
mod lease;
mod link;
mod log_store;
mod lost_history;
mod lost_tail;
mod machine;
mod membership;
mod network;
mod pending_syncs;
mod pre_vote;
mod progress;
mod recover;
mod replay_time;
mod replica;
mod rollback_detector;
mod runtime;
mod service;
mod snapshot;
mod staleness;
mod ticker;
mod timing;
mod tombstone;
mod types;
mod volatile;
mod vote_record;
mod voter_logs;
mod watch;
mod wire;

pub use amnesia::UNCLEAN_ELECTION_DELAY;
pub use applying::Applying;
pub use bootstrap::bootstrap_closed;
pub use compression::Distance;
pub use error::{BootstrapError, LeaderTransferError, MembershipError, OpenReplicaError, ProposeError};
pub use group::{Group, GroupStatus, Leadership, ProposalCallback, Role};
pub use host::{HostOptions, RaftHost, RaftServer, SNAPSHOT_LOG_BYTES, SURPLUS_DELAY};
pub use link::AddressBook;
pub use machine::{Expansion, ProposalReply, SnapshotSource, StateMachine};
pub use recover::force_single_voter;
pub use service::RaftPeerService;
pub use timing::Timing;

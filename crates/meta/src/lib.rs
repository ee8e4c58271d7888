//! The control plane: tracks the nodes and shards of the cluster and decides where each replica is placed.
//!
//! [`state`] is the state that the meta group replicates, a pure function of its log; [`machine`] connects it to Raft.
//! [`plan`], also pure, compares the map with the desired state and returns the next steps; the driver executes them
//! while this node is the meta leader. [`control`] is the entry point to all of it.
//!
//! The map both prescribes and records: it says which replicas a node has to open, and holds the roles and leaders
//! that the Raft groups last reported. Raft decides membership; the map follows it.

mod archives;
mod backups;
mod clocks;
pub mod control;
#[cfg(test)]
mod convergence;
mod driver;
pub mod gauge;
mod jobs;
mod liveness;
mod loads;
mod long_work;
pub mod machine;
pub mod plan;
mod scale;
pub mod state;

pub use control::{Control, Leaders};
pub use liveness::ObservedLiveness;
pub use machine::MetaStateMachine;

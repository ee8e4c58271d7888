//! Integration tests of Raft groups with several nodes in one process: real gRPC over loopback, and real logs and
//! snapshots in temporary directories.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod elections;
mod harness;
mod jitter;
mod ledger;
mod membership;
mod protocol;
mod returning;
mod snapshots;

//! Integration tests of Raft groups with several nodes in one process, with real gRPC over loopback.
//!
//! Tests run on a virtual clock ([`clock`]) and on disks in memory, so that a busy machine causes no election. The few
//! that need threads run in real time and tolerate elections. Only the modules `timed` measure real time, on real disks.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod amnesia;
mod clock;
mod commits;
mod disks;
mod elections;
mod harness;
mod jitter;
mod ledger;
mod lost_tails;
mod membership;
mod protocol;
mod returning;
mod snapshots;

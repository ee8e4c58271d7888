//! The workspace's single interface to clocks, sockets, disks and randomness.
//!
//! Production and simulation run the same code. In a [`simulation`], the sockets are turmoil's, the wall clock is
//! simulated and randomness is seeded. All other crates reach these resources through this one.

mod backoff;
pub mod blocking;
pub mod clock;
pub mod disk;
pub mod machine;
pub mod net;
pub mod random;
pub mod retry;
pub mod simulation;
pub mod spans;
pub mod worker;

pub use backoff::Backoff;
pub use retry::Retry;

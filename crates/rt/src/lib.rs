//! The workspace's single interface to clocks, sockets, disks and randomness.
//!
//! Production and simulation run the same code. In a [`simulation`], the sockets are turmoil's, the wall clock is
//! simulated and randomness is seeded. All other crates reach these resources through this one.

mod backoff;
pub mod blocking;
pub mod clock;
pub mod disk;
mod histogram;
pub mod machine;
pub mod net;
pub mod random;
pub mod retry;
pub mod simulation;
pub mod spans;
pub mod worker;

/// Makes an `async fn` return a boxed future, so that its body is compiled once, in its own crate and with that crate's
/// optimization. A plain `async fn` is compiled in every crate that awaits it. A generic one is, even with this attribute.
pub use async_recursion::async_recursion as boxed;
pub use backoff::Backoff;
pub use histogram::Histogram;
pub use retry::Retry;

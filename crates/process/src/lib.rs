//! The allocator, the Tokio runtime and the `tracing` subscriber of a process.
//!
//! Every command passes through all three, so they are apart from the crates that are compiled without optimization.
//! A program that links this crate allocates with mimalloc.

mod allocator;
pub mod logging;
pub mod runtime;
pub mod span_layer;

//! Whole clusters in simulated time.
//!
//! [`Scenario`] draws from a seed what happens: how many nodes, how far apart, and which faults when. [`run()`] lets it
//! happen to real replicas, proxies and logs over turmoil's sockets and `rt`'s disk, while clients keep a history; then
//! all faults end and the cluster must come to work again. [`invariants`] are what must hold, one file each. [`control`] has
//! scenarios of another kind, for the control plane.
//!
//! Everything runs on one thread, and everything random comes from the seed: the same seed gives the same [`Trace`].

mod ambush;
mod blows;
mod client;
pub mod control;
mod damage;
mod draw;
mod history;
pub mod invariants;
mod monotonic_clock;
mod node;
mod proxy;
mod run;
mod scenario;
mod trace;
mod workload;
mod world;

pub use ambush::AMBUSH_SEEDS;
pub use blows::{Blow, Planned, Step};
pub use damage::Damage;
pub use run::{Failure, Report, run};
pub use scenario::{FIRST_CROSS_SHARD_SEED, Fault, SEARCH_SEEDS, Scenario, Stop};
pub use trace::Trace;

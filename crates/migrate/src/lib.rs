//! Moves a live Redis into a database, and keeps the way back.
//!
//! [`assess()`] only reads. [`run`] is the *runner*: it copies and follows the source, and later feeds the way back. It is
//! the only process that changes the source, so [`request`] hands a comparison, a cutover or a rollback to it. Every step
//! is in the cluster map before it is taken, and the next process settles a step that was interrupted.
//!
//! All functions block, so call them outside an async task. Nothing here prints: progress and notes go to a
//! [`MigrateReporter`].

mod assess;
mod compare;
mod control;
mod error;
mod folder;
mod freeze;
mod loss;
mod psync;
mod record;
mod room;
mod runner;
mod scan;
mod settle;
mod source;
mod spool;
mod target;
mod users;
pub mod way_back;
mod worker;
mod written;

use std::sync::Arc;

pub use assess::{Assessment, Obstacle, assess};
pub use compare::{ComparisonReport, DifferingKey};
pub use control::{CutoverOptions, Outcome, Request, RollbackOptions, WayBackKind, request};
pub use error::MigrateError;
use meridian_topology::{LiveProgress, LiveStep};
pub use runner::{RunnerEnd, RunnerOptions, run};
pub use source::SourceAccess;
pub use spool::SpoolKey;
pub use target::TargetCluster;
pub use worker::StopSignal;

/// The progress of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrateEvent {
    /// A line for the operator.
    Note(String),
    /// The state of the runner, several times a second.
    Progress(LiveStep, LiveProgress),
    /// Keys that a comparison or an assessment has read, and the keys of the source.
    Read { done: u64, total: u64 },
}

/// The progress callback. Several threads call it, and it must not block.
pub type MigrateReporter = Arc<dyn Fn(MigrateEvent) + Send + Sync>;

//! Failure drills: inject a fault into a cluster under checked traffic, and measure the effect on clients.
//!
//! [`Drill::prepare`] chooses the nodes and refuses a fault that the cluster would not survive. [`Drill::run`] returns a
//! [`DrillReport`]. Nothing here prints: progress goes to a callback, as [`DrillEvent`]s.

mod connection;
mod drill;
mod error;
mod faults;
mod health;
mod history;
mod outages;
mod progress;
mod report;
mod target;
mod traffic;

pub use connection::DrillLogin;
pub use drill::{Drill, DrillOptions};
pub use error::DrillError;
pub use progress::DrillEvent;
pub use report::DrillReport;
pub use target::DrillKind;

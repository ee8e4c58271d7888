//! The parts that `meridian start` and `meridian dev` put around a node to make a running process: its listeners, its
//! proxy, its audit log, its backup worker, and the emulated latency between regions.

pub mod audit_log;
pub mod backup_worker;
pub mod defaults;
pub mod monitor;
pub mod outside;
pub mod serve;
pub mod sockets;
pub mod wan;

use std::time::Duration;

/// The action to take after a server has exited without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerExit {
    /// Exit: the server was asked to stop.
    Stop,
    /// Restart the process: the server is out of service after a disk problem, and a restart can recover it.
    Restart,
    /// Restart the process after this pause, as ordered by a drill.
    Pause(Duration),
}

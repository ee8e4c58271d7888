//! Defines the hook that reports executed commands, for `HOTKEYS` and profiles. The engine has no clock, so an observer that
//! measures durations reads its own clock in the callbacks.

use std::fmt::Debug;

use meridian_command::wire::Record;
use meridian_topology::DatabaseId;

use crate::CallTrace;

/// Receives commands after they were executed. It cannot affect them, and is optional on every replica.
pub trait Observer: Send + Sync + Debug {
    /// Begins a batch of commands; `None` if the batch is not to be observed. `logged` is true if the commands are in
    /// the log, so that every replica executes them.
    fn begin(&self, database: DatabaseId, logged: bool) -> Option<Box<dyn Observed + '_>>;
}

/// A batch that is being observed.
pub trait Observed {
    /// Reports the next executed command and its reply.
    fn executed(&mut self, call: &Record<'_>, reply: &[u8]);

    /// Whether it wants traces. Asked once, before the first command.
    fn wants_traces(&self) -> bool {
        false
    }

    /// Reports the trace of the command that was reported last.
    fn traced(&mut self, _call: &Record<'_>, _trace: CallTrace) {}

    /// Confirms the batch. Without this call, the replies were discarded and the commands will be executed again.
    fn end(self: Box<Self>);
}

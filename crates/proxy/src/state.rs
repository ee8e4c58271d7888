//! The state of the process, and of each database that it serves.

pub(crate) mod bounded_log;
pub(crate) mod buffer_pool;
pub(crate) mod database;
pub(crate) mod databases;
pub(crate) mod process;
pub(crate) mod readiness;

//! Keeps this process's copy of the cluster map: in memory, on disk, and up to date through streaming and long
//! polling.

mod change_log;
pub(crate) mod current;
pub(crate) mod file;
pub(crate) mod poll;
pub(crate) mod proxies;
pub(crate) mod serve;
pub(crate) mod watch;
pub(crate) mod watcher;

//! The cluster map of this process: the current copy, its file, and the ways by which a newer one arrives.

pub(crate) mod current;
pub(crate) mod file;
pub(crate) mod poll;
pub(crate) mod proxies;
pub(crate) mod watch;
pub(crate) mod watcher;

//! Commands for Lua scripts and functions: EVAL, FCALL and their variants, SCRIPT, FUNCTION.
//!
//! A script gets the time and random seed of its log entry, so that it behaves the same on every replica. The router
//! prepends an argument to each call: the database's slots on this shard (`0-5460,10923-16383`). A script may access
//! undeclared keys as long as they are in those slots.

pub(crate) mod function;
mod host;
pub(crate) use host::is_own;
mod payload;
pub(crate) mod place;
pub(crate) mod run;
pub(crate) mod script;
mod slots;
pub(crate) use slots::scan_pattern;

//! Runs Lua scripts and function libraries in a deterministic sandbox with a single callback, [`ScriptHost`].
//!
//! Every replica runs every script, so a run depends only on the script, its arguments, the host's replies and the
//! [`RunOptions`] (time, seed, limits). Each run gets a Lua state that is indistinguishable from a new one
//! (`sandbox.rs`), which also isolates the tenants of a shard. Scripts cannot observe addresses, clocks or Lua's
//! internal table order.
//!
//! This crate owns the conversion between Lua and RESP, and the libraries `redis`, `cjson`, `cmsgpack`, `struct` and
//! `bit`. It does not store scripts or own the keyspace.

mod api;
mod bits;
mod budget;
mod bytecode;
mod call;
#[cfg(test)]
mod endless;
mod float;
mod host;
mod json;
mod legacy;
mod library;
mod log;
mod maths;
mod order;
mod pack;
mod pattern;
mod program;
mod raise;
mod random;
mod reply;
mod run;
mod sandbox;
mod stage;
mod structs;
/// The work of the last run on this thread, in Lua instructions. It is equal on all replicas.
pub fn last_run_work() -> u64 {
    work::done()
}

/// The first limit into which the last run on this thread has run, even if the script has caught the error. It is equal on
/// all replicas.
pub fn last_run_limit() -> Option<meridian_command::Limit> {
    work::exceeded()
}

/// Charges work done by the host to the current run on this thread, in Lua instructions.
pub fn charge_run(instructions: u64) {
    work::add(usize::try_from(instructions).unwrap_or(usize::MAX));
}

#[cfg(test)]
mod tests;
mod work;

pub use meridian_command::shebang::{LibraryHead, ScriptFlags, ScriptHead, library_head, script_head};

pub use host::{Refused, ScriptHost};
pub use library::{FunctionInfo, LibraryInfo, load_library};
pub use log::{LogLimit, ScriptLog};
pub use program::Program;
pub use run::{Call, RunOptions, call_function, eval};
pub use sandbox::RunBatch;

/// The SHA-1 of `text` in lowercase hexadecimal, as in [`Program::sha`].
pub fn sha1_hex(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

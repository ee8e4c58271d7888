//! Lua scripts and libraries of functions: a sandbox around one call-back, [`Host`].
//!
//! Every replica runs every script, so a run is a function of the script, its arguments, what the host answers, and
//! the [`RunOptions`] (time, seed, limits): each gets a Lua state that is as good as new (`sandbox.rs`). That also keeps the
//! tenants of a shard apart. Addresses, clocks and the order in which Lua keeps a table are out of reach of scripts. Owns
//! conversion between Lua and RESP, `redis.*`, `cjson`, `cmsgpack`, `struct`, `bit`. Does not own which scripts exist, nor
//! the keyspace.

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
/// The work of the last run on this thread, in instructions of Lua. Equal on all replicas.
pub fn last_run_work() -> u64 {
    work::done()
}

/// Counts work of the host against the run on this thread, in instructions of Lua.
pub fn charge_run(instructions: u64) {
    work::add(usize::try_from(instructions).unwrap_or(usize::MAX));
}

#[cfg(test)]
mod tests;
mod work;

pub use meridian_command::shebang::{LibraryHead, ScriptFlags, ScriptHead, library_head, script_head};

pub use host::{Host, Refused};
pub use library::{FunctionInfo, LibraryInfo, load_library};
pub use log::{LogLimit, ScriptLog};
pub use program::Program;
pub use run::{Call, RunOptions, call_function, eval};
pub use sandbox::RunBatch;

/// See [`Program::sha`].
pub fn sha1_hex(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

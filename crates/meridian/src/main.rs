//! The one binary. `dev` runs a whole cluster in this process, `start` one node of a real one; all other commands are
//! clients for administrators.
//!
//! Only here are arguments, environment, signals and exit codes. Data goes to standard output, logs and complaints to
//! standard error. Exit codes: 0 done, 1 failed while running, 2 not started because of how it was called: an argument,
//! a setting, an address in use, a directory that belongs to somebody else.

mod backup;
mod cli;
mod cluster;
mod complaint;
mod config;
mod db;
mod drill;
mod export;
mod failure;
mod import;
mod output;
mod process;
mod progress;
mod security;
mod server;
mod signals;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match cli::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::complain(&failure);
            failure.code()
        }
    }
}

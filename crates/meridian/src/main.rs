//! The one binary. `dev` runs a whole cluster in this process, `start` one node of a real one; all other commands are
//! clients for administrators.
//!
//! Only here are arguments, environment, signals and exit codes. Data goes to standard output, logs and complaints to
//! standard error. Exit codes: 0 done, 1 failed while running, 2 not started because of how it was called: an argument,
//! a setting, an address in use, a directory that belongs to somebody else.

mod administrators;
mod audit;
mod backup;
mod cert;
mod check;
mod cli;
mod compat;
mod complaint;
mod config;
mod db;
mod dev;
mod drill;
mod export;
mod failure;
mod import;
mod init;
mod logging;
mod node;
mod output;
mod process;
mod progress;
mod recover;
mod run;
mod serve;
mod signals;
mod start;
mod status;
mod target;
mod telemetry;
mod tls;
mod wait;
mod wan;

use std::process::ExitCode;

// COMPAT
use compat::{admin, converge};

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

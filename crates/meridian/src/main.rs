//! The `meridian` binary. `dev` runs a whole cluster in one process, `start` runs one node or proxy of a real cluster,
//! and all other commands are administration tools.
//!
//! Only this crate handles arguments, environment variables, signals and exit codes. Data goes to standard output;
//! logs and errors go to standard error. The exit codes are:
//! - 0: success.
//! - 1: the command failed while running.
//! - 2: the command could not start, because of an invalid argument or setting, an address in use, a wrong or missing
//!   key, or a data directory that belongs to another node or cluster.
//! - 3: the cluster cannot reach the desired state without an operator.

mod backup;
mod cli;
mod cluster;
mod complaint;
mod config;
mod consent;
mod db;
mod doctor;
mod drill;
mod export;
mod failure;
mod health;
mod help;
mod import;
mod key;
mod migrate;
mod output;
mod page;
mod prices;
mod process;
mod progress;
#[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
mod resolver;
mod security;
mod server;
mod setup;
mod shell;
mod signals;
mod slow_log;
mod top;
mod usage;

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    if !resolver::use_built_in_services() {
        output::note(
            "warning: names are resolved by the modules of /etc/nsswitch.conf, which can crash a static binary",
        );
    }
    match cli::run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::complain(&failure);
            failure.code()
        }
    }
}

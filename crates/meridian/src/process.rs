//! Process-level helpers shared by the commands: the program's name and the client runtime.

use meridian_process::runtime;
pub(crate) use meridian_server::defaults::DEFAULT_ADDRESS;

use crate::failure::Failure;

/// Returns the name under which the program was invoked. Suggested commands use it, because the binary may not be on
/// `PATH`.
pub(crate) fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "meridian".to_owned())
}

/// Runs a client command to completion on a single-threaded runtime.
pub(crate) fn run_client<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = runtime::client().map_err(Failure::running)?;
    let outcome = runtime.block_on(work);
    // Do not wait for blocking tasks: a DNS lookup cannot be cancelled, and may outlast the command's timeout by many
    // seconds.
    runtime.shutdown_background();
    outcome
}

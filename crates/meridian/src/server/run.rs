//! The runtime of a server process, and its shutdown or restart.

use std::{
    env, ffi::OsString, os::unix::process::CommandExt, path::PathBuf, process::Command, thread,
    thread::available_parallelism, time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::{failure::Failure, signals};

/// What is to be done when a server has ended well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerExit {
    /// It was asked to stop.
    Stop,
    /// It was out of service, and can go on if it begins anew.
    Restart,
    /// It was asked to begin anew after so long.
    Pause(Duration),
}

/// For how many milliseconds a process that was started anew waits before it does anything.
const PAUSE: &str = "_MERIDIAN_PAUSE_MS";

/// A server whose disk fails again and again starts no more often than this.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a server on so many threads, 0: as many as are best, until it ends. The first signal cancels the token that it
/// gets.
pub(crate) fn run_server(
    threads: usize,
    server: impl AsyncFnOnce(CancellationToken) -> Result<ServerExit, Failure>,
) -> Result<(), Failure> {
    let runtime = runtime(threads)?;
    let end = runtime.block_on(async {
        let stop = signals::watch().map_err(Failure::running)?;
        let next_start = Instant::now() + RESTART_INTERVAL;
        let end = Box::pin(server(stop.clone())).await?;
        let is_stopped = match end {
            ServerExit::Stop => true,
            ServerExit::Restart => timeout_at(next_start, stop.cancelled()).await.is_ok(),
            ServerExit::Pause(_) => stop.is_cancelled(),
        };
        Ok::<_, Failure>(if is_stopped { ServerExit::Stop } else { end })
    })?;
    match end {
        ServerExit::Stop => Ok(()),
        ServerExit::Restart => Err(start_anew(Duration::ZERO)),
        ServerExit::Pause(pause) => Err(start_anew(pause)),
    }
}

/// Puts this program, called as it was, in the place of this process, and lets it wait before it does anything. All threads end
/// at once and all connections are closed, as by `kill -9`. Returns only if that fails.
pub(crate) fn start_anew(pause: Duration) -> Failure {
    tracing::info!(?pause, "starting anew");
    let millis = pause.as_millis().to_string();
    replace(env::args_os().collect(), (!pause.is_zero()).then_some((PAUSE, millis.as_str())))
}

/// Waits for as long as the process that was here before wanted.
pub(crate) fn wait_to_start() {
    let millis = env::var(PAUSE).ok().and_then(|millis| millis.parse().ok());
    thread::sleep(Duration::from_millis(millis.unwrap_or(0)));
}

/// Puts this program in the place of this process: nothing of the old one is left but its number. `arguments` begin with the
/// name of the program; the variable is added to the environment, and none names a file with its value. Returns only if that
/// fails.
pub(crate) fn replace(arguments: Vec<OsString>, variable: Option<(&str, &str)>) -> Failure {
    // The link leads to the program even if its file was replaced; the name is what process lists show.
    let program = env::current_exe().ok().filter(|program| program.exists());
    let program = program.unwrap_or_else(|| PathBuf::from("/proc/self/exe"));
    let mut arguments = arguments.into_iter();
    let mut command = Command::new(&program);
    command.env_remove(PAUSE);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    if let Some((name, value)) = variable {
        command.env(name, value).env_remove(format!("{name}_FILE"));
    }
    let error = command.args(arguments).exec();
    Failure::running(format!("{} cannot be started anew: {error}", program.display()))
}

/// Scripts need 3 MiB free on the stack, and get another stack where there is less. Only what is used takes memory.
const STACK_BYTES: usize = 8 << 20;

/// A runtime with so many threads that run tasks; 0: one for every core but one.
///
/// The last core is for the log's thread and for what the kernel does for sockets and disk. Measured with two cores: one
/// thread instead of two answers 14 to 38 % more requests, because tasks do not move between them.
fn runtime(threads: usize) -> Result<Runtime, Failure> {
    let spare = || available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1));
    let threads = if threads > 0 { threads } else { spare() };
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("meridian").enable_all();
    builder.build().map_err(Failure::running)
}

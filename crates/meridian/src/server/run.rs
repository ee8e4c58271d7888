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

/// The action to take after a server has exited without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerExit {
    /// Exit: the server was asked to stop.
    Stop,
    /// Restart the process: the server is out of service after a disk problem, and a restart can recover it.
    Restart,
    /// Restart the process after this pause, as ordered by a drill.
    Pause(Duration),
}

/// The environment variable that tells a restarted process how many milliseconds to wait before it starts.
const START_DELAY_VARIABLE: &str = "_MERIDIAN_PAUSE_MS";

/// The minimum time between starts, which limits the restart loop of a server whose disk keeps failing.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

/// Runs `server` on a runtime with `threads` workers (0: chosen by the number of cores), then returns or restarts the
/// process as its result says. The first shutdown signal cancels the token that `server` receives.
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
        ServerExit::Restart => Err(restart_process(Duration::ZERO)),
        ServerExit::Pause(pause) => Err(restart_process(pause)),
    }
}

/// Re-executes this program with the same arguments; the new process waits for `pause` before it starts. As with `kill
/// -9`, all threads end at once and all connections close. Returns only on failure.
pub(crate) fn restart_process(pause: Duration) -> Failure {
    tracing::info!(?pause, "restarting");
    let millis = pause.as_millis().to_string();
    replace(
        env::args_os().collect(),
        (!pause.is_zero()).then_some(EnvVariable { name: START_DELAY_VARIABLE, value: &millis }),
    )
}

/// Sleeps for the pause that this process requested before it restarted, if any.
pub(crate) fn wait_to_start() {
    let millis = env::var(START_DELAY_VARIABLE).ok().and_then(|millis| millis.parse().ok());
    thread::sleep(Duration::from_millis(millis.unwrap_or(0)));
}

/// An environment variable to pass to the next run of this program.
#[derive(Clone, Copy)]
pub(crate) struct EnvVariable<'a> {
    pub(crate) name: &'a str,
    pub(crate) value: &'a str,
}

/// Replaces this process with a new run of this program (`exec`), keeping only the process id. Returns only on
/// failure.
///
/// `arguments` starts with the program name. `variable` is added to the environment, and its `_FILE` counterpart is
/// removed.
pub(crate) fn replace(arguments: Vec<OsString>, variable: Option<EnvVariable<'_>>) -> Failure {
    // `/proc/self/exe` works even if the executable was replaced, but `ps` would show `exe`, so the path is
    // preferred.
    let program = env::current_exe().ok().filter(|program| program.exists());
    let program = program.unwrap_or_else(|| PathBuf::from("/proc/self/exe"));
    let mut arguments = arguments.into_iter();
    let mut command = Command::new(&program);
    command.env_remove(START_DELAY_VARIABLE);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    if let Some(EnvVariable { name, value }) = variable {
        command.env(name, value).env_remove(format!("{name}_FILE"));
    }
    let error = command.args(arguments).exec();
    Failure::running(format!("cannot restart {}: {error}", program.display()))
}

/// The stack size of runtime threads. Scripts need 3 MiB of free stack, and switch to another stack if there is less.
/// Only the part in use takes memory.
const STACK_BYTES: usize = 8 << 20;

/// Builds a runtime with `threads` workers; 0 means one per core, minus one.
///
/// The spare core is for the log writer thread and for the kernel's socket and disk work. On two cores, one
/// worker serves more requests than two, because tasks do not migrate between threads.
fn runtime(threads: usize) -> Result<Runtime, Failure> {
    let spare = || available_parallelism().map_or(1, |cores| cores.get().saturating_sub(1).max(1));
    let threads = if threads > 0 { threads } else { spare() };
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(threads).thread_stack_size(STACK_BYTES).thread_name("meridian").enable_all();
    builder.build().map_err(Failure::running)
}

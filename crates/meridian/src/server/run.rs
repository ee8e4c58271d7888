//! Runs a server process until its shutdown or restart.

use std::{
    env, ffi::OsString, os::unix::process::CommandExt, path::PathBuf, process::Command, thread,
    time::Duration,
};

use meridian_process::runtime;
use meridian_server::ServerExit;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::{failure::Failure, signals};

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
    let runtime = runtime::server(threads).map_err(Failure::running)?;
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
        command.env(name, value).env_remove(format!("{}_FILE", name.trim_end_matches("_COMMAND")));
    }
    let error = command.args(arguments).exec();
    Failure::running(format!("cannot restart {}: {error}", program.display()))
}

//! Handles signals. The first SIGINT or SIGTERM starts a graceful shutdown, and the second exits immediately.
//! `meridian start` survives SIGHUP, while `meridian dev` stops when its terminal closes.

use std::io::{self, IsTerminal};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The exit code after a second signal, which is the code that shells report for a process killed by SIGINT.
const INTERRUPTED: i32 = 130;

/// Returns a token that is cancelled by the first SIGINT or SIGTERM. A second signal exits the process. Must be called
/// within a Tokio runtime.
pub(crate) fn watch() -> io::Result<CancellationToken> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let token = CancellationToken::new();
    let asked = token.clone();
    tokio::spawn(async move {
        next(&mut interrupt, &mut terminate).await;
        tracing::info!("shutdown requested: draining; a second signal stops immediately");
        asked.cancel();
        next(&mut interrupt, &mut terminate).await;
        tracing::warn!("stopping immediately");
        std::process::exit(INTERRUPTED);
    });
    Ok(token)
}

async fn next(interrupt: &mut Signal, terminate: &mut Signal) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Returns a stream of SIGHUP signals, and keeps SIGHUP from terminating the process, as Redis and CockroachDB do.
/// Must be called within a Tokio runtime.
pub(crate) fn hangups() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}

/// Cancels `stop` when the process's terminal closes. If standard input is not a terminal, SIGHUP keeps its inherited
/// behaviour: it terminates the process, unless that was started with `nohup`. Must be called within a Tokio runtime.
pub(crate) fn stop_with_terminal(stop: CancellationToken) -> io::Result<()> {
    if !io::stdin().is_terminal() {
        return Ok(());
    }
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            // Standard input stops being a terminal once the terminal closes, which tells a real hangup from any other
            // SIGHUP.
            if !io::stdin().is_terminal() {
                stop.cancel();
            }
        }
    });
    Ok(())
}

//! Progress on standard error: one line that is redrawn on a terminal, otherwise a new line at intervals.

use std::{
    io::{self, IsTerminal, Write},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::output;

/// How often the line is redrawn on a terminal.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// How often a line is written to a file or pipe, such as the log of a nightly job.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Erases the current line of a terminal.
const CLEAR_LINE: &str = "\r\x1b[K";

/// The progress display of one command. Dropping it erases the line on a terminal.
#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    is_terminal: bool,
    is_drawn: AtomicBool,
    last_shown: Mutex<Instant>,
}

impl ProgressDisplay {
    pub(crate) fn new() -> ProgressDisplay {
        ProgressDisplay {
            is_terminal: io::stderr().is_terminal(),
            is_drawn: AtomicBool::new(false),
            last_shown: Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Shows a progress line, unless the last one is too recent.
    pub(crate) fn show(&self, line: impl FnOnce() -> String) {
        let mut last_shown = self.last_shown.lock();
        if last_shown.elapsed() < if self.is_terminal { REDRAW_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        *last_shown = Instant::now();
        if self.is_terminal { self.draw(&line()) } else { output::note(&line()) }
    }

    /// Writes a permanent line.
    pub(crate) fn note(&self, line: &str) {
        self.clear();
        output::note(line);
    }

    /// Erases the progress line, if there is one. Call it before printing to standard output.
    pub(crate) fn clear(&self) {
        if self.is_drawn.load(Relaxed) {
            self.draw("");
        }
    }

    /// Replaces the line on a terminal.
    pub(crate) fn draw(&self, line: &str) {
        self.is_drawn.store(!line.is_empty(), Relaxed);
        let mut stderr = io::stderr().lock();
        // A failure of standard error cannot be reported anywhere.
        let _ = write!(stderr, "{CLEAR_LINE}{line}").and_then(|()| stderr.flush());
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        self.clear();
    }
}

//! What goes on, on standard error: one line that changes on a terminal, otherwise a line now and then.

use std::{
    io::{self, IsTerminal, Write},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::output;

/// How often the line of a terminal changes.
pub(crate) const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// How often a line is written elsewhere, as into the log of a nightly job.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Begins the line of a terminal anew.
const CLEAR: &str = "\r\x1b[K";

/// See the module. The line of a terminal is gone when this is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    is_terminal: bool,
    is_drawn: AtomicBool,
    shown: Mutex<Instant>,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress {
            is_terminal: io::stderr().is_terminal(),
            is_drawn: AtomicBool::new(false),
            shown: Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Says how far it is, unless that was said a moment ago.
    pub(crate) fn show(&self, line: impl FnOnce() -> String) {
        let mut shown = self.shown.lock();
        if shown.elapsed() < if self.is_terminal { REDRAW_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        *shown = Instant::now();
        if self.is_terminal { self.draw(&line()) } else { output::note(&line()) }
    }

    /// Writes a line that stays.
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

    /// Puts this in the place of the terminal's line.
    pub(crate) fn draw(&self, line: &str) {
        self.is_drawn.store(!line.is_empty(), Relaxed);
        let mut stderr = io::stderr().lock();
        // There is nobody left to tell if this fails.
        let _ = write!(stderr, "{CLEAR}{line}").and_then(|()| stderr.flush());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

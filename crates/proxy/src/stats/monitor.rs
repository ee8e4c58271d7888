//! Implements MONITOR: streams the commands that this process receives for a database to the monitoring connections.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use meridian_command::Command;
use meridian_rt::clock::wall_micros;
use parking_lot::{Mutex, RwLock};

use super::diagnostics::Redaction;
use crate::{clients::ConnectedClient, connection::Output};

/// The monitoring connections of one database.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    outputs: Arc<RwLock<BTreeMap<u64, Arc<Output>>>>,
    /// The length of `outputs`, readable without its lock.
    count: Arc<AtomicUsize>,
    /// Formatted lines for commands called by scripts, not yet sent.
    of_scripts: Mutex<String>,
}

/// Keeps a connection registered as a monitor until it is dropped.
#[derive(Debug)]
pub(crate) struct MonitorGuard {
    outputs: Arc<RwLock<BTreeMap<u64, Arc<Output>>>>,
    count: Arc<AtomicUsize>,
    client: u64,
}

impl Monitors {
    pub(crate) fn add(&self, client: u64, output: &Arc<Output>) -> MonitorGuard {
        if !self.any() {
            // Scripts that were in flight when the last monitor left may have queued lines.
            *self.of_scripts.lock() = String::new();
        }
        let mut outputs = self.outputs.write();
        outputs.insert(client, Arc::clone(output));
        self.count.store(outputs.len(), Ordering::Release);
        MonitorGuard { outputs: Arc::clone(&self.outputs), count: Arc::clone(&self.count), client }
    }

    /// Whether any connection is a monitor.
    pub(crate) fn any(&self) -> bool {
        self.count.load(Ordering::Acquire) > 0
    }

    /// Sends a command to all monitors.
    pub(crate) fn show(&self, client: &ConnectedClient, db_index: u8, command: Command, words: &[&[u8]]) {
        let outputs = self.outputs.read();
        if outputs.is_empty() {
            return;
        }
        let line = line(&client.address, db_index, command, words);
        outputs.values().for_each(|output| {
            output.send_message(line.as_bytes());
        });
    }

    /// Queues a command that a script has called. The caller holds an output lock, and sending would lock the
    /// monitors' outputs, so [`Monitors::show_scripts`] sends it later.
    pub(crate) fn record_script_call(&self, db_index: u8, command: Command, words: &[&[u8]]) {
        if self.any() {
            self.of_scripts.lock().push_str(&line(&"lua", db_index, command, words));
        }
    }

    /// Sends the queued script calls to all monitors. The caller must not hold an output lock.
    pub(crate) fn show_scripts(&self) {
        if !self.any() {
            return;
        }
        let lines = std::mem::take(&mut *self.of_scripts.lock());
        if lines.is_empty() {
            return;
        }
        for output in self.outputs.read().values() {
            output.send_message(lines.as_bytes());
        }
    }
}

/// Formats a command as a MONITOR line, with secrets redacted.
fn line(by: &dyn Display, db_index: u8, command: Command, words: &[&[u8]]) -> String {
    let micros = wall_micros();
    let mut line = String::from("+");
    // Writing to a String cannot fail.
    let _ = write!(line, "{}.{:06} [{db_index} {by}]", micros / 1_000_000, micros % 1_000_000);
    let hidden = Redaction::of(command);
    let mut before: Vec<Vec<u8>> = Vec::new();
    for (at, word) in words.iter().enumerate() {
        line.push(' ');
        if hidden.hides(at, &before) {
            line.push_str("\"(redacted)\"");
        } else {
            quote(word, &mut line);
        }
        if hidden != Redaction::None {
            before.push(word.to_vec());
        }
    }
    line.push_str("\r\n");
    line
}

/// Appends an argument in quotes, escaping non-printable bytes.
fn quote(word: &[u8], out: &mut String) {
    out.push('"');
    for byte in word {
        match byte {
            b'\\' | b'"' => {
                out.push('\\');
                out.push(char::from(*byte));
            }
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            0x07 => out.push_str("\\a"),
            0x08 => out.push_str("\\b"),
            b' '..=b'~' => out.push(char::from(*byte)),
            other => {
                let _ = write!(out, "\\x{other:02x}");
            }
        }
    }
    out.push('"');
}

impl Drop for MonitorGuard {
    fn drop(&mut self) {
        let mut outputs = self.outputs.write();
        outputs.remove(&self.client);
        self.count.store(outputs.len(), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::EngineCommand;

    use super::*;
    use crate::stats::counters::DatabaseCounters;

    #[test]
    fn monitoring_ends_with_the_last_monitor() {
        let monitors = Monitors::default();
        let output = Output::kept(1 << 10, Arc::new(DatabaseCounters::new()));
        let first = monitors.add(1, &output);
        let second = monitors.add(2, &output);
        drop(first);
        assert!(monitors.any());
        drop(second);
        assert!(!monitors.any());
        monitors.record_script_call(0, Command::Engine(EngineCommand::Get), &[b"GET", b"a"]);
        let _later = monitors.add(3, &output);
        monitors.show_scripts();
        assert_eq!(output.take(), b"", "a new monitor sees no earlier script");
    }
}

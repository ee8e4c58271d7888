//! Loads master keys from a file, or from the output of a command.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
use meridian_cipher::MasterKeys;
use meridian_rt::{Backoff, Retry, retry::Expired};
use zeroize::Zeroizing;

use crate::{
    config::{self, Config},
    failure::Failure,
};

/// How long a key command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a command that has closed its output is checked for its exit.
const EXIT_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(5));

/// The place that master keys come from.
#[derive(Clone, Debug)]
pub(crate) enum KeySource {
    File(PathBuf),
    /// A command line for `sh -c`.
    Command(String),
}

impl KeySource {
    /// The source that the settings name, if any.
    pub(crate) fn of(config: &Config) -> Option<KeySource> {
        let file =
            (!config.key_file.as_os_str().is_empty()).then(|| KeySource::File(config.key_file.clone()));
        file.or_else(|| {
            (!config.key_command.is_empty()).then(|| KeySource::Command(config.key_command.clone()))
        })
    }

    /// Loads the keys. Blocks for up to [`COMMAND_TIMEOUT`].
    ///
    /// # Errors
    /// If they cannot be read, or are not keys. The message names the setting, and never contains key material.
    pub(crate) fn load(&self) -> Result<MasterKeys, Failure> {
        let loaded = match self {
            KeySource::File(path) => read_key_file(path).context("key_file"),
            KeySource::Command(line) => run_key_command(line, COMMAND_TIMEOUT).context("key_command"),
        };
        loaded.map_err(|error| Failure::usage(format!("{error:#}")))
    }
}

/// The flags of commands that read encrypted files.
#[derive(Debug, clap::Args)]
pub(crate) struct KeyFlags {
    /// File with the master keys, one per line
    #[arg(long, value_name = "FILE", value_parser = config::path, conflicts_with = "key_command")]
    key_file: Option<PathBuf>,
    /// Shell command that prints the master keys
    #[arg(long, value_name = "COMMAND")]
    key_command: Option<String>,
}

impl KeyFlags {
    /// Loads the keys, if a flag names them.
    pub(crate) fn load(&self) -> Result<Option<MasterKeys>, Failure> {
        let file = self.key_file.clone().map(KeySource::File);
        let source = file.or_else(|| self.key_command.clone().map(KeySource::Command));
        source.as_ref().map(KeySource::load).transpose()
    }
}

/// Reads a key file.
///
/// # Errors
/// If it cannot be read, or is not a key file. Formatted with `{:#}`, the error names the path and the cause.
pub(crate) fn read_key_file(path: &Path) -> anyhow::Result<MasterKeys> {
    let read = || anyhow::Ok(MasterKeys::parse(&read_limited(File::open(path)?)?)?);
    read().with_context(|| path.display().to_string())
}

/// Reads one byte more than a key file may have, so that a longer one is refused and not truncated.
fn read_limited(input: impl Read) -> io::Result<Zeroizing<Vec<u8>>> {
    // A buffer that grew would leave copies of the keys in freed memory.
    let mut text = Zeroizing::new(Vec::with_capacity(2 * MasterKeys::TEXT_MAX));
    input.take(MasterKeys::TEXT_MAX as u64 + 1).read_to_end(&mut text).map(|_| text)
}

/// Runs a command and parses its output. Its standard error is that of this process.
fn run_key_command(line: &str, timeout: Duration) -> anyhow::Result<MasterKeys> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot run sh")?;
    let keys = collect(&mut child, timeout);
    // Both do nothing if the command has ended.
    child.kill().and_then(|()| child.wait()).context("cannot end the command")?;
    keys
}

fn collect(child: &mut Child, timeout: Duration) -> anyhow::Result<MasterKeys> {
    let mut retry = Retry::within(EXIT_POLL_BACKOFF, timeout);
    let late = || anyhow!("it has not ended within {timeout:?}");
    let stdout = child.stdout.take().context("the command has no output")?;
    let (sender, output) = mpsc::channel();
    // After a timeout the receiver is gone, and the output is not needed.
    thread::Builder::new()
        .name("key-command".to_owned())
        .spawn(move || drop(sender.send(read_limited(stdout))))?;
    let text = output.recv_timeout(timeout).map_err(|_| late())??;
    ensure!(text.len() <= MasterKeys::TEXT_MAX, "its output is longer than {} bytes", MasterKeys::TEXT_MAX);
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return MasterKeys::parse(&text).context("its output"),
            Some(status) => bail!("it failed ({status})"),
            None => retry.next_poll_blocking().map_err(|Expired| late())?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_must_print_a_key_and_succeed_in_time() {
        let key = "ab".repeat(32);
        let run = |line: &str, timeout| run_key_command(line, timeout).map_err(|error| format!("{error:#}"));
        let loaded = run(&format!("echo {key}"), COMMAND_TIMEOUT).unwrap();
        assert_eq!(loaded.current(), MasterKeys::parse(key.as_bytes()).unwrap().current());
        for (line, reason) in [
            (&*format!("echo {key}; exit 3"), "it failed (exit status: 3)"),
            ("true", "its output: it contains no key"),
            ("echo passphrase", "its output: line 1 is not a key"),
            ("head -c 70000 /dev/zero", "its output is longer"),
        ] {
            let error = run(line, COMMAND_TIMEOUT).unwrap_err();
            assert!(error.starts_with(reason) && !error.contains("passphrase"), "{error}");
        }
        for line in ["exec sleep 60", "exec sleep 60 >&-"] {
            assert!(run(line, Duration::from_millis(50)).unwrap_err().starts_with("it has not ended"));
        }
    }
}

//! Loads master keys from a file, or from the output of a command.

use std::{
    error::Error,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use meridian_cipher::MasterKeys;
use meridian_rt::{Backoff, Retry, retry::Expired};
use zeroize::Zeroizing;

use crate::secret_file::{read_limited, text_of};

/// How long a key command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a command that has closed its output is checked for its exit.
const EXIT_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(5));

/// Why master keys could not be loaded. The message names the setting, and never contains key material.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file cannot be read, or is not a key file.
    #[error("{setting}: {}: {reason}", path.display())]
    File { setting: &'static str, path: PathBuf, reason: Box<dyn Error + Send + Sync> },
    #[error("key_command: {0}")]
    Command(#[from] KeyCommandError),
}

/// Why a key command has given no keys.
#[derive(Debug, thiserror::Error)]
pub enum KeyCommandError {
    #[error("cannot run sh: {0}")]
    Spawn(io::Error),
    #[error("cannot end the command: {0}")]
    Kill(io::Error),
    #[error("the command has no output")]
    NoOutput,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it has not ended within {0:?}")]
    Timeout(Duration),
    #[error("its output is longer than {} bytes", MasterKeys::TEXT_MAX)]
    TooLong,
    #[error("its output: {0}")]
    NotKeys(meridian_cipher::Error),
    #[error("it failed ({0})")]
    Failed(ExitStatus),
}

/// The place that master keys come from.
#[derive(Clone, Debug)]
pub enum KeySource {
    File(PathBuf),
    /// A command line for `sh -c`.
    Command(String),
}

impl KeySource {
    /// Loads the keys. A command may block the caller for up to 30 seconds.
    ///
    /// # Errors
    /// If they cannot be read, or are not keys.
    pub fn load(&self) -> Result<MasterKeys, KeyError> {
        match self {
            KeySource::File(path) => read_key_file("key_file", path),
            KeySource::Command(line) => Ok(run_key_command(line, COMMAND_TIMEOUT)?),
        }
    }
}

/// Reads the file that `backup_key_file` names. An empty path means none.
///
/// # Errors
/// If it cannot be read, or is not a key file.
pub fn load_backup_keys(path: &Path) -> Result<Option<MasterKeys>, KeyError> {
    (!path.as_os_str().is_empty()).then(|| read_key_file("backup_key_file", path)).transpose()
}

fn read_key_file(setting: &'static str, path: &Path) -> Result<MasterKeys, KeyError> {
    let read = || Ok(parse_keys(&read_limited(File::open(path)?)?)?);
    read().map_err(|reason| KeyError::File { setting, path: path.to_owned(), reason })
}

/// Parses the content of a key file. Its lines keep their numbers, for the errors.
fn parse_keys(bytes: &[u8]) -> Result<MasterKeys, meridian_cipher::Error> {
    let trimmed = Zeroizing::new(text_of(bytes).lines().map(str::trim).collect::<Vec<_>>().join("\n"));
    MasterKeys::parse(trimmed.as_bytes())
}

/// Runs a command and parses its output. Its standard error is that of this process.
fn run_key_command(line: &str, timeout: Duration) -> Result<MasterKeys, KeyCommandError> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().map_err(KeyCommandError::Spawn)?;
    let keys = collect(&mut child, timeout);
    // Both do nothing if the command has ended.
    child.kill().and_then(|()| child.wait()).map_err(KeyCommandError::Kill)?;
    keys
}

fn collect(child: &mut Child, timeout: Duration) -> Result<MasterKeys, KeyCommandError> {
    let mut retry = Retry::within(EXIT_POLL_BACKOFF, timeout);
    let stdout = child.stdout.take().ok_or(KeyCommandError::NoOutput)?;
    let (sender, output) = mpsc::channel();
    // After a timeout the receiver is gone, and the output is not needed.
    thread::Builder::new()
        .name("key-command".to_owned())
        .spawn(move || drop(sender.send(read_limited(stdout))))?;
    let text = output.recv_timeout(timeout).map_err(|_| KeyCommandError::Timeout(timeout))??;
    if text.len() > MasterKeys::TEXT_MAX {
        return Err(KeyCommandError::TooLong);
    }
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => {
                return parse_keys(&text).map_err(KeyCommandError::NotKeys);
            }
            Some(status) => return Err(KeyCommandError::Failed(status)),
            None => retry.next_poll_blocking().map_err(|Expired| KeyCommandError::Timeout(timeout))?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_may_be_utf16_or_have_a_comment_in_another_encoding() {
        let key = "ab".repeat(32);
        let id = MasterKeys::parse(key.as_bytes()).unwrap().current();
        let utf16 =
            format!("\u{feff}# new\r\n{key}\u{a0}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [utf16, [b"# cl\xe9\n", key.as_bytes()].concat()] {
            assert_eq!(parse_keys(&bytes).unwrap().current(), id);
        }
    }

    #[test]
    fn a_command_must_print_a_key_and_succeed_in_time() {
        let key = "ab".repeat(32);
        let run = |line: &str, timeout| run_key_command(line, timeout).map_err(|error| error.to_string());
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

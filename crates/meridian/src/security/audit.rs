//! Opens the audit log of a server process, and implements `meridian audit`.

use std::{
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use meridian_audit::{
    Audit, AuditOpenError, ChainError, DecryptError, Decryptor, Scope, VerifiedChain, verify, verify_each,
};
use meridian_rt::{blocking, disk::RealDisk};
use meridian_storage::Keyring;

use crate::{
    config::{AuditScope, Config},
    failure::Failure,
    key::source::KeyFlags,
    output,
};

/// The name of the audit log in a data directory.
const FILE: &str = "audit.log";

#[derive(Debug, clap::Args)]
pub(crate) struct AuditArguments {
    #[command(subcommand)]
    verb: AuditVerb,
}

#[derive(Debug, clap::Subcommand)]
enum AuditVerb {
    /// Check that no record was changed, removed or inserted. Otherwise, report the first invalid record and exit with
    /// status 1
    Verify {
        /// Audit log files, or the directory that contains them
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
    },
    /// Print the records in order as JSON lines, decrypted. Stops with status 1 at the first invalid record
    Show {
        /// Audit log files, or the directory that contains them
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        key: KeyFlags,
    },
}

/// Runs a subcommand of `meridian audit`.
pub(crate) fn run(arguments: &AuditArguments) -> Result<(), Failure> {
    match &arguments.verb {
        AuditVerb::Verify { paths } => output::print(&report(verify(paths)?)),
        AuditVerb::Show { paths, key } => show(paths, Decryptor::new(key.load()?)),
    }
}

impl From<ChainError> for Failure {
    fn from(error: ChainError) -> Failure {
        match error {
            ChainError::Io { .. } => Failure::usage(error),
            ChainError::Record { .. } => Failure::running(error),
        }
    }
}

fn show(paths: &[PathBuf], mut decryptor: Decryptor) -> Result<(), Failure> {
    let mut stdout = BufWriter::new(io::stdout().lock());
    let unwritten = |error| Failure::running(format!("standard output: {error}"));
    let shown = verify_each(paths, |path, line| {
        let mut line = decryptor.plain(line).map_err(|error| match error {
            DecryptError::MissingKey(_) => Failure::usage(format!(
                "{}: {error}: pass it with --key-file or --key-command",
                path.display()
            )),
            DecryptError::Damaged => Failure::running(format!("{}: {error}", path.display())),
        })?;
        line.push(b'\n');
        stdout.write_all(&line).map_err(unwritten)
    });
    let flushed = stdout.flush().map_err(unwritten);
    shown.and(flushed)
}

fn report(VerifiedChain { first, last, is_torn }: VerifiedChain) -> String {
    let torn = if is_torn { "; the last line is an incomplete record" } else { "" };
    match last {
        0 => format!("no records{torn}\n"),
        _ => format!("verified records {first} to {last}: the hash chain is intact{torn}\n"),
    }
}

/// Creates the audit log with the configured scope. It writes nothing until [`open`] is called.
pub(crate) fn of(config: &Config, keys: Keyring) -> Audit {
    let scope = match config.audit {
        AuditScope::Administration => Scope::Administration,
        AuditScope::Writes => Scope::Writes,
        AuditScope::All => Scope::All,
    };
    Audit::with_keys(scope, keys)
}

/// Opens the configured audit log file, by default in the data directory.
///
/// A node has locked its data directory by now, but standalone proxies may share one. A proxy that finds the default
/// file in use writes to `audit-PORT.log` instead.
pub(crate) async fn open(audit: &Audit, config: &Config, port: Option<u16>) -> Result<(), Failure> {
    let limit = config.audit_log_size.0;
    let (path, is_default) = match config.audit_log.as_str() {
        "" => (config.data.join(FILE), true),
        path => (PathBuf::from(path), false),
    };
    let opened = match (open_file(audit, path, limit).await, port) {
        (Err(AuditOpenError::InUse { .. }), Some(port)) if is_default => {
            open_file(audit, config.data.join(format!("audit-{port}.log")), limit).await
        }
        (opened, _) => opened,
    };
    opened.map_err(failed)
}

/// Opens the audit log in the data directory `data`. `limit` is the maximum size of a file, in bytes.
pub(crate) async fn open_in(audit: &Audit, data: &Path, limit: u64) -> Result<(), Failure> {
    open_file(audit, data.join(FILE), limit).await.map_err(failed)
}

async fn open_file(audit: &Audit, path: PathBuf, limit: u64) -> Result<(), AuditOpenError> {
    let audit = audit.clone();
    blocking::offload(move || audit.open(Arc::new(RealDisk), &path, limit)).await
}

fn failed(error: AuditOpenError) -> Failure {
    Failure::usage(format!("audit_log: {error}"))
}

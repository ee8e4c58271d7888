//! Creates the audit log of a server process, and implements `meridian audit`.

use std::{
    io::{self, BufWriter, Write},
    path::PathBuf,
};

use meridian_audit::{Audit, DecryptError, Decryptor, Scope, VerifiedChain, verify, verify_each};
use meridian_storage::Keyring;

use crate::{
    config::{AuditScope, Config},
    failure::Failure,
    key::source::KeyFlags,
    output,
};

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

/// Creates the audit log with the configured scope. It writes nothing until its file is opened.
pub(crate) fn of(config: &Config, keys: Keyring) -> Audit {
    let scope = match config.audit {
        AuditScope::Administration => Scope::Administration,
        AuditScope::Writes => Scope::Writes,
        AuditScope::All => Scope::All,
    };
    let limits = meridian_audit::AuditLimits {
        rate: config.audit_rate.0,
        keep_for: config.audit_keep.0,
        keep_bytes: config.audit_keep_size.0,
    };
    Audit::with_limits(scope, keys, limits)
}

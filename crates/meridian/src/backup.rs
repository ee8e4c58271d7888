//! `meridian backup`: the arguments and output of the crate `backup`.
//!
//! The command runs a router of its own ([`cluster`]), so it needs no Redis client and no password.

pub(crate) mod cluster;
mod create;
mod list;
mod restore;
mod verify;

use std::{sync::Arc, time::Duration};

use meridian_backup::{BackupError, BackupEvent, BackupReporter, RETRY_TIMEOUT_MAX, Throttle};
use rustix::fs::Mode;
use tokio_util::sync::CancellationToken;

use crate::{
    config::{Size, Span},
    failure::Failure,
    output::size,
    process,
    progress::Progress,
    signals,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    verb: BackupVerb,
}

#[derive(Debug, clap::Subcommand)]
enum BackupVerb {
    /// Back up all databases while clients go on
    Create(create::Arguments),
    /// List backups, with those that were never finished
    List(list::Arguments),
    /// Read a whole backup and check it
    Verify(verify::Arguments),
    /// Bring databases back from a backup
    Restore(restore::Arguments),
}

/// The destination of backups.
#[derive(Debug, clap::Args)]
struct StoreArguments {
    /// Folder, or s3://BUCKET/PREFIX with the credentials of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the region of
    /// AWS_REGION and, for other services than Amazon's, the URL of AWS_ENDPOINT_URL
    #[arg(value_parser = crate::config::expanded)]
    destination: String,
    /// How long a request to S3 is retried while it fails or hangs, up to 14min [default: 10min, and 20s for `list`]
    #[arg(long, value_name = "DURATION", value_parser = retry_timeout)]
    retry_timeout: Option<Duration>,
}

/// The default of `--retry-timeout`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

fn retry_timeout(text: &str) -> Result<Duration, String> {
    match text.parse::<Span>()?.0 {
        timeout if timeout <= RETRY_TIMEOUT_MAX => Ok(timeout),
        _ => Err(format!("the maximum is {}, because signatures expire", Span(RETRY_TIMEOUT_MAX))),
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // A backup holds all data, so only its owner may read it.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let progress = Arc::new(Progress::new());
    let reporter = reporter(Arc::clone(&progress));
    let outcome = process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        match &arguments.verb {
            BackupVerb::Create(arguments) => create::run(arguments, reporter, &progress, &stop).await,
            BackupVerb::List(arguments) => interruptible(&stop, list::run(arguments, reporter)).await,
            BackupVerb::Verify(arguments) => {
                interruptible(&stop, verify::run(arguments, reporter, &progress)).await
            }
            BackupVerb::Restore(arguments) => restore::run(arguments, reporter, &progress, &stop).await,
        }
    });
    progress.clear();
    outcome
}

/// Shows the events of a backup on standard error.
fn reporter(progress: Arc<Progress>) -> BackupReporter {
    let percent = |keys: u64, total: u64| 100 * keys.min(total) / total.max(1);
    BackupReporter::new(move |event| match event {
        BackupEvent::Note(line) => progress.note(line),
        BackupEvent::Copied { label, keys, total, bytes } => {
            progress.show(|| format!("{label}: {} %, {}", percent(keys, total), size(bytes)));
        }
        BackupEvent::Verified { database, keys, total } => {
            progress.show(|| format!("checking {database}: {} %", percent(keys, total)));
        }
        BackupEvent::Restored { database, keys, total } => {
            progress.show(|| format!("{database}: {} %, {keys} keys", percent(keys, total)));
        }
    })
}

/// The throttle of `--rate`.
fn throttle(rate: Option<Size>) -> Throttle {
    Throttle::new(rate.map_or(0, |rate| rate.0))
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        match error {
            BackupError::Invalid(_) => Failure::usage(error),
            _ => Failure::running(error),
        }
    }
}

/// Runs `work`, or fails when a signal arrives.
async fn interruptible<T>(
    stop: &CancellationToken,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    stop.run_until_cancelled(work).await.unwrap_or_else(|| Err(BackupError::Interrupted.into()))
}

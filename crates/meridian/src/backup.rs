//! `meridian backup`: argument parsing and output for the `backup` crate.
//!
//! The command runs its own router ([`cluster`]), so it needs neither a Redis client nor a Redis password.

pub(crate) mod cluster;
mod create;
mod events;
mod export;
mod list;
pub(crate) mod lost_writes;
mod prune;
mod restore;
mod rotate_key;
mod schedule;
mod secrets;
mod source;
pub(crate) mod status;
mod verify;

use std::{path::PathBuf, sync::Arc, time::Duration};

use meridian_backup::{BackupError, BackupEvent, BackupReporter, ByteThrottle, RETRY_TIMEOUT_MAX};
use meridian_cipher::MasterKeys;
use meridian_security::key_source::load_backup_keys;
use rustix::fs::Mode;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster::target::ClusterTarget,
    config::{ByteSize, DurationSetting},
    failure::Failure,
    output::size,
    process,
    progress::ProgressDisplay,
    signals,
};

#[derive(Debug, clap::Args)]
pub(crate) struct BackupArguments {
    #[command(subcommand)]
    verb: BackupVerb,
}

#[derive(Debug, clap::Subcommand)]
enum BackupVerb {
    /// Back up all databases without interrupting clients
    Create(create::BackupCreateArguments),
    /// List backups, including incomplete ones
    List(list::BackupListArguments),
    /// Read a backup in full and check its integrity
    Verify(verify::VerifyArguments),
    /// List the flushes, swaps and drops in the archive, for `restore --before`
    Events(events::EventsArguments),
    /// Restore databases from backups or to a point in time, or a whole lost cluster
    Restore(restore::RestoreArguments),
    /// Let the cluster make, test and prune backups by itself. Sets or changes the schedule, and begins a backup
    Schedule(schedule::ScheduleArguments),
    /// Remove the schedule. Existing backups are kept
    Unschedule(ClusterTarget),
    /// Show the schedule, and the last good backup of each database. Exits with 1 if there is a problem
    Status(status::BackupStatusArguments),
    /// Delete the scheduled backups that the schedule does not keep, as the cluster does after every backup
    Prune(prune::PruneArguments),
    /// Write one database of a backup to a plain RDB file
    Export(export::BackupExportArguments),
    /// Make all encrypted backups depend only on the first key of the key file
    RotateKey(rotate_key::RotateKeyArguments),
}

/// The location that a command writes to, and the retry timeout for accessing it.
#[derive(Debug, clap::Args)]
struct StoreArguments {
    /// Backup location: a directory, or s3://BUCKET/PREFIX. S3 takes its credentials from AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, its region from AWS_REGION and, for providers other than Amazon, its endpoint from
    /// AWS_ENDPOINT_URL
    #[arg(value_parser = crate::config::expanded)]
    destination: String,
    /// How long to retry an S3 request that fails or hangs, at most 14min [default: 10min]
    #[arg(long, value_name = "DURATION", value_parser = retry_timeout)]
    retry_timeout: Option<Duration>,
}

/// The keys of encrypted backups.
#[derive(Debug, clap::Args)]
struct KeyArguments {
    /// File with the backup keys, one per line. The first encrypts, and all decrypt [default: that of a
    /// profile from `meridian setup`]
    #[arg(long, value_name = "FILE", value_parser = crate::config::path, env = "MERIDIAN_BACKUP_KEY_FILE", hide_env = true)]
    backup_key_file: Option<PathBuf>,
}

impl KeyArguments {
    fn load(&self) -> Result<Option<MasterKeys>, Failure> {
        Ok(self.backup_key_file.as_deref().map_or(Ok(None), load_backup_keys)?)
    }
}

/// The default of `--retry-timeout`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

fn retry_timeout(text: &str) -> Result<Duration, String> {
    match text.parse::<DurationSetting>()?.0 {
        timeout if timeout <= RETRY_TIMEOUT_MAX => Ok(timeout),
        _ => Err(format!("the maximum is {}, because signatures expire", DurationSetting(RETRY_TIMEOUT_MAX))),
    }
}

pub(crate) fn run(arguments: &BackupArguments) -> Result<(), Failure> {
    // A backup contains all data, so its files must be readable only by their owner.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let progress = Arc::new(ProgressDisplay::new());
    let reporter = reporter(Arc::clone(&progress));
    let outcome = process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        match &arguments.verb {
            BackupVerb::Create(arguments) => {
                Box::pin(create::run(arguments, reporter, &progress, &stop)).await
            }
            BackupVerb::List(arguments) => {
                interruptible(&stop, Box::pin(list::run(arguments, reporter))).await
            }
            BackupVerb::Verify(arguments) => {
                interruptible(&stop, Box::pin(verify::run(arguments, reporter, &progress))).await
            }
            BackupVerb::Events(arguments) => {
                interruptible(&stop, Box::pin(events::run(arguments, reporter))).await
            }
            BackupVerb::Restore(arguments) => {
                Box::pin(restore::run(arguments, reporter, &progress, &stop)).await
            }
            BackupVerb::Schedule(arguments) => interruptible(&stop, Box::pin(schedule::set(arguments))).await,
            BackupVerb::Unschedule(target) => interruptible(&stop, Box::pin(schedule::remove(target))).await,
            BackupVerb::Status(arguments) => interruptible(&stop, Box::pin(status::run(arguments))).await,
            BackupVerb::Prune(arguments) => {
                interruptible(&stop, Box::pin(prune::run(arguments, reporter))).await
            }
            BackupVerb::Export(arguments) => {
                interruptible(&stop, Box::pin(export::run(arguments, reporter))).await
            }
            BackupVerb::RotateKey(arguments) => {
                interruptible(&stop, rotate_key::run(arguments, reporter)).await
            }
        }
    });
    progress.clear();
    outcome
}

/// Creates a reporter that shows backup progress and notes on standard error.
fn reporter(progress: Arc<ProgressDisplay>) -> BackupReporter {
    let percent = |keys: u64, total: u64| 100 * keys.min(total) / total.max(1);
    BackupReporter::new(move |event| match event {
        BackupEvent::Note(line) => progress.note(line),
        BackupEvent::Copied { label, keys, total, bytes } => {
            progress.show(|| format!("{label}: {} %, {}", percent(keys, total), size(bytes)));
        }
        BackupEvent::Verified { database, keys, total } => {
            progress.show(|| format!("checking {database}: {} %", percent(keys, total)));
        }
        BackupEvent::Replayed { database, bytes, total } => {
            progress.show(|| format!("replaying {database}: {} %", percent(bytes, total)));
        }
        BackupEvent::Restored { database, keys, total } => {
            progress.show(|| format!("{database}: {} %, {keys} keys", percent(keys, total)));
        }
    })
}

/// Creates the throttle for `--rate`, in bytes per second. Without the flag, the rate is unlimited.
fn throttle(rate: Option<ByteSize>) -> ByteThrottle {
    ByteThrottle::new(rate.map_or(0, |rate| rate.0))
}

/// Runs `work`, and cancels it with an "interrupted" error if a signal arrives first.
async fn interruptible<T>(
    stop: &CancellationToken,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    stop.run_until_cancelled(work).await.unwrap_or_else(|| Err(BackupError::Interrupted.into()))
}

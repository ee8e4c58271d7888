//! `meridian backup`: copies of all databases, in a folder or in S3.
//!
//! A backup has one snapshot file of Redis for each database ([`manifest`]), and is whole once its manifest is there, which is
//! written last. The command itself is a router of the cluster ([`cluster`]): it needs no Redis client and no password.

pub(crate) mod cluster;
mod create;
mod list;
mod manifest;
mod pace;
mod read;
mod restore;
mod s3;
mod store;
mod upload;
mod verify;
mod write;

use std::time::Duration;

use rustix::fs::Mode;
use tokio_util::sync::CancellationToken;

use crate::{config::Span, failure::Failure, process, signals};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Back up all databases while clients go on
    Create(create::Arguments),
    /// List backups, with those that were never finished
    List(list::Arguments),
    /// Read a whole backup and check it
    Verify(verify::Arguments),
    /// Bring databases back from a backup
    Restore(restore::Arguments),
}

/// Where backups are.
#[derive(Debug, clap::Args)]
struct Place {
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
        timeout if timeout <= s3::RETRY_TIMEOUT_MAX => Ok(timeout),
        _ => Err(format!("the maximum is {}, because signatures expire", Span(s3::RETRY_TIMEOUT_MAX))),
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // Whoever can read a backup has all of the data.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    process::run_client(async {
        let stop = signals::watch().map_err(Failure::running)?;
        match &arguments.verb {
            Verb::Create(arguments) => create::run(arguments, &stop).await,
            Verb::List(arguments) => unless(&stop, list::run(arguments)).await,
            Verb::Verify(arguments) => unless(&stop, verify::run(arguments)).await,
            Verb::Restore(arguments) => restore::run(arguments, &stop).await,
        }
    })
}

/// Does this until a signal comes.
async fn unless<T>(
    stop: &CancellationToken,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    stop.run_until_cancelled(work).await.unwrap_or_else(|| Err(Failure::running("interrupted")))
}

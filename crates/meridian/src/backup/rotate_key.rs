//! `meridian backup rotate-key`: wraps the data keys of a destination with the current backup key.

use meridian_backup::{BackupReporter, KeyRotation, rotate_keys};

use super::{KeyArguments, source::SourceArguments};
use crate::{failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct RotateKeyArguments {
    #[command(flatten)]
    source: SourceArguments,
    #[command(flatten)]
    key: KeyArguments,
}

pub(super) async fn run(arguments: &RotateKeyArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let store = arguments.source.open(None, &arguments.key, reporter).await?.store;
    let KeyRotation { master, keys, rewrapped, failed } = rotate_keys(&store).await?;
    for (name, reason) in &failed {
        output::note(&format!("the data key {name} is unchanged: {reason}"));
    }
    if !failed.is_empty() {
        let count = failed.len();
        return Err(Failure::running(format!(
            "{count} data keys could not be opened: keep the older backup keys"
        )));
    }
    // After a mistyped destination, success would tell the operator to destroy a key that is still needed.
    if keys == 0 {
        return Err(Failure::running(format!(
            "{} has no encrypted backups",
            arguments.source.destination().await?
        )));
    }
    output::print(&format!(
        "{rewrapped} of {keys} data keys changed; the backups there need only the backup key {master}\n"
    ))
}

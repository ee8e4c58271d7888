//! `meridian backup rotate-key`: wraps the data keys of a destination with the current master key.

use meridian_backup::{BackupReporter, KeyRotation, rotate_keys};

use super::{KeyArguments, StoreArguments};
use crate::{failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct RotateKeyArguments {
    #[command(flatten)]
    store: StoreArguments,
    #[command(flatten)]
    key: KeyArguments,
}

pub(super) async fn run(arguments: &RotateKeyArguments, reporter: BackupReporter) -> Result<(), Failure> {
    let store = arguments.store.open(&arguments.key, reporter)?;
    let KeyRotation { master, keys, rewrapped, failed } = rotate_keys(&store).await?;
    for (name, reason) in &failed {
        output::note(&format!("the data key {name} is unchanged: {reason}"));
    }
    if !failed.is_empty() {
        let count = failed.len();
        return Err(Failure::running(format!(
            "{count} data keys could not be opened: keep the older master keys"
        )));
    }
    // After a mistyped destination, success would tell the operator to destroy a key that is still needed.
    if keys == 0 {
        return Err(Failure::running(format!("{} has no encrypted backups", arguments.store.destination)));
    }
    output::print(&format!(
        "{rewrapped} of {keys} data keys changed; the backups there need only the master key {master}\n"
    ))
}

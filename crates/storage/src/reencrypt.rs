//! Rewrites the log and the snapshots with the current data key, and destroys the keys that are no longer used.
//!
//! The same steps serve a first encryption, a rotation and the way back to plain files. Each leaves a consistent
//! directory, so the work continues after a crash. It needs nothing from Raft: entries keep their indexes and snapshots
//! their ids, so no follower falls behind a purged log, and the files of stopped replicas are rewritten too.

use std::io;

use meridian_rt::{blocking::offload, clock::Instant};

use crate::{Keyring, Log, Snapshots};

/// The reason why files still use older keys after [`reencrypt`].
#[derive(Debug, thiserror::Error)]
pub enum ReencryptError {
    /// The snapshot of a group cannot be rewritten. After [`io::ErrorKind::InvalidData`] the group needs a new one.
    #[error("the snapshot of shard {group} cannot be rewritten: {source}")]
    Snapshot {
        /// The group.
        group: u32,
        /// The cause.
        source: io::Error,
    },
    /// The disk is full or has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Makes one pass over the files. Those that are being written, sent or recycled meanwhile keep their key in use, so
/// the caller repeats this until [`Keyring::state`] shows no older key.
///
/// # Errors
/// If the disk is full or fails, or a snapshot is damaged. It is safe to retry.
pub async fn reencrypt(keys: &Keyring, log: &Log, snapshots: &Snapshots) -> Result<(), ReencryptError> {
    loop {
        let begun = Instant::now();
        let spares = log.clone();
        offload(move || spares.discard_older_spares()).await?;
        if !log.rewrite_older_records().await? {
            break;
        }
        // Leaves the log to clients at least half of the time.
        tokio::time::sleep(begun.elapsed()).await;
    }
    let keys = keys.clone();
    let snapshots = snapshots.clone();
    offload(move || {
        snapshots.discard_older_partials()?;
        let mut outcome = Ok(());
        for group in snapshots.groups() {
            let rewritten = snapshots.rewrite_if_older(group);
            outcome = outcome.and(rewritten.map_err(|source| ReencryptError::Snapshot { group, source }));
        }
        keys.release()?;
        outcome
    })
    .await
}

#[cfg(test)]
mod tests;

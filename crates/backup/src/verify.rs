//! Verifies a backup by reading every byte of it.

use crate::{BackupError, BackupEvent, BackupStore, ByteThrottle, StoredBackup, read::FileReader};

/// Returns one entry per database of the manifest: the damage of its file, or `None` if the file is intact.
///
/// # Errors
/// If the store fails, which says nothing about the backup.
pub async fn verify(
    store: &BackupStore,
    backup: &StoredBackup,
    throttle: &mut ByteThrottle,
) -> Result<Vec<Option<String>>, BackupError> {
    let (mut damage, mut keys, total) = (Vec::new(), 0, backup.manifest.keys());
    for saved in &backup.manifest.databases {
        let reader = FileReader { store, backup: &backup.name, saved, in_pieces: true };
        let read = reader.read(throttle, async |items| {
            keys += items.len() as u64;
            store.reporter.report(BackupEvent::Verified { database: &saved.name, keys, total });
            Ok(())
        });
        damage.push(match read.await {
            Ok(()) => None,
            Err(BackupError::Damaged { reason, .. }) => Some(reason),
            Err(error) => return Err(error),
        });
    }
    Ok(damage)
}

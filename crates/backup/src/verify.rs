//! Verifies or exports a backup by reading every byte of it.

use std::io::Write;

use crate::{
    BackupError, BackupEvent, BackupStore, ByteThrottle, SavedDatabase, StoredBackup, read::FileReader,
};

/// Returns one entry per database of the manifest: the damage of its file, or `None` if the file is intact.
///
/// # Errors
/// If the store fails or the master key is missing, which says nothing about the backup.
#[meridian_rt::boxed(?Send)]
pub async fn verify(
    store: &BackupStore,
    backup: &StoredBackup,
    throttle: &mut ByteThrottle,
) -> Result<Vec<Option<String>>, BackupError> {
    let mut damage = Vec::new();
    let mut keys = 0;
    let total = backup.manifest.keys();
    for saved in &backup.manifest.databases {
        let reader = FileReader { store, backup: &backup.name, saved, in_pieces: true, copy_to: None };
        let read = reader.read(throttle, async |items| {
            keys += items.len() as u64;
            store.reporter.report(BackupEvent::Verified { database: &saved.name, keys, total });
            Ok::<_, BackupError>(())
        });
        damage.push(match read.await.and(store.users(&backup.name, saved).await) {
            Ok(_) => None,
            Err(BackupError::Damaged { reason, .. }) => Some(reason),
            Err(error) => return Err(error),
        });
    }
    Ok(damage)
}

/// Writes one database of the backup `backup` to `out`, as a plain RDB file.
///
/// # Errors
/// If the file is damaged, which may show only at its end; if the store or `out` fails, or the master key is missing.
#[meridian_rt::boxed(?Send)]
pub async fn export(
    store: &BackupStore,
    backup: &str,
    saved: &SavedDatabase,
    out: Box<dyn Write + Send>,
) -> Result<(), BackupError> {
    let reader = FileReader { store, backup, saved, in_pieces: true, copy_to: Some(out) };
    reader.read(&mut ByteThrottle::new(0), async |_| Ok(())).await
}

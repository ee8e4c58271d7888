//! Copies a file from one backup to another inside the destination.

use std::fs::{self, File};

use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;

use super::BackupStore;
use crate::{BackupError, SavedDatabase};

impl BackupStore {
    /// Copies the file of `saved` from the backup `from` to the backup `to`, and reads the copy back. In a folder, `to` must
    /// exist.
    ///
    /// # Errors
    /// If the store fails or refuses, as S3 does beyond 5 GB, or if the copy has another SHA-256 than `saved`.
    pub(crate) async fn duplicate(
        &self,
        saved: &SavedDatabase,
        from: &str,
        to: &str,
    ) -> Result<(), BackupError> {
        let path = format!("{to}/{}", saved.file);
        let failed = |error| self.failed(&path, &error);
        if let Some(folder) = &self.folder {
            // `object_store` would make a hard link, and one bad sector would then damage both backups.
            let [from, to] = [from, to].map(|backup| folder.join(backup).join(&saved.file));
            let copy = move || fs::copy(from, &to).and_then(|_| File::open(&to)?.sync_all());
            spawn_blocking(copy).await?.map_err(|error| self.error_at(&path, error.to_string()))?;
        } else {
            let [from, to] = [from, to].map(|backup| self.path(&[backup, &saved.file]));
            self.objects.copy(&from, &to).await.map_err(failed)?;
        }
        let (_, chunks) = self.read(to, &saved.file).await.map_err(failed)?;
        let add = |sha256: Sha256, chunk| async move { Ok(sha256.chain_update(chunk)) };
        let sha256 = chunks.try_fold(Sha256::new(), add).await.map_err(failed)?.finalize();
        if data_encoding::HEXLOWER.encode(&sha256) == saved.sha256 {
            Ok(())
        } else {
            Err(saved.damaged(from, "its SHA-256 differs from the manifest's".to_owned()))
        }
    }
}

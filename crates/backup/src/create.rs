//! Creates a backup. Each database is copied as of one moment; different databases are of different moments.

use futures_util::{FutureExt, TryFutureExt};
use meridian_router::{RdbStream, Router};
use meridian_topology::ListedDatabase;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    BackupError, BackupEvent, BackupStore, ByteThrottle, Manifest, SavedDatabase, SavedSettings, SavedUser,
    StoredBackup,
    error::interruptible,
    manifest::{backup_name, now},
    store::{CLEANUP_TIMEOUT, FileUpload, root_cause},
};

/// How often the copy of a database starts over because a shard has lost its leader.
const ATTEMPTS_MAX: u32 = 5;

/// Backs up these databases while clients continue to use them.
///
/// # Errors
/// If a database cannot be copied, the store fails, or `stop` is cancelled. The files written so far are then removed.
pub async fn create(
    store: &BackupStore,
    router: &Router,
    databases: &[ListedDatabase],
    throttle: ByteThrottle,
    stop: &CancellationToken,
) -> Result<StoredBackup, BackupError> {
    let mut manifest = Manifest::begin(router.map().cluster.to_string());
    let name = backup_name(&manifest.begun);
    store.write_unless_stopped(stop, store.begin(&name)).await?;
    let mut copier = DatabaseCopier { store, router, backup: &name, throttle, stop };
    let created = async {
        for (index, listed) in databases.iter().enumerate() {
            let label = format!("{} ({} of {})", listed.database.name, index + 1, databases.len());
            manifest.databases.push(copier.copy(listed, &label).await?);
        }
        manifest.ended = now();
        store.write_unless_stopped(stop, store.complete(&name, &manifest)).await
    };
    let Err(cause) = created.await else { return Ok(StoredBackup { name, manifest }) };
    Err(match store.remove(&name).await {
        Ok(()) => cause,
        Err(cleanup) => BackupError::NotRemoved { cause: Box::new(cause), cleanup: Box::new(cleanup) },
    })
}

/// Copies databases into the files of one backup.
struct DatabaseCopier<'c> {
    store: &'c BackupStore,
    router: &'c Router,
    backup: &'c str,
    throttle: ByteThrottle,
    stop: &'c CancellationToken,
}

impl DatabaseCopier<'_> {
    async fn copy(&mut self, listed: &ListedDatabase, label: &str) -> Result<SavedDatabase, BackupError> {
        let mut attempts = 1;
        loop {
            let file = format!("{}.rdb", listed.database.name);
            // The memory usage is an upper bound of the file's size.
            let mut upload = self.store.create(self.backup, &file, listed.memory_bytes);
            let copied = self.attempt(listed, label, &file, &mut upload).await;
            if copied.is_err() {
                self.abort(upload, &file).await;
            }
            match copied {
                Err(error @ BackupError::Export { .. }) if attempts < ATTEMPTS_MAX => {
                    self.store.reporter.note(&format!("{error}; retrying the copy"));
                    attempts += 1;
                }
                copied => return copied,
            }
        }
    }

    async fn attempt(
        &mut self,
        listed: &ListedDatabase,
        label: &str,
        file: &str,
        upload: &mut FileUpload,
    ) -> Result<SavedDatabase, BackupError> {
        let (store, stop, path) = (self.store, self.stop, format!("{}/{file}", self.backup));
        let store_failed = |error| store.failed(&path, &error);
        let export_failed = |cause| BackupError::Export { label: label.to_owned(), cause };
        let mut stream =
            interruptible(stop, RdbStream::begin(self.router, listed.id).map_err(export_failed)).await?;
        let taken = now();
        while let Some(chunk) = interruptible(stop, stream.next().map_err(export_failed)).await? {
            interruptible(stop, self.throttle.wait(chunk.len()).map(Ok)).await?;
            store.write_unless_stopped(stop, upload.write(chunk).map_err(store_failed)).await?;
            let (keys, bytes) = (stream.keys, upload.bytes);
            store.reporter.report(BackupEvent::Copied { label, keys, total: listed.keys, bytes });
        }
        let keys = stream.keys;
        // Lets the shards free overwritten values while the last parts are uploaded.
        drop(stream);
        let sha256 = store.write_unless_stopped(stop, upload.finish().map_err(store_failed)).await?;
        Ok(SavedDatabase {
            name: listed.database.name.clone(),
            taken,
            file: file.to_owned(),
            keys,
            bytes: upload.bytes,
            sha256,
            settings: SavedSettings::of(&listed.database),
            users: SavedUser::of(&listed.database),
        })
    }

    /// Aborts an upload. A failure to do so is only noted: the error that led here is the one to return.
    async fn abort(&self, upload: FileUpload, file: &str) {
        let reason = match timeout(CLEANUP_TIMEOUT, upload.abort()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => root_cause(&error),
            Err(_) => "timed out".to_owned(),
        };
        self.store.reporter.note(&format!(
            "the upload of {file} could not be aborted, and its parts may take storage: {reason}"
        ));
    }
}

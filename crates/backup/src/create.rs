//! Creates a backup. Each database is copied as of one moment; different databases are of different moments.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream, stream::BoxStream};
use meridian_router::{ExportOptions, RdbStream, Router};
use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterMap, DatabaseId, ListedDatabase};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    BackupError, BackupEvent, BackupStore, ByteThrottle, Manifest, SavedDatabase, SavedSettings, SavedShard,
    SavedUser, StoredBackup,
    encryption::{DATA, Encryptor},
    error::interruptible,
    keys::{KEYS_FOLDER, KeyRing, NamedKey},
    manifest::{FORMAT_ENCRYPTED, timestamp},
    name::manual_name,
    requested::record::JobRecord,
    store::{CLEANUP_TIMEOUT, FileUpload, root_cause},
};

/// How often the copy of a database starts over because a shard has lost its leader.
const ATTEMPTS_MAX: u32 = 5;

/// Backs up these databases while clients continue to use them. With `encrypt` left open, the backup is encrypted if the
/// store has a master key, or the destination has encrypted backups.
///
/// # Errors
/// [`BackupError::LacksKey`] if the store lacks the master key of the schedule that has this destination, and
/// [`BackupError::Invalid`] if it needs any and has none. If a database cannot be copied, the store fails, or `stop` is
/// cancelled. The files written so far are then removed.
#[meridian_rt::boxed(?Send)]
pub async fn create(
    store: &BackupStore,
    router: &Router,
    databases: &[ListedDatabase],
    encrypt: Option<bool>,
    throttle: ByteThrottle,
    stop: &CancellationToken,
) -> Result<StoredBackup, BackupError> {
    create_for(store, router, databases, encrypt, throttle, stop, None).await
}

/// As [`create`]. A `job` records the backup's name before its first file, so that its next attempt can remove the files.
pub(crate) async fn create_for(
    store: &BackupStore,
    router: &Router,
    databases: &[ListedDatabase],
    encrypt: Option<bool>,
    mut throttle: ByteThrottle,
    stop: &CancellationToken,
    job: Option<&JobRecord>,
) -> Result<StoredBackup, BackupError> {
    let encrypt = interruptible(stop, encrypts(store, &router.map(), encrypt)).await?;
    let mut manifest = Manifest::begin(router.map().cluster.to_string());
    let name = manual_name(&manifest.begun);
    let mut copier = DatabaseCopier { store, source: router, backup: &name, keys: None, stop };
    copier.begin(&mut manifest, encrypt).await?;
    job.map_or(Ok(()), |_| store.create_private_folder(&name))?;
    let created = async {
        if let Some(job) = job {
            interruptible(stop, job.commit(|report| report.backup = Some(name.clone()))).await?;
        }
        for (index, listed) in databases.iter().enumerate() {
            let label = format!("{} ({} of {})", listed.database.name, index + 1, databases.len());
            manifest.databases.push(copier.copy(listed, &label, &mut throttle).await?.0);
        }
        manifest.ended = timestamp(wall_ms());
        store.write_unless_stopped(stop, store.complete(&name, &manifest)).await
    };
    match created.await {
        Ok(()) => Ok(StoredBackup { name, manifest }),
        Err(cause) => Err(store.discard(&name, cause).await),
    }
}

/// Whether a manual backup is encrypted. It is never plain for want of a key, unless nothing shows that there is one.
async fn encrypts(store: &BackupStore, map: &ClusterMap, asked: Option<bool>) -> Result<bool, BackupError> {
    if asked == Some(false) {
        return Ok(false);
    }
    if let Some(schedule) = &map.backups.schedule
        && let Some(key) = &schedule.key
        && store.is_destination_of(schedule).await
    {
        return store.has_master(key).then_some(true).ok_or_else(|| BackupError::LacksKey(key.clone()));
    }
    if store.master_keys.is_some() {
        return Ok(true);
    }
    // Credentials that may only write cannot list the keys.
    let reason = match asked {
        Some(_) => "the nodes have a backup key",
        None if store.objects_in(&[KEYS_FOLDER]).await.is_ok_and(|keys| !keys.is_empty()) => {
            "the destination has encrypted backups"
        }
        None => return Ok(false),
    };
    Err(BackupError::Invalid(format!(
        "{reason}: give --backup-key-file, or --no-encrypt for a backup in plain text"
    )))
}

/// A snapshot of a database that is being read.
pub(crate) struct Snapshot {
    pub(crate) shards: Vec<SavedShard>,
    /// The chunks of an RDB file, each with the number of keys so far.
    pub(crate) chunks: BoxStream<'static, Result<(Bytes, u64), BackupError>>,
}

/// The cluster from which snapshots come.
#[async_trait::async_trait]
pub(crate) trait SnapshotSource: Sync {
    /// Begins a snapshot. Only a [`BackupError::Export`], which has the `label`, is worth another attempt.
    async fn snapshot(&self, listed: &ListedDatabase, label: &str) -> Result<Snapshot, BackupError>;

    /// The router through which the cluster's settings are read, if there is a cluster.
    fn router(&self) -> Option<&Router> {
        None
    }
}

#[async_trait::async_trait]
impl SnapshotSource for Router {
    fn router(&self) -> Option<&Router> {
        Some(self)
    }

    async fn snapshot(&self, listed: &ListedDatabase, label: &str) -> Result<Snapshot, BackupError> {
        Snapshot::begin(self, listed, label, ExportOptions::default()).await
    }
}

impl Snapshot {
    pub(crate) async fn begin(
        router: &Router,
        listed: &ListedDatabase,
        label: &str,
        options: ExportOptions<'_>,
    ) -> Result<Snapshot, BackupError> {
        // The shards of a new database may not enforce its fence yet, and would give an empty copy.
        let map = router.map();
        let fences =
            map.databases.get(&listed.id).map(|known| known.fence).into_iter().chain([listed.database.fence]);
        if fences.max_by_key(|fence| fence.token).is_some_and(|fence| fence.is_closed()) {
            return Err(BackupError::Shard(format!(
                "{label}: the database is closed: a restore is loading it"
            )));
        }
        let label = label.to_owned();
        let failed = move |cause| BackupError::Export { label: label.clone(), cause };
        let file = RdbStream::with_options(router, listed.id, options).await.map_err(&failed)?;
        let shards = file.positions().iter().map(SavedShard::from).collect();
        let chunks = stream::try_unfold(file, |mut file| async move {
            file.next().await.map(|chunk| chunk.map(|chunk| ((chunk, file.keys), file)))
        });
        Ok(Snapshot { shards, chunks: chunks.map_err(failed).boxed() })
    }
}

/// Copies databases into the files of one backup.
pub(crate) struct DatabaseCopier<'c> {
    pub(crate) store: &'c BackupStore,
    pub(crate) source: &'c dyn SnapshotSource,
    pub(crate) backup: &'c str,
    /// Set by [`DatabaseCopier::begin`] if the backup is encrypted.
    pub(crate) keys: Option<KeyRing<'c>>,
    pub(crate) stop: &'c CancellationToken,
}

impl DatabaseCopier<'_> {
    /// Claims the backup's name, and prepares its encryption.
    pub(crate) async fn begin(&mut self, manifest: &mut Manifest, encrypt: bool) -> Result<(), BackupError> {
        manifest.saved_cluster = self.source.router().map(|router| crate::SavedCluster::of(&router.map()));
        if encrypt {
            self.keys = Some(interruptible(self.stop, KeyRing::open(self.store)).await?);
            manifest.format = FORMAT_ENCRYPTED;
        }
        self.store.write_unless_stopped(self.stop, self.store.begin(self.backup)).await
    }

    /// The manifest's entry for a database, without anything about its data, and the key of its file.
    pub(crate) async fn describe(
        &self,
        listed: &ListedDatabase,
    ) -> Result<(SavedDatabase, Option<NamedKey>), BackupError> {
        let database = &listed.database;
        let map = self.source.router().map(Router::map).unwrap_or_default();
        let users = SavedUser::of(&crate::manifest::without_dependents(&map, listed.id, database));
        let key = match &self.keys {
            Some(keys) => Some(interruptible(self.stop, keys.key_of(&database.name)).await?),
            None => None,
        };
        let saved = SavedDatabase {
            name: database.name.clone(),
            file: format!("{}.rdb{}", database.name, if key.is_some() { ".enc" } else { "" }),
            settings: SavedSettings::of(database),
            id: Some(listed.id.0),
            uid: database.uid,
            encryption: key.as_ref().map(|key| key.encryption(&users)).transpose()?,
            users: if key.is_some() { Vec::new() } else { users },
            ..SavedDatabase::default()
        };
        Ok((saved, key))
    }

    /// Adds the settings of `CONFIG SET` to an entry.
    pub(crate) async fn add_config(
        &self,
        id: DatabaseId,
        saved: &mut SavedDatabase,
    ) -> Result<(), BackupError> {
        if let Some(router) = self.source.router() {
            let config = crate::config::for_backup(self.store, router, id, &saved.name);
            saved.settings.config = interruptible(self.stop, config.map(Ok)).await?;
        }
        Ok(())
    }

    /// Copies one database. Returns its entry for the manifest, and the time of its snapshot in Unix milliseconds.
    pub(crate) async fn copy(
        &self,
        listed: &ListedDatabase,
        label: &str,
        throttle: &mut ByteThrottle,
    ) -> Result<(SavedDatabase, u64), BackupError> {
        let (mut saved, key) = self.describe(listed).await?;
        let mut attempts = 1;
        loop {
            // The memory usage is an upper bound of the file's size.
            let mut upload =
                self.store.create(self.backup, &saved.file, listed.estimated_size().memory_bytes);
            let copied = self.attempt(listed, label, key.as_ref(), throttle, &mut upload, &mut saved).await;
            if copied.is_err() {
                self.abort(upload, &saved.file).await;
            }
            match copied {
                Err(error @ BackupError::Export { .. }) if attempts < ATTEMPTS_MAX => {
                    self.store.reporter.note(&format!("{error}; retrying the copy"));
                    attempts += 1;
                }
                Err(error) => return Err(error),
                Ok(taken_ms) => {
                    if let Some(flaw) = saved.flaw() {
                        self.store.reporter.note(&format!("warning: {}: {flaw}", saved.name));
                    }
                    self.add_config(listed.id, &mut saved).await?;
                    return Ok((saved, taken_ms));
                }
            }
        }
    }

    /// Writes the file, and describes it in `saved`. Returns the time of its snapshot.
    async fn attempt(
        &self,
        listed: &ListedDatabase,
        label: &str,
        key: Option<&NamedKey>,
        throttle: &mut ByteThrottle,
        upload: &mut FileUpload,
        saved: &mut SavedDatabase,
    ) -> Result<u64, BackupError> {
        let store = self.store;
        let stop = self.stop;
        let path = format!("{}/{}", self.backup, saved.file);
        let store_failed = |error| store.failed(&path, &error);
        let mut encryptor = key.map(|key| Encryptor::new(&key.key, DATA)).transpose()?;
        let Snapshot { shards, mut chunks } =
            interruptible(stop, self.source.snapshot(listed, label)).await?;
        let taken_ms = wall_ms();
        while let Some((mut chunk, keys)) = interruptible(stop, chunks.try_next()).await? {
            interruptible(stop, throttle.wait(chunk.len()).map(Ok)).await?;
            if let Some(encryptor) = &mut encryptor {
                chunk = encryptor.write(&chunk)?.into();
            }
            store.write_unless_stopped(stop, upload.write(chunk).map_err(store_failed)).await?;
            saved.keys = keys;
            store.reporter.report(BackupEvent::Copied {
                label,
                keys,
                total: listed.estimated_size().keys,
                bytes: upload.bytes,
            });
        }
        // Lets the shards free overwritten values while the last parts are uploaded.
        drop(chunks);
        let end = encryptor.map(Encryptor::finish).transpose()?.unwrap_or_default();
        let finish = async {
            upload.write(end.into()).await?;
            upload.finish().await
        };
        saved.sha256 = store.write_unless_stopped(stop, finish.map_err(store_failed)).await?;
        saved.diverged = shards.iter().any(|shard| shard.diverged);
        (saved.taken, saved.bytes, saved.shards) = (timestamp(taken_ms), upload.bytes, shards);
        Ok(taken_ms)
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

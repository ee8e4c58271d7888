//! The destination of backups: a folder or an S3 bucket, behind the same operations.

mod damage;
mod duplicate;
mod marker;
mod objects;
mod s3;
mod upload;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use meridian_cipher::MasterKeys;
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, local::LocalFileSystem, path::Path as ObjectPath,
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupError, BackupReporter, Manifest, SavedDatabase, error::interruptible, manifest::MANIFEST_FILE,
    name::BackupName, pace::Pace,
};
pub use damage::Damage;
pub use s3::RETRY_TIMEOUT_MAX;
pub(crate) use upload::FileUpload;

const S3: &str = "s3://";
/// The longest prefix, in bytes. Keys of S3 have 1024 at most.
const PREFIX_BYTES_MAX: usize = 900;
/// An empty object that is written first in S3, where unfinished uploads are not listed.
const BEGUN_FILE: &str = "begun";
/// The size of one range request.
const READ_BYTES: u64 = 8 << 20;
const READS_IN_FLIGHT: usize = 2;
/// How many backups are examined at the same time.
const MANIFESTS_IN_FLIGHT: usize = 8;
/// How long each step of cleaning up after a failure may take: the outage that caused it may last.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
/// A deletion that takes longer to fail was retried: the store is away, and has not refused this one object.
pub(crate) const REFUSAL_TIME_MAX: Duration = Duration::from_secs(10);

/// A folder or a prefix of a bucket that holds backups.
#[derive(Debug)]
pub struct BackupStore {
    /// The destination as the user wrote it, for messages.
    name: String,
    pub(crate) objects: Arc<dyn ObjectStore>,
    /// The prefix of all object names.
    prefix: ObjectPath,
    /// `None` for a bucket.
    folder: Option<PathBuf>,
    /// The id of the marker without which nothing is written.
    marker: Option<u64>,
    pub(crate) master_keys: Option<MasterKeys>,
    pub(crate) reporter: BackupReporter,
    pub(crate) pace: Pace,
    /// The folder for the temporary trees of replays.
    pub(crate) scratch: PathBuf,
    /// The expiry in the name of the last marker of a restore, in Unix milliseconds.
    pub(crate) last_marker_ms: parking_lot::Mutex<u64>,
}

/// A backup with a readable manifest.
#[derive(Clone, Debug)]
pub struct StoredBackup {
    /// The name of its folder.
    pub name: String,
    /// Its manifest.
    pub manifest: Manifest,
}

impl StoredBackup {
    /// Checks that the backup has these databases, or all that it should have if `names` is empty.
    ///
    /// # Errors
    /// [`BackupError::Partial`].
    pub fn check_has(&self, names: &[String]) -> Result<(), BackupError> {
        let missing = self.manifest.missing.iter().filter(|name| names.is_empty() || names.contains(name));
        let databases: Vec<String> = missing.cloned().collect();
        if databases.is_empty() {
            Ok(())
        } else {
            Err(BackupError::Partial { backup: self.name.clone(), databases })
        }
    }
}

/// An entry of [`BackupStore::list`].
#[derive(Clone, Debug)]
pub struct ListedBackup {
    /// The name of its folder.
    pub name: String,
    /// Whether it is complete.
    pub state: BackupState,
}

/// The state of a backup by its manifest and listing. The contents of its files are not read.
#[derive(Clone, Debug)]
pub enum BackupState {
    /// All of its files are there, with their sizes.
    Complete(Manifest),
    /// The files of some databases are missing or have another size. The others are not affected.
    Damaged(Manifest, Damage),
    /// Its manifest or its listing cannot be read, for this reason.
    Unreadable(String),
    /// It has no manifest.
    Incomplete,
}

impl BackupStore {
    /// Opens a destination, which is a path or `s3://BUCKET/PREFIX`. Each request to S3 is retried for `retry_timeout`.
    ///
    /// # Errors
    /// If there is no such folder, or the settings for S3 are not valid.
    pub fn open(
        destination: &str,
        retry_timeout: Duration,
        reporter: BackupReporter,
    ) -> Result<BackupStore, BackupError> {
        BackupStore::open_with(destination, Vec::new(), retry_timeout, reporter)
    }

    /// As [`BackupStore::open`], with `AWS_*` variables that apply unless the environment sets them too.
    ///
    /// # Errors
    /// As [`BackupStore::open`].
    pub fn open_with(
        destination: &str,
        defaults: Vec<(OsString, OsString)>,
        retry_timeout: Duration,
        reporter: BackupReporter,
    ) -> Result<BackupStore, BackupError> {
        if let Some(rest) = destination.strip_prefix(S3) {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(invalid(destination, &format!("the bucket is missing, write {S3}BUCKET/PREFIX")));
            }
            if prefix.len() > PREFIX_BYTES_MAX {
                return Err(invalid(destination, &format!("a prefix has {PREFIX_BYTES_MAX} bytes at most")));
            }
            let prefix = ObjectPath::parse(prefix).map_err(|error| invalid(destination, &error))?;
            let bucket = s3::bucket(
                bucket,
                defaults.into_iter().chain(std::env::vars_os()),
                retry_timeout,
                reporter.clone(),
            );
            let objects = Arc::new(bucket.map_err(|why| invalid(destination, &why))?);
            return Ok(BackupStore::in_bucket(destination, objects, prefix, reporter));
        }
        if let Some((scheme, _)) = destination.split_once("://") {
            return Err(invalid(
                destination,
                &format!("{scheme}:// is not known, write a folder or {S3}BUCKET/PREFIX"),
            ));
        }
        if is_like_url(destination) {
            let advice = format!("write {S3}BUCKET/PREFIX, or ./{destination} for a folder of this name");
            return Err(invalid(destination, &advice));
        }
        let found = fs::metadata(destination).map_err(|error| invalid(destination, &error))?;
        if !found.is_dir() {
            return Err(invalid(destination, &"this is not a folder"));
        }
        let files = LocalFileSystem::new_with_prefix(destination)
            .map_err(|error| invalid(destination, &root_cause(&error)))?;
        Ok(BackupStore {
            name: destination.trim_end_matches('/').to_owned(),
            objects: Arc::new(files.with_fsync(true)),
            prefix: ObjectPath::default(),
            pace: Pace::default(),
            scratch: std::env::temp_dir(),
            last_marker_ms: 0.into(),
            folder: Some(PathBuf::from(destination)),
            marker: None,
            master_keys: None,
            reporter,
        })
    }

    /// As [`BackupStore::open_with`], and creates a missing folder.
    ///
    /// # Errors
    /// As [`BackupStore::open`], and if the folder cannot be created.
    pub fn open_or_create(
        destination: &str,
        defaults: Vec<(OsString, OsString)>,
        retry_timeout: Duration,
        reporter: BackupReporter,
    ) -> Result<BackupStore, BackupError> {
        if !is_like_url(destination) && !Path::new(destination).exists() {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(destination);
            made.map_err(|error| invalid(destination, &error))?;
        }
        BackupStore::open_with(destination, defaults, retry_timeout, reporter)
    }

    /// A prefix of a bucket. `name` is the destination in messages.
    pub fn in_bucket(
        name: &str,
        objects: Arc<dyn ObjectStore>,
        prefix: ObjectPath,
        reporter: BackupReporter,
    ) -> BackupStore {
        let name = name.trim_end_matches('/').to_owned();
        BackupStore {
            name,
            objects,
            prefix,
            folder: None,
            marker: None,
            master_keys: None,
            reporter,
            pace: Pace::default(),
            scratch: std::env::temp_dir(),
            last_marker_ms: 0.into(),
        }
    }

    /// Sets the master keys with which encrypted backups are written and read.
    #[must_use]
    pub fn with_keys(self, master_keys: Option<MasterKeys>) -> BackupStore {
        BackupStore { master_keys, ..self }
    }

    /// Lets the tests of backups and archives take only a part of one core, so that they do not delay clients.
    #[must_use]
    pub fn in_background(self) -> BackupStore {
        BackupStore { pace: Pace::background(), ..self }
    }

    /// Puts the temporary trees of replays into this folder, instead of the system's for temporary files.
    #[must_use]
    pub fn with_scratch(self, scratch: PathBuf) -> BackupStore {
        BackupStore { scratch, ..self }
    }

    /// The error of a failed request. `path` is relative to the destination, and may be empty.
    pub(crate) fn failed(&self, path: &str, error: &Error) -> BackupError {
        self.error_at(path, root_cause(error))
    }

    pub(crate) fn error_at(&self, path: &str, reason: String) -> BackupError {
        BackupError::Store { path: self.display_path(path), reason }
    }

    /// The error for a destination without an archive, or without one of this database.
    pub(crate) fn no_archive(&self, database: Option<&str>) -> BackupError {
        let of = database.map(|name| format!(" of a database \"{name}\"")).unwrap_or_default();
        BackupError::NoArchive { path: self.display_path(""), of }
    }

    fn display_path(&self, path: &str) -> String {
        if path.is_empty() { self.name.clone() } else { format!("{}/{path}", self.name) }
    }

    /// The names of all backups, the oldest first.
    pub(crate) async fn names(&self) -> Result<Vec<String>, BackupError> {
        let folders = self.list_folder(&[]).await?.common_prefixes;
        let names = folders.iter().filter_map(|path| Some(path.filename()?.to_owned()));
        let mut names: Vec<String> = names.filter(|name| BackupName::parse(name).is_some()).collect();
        names.sort_by(|one, other| BackupName::parse(one).cmp(&BackupName::parse(other)));
        Ok(names)
    }

    /// All backups, the oldest first.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    #[meridian_rt::boxed]
    pub async fn list(&self) -> Result<Vec<ListedBackup>, BackupError> {
        Ok(self.states(self.names().await?).await)
    }

    /// The states of these backups, in their order.
    pub(crate) async fn states(&self, names: Vec<String>) -> Vec<ListedBackup> {
        let found = names.into_iter().map(|name| async move {
            ListedBackup { state: self.state(&name).await.unwrap_or_else(BackupState::Unreadable), name }
        });
        stream::iter(found).buffered(MANIFESTS_IN_FLIGHT).collect().await
    }

    async fn state(&self, backup: &str) -> Result<BackupState, String> {
        let Some(manifest) = self.manifest(backup).await? else { return Ok(BackupState::Incomplete) };
        let listed = self.objects.list_with_delimiter(Some(&self.path(&[backup]))).await;
        let files = listed.map_err(|error| root_cause(&error))?.objects;
        let sizes: BTreeMap<ObjectPath, u64> =
            files.into_iter().map(|file| (file.location, file.size)).collect();
        let damage = |saved: &SavedDatabase| match sizes.get(&self.path(&[backup, &saved.file])) {
            Some(size) if *size == saved.bytes => None,
            Some(size) => Some(format!("{} has {size} bytes instead of {}", saved.file, saved.bytes)),
            None => Some(format!("{} is missing", saved.file)),
        };
        Ok(BackupState::Complete(manifest).with_damage(damage))
    }

    /// The manifest of a backup; `None` if it has none. The error says why it cannot be read.
    pub(crate) async fn manifest(&self, backup: &str) -> Result<Option<Manifest>, String> {
        let read = async { self.objects.get(&self.path(&[backup, MANIFEST_FILE])).await?.bytes().await };
        match read.await {
            Ok(text) => Manifest::parse(&text).map(Some).map_err(|error| error.to_string()),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(format!("{MANIFEST_FILE}: {}", root_cause(&error))),
        }
    }

    /// The backup of that name, or else the newest complete one. Newer incomplete ones are reported as notes.
    ///
    /// # Errors
    /// If there is none, or its manifest cannot be read. An older backup is never taken in its place.
    #[meridian_rt::boxed]
    pub async fn find(&self, name: Option<&str>) -> Result<StoredBackup, BackupError> {
        let missing = |name: &str, reason| BackupError::NoBackup { path: self.display_path(name), reason };
        if let Some(name) = name {
            if BackupName::parse(name).is_none() {
                return Err(missing(
                    name,
                    "this is not the name of a backup: `meridian backup list` shows them",
                ));
            }
            return match self.manifest(name).await.map_err(|reason| self.error_at(name, reason))? {
                Some(manifest) => Ok(StoredBackup { name: name.to_owned(), manifest }),
                None => Err(missing(name, "there is no such backup, or it was never finished")),
            };
        }
        for name in self.names().await?.into_iter().rev() {
            match self.manifest(&name).await {
                Ok(Some(manifest)) if manifest.extra => self.reporter.note(&format!(
                    "the backup {name} is skipped: it is an extra one of only some databases"
                )),
                Ok(Some(manifest)) => return Ok(StoredBackup { name, manifest }),
                Ok(None) => self.reporter.note(&format!(
                    "the backup {name} is skipped: it has no manifest, so it was interrupted or is being written"
                )),
                Err(reason) => return Err(BackupError::NewestUnreadable(Box::new(self.error_at(&name, reason)))),
            }
        }
        Err(missing("", "there is no complete backup"))
    }

    /// Runs a write to the destination. `stop` cancels a request to S3, but not a write to a folder: that would go on in
    /// a blocking thread, and recreate the files that [`BackupStore::remove`] has deleted.
    ///
    /// # Errors
    /// The write's error, or [`BackupError::Interrupted`].
    pub(crate) async fn write_unless_stopped<T>(
        &self,
        stop: &CancellationToken,
        write: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        if self.folder.is_some() && !stop.is_cancelled() {
            write.await
        } else {
            interruptible(stop, write).await
        }
    }

    /// Begins a backup. It reads no other backup, and needs no permission to read or list.
    ///
    /// # Errors
    /// If the name is taken, or the destination cannot be written.
    pub(crate) async fn begin(&self, backup: &str) -> Result<(), BackupError> {
        self.check_marker().await?;
        let taken = || BackupError::NameTaken(backup.to_owned());
        if let Some(folder) = &self.folder {
            return if folder.join(backup).exists() { Err(taken()) } else { Ok(()) };
        }
        let marker = self.path(&[backup, BEGUN_FILE]);
        // Uses GET, because the response to HEAD has no body with the error code.
        let mode = match self.objects.get(&marker).await {
            Ok(_) => return Err(taken()),
            // Not every service has conditional writes, so they are used only with credentials that may not read.
            Err(Error::NotFound { .. }) => PutMode::Overwrite,
            Err(Error::PermissionDenied { .. }) => PutMode::Create,
            Err(error) => return Err(self.failed("", &error)),
        };
        match self.objects.put_opts(&marker, Bytes::new().into(), mode.into()).await {
            Ok(_) => Ok(()),
            Err(Error::AlreadyExists { .. }) => Err(taken()),
            Err(error) => Err(self.failed("", &error)),
        }
    }

    /// Creates the folder of a backup for its owner alone: a node's umask may let others read its files.
    pub(crate) fn create_private_folder(&self, backup: &str) -> Result<(), BackupError> {
        self.check_folder()?;
        let created = self
            .folder
            .iter()
            .try_for_each(|folder| DirBuilder::new().mode(0o700).create(folder.join(backup)));
        created.map_err(|error| self.error_at(backup, error.to_string()))
    }

    /// As [`BackupStore::create_private_folder`], for a folder that may exist.
    pub(crate) fn ensure_private_folder(&self, name: &str) -> Result<(), BackupError> {
        let exists = || self.folder.as_ref().is_some_and(|folder| folder.join(name).is_dir());
        self.create_private_folder(name).or_else(|error| if exists() { Ok(()) } else { Err(error) })
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.folder.is_some()
    }

    /// Begins a file of about `expected` bytes.
    pub(crate) fn create(&self, backup: &str, file: &str, expected: u64) -> FileUpload {
        FileUpload::new(Arc::clone(&self.objects), self.path(&[backup, file]), expected)
    }

    /// Writes the manifest, which completes the backup.
    ///
    /// # Errors
    /// If the write fails.
    pub(crate) async fn complete(&self, backup: &str, manifest: &Manifest) -> Result<(), BackupError> {
        self.put(&[backup, MANIFEST_FILE], manifest.to_json()).await
    }

    /// Removes all files of a backup that has failed, and returns `cause` with the reason if files may be left.
    pub(crate) async fn discard(&self, backup: &str, cause: BackupError) -> BackupError {
        let late = |_| Err(self.error_at(backup, "timed out".to_owned()));
        match timeout(CLEANUP_TIMEOUT, self.remove(backup)).await.unwrap_or_else(late) {
            Ok(()) => cause,
            Err(cleanup) => BackupError::NotRemoved { cause: Box::new(cause), cleanup: Box::new(cleanup) },
        }
    }

    /// Removes all files of a backup. In a bucket, a file that cannot be deleted keeps no other.
    ///
    /// # Errors
    /// If files may be left.
    pub(crate) async fn remove(&self, backup: &str) -> Result<(), BackupError> {
        if let Some(folder) = &self.folder {
            return match fs::remove_dir_all(folder.join(backup)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(self.error_at(backup, error.to_string()))
                }
                _ => Ok(()),
            };
        }
        let mut outcome = Ok(());
        for file in self.objects_in(&[backup]).await? {
            let begun = Instant::now();
            let deleted = self.delete(&[backup, &file]).await;
            let is_outage = deleted.is_err() && begun.elapsed() >= REFUSAL_TIME_MAX;
            outcome = outcome.and(deleted);
            if is_outage {
                break;
            }
        }
        outcome
    }

    /// The size of a file in bytes, and a stream of its chunks.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is none, and if it cannot be read.
    pub(crate) async fn read(
        &self,
        backup: &str,
        file: &str,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes, Error>> + use<>), Error> {
        let path = self.path(&[backup, file]);
        let bytes = self.objects.head(&path).await?.size;
        let objects = Arc::clone(&self.objects);
        let chunks = (0..bytes.div_ceil(READ_BYTES)).map(move |chunk| {
            let objects = Arc::clone(&objects);
            let path = path.clone();
            let range = chunk * READ_BYTES..bytes.min((chunk + 1) * READ_BYTES);
            async move { objects.get_range(&path, range).await }
        });
        Ok((bytes, stream::iter(chunks).buffered(READS_IN_FLIGHT)))
    }
}

fn invalid(destination: &str, why: &dyn std::fmt::Display) -> BackupError {
    BackupError::Invalid(format!("{destination}: {why}"))
}

/// Whether a destination is a URL, or a mistyped one such as `s3:/bucket`, which must not become a local folder.
fn is_like_url(destination: &str) -> bool {
    let first = destination.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let lacks_colon = destination.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("s3//"));
    destination.contains("://") || first.starts_with("s3:") || first.ends_with(':') || lacks_colon
}

/// Whether the bucket or the file system has refused a request for lack of a permission.
pub(crate) fn is_denied(error: &Error) -> bool {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
    let mut kinds =
        causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>()).map(std::io::Error::kind);
    matches!(error, Error::PermissionDenied { .. })
        || kinds.any(|kind| kind == std::io::ErrorKind::PermissionDenied)
}

/// The innermost cause of an error: the message of the disk, the network or the service, without S3's XML.
pub(crate) fn root_cause(error: &Error) -> String {
    let mut last: &dyn std::error::Error = error;
    while let Some(next) = last.source() {
        last = next;
    }
    let text = last.to_string();
    let tag = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once("</")?.0.to_owned())
    };
    match (tag("Message"), tag("Code")) {
        (Some(message), Some(code)) => format!("{message} ({code})"),
        (None, Some(code)) => code,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_service_is_taken_out_of_its_xml() {
        let body = "Server returned non-2xx status code: 404 Not Found: <?xml version=\"1.0\"?><Error><Code>NoSuchBucket</Code>\
                    <Message>The specified bucket does not exist</Message></Error>";
        let error = Error::Generic { store: "S3", source: body.into() };
        assert_eq!(root_cause(&error), "The specified bucket does not exist (NoSuchBucket)");
        let disk = std::io::Error::from_raw_os_error(28);
        assert!(
            root_cause(&Error::Generic { store: "", source: disk.into() })
                .starts_with("No space left on device")
        );
    }

    #[tokio::test]
    async fn a_write_to_a_folder_is_finished_once_it_has_begun() {
        let store = BackupStore::open(".", Duration::ZERO, BackupReporter::new(|_| ())).expect("a folder");
        let stop = CancellationToken::new();
        let write = async {
            stop.cancel();
            tokio::task::yield_now().await;
            Ok(())
        };
        assert!(store.write_unless_stopped(&stop, write).await.is_ok());
        let next = store.write_unless_stopped(&stop, async { Ok(()) }).await;
        assert!(matches!(next, Err(BackupError::Interrupted)));
    }

    #[test]
    fn an_invalid_destination_is_refused() {
        let said = |destination: &str| {
            BackupStore::open(destination, Duration::ZERO, BackupReporter::new(|_| ()))
                .expect_err(destination)
                .to_string()
        };
        for mistyped in ["s3:/bucket/prefix", "s3:bucket", "S3:/bucket", "s3//bucket", "gs:/bucket"] {
            let refused = BackupStore::open_or_create(
                mistyped,
                Vec::new(),
                Duration::ZERO,
                BackupReporter::new(|_| ()),
            )
            .expect_err(mistyped)
            .to_string();
            assert!(refused.contains("write s3://BUCKET/PREFIX"), "{refused}");
        }
        assert!(said("gs://bucket").contains("gs:// is not known"));
        assert!(said("s3://").contains("the bucket is missing"));
        assert!(said("Cargo.toml").contains("not a folder"));
        assert!(said("/nowhere/at/all").contains("No such file"));
    }
}

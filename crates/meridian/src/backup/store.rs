//! Where backups are kept: a folder or a bucket of S3, through the same few operations.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode,
    local::LocalFileSystem,
    path::{Path as Place, PathPart},
};
use tokio::time::timeout;

use super::{
    manifest::{MANIFEST, Manifest, is_name},
    s3,
    upload::Upload,
};
use crate::{failure::Failure, output};

const S3: &str = "s3://";
/// The longest prefix, in bytes. Keys of S3 have 1024 at most.
const PREFIX_BYTES_MAX: usize = 900;
/// An empty object that is written first in S3, where unfinished uploads are not listed.
const MARKER: &str = "begun";
/// The bytes of one request, and how many of these are in flight.
const READ_BYTES: u64 = 8 << 20;
const READS_AT_ONCE: usize = 2;
/// How many backups are examined at the same time.
const MANIFESTS_AT_ONCE: usize = 8;
/// How long each step of cleaning up after a failure may take: the outage that caused it may last.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);

/// See the module.
#[derive(Debug)]
pub(super) struct Store {
    /// As the user has called it.
    name: String,
    objects: Arc<dyn ObjectStore>,
    /// What all names in it begin with.
    prefix: Place,
    /// If it is a folder.
    folder: Option<PathBuf>,
}

/// A backup, or what is left of one.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) name: String,
    pub(super) state: State,
}

/// The state of a backup by its manifest and listing. The contents of its files are not read.
#[derive(Debug)]
pub(super) enum State {
    /// All of its files are there, with their sizes.
    Complete(Manifest),
    /// A file is missing or has another size, as the text says.
    Damaged(Manifest, String),
    /// Its manifest or its listing cannot be read, for this reason.
    Unreadable(String),
    /// It has no manifest.
    Incomplete,
}

impl Store {
    /// Opens a destination as it stands on the command line. Each request to S3 is retried for `retry_timeout`.
    ///
    /// # Errors
    /// If there is no such folder, or the settings for S3 are not valid.
    pub(super) fn open(destination: &str, retry_timeout: Duration) -> Result<Store, Failure> {
        if let Some(rest) = destination.strip_prefix(S3) {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty() {
                return Err(wrong(destination, &format!("the bucket is missing, write {S3}BUCKET/PREFIX")));
            }
            if prefix.len() > PREFIX_BYTES_MAX {
                return Err(wrong(destination, &format!("a prefix has {PREFIX_BYTES_MAX} bytes at most")));
            }
            let prefix = Place::parse(prefix).map_err(|error| wrong(destination, &error))?;
            let bucket = s3::bucket(bucket, std::env::vars_os(), retry_timeout);
            let objects = Arc::new(bucket.map_err(|why| wrong(destination, &why))?);
            let name = destination.trim_end_matches('/').to_owned();
            return Ok(Store { name, objects, prefix, folder: None });
        }
        if let Some((scheme, _)) = destination.split_once("://") {
            return Err(wrong(
                destination,
                &format!("{scheme}:// is not known, write a folder or {S3}BUCKET/PREFIX"),
            ));
        }
        if is_like_url(destination) {
            let advice = format!("write {S3}BUCKET/PREFIX, or ./{destination} for a folder of this name");
            return Err(wrong(destination, &advice));
        }
        let found = fs::metadata(destination).map_err(|error| wrong(destination, &error))?;
        if !found.is_dir() {
            return Err(wrong(destination, &"this is no folder"));
        }
        let files = LocalFileSystem::new_with_prefix(destination)
            .map_err(|error| wrong(destination, &reason(&error)))?;
        Ok(Store {
            name: destination.trim_end_matches('/').to_owned(),
            objects: Arc::new(files.with_fsync(true)),
            prefix: Place::default(),
            folder: Some(PathBuf::from(destination)),
        })
    }

    /// As [`Store::open`], and makes the folder if there is none.
    ///
    /// # Errors
    /// The same, and if it cannot be made.
    pub(super) fn open_or_make(destination: &str, retry_timeout: Duration) -> Result<Store, Failure> {
        if !is_like_url(destination) && !Path::new(destination).exists() {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(destination);
            made.map_err(|error| wrong(destination, &error))?;
        }
        Store::open(destination, retry_timeout)
    }

    fn place(&self, backup: &str) -> Place {
        self.prefix.clone().join(PathPart::from(backup))
    }

    fn file(&self, backup: &str, file: &str) -> Place {
        self.place(backup).join(PathPart::from(file))
    }

    /// What to tell if something has failed here.
    pub(super) fn failed(&self, what: &str, error: &Error) -> Failure {
        let place = if what.is_empty() { self.name.clone() } else { format!("{}/{what}", self.name) };
        Failure::running(format!("{place}: {}", reason(error)))
    }

    /// The names of all backups, the oldest first.
    async fn names(&self) -> Result<Vec<String>, Failure> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.as_ref().is_empty());
        let listed = self.objects.list_with_delimiter(prefix).await;
        let listed = listed.map_err(|error| self.failed("", &error))?;
        let names = listed.common_prefixes.iter().filter_map(|place| Some(place.filename()?.to_owned()));
        let mut names: Vec<String> = names.filter(|name| is_name(name)).collect();
        names.sort();
        Ok(names)
    }

    /// All backups, the oldest first.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub(super) async fn list(&self) -> Result<Vec<Found>, Failure> {
        let found = self.names().await?.into_iter().map(|name| async move {
            Found { state: self.state(&name).await.unwrap_or_else(State::Unreadable), name }
        });
        Ok(stream::iter(found).buffered(MANIFESTS_AT_ONCE).collect().await)
    }

    async fn state(&self, backup: &str) -> Result<State, String> {
        let Some(manifest) = self.manifest(backup).await? else { return Ok(State::Incomplete) };
        let listed = self.objects.list_with_delimiter(Some(&self.place(backup))).await;
        let files = listed.map_err(|error| reason(&error))?.objects;
        let damage = manifest.databases.iter().find_map(|saved| {
            let place = self.file(backup, &saved.file);
            match files.iter().find(|file| file.location == place) {
                Some(file) if file.size == saved.bytes => None,
                Some(file) => {
                    Some(format!("{} has {} bytes instead of {}", saved.file, file.size, saved.bytes))
                }
                None => Some(format!("{} is missing", saved.file)),
            }
        });
        Ok(match damage {
            Some(why) => State::Damaged(manifest, why),
            None => State::Complete(manifest),
        })
    }

    /// The manifest of a backup; `None` if it has none. The error says why it cannot be read.
    async fn manifest(&self, backup: &str) -> Result<Option<Manifest>, String> {
        let read = async { self.objects.get(&self.file(backup, MANIFEST)).await?.bytes().await };
        match read.await {
            Ok(text) => Manifest::read(&text).map(Some),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(format!("{MANIFEST}: {}", reason(&error))),
        }
    }

    /// The backup of that name, or the newest that was finished. Newer ones that were not are named on standard error.
    ///
    /// # Errors
    /// If there is none, or its manifest cannot be read. An older backup is never taken in its place.
    pub(super) async fn find(&self, name: Option<&str>) -> Result<(String, Manifest), Failure> {
        let failed = |name: &str, what: &str| Failure::running(format!("{}/{name}: {what}", self.name));
        if let Some(name) = name {
            if !is_name(name) {
                return Err(failed(name, "this is no name of a backup: `meridian backup list` shows them"));
            }
            return match self.manifest(name).await.map_err(|why| failed(name, &why))? {
                Some(manifest) => Ok((name.to_owned(), manifest)),
                None => Err(failed(name, "there is no such backup, or it was never finished")),
            };
        }
        for name in self.names().await?.into_iter().rev() {
            match self.manifest(&name).await {
                Ok(Some(manifest)) => return Ok((name, manifest)),
                Ok(None) => output::note(&format!(
                    "the backup {name} is skipped: it has no manifest, so it was interrupted or is being written"
                )),
                Err(why) => {
                    return Err(failed(&name, &why).with_advice(
                        "this is the newest backup. To use an older one, add its name from `meridian backup list`",
                    ));
                }
            }
        }
        Err(Failure::running(format!("{}: there is no complete backup", self.name)))
    }

    /// Begins a backup. It looks at no other backup, and needs no right to read or to list.
    ///
    /// # Errors
    /// If the name is taken, or the destination cannot be written.
    pub(super) async fn begin(&self, backup: &str) -> Result<(), Failure> {
        let taken = || Failure::running(format!("the backup {backup} was begun a moment ago: try again"));
        if let Some(folder) = &self.folder {
            return if folder.join(backup).exists() { Err(taken()) } else { Ok(()) };
        }
        let marker = self.file(backup, MARKER);
        // The response to HEAD would not say what is wrong.
        let mode = match self.objects.get(&marker).await {
            Ok(_) => return Err(taken()),
            // Not every service has conditional writes, so they are only for keys that may not read.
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

    /// Begins a file of about so many bytes.
    pub(super) fn create(&self, backup: &str, file: &str, expected: u64) -> Upload {
        Upload::new(Arc::clone(&self.objects), self.file(backup, file), expected)
    }

    /// Writes the manifest: the backup is whole.
    ///
    /// # Errors
    /// If it is not there afterwards.
    pub(super) async fn complete(&self, backup: &str, manifest: &Manifest) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(manifest).map_err(Failure::running)?;
        let put = self.objects.put(&self.file(backup, MANIFEST), text.into()).await;
        put.map(drop).map_err(|error| self.failed(&format!("{backup}/{MANIFEST}"), &error))
    }

    /// Removes what there is of a backup.
    ///
    /// # Errors
    /// If something of it may still be there.
    pub(super) async fn remove(&self, backup: &str) -> Result<(), Failure> {
        if let Some(folder) = &self.folder {
            return match fs::remove_dir_all(folder.join(backup)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(Failure::running(format!("{}/{backup}: {error}", self.name)))
                }
                _ => Ok(()),
            };
        }
        let place = self.place(backup);
        let removed = async {
            let objects: Vec<_> = self.objects.list(Some(&place)).try_collect().await?;
            for object in objects {
                self.objects.delete(&object.location).await?;
            }
            Ok(())
        };
        let late = |_| Failure::running(format!("{}/{backup}: timed out", self.name));
        timeout(CLEANUP_TIMEOUT, removed).await.map_err(late)?.map_err(|error| self.failed(backup, &error))
    }

    /// A file in pieces.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is none, and if it cannot be read.
    pub(super) async fn read(
        &self,
        backup: &str,
        file: &str,
    ) -> Result<(u64, impl Stream<Item = Result<Bytes, Error>> + use<>), Error> {
        let place = self.file(backup, file);
        let bytes = self.objects.head(&place).await?.size;
        let objects = Arc::clone(&self.objects);
        let pieces = (0..bytes.div_ceil(READ_BYTES)).map(move |piece| {
            let (objects, place) = (Arc::clone(&objects), place.clone());
            let range = piece * READ_BYTES..bytes.min((piece + 1) * READ_BYTES);
            async move { objects.get_range(&place, range).await }
        });
        Ok((bytes, stream::iter(pieces).buffered(READS_AT_ONCE)))
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn wrong(destination: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::usage(format!("{destination}: {why}"))
}

/// Whether a destination is a URL, or a mistyped one such as `s3:/bucket`, which must not become a local folder.
fn is_like_url(destination: &str) -> bool {
    let first = destination.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let lacks_colon = destination.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("s3//"));
    destination.contains("://") || first.starts_with("s3:") || first.ends_with(':') || lacks_colon
}

/// What has gone wrong at the bottom of an error: the words of the disk, the network or the service.
pub(super) fn reason(error: &Error) -> String {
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
    fn what_a_service_says_is_told_without_its_form() {
        let body = "Server returned non-2xx status code: 404 Not Found: <?xml version=\"1.0\"?><Error><Code>NoSuchBucket</Code>\
                    <Message>The specified bucket does not exist</Message></Error>";
        let error = Error::Generic { store: "S3", source: body.into() };
        assert_eq!(reason(&error), "The specified bucket does not exist (NoSuchBucket)");
        let disk = std::io::Error::from_raw_os_error(28);
        assert!(
            reason(&Error::Generic { store: "", source: disk.into() }).starts_with("No space left on device")
        );
    }

    #[test]
    fn a_destination_that_is_none_is_refused() {
        let said =
            |destination: &str| Store::open(destination, Duration::ZERO).expect_err(destination).to_string();
        for mistyped in ["s3:/bucket/prefix", "s3:bucket", "S3:/bucket", "s3//bucket", "gs:/bucket"] {
            let refused = Store::open_or_make(mistyped, Duration::ZERO).expect_err(mistyped).to_string();
            assert!(refused.contains("write s3://BUCKET/PREFIX"), "{refused}");
        }
        assert!(said("gs://bucket").contains("gs:// is not known"));
        assert!(said("s3://").contains("the bucket is missing"));
        assert!(said("Cargo.toml").contains("no folder"));
        assert!(said("/nowhere/at/all").contains("No such file"));
    }
}

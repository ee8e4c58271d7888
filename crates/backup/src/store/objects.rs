//! Reads, writes, lists and deletes small objects by their path below the destination: keys, probes and markers.

use bytes::Bytes;
use object_store::{
    Error, ListResult, ObjectStoreExt, PutPayload,
    path::{Path as ObjectPath, PathPart},
};

use super::BackupStore;
use crate::BackupError;

/// The largest object that [`BackupStore::get`] reads.
const OBJECT_BYTES_MAX: u64 = 4096;

impl BackupStore {
    pub(crate) fn path(&self, parts: &[&str]) -> ObjectPath {
        parts.iter().fold(self.prefix.clone(), |path, part| path.join(PathPart::from(*part)))
    }

    /// Writes an object, unless the destination has lost its marker.
    pub(crate) async fn put(
        &self,
        path: &[&str],
        contents: impl Into<PutPayload>,
    ) -> Result<(), BackupError> {
        let contents = contents.into();
        self.check_marker().await?;
        let put = self.objects.put(&self.path(path), contents).await;
        put.map_err(|error| self.failed(&path.join("/"), &error))?;
        // The file system may have been unmounted just before the write.
        if self.is_folder() { self.check_marker().await } else { Ok(()) }
    }

    /// `None` if there is no such object.
    pub(crate) async fn get(&self, path: &[&str]) -> Result<Option<Bytes>, BackupError> {
        self.get_up_to(path, OBJECT_BYTES_MAX).await
    }

    /// As [`BackupStore::get`], for an object of at most `bytes_max`.
    pub(crate) async fn get_up_to(
        &self,
        path: &[&str],
        bytes_max: u64,
    ) -> Result<Option<Bytes>, BackupError> {
        let failed = |error| self.failed(&path.join("/"), &error);
        match self.objects.get(&self.path(path)).await {
            Ok(found) if found.meta.size > bytes_max => {
                Err(self.error_at(&path.join("/"), format!("it has more than {bytes_max} bytes")))
            }
            Ok(found) => found.bytes().await.map(Some).map_err(failed),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    /// Whether the object at this path, whose parts are separated by slashes, is there.
    pub(crate) async fn exists(&self, path: &str) -> Result<bool, BackupError> {
        match self.objects.head(&self.path(&path.split('/').collect::<Vec<_>>())).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(path, &error)),
        }
    }

    /// Succeeds if there is no such object.
    pub(crate) async fn delete(&self, path: &[&str]) -> Result<(), BackupError> {
        match self.objects.delete(&self.path(path)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&path.join("/"), &error)),
        }
    }

    pub(crate) async fn list_folder(&self, folder: &[&str]) -> Result<ListResult, BackupError> {
        let path = Some(self.path(folder)).filter(|path| !path.as_ref().is_empty());
        self.objects
            .list_with_delimiter(path.as_ref())
            .await
            .map_err(|error| self.failed(&folder.join("/"), &error))
    }

    /// The names of the objects in a folder, without those in its subfolders.
    pub(crate) async fn objects_in(&self, folder: &[&str]) -> Result<Vec<String>, BackupError> {
        let objects = self.list_folder(folder).await?.objects;
        Ok(objects.iter().filter_map(|object| Some(object.location.filename()?.to_owned())).collect())
    }
}

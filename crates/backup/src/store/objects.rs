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

    pub(crate) async fn put(
        &self,
        path: &[&str],
        contents: impl Into<PutPayload>,
    ) -> Result<(), BackupError> {
        let put = self.objects.put(&self.path(path), contents.into()).await;
        put.map(drop).map_err(|error| self.failed(&path.join("/"), &error))
    }

    /// `None` if there is no such object.
    pub(crate) async fn get(&self, path: &[&str]) -> Result<Option<Bytes>, BackupError> {
        let failed = |error| self.failed(&path.join("/"), &error);
        match self.objects.get(&self.path(path)).await {
            Ok(found) if found.meta.size > OBJECT_BYTES_MAX => {
                Err(self.error_at(&path.join("/"), format!("it has more than {OBJECT_BYTES_MAX} bytes")))
            }
            Ok(found) => found.bytes().await.map(Some).map_err(failed),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    /// Succeeds if there is no such object.
    pub(crate) async fn delete(&self, path: &[&str]) -> Result<(), BackupError> {
        match self.objects.delete(&self.path(path)).await {
            Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&path.join("/"), &error)),
        }
    }

    pub(super) async fn list_folder(&self, folder: &[&str]) -> Result<ListResult, BackupError> {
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

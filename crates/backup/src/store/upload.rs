//! Writes one file of a backup: in one request if it is small, otherwise as a multipart upload.
//!
//! Unlike the writers of `object_store`, it never aborts by itself, so a failed abort cannot hide the error that caused it.

use std::sync::Arc;

use bytes::Bytes;
use object_store::{Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayloadMut, path::Path};
use sha2::{Digest, Sha256};
use tokio::task::JoinSet;

/// The size of a part. Large files get larger parts, because S3 accepts at most [`PARTS_MAX`] parts.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u64 = 10_000;
const PARTS_IN_FLIGHT: usize = 3;

/// A file that is being written. It exists once [`FileUpload::finish`] has succeeded; otherwise call [`FileUpload::abort`].
pub(crate) struct FileUpload {
    objects: Arc<dyn ObjectStore>,
    path: Path,
    /// The size of all parts but the last: some services demand that they are equal.
    part_bytes: usize,
    buffer: PutPayloadMut,
    /// Started with the first full part.
    multipart: Option<Box<dyn MultipartUpload>>,
    in_flight: JoinSet<Result<(), Error>>,
    sha256: Sha256,
    /// How many bytes were written.
    pub(crate) bytes: u64,
}

impl FileUpload {
    /// Begins a file of about `expected` bytes.
    pub(crate) fn new(objects: Arc<dyn ObjectStore>, path: Path, expected: u64) -> FileUpload {
        // Leaves room for a file of twice the expected size.
        let part_bytes = PART_BYTES.max((2 * expected).div_ceil(PARTS_MAX));
        FileUpload {
            objects,
            path,
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
            buffer: PutPayloadMut::new(),
            multipart: None,
            in_flight: JoinSet::new(),
            sha256: Sha256::new(),
            bytes: 0,
        }
    }

    /// Appends a chunk. Waits while too many parts are in flight.
    ///
    /// # Errors
    /// If the destination has refused a part.
    pub(crate) async fn write(&mut self, mut chunk: Bytes) -> Result<(), Error> {
        self.sha256.update(&chunk);
        self.bytes += chunk.len() as u64;
        while !chunk.is_empty() {
            let room = self.part_bytes - self.buffer.content_length();
            self.buffer.push(chunk.split_to(room.min(chunk.len())));
            if self.buffer.content_length() == self.part_bytes {
                self.send_part().await?;
            }
        }
        Ok(())
    }

    async fn send_part(&mut self) -> Result<(), Error> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.objects.put_multipart(&self.path).await?),
        };
        self.in_flight.spawn(multipart.put_part(std::mem::take(&mut self.buffer).freeze()));
        self.wait_for_parts(PARTS_IN_FLIGHT - 1).await
    }

    /// Waits until at most `left` parts are in flight.
    async fn wait_for_parts(&mut self, left: usize) -> Result<(), Error> {
        while self.in_flight.len() > left
            && let Some(sent) = self.in_flight.join_next().await
        {
            sent??;
        }
        Ok(())
    }

    /// Ends the file and returns its SHA-256.
    ///
    /// # Errors
    /// If the file is not stored completely.
    pub(crate) async fn finish(&mut self) -> Result<String, Error> {
        if self.multipart.is_some() && !self.buffer.is_empty() {
            self.send_part().await?;
        }
        self.wait_for_parts(0).await?;
        match &mut self.multipart {
            None => drop(self.objects.put(&self.path, std::mem::take(&mut self.buffer).freeze()).await?),
            Some(multipart) => {
                // If the response to an earlier attempt was lost, the upload is unknown and the file is there.
                if let Err(error) = multipart.complete().await
                    && !(matches!(error, Error::NotFound { .. })
                        && self.objects.head(&self.path).await.is_ok_and(|file| file.size == self.bytes))
                {
                    return Err(error);
                }
            }
        }
        Ok(data_encoding::HEXLOWER.encode(&self.sha256.finalize_reset()))
    }

    /// Abandons the file and frees the parts that were sent.
    ///
    /// # Errors
    /// If parts may be left.
    pub(crate) async fn abort(mut self) -> Result<(), Error> {
        self.in_flight.shutdown().await;
        match &mut self.multipart {
            Some(multipart) => multipart.abort().await,
            None => Ok(()),
        }
    }
}

//! Sends checksums with uploads once the bucket has asked for them.
//!
//! A bucket with a default Object Lock retention refuses every upload without one, while not every service that speaks S3
//! accepts the header. A multipart upload needs no retry of its own: a small object is always written before it.

use std::sync::OnceLock;

use futures_util::stream::BoxStream;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    aws::{AmazonS3, AmazonS3Builder},
    path::Path,
};

use crate::store::root_cause;

/// The client of a bucket. Its text leaves out the builder, which holds the credentials.
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("{plain}")]
#[display("{plain}")]
pub(in crate::store) struct ChecksumsOnDemand {
    plain: AmazonS3,
    builder: AmazonS3Builder,
    /// Built when the bucket first asks for a checksum.
    with_checksums: OnceLock<AmazonS3>,
}

impl ChecksumsOnDemand {
    /// `builder` makes the client that sends checksums.
    pub(super) fn new(plain: AmazonS3, builder: AmazonS3Builder) -> ChecksumsOnDemand {
        ChecksumsOnDemand { plain, builder, with_checksums: OnceLock::new() }
    }

    fn uploader(&self) -> &AmazonS3 {
        self.with_checksums.get().unwrap_or(&self.plain)
    }
}

#[async_trait::async_trait]
impl ObjectStore for ChecksumsOnDemand {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if self.with_checksums.get().is_none() {
            let put = self.plain.put_opts(path, payload.clone(), options.clone()).await;
            let reason = put.as_ref().err().map(root_cause).unwrap_or_default().to_ascii_lowercase();
            if !reason.contains("checksum") && !reason.contains("content-md5") {
                return put;
            }
            let client = self.builder.clone().build()?;
            self.with_checksums.get_or_init(|| client);
        }
        self.uploader().put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.uploader().put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.plain.get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.plain.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.plain.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.plain.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.plain.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.uploader().copy_opts(from, to, options).await
    }
}

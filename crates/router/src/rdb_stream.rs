//! An export of a database as the bytes of an RDB file, for SAVE, SYNC, backups and `meridian export`.

use bytes::Bytes;
use meridian_command::{
    REDIS_VERSION,
    rdb::{RdbWriter, catalog_field},
};
use meridian_rt::clock::wall_ms;
use meridian_topology::DatabaseId;

use crate::{DatabaseExport, DatabaseExportError, ExportOptions, Router, ShardPosition};

/// A snapshot of a database in Redis's RDB format, produced chunk by chunk.
pub struct RdbStream {
    copy: DatabaseExport,
    /// `None` once the last chunk was returned.
    writer: Option<RdbWriter>,
    begun: bool,
    without_keys: bool,
    /// The number of keys returned so far.
    pub keys: u64,
}

impl RdbStream {
    /// Starts a copy of the database's current state on all its shards.
    ///
    /// # Errors
    /// Fails if a shard has no leader for several seconds.
    pub async fn begin(router: &Router, database: DatabaseId) -> Result<RdbStream, DatabaseExportError> {
        RdbStream::with_options(router, database, ExportOptions::default()).await
    }

    /// Like `begin`, for a part of the database or with a limit.
    ///
    /// # Errors
    /// As [`Router::export_database`].
    pub async fn with_options(
        router: &Router,
        database: DatabaseId,
        options: ExportOptions<'_>,
    ) -> Result<RdbStream, DatabaseExportError> {
        let copy = router.export_database(database, options).await?;
        let writer = Some(RdbWriter::new(copy.rdb_version));
        Ok(RdbStream { copy, writer, begun: false, without_keys: false, keys: 0 })
    }

    /// The point in the log of each shard at which it is copied.
    pub fn positions(&self) -> &[ShardPosition] {
        &self.copy.positions
    }

    /// The lowest RDB version that can hold the keys; 0 if no shard has reported one.
    pub fn rdb_version(&self) -> u32 {
        self.copy.rdb_version
    }

    /// Omits the definitions of search indexes.
    #[must_use]
    pub fn without_catalog(mut self) -> RdbStream {
        self.copy.catalog.clear();
        self
    }

    /// Omits the keys, so that the snapshot contains only function libraries.
    pub fn omit_keys(&mut self) {
        self.without_keys = true;
    }

    /// Returns the next chunk of the file, at most about a megabyte, or `None` at the end.
    ///
    /// # Errors
    /// Fails if a shard loses its leader. The chunks returned so far are then useless.
    pub async fn next(&mut self) -> Result<Option<Bytes>, DatabaseExportError> {
        let Some(writer) = &mut self.writer else { return Ok(None) };
        if !self.begun {
            self.begun = true;
            let head = writer.begin(wall_ms() / 1000, REDIS_VERSION, &self.copy.libraries);
            let catalog = catalog_field(&self.copy.catalog);
            writer.add(&catalog);
            return Ok(Some([head, catalog].concat().into()));
        }
        if !self.without_keys
            && let Some((items, keys)) = self.copy.next().await?
        {
            writer.add(&items);
            self.keys += keys;
            return Ok(Some(items));
        }
        Ok(self.writer.take().map(|writer| writer.end().into()))
    }
}

//! A database as the bytes of an RDB file.

use bytes::Bytes;
use meridian_command::{REDIS_VERSION, rdb::RdbWriter};
use meridian_router::{DatabaseExport, DatabaseExportError, Router};
use meridian_rt::clock::wall_ms;
use meridian_topology::DatabaseId;

/// An RDB file that is read from the shards piece by piece.
pub struct RdbStream {
    copy: DatabaseExport,
    header: Option<Bytes>,
    /// Gone once the trailer was returned.
    writer: Option<RdbWriter>,
    /// How many keys were returned.
    pub keys: u64,
}

impl RdbStream {
    /// Begins to copy a database, as it is at this moment on all of its shards.
    ///
    /// # Errors
    /// If a shard has no leader for some seconds.
    pub async fn begin(router: &Router, database: DatabaseId) -> Result<RdbStream, DatabaseExportError> {
        let copy = router.export_database(database, None).await?;
        let mut writer = RdbWriter::new(copy.rdb_version);
        let header = writer.begin(wall_ms() / 1000, REDIS_VERSION, &copy.libraries).into();
        Ok(RdbStream { copy, header: Some(header), writer: Some(writer), keys: 0 })
    }

    /// The next piece of the file; `None` behind its end.
    ///
    /// # Errors
    /// If a shard's leader is lost, which makes the earlier pieces useless.
    pub async fn next(&mut self) -> Result<Option<Bytes>, DatabaseExportError> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
        let Some(writer) = &mut self.writer else { return Ok(None) };
        if let Some((items, keys)) = self.copy.next().await? {
            writer.add(&items);
            self.keys += keys;
            return Ok(Some(items));
        }
        Ok(self.writer.take().map(|writer| writer.end().into()))
    }
}

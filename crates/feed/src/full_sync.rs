//! Sends a snapshot of a database as a master does, and finds the position of the feed that continues it.

use std::{
    io::{self, Read},
    time::Duration,
};

use bytes::{Buf, Bytes};
use meridian_command::{REDIS_VERSION, rdb::RdbWriter};
use meridian_engine::{Dialect, FeedPosition, Plain, RdbFile, RdbItem, ReplayBase};
use meridian_router::{DatabaseExportError, DatabasePart, ExportOptions, RdbStream, Router, ShardPosition};
use meridian_rt::clock::wall_ms;
use meridian_topology::DatabaseId;
use tokio::sync::mpsc;

use crate::{
    FeedFailure, FeedHead, LinkError, ReplicaSink,
    link::{random_id, send},
};

/// A shard gives a snapshot up once it retains more than the database's memory quota for keys that were written meanwhile.
/// These are the lowest and the highest such limit, in bytes.
const RETAINED_BYTES_MIN: u64 = 32 << 20;
const RETAINED_BYTES_MAX: u64 = 256 << 20;
/// The most bytes that wait in this process for each shard of a snapshot: the window of its stream, and a message.
const SHARD_BUFFER_BYTES: usize = 5 << 20;
/// The RDB version of hashes with expiring fields, which Valkey encodes in its own way. It lacks the types of later ones.
const VERSION_FIELD_EXPIRY: u32 = 12;
const VERSION_VALKEY: u32 = 80;
/// A converted snapshot is passed on in pieces of about this size.
const PIECE_BYTES: usize = 256 << 10;

/// A snapshot that has begun, and has yet to be sent.
pub struct FullSync {
    snapshot: RdbStream,
    is_for_valkey: bool,
    mark: String,
}

impl From<DatabaseExportError> for FeedFailure {
    fn from(error: DatabaseExportError) -> FeedFailure {
        FeedFailure::Unavailable(error.to_string())
    }
}

fn retained_bytes_max(router: &Router, database: DatabaseId) -> u64 {
    let quota = router.map().databases.get(&database).map(|database| database.limits.nominal_memory_bytes());
    quota.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX).clamp(RETAINED_BYTES_MIN, RETAINED_BYTES_MAX)
}

impl FullSync {
    /// Begins a snapshot that no changes follow, of the database or `only` a part of it.
    ///
    /// # Errors
    /// As [`Router::export_database`].
    pub async fn without_changes(
        router: &Router,
        database: DatabaseId,
        only: Option<&DatabasePart>,
    ) -> Result<FullSync, DatabaseExportError> {
        let options = ExportOptions { only, retained_bytes_max: retained_bytes_max(router, database) };
        let snapshot = RdbStream::with_options(router, database, options).await?.without_catalog();
        Ok(FullSync { snapshot, is_for_valkey: false, mark: random_id() })
    }

    /// See [`RdbStream::omit_keys`].
    pub fn omit_keys(&mut self) {
        self.snapshot.omit_keys();
    }

    /// The most bytes of the snapshot that wait in this process for a slow reader.
    pub fn buffer_bytes(&self) -> usize {
        self.snapshot.positions().len() * SHARD_BUFFER_BYTES
    }

    /// Begins a snapshot, and returns the position that it reflects. `keep` is as for [`FeedHead::find`].
    pub async fn begin(
        router: &Router,
        database: DatabaseId,
        dialect: Dialect,
        keep: Duration,
    ) -> Result<(FullSync, FeedPosition), FeedFailure> {
        // The leaders must record before the snapshot begins.
        let recording = FeedHead::find(router, database, keep).await?.recording();
        let options = ExportOptions { only: None, retained_bytes_max: retained_bytes_max(router, database) };
        let snapshot = RdbStream::with_options(router, database, options).await?.without_catalog();
        let is_for_valkey = dialect == Dialect::Valkey && snapshot.rdb_version() >= VERSION_FIELD_EXPIRY;
        if is_for_valkey && snapshot.rdb_version() > VERSION_FIELD_EXPIRY {
            return Err(FeedFailure::Unavailable(
                "the database has arrays, streams or expiring set members of Redis 8, which Valkey lacks"
                    .into(),
            ));
        }
        let base = |ShardPosition { shard, index, slot_version, slots, .. }| ReplayBase {
            shard,
            index,
            slot_version,
            slots,
        };
        let bases: Vec<ReplayBase> = snapshot.positions().iter().cloned().map(base).collect();
        let position = FeedPosition::new(recording, &bases).expect("an export has one shard for each slot");
        Ok((FullSync { snapshot, is_for_valkey, mark: random_id() }, position))
    }

    /// The line before the snapshot, which announces the mark at its end.
    pub fn head(&self) -> String {
        format!("$EOF:{}\r\n", self.mark)
    }

    /// Sends the snapshot and the mark, and returns the number of its keys.
    ///
    /// # Errors
    /// If the connection fails, or a shard loses its leader. The mark is then missing.
    pub async fn send(mut self, sink: &mut impl ReplicaSink) -> Result<u64, LinkError> {
        if self.is_for_valkey {
            send_to_valkey(&mut self.snapshot, sink).await?;
        }
        while let Some(piece) = self.snapshot.next().await.map_err(FeedFailure::from)? {
            send(sink, &piece).await?;
        }
        send(sink, self.mark.as_bytes()).await?;
        Ok(self.snapshot.keys)
    }
}

/// Sends all of a snapshot in Valkey's encoding. Another thread converts it, one key at a time.
async fn send_to_valkey(snapshot: &mut RdbStream, sink: &mut impl ReplicaSink) -> Result<(), LinkError> {
    let (to_thread, pieces) = mpsc::channel(1);
    let (from_thread, mut converted) = mpsc::channel(1);
    let thread = tokio::task::spawn_blocking(move || {
        let emit = |piece| from_thread.blocking_send(piece).map_err(|_| io::ErrorKind::BrokenPipe.into());
        convert(Pieces { pieces, current: Bytes::new() }, emit)
    });
    let read = async move {
        while let Some(piece) = snapshot.next().await.map_err(FeedFailure::from)? {
            // The thread's result says why it has ended.
            if to_thread.send(piece).await.is_err() {
                break;
            }
        }
        Ok::<(), LinkError>(())
    };
    let write = async {
        while let Some(piece) = converted.recv().await {
            send(sink, &piece).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write)?;
    Ok(thread.await.map_err(io::Error::other)??)
}

/// Reads the pieces of a channel as one file, on a thread that may block.
struct Pieces {
    pieces: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(0) };
            self.current = piece;
        }
        (&mut self.current).reader().read(buffer)
    }
}

fn convert(from: impl Read, mut emit: impl FnMut(Vec<u8>) -> io::Result<()>) -> io::Result<()> {
    let mut file = RdbFile::open(from).map_err(io::Error::other)?;
    let mut writer = RdbWriter::new(VERSION_VALKEY);
    let mut next = || file.next_item().map_err(io::Error::other);
    let mut item = next()?;
    let mut libraries = Vec::new();
    while let Some(RdbItem::Library(text)) = item {
        libraries.push(text.into());
        item = next()?;
    }
    emit(writer.begin(wall_ms() / 1000, REDIS_VERSION, &libraries))?;
    let mut db_index = 0;
    let mut out = Vec::new();
    while let Some(current) = item {
        match current {
            RdbItem::Database(number) => db_index = number,
            RdbItem::Key { key, payload, expires_at } => {
                let value = Plain::of_payload(&payload).ok_or(io::ErrorKind::InvalidData)?;
                out.extend(value.item(Dialect::Valkey, db_index, &key, expires_at));
            }
            RdbItem::Library(_) | RdbItem::Catalog(_) | RdbItem::Piece { .. } => {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        item = next()?;
        if out.len() >= PIECE_BYTES || item.is_none() {
            writer.add(&out);
            emit(std::mem::take(&mut out))?;
        }
    }
    emit(writer.end())
}

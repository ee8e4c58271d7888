//! Reads an RDB file of a backup key by key, and checks it against the manifest.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use meridian_engine::{RdbFile, RdbItem};
use object_store::Error;
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, task::spawn_blocking};

use crate::{BackupError, BackupStore, ByteThrottle, SavedDatabase, store::hex};

/// The capacity of the channels to and from the parser's thread.
const QUEUE_LENGTH: usize = 2;
/// A batch of items ends with the one that reaches this many items or bytes.
const BATCH_ITEMS: usize = 500;
const BATCH_BYTES: usize = 1 << 20;

/// Reads the file of one database.
pub(crate) struct FileReader<'r> {
    pub(crate) store: &'r BackupStore,
    pub(crate) backup: &'r str,
    pub(crate) saved: &'r SavedDatabase,
    /// Splits large keys into pieces.
    pub(crate) in_pieces: bool,
}

impl FileReader<'_> {
    /// Streams the items of the file to `consume`, in order.
    ///
    /// # Errors
    /// [`BackupError::Damaged`], possibly only after the last item; an error of the store; or the error of `consume`.
    pub(crate) async fn read(
        self,
        throttle: &mut ByteThrottle,
        mut consume: impl AsyncFnMut(Vec<RdbItem>) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let FileReader { store, backup, saved, in_pieces } = self;
        let damaged = |reason| saved.damaged(backup, reason);
        let failed = |error: Error| match error {
            Error::NotFound { .. } => damaged("the file is missing".to_owned()),
            error => store.failed(&format!("{backup}/{}", saved.file), &error),
        };
        let (bytes, chunks) = store.read(backup, &saved.file).await.map_err(failed)?;
        if bytes != saved.bytes {
            return Err(damaged(format!("it has {bytes} bytes instead of {}", saved.bytes)));
        }
        let (to_parser, from_store) = mpsc::channel(QUEUE_LENGTH);
        let (to_consumer, mut from_parser) = mpsc::channel(QUEUE_LENGTH);
        let parsed = spawn_blocking(move || parse(HashingReader::new(from_store), in_pieces, &to_consumer));
        let feed = async {
            let mut chunks = std::pin::pin!(chunks);
            while let Some(chunk) = chunks.next().await.transpose().map_err(failed)? {
                throttle.wait(chunk.len()).await;
                if to_parser.send(chunk).await.is_err() {
                    // The parser has failed, and returns the reason.
                    break;
                }
            }
            drop(to_parser);
            Ok(())
        };
        let drain = async {
            while let Some(items) = from_parser.recv().await {
                consume(items).await?;
            }
            Ok::<_, BackupError>(())
        };
        futures_util::future::try_join(feed, drain).await?;
        let ParsedFile { keys, sha256 } = parsed.await?.map_err(damaged)?;
        if sha256 != saved.sha256 {
            return Err(damaged("its SHA-256 differs from the manifest's".to_owned()));
        }
        if keys != saved.keys {
            return Err(damaged(format!("it has {keys} keys instead of {}", saved.keys)));
        }
        Ok(())
    }
}

struct ParsedFile {
    keys: u64,
    sha256: String,
}

/// Parses a file into batches of items. Stops parsing when the receiver is dropped.
fn parse(
    mut chunks: HashingReader,
    in_pieces: bool,
    to: &mpsc::Sender<Vec<RdbItem>>,
) -> Result<ParsedFile, String> {
    let mut keys = 0;
    let mut file = RdbFile::open(&mut chunks).map_err(|error| error.to_string())?.in_pieces(in_pieces);
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while let Some(item) = file.next_item().map_err(|error| error.to_string())? {
        if let RdbItem::Key { payload, .. } | RdbItem::Piece { payload, .. } = &item {
            keys += u64::from(!matches!(item, RdbItem::Piece { is_last: false, .. }));
            bytes += payload.len();
        }
        batch.push(item);
        if batch.len() >= BATCH_ITEMS || bytes >= BATCH_BYTES {
            bytes = 0;
            if to.blocking_send(std::mem::take(&mut batch)).is_err() {
                break;
            }
        }
    }
    // If the receiver is gone, the consumer has failed and returns its own error.
    let _ = to.blocking_send(batch);
    // The SHA-256 also covers the bytes that the parser has not read.
    io::copy(&mut chunks, &mut io::sink()).map_err(|error| error.to_string())?;
    Ok(ParsedFile { keys, sha256: hex(&chunks.sha256.finalize()) })
}

/// A blocking reader over the chunks of a file, which computes their SHA-256.
struct HashingReader {
    from: mpsc::Receiver<Bytes>,
    chunk: Bytes,
    sha256: Sha256,
}

impl HashingReader {
    fn new(from: mpsc::Receiver<Bytes>) -> HashingReader {
        HashingReader { from, chunk: Bytes::new(), sha256: Sha256::new() }
    }
}

impl Read for HashingReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.from.blocking_recv() else { return Ok(0) };
            self.sha256.update(&chunk);
            self.chunk = chunk;
        }
        let count = into.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

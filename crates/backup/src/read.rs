//! Reads an RDB file of a backup key by key, decrypts it if need be, and checks it against the manifest.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};
use futures_util::TryStreamExt;
use meridian_cipher::DataKey;
use meridian_engine::{RdbFile, RdbItem};
use object_store::Error;
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, task::spawn_blocking};

use crate::{
    BackupError, BackupStore, ByteThrottle, SavedDatabase,
    encryption::{DATA, Decryptor},
};

/// The capacity of the channels to and from the parser's thread.
const QUEUE_LENGTH: usize = 2;
/// A batch of items ends with the one that reaches this many items or bytes.
pub(crate) const BATCH_ITEMS: usize = 500;
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// Input up to this size is processed without a thread, which the simulation could not schedule.
pub(crate) const IN_PLACE_BYTES_MAX: u64 = 4 << 20;

/// Reads the file of one database.
pub(crate) struct FileReader<'r> {
    pub(crate) store: &'r BackupStore,
    pub(crate) backup: &'r str,
    pub(crate) saved: &'r SavedDatabase,
    /// Splits large keys into pieces.
    pub(crate) in_pieces: bool,
    /// Receives the plain RDB file.
    pub(crate) copy_to: Option<Box<dyn Write + Send>>,
}

impl FileReader<'_> {
    /// Streams the items of the file to `consume`, in order.
    ///
    /// # Errors
    /// [`BackupError::Damaged`], possibly only after the last item; an error of the store; or the error of `consume`.
    pub(crate) async fn read<E: From<BackupError>>(
        self,
        throttle: &mut ByteThrottle,
        mut consume: impl AsyncFnMut(Vec<RdbItem>) -> Result<(), E>,
    ) -> Result<(), E> {
        let FileReader { store, backup, saved, in_pieces, copy_to } = self;
        if saved.creation.is_some() {
            return Ok(());
        }
        let key = store.data_key(backup, saved).await?;
        let damaged = |reason| saved.damaged(backup, reason);
        let failed = |error: Error| match error {
            Error::NotFound { .. } => damaged("the file is missing".to_owned()),
            error => store.failed(&format!("{backup}/{}", saved.file), &error),
        };
        let (bytes, chunks) = store.read(backup, &saved.file).await.map_err(failed)?;
        if bytes != saved.bytes {
            return Err(damaged(format!("it has {bytes} bytes instead of {}", saved.bytes)).into());
        }
        let parser = FileParser { bytes, key, in_pieces, copy_to };
        let mut chunks = std::pin::pin!(chunks);
        let parsed = if bytes <= IN_PLACE_BYTES_MAX {
            let whole = chunks.try_collect::<Vec<Bytes>>().await.map_err(failed)?;
            let mut batches = Vec::new();
            throttle.wait(bytes as usize).await;
            let parsed = parser.run(HashingReader::new(whole.into_iter()), &mut |batch| {
                batches.push(batch);
                true
            });
            for batch in batches {
                consume(batch).await?;
            }
            parsed
        } else {
            let (to_parser, mut from_store) = mpsc::channel(QUEUE_LENGTH);
            let (to_consumer, mut from_parser) = mpsc::channel(QUEUE_LENGTH);
            let parsed = spawn_blocking(move || {
                let chunks = HashingReader::new(std::iter::from_fn(|| from_store.blocking_recv()));
                parser.run(chunks, &mut |batch| to_consumer.blocking_send(batch).is_ok())
            });
            let feed = async {
                while let Some(chunk) = chunks.try_next().await.map_err(failed)? {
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
                Ok::<_, E>(())
            };
            futures_util::future::try_join(feed, drain).await?;
            parsed.await.map_err(BackupError::from)?
        };
        let ParsedFile { keys, sha256 } = parsed.map_err(BackupError::Output)?.map_err(damaged)?;
        if sha256 != saved.sha256 {
            return Err(damaged("its SHA-256 differs from the manifest's".to_owned()).into());
        }
        if keys != saved.keys {
            return Err(damaged(format!("it has {keys} keys instead of {}", saved.keys)).into());
        }
        Ok(())
    }
}

struct ParsedFile {
    keys: u64,
    sha256: String,
}

/// Receives a batch of items, and returns whether it wants more.
type Emit<'e> = &'e mut dyn FnMut(Vec<RdbItem>) -> bool;

/// How a file is parsed.
struct FileParser {
    /// The file's size, and its key if it is encrypted.
    bytes: u64,
    key: Option<DataKey>,
    in_pieces: bool,
    copy_to: Option<Box<dyn Write + Send>>,
}

impl FileParser {
    /// Parses a file into batches of items. Fails with the damage, or with the error of `copy_to` in the outer result.
    fn run(
        self,
        mut chunks: HashingReader<impl Iterator<Item = Bytes>>,
        emit: Emit<'_>,
    ) -> io::Result<Result<ParsedFile, String>> {
        let (keys, copy, written) = {
            let plain: Box<dyn Read + '_> = match &self.key {
                None => Box::new(&mut chunks),
                Some(key) => match Decryptor::new(&mut chunks, self.bytes, key, DATA) {
                    Ok(decryptor) => Box::new(decryptor),
                    Err(error) => return Ok(Err(error.to_string())),
                },
            };
            let mut tee = Tee { from: plain, to: self.copy_to, written: Ok(()) };
            (parse(&mut tee, self.in_pieces, emit), tee.to, tee.written)
        };
        written.and_then(|()| copy.map_or(Ok(()), |mut copy| copy.flush()))?;
        Ok(keys.map(|keys| ParsedFile {
            keys,
            sha256: data_encoding::HEXLOWER.encode(&chunks.sha256.finalize()),
        }))
    }
}

/// Copies the bytes that are read to a writer, if there is one. A failed write ends the input.
struct Tee<R> {
    from: R,
    to: Option<Box<dyn Write + Send>>,
    written: io::Result<()>,
}

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        if let (Some(to), Ok(())) = (&mut self.to, &self.written) {
            self.written = to.write_all(&into[..count]);
        }
        Ok(if self.written.is_ok() { count } else { 0 })
    }
}

/// Parses an RDB file into batches of items, and returns the number of keys.
fn parse(mut chunks: impl Read, in_pieces: bool, emit: Emit<'_>) -> Result<u64, String> {
    let mut keys = 0;
    let mut file = RdbFile::open(&mut chunks).map_err(|error| error.to_string())?.in_pieces(in_pieces);
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(item) = file.next_item().map_err(|error| error.to_string())? {
        if let RdbItem::Key { payload, .. } | RdbItem::Piece { payload, .. } = &item {
            keys += u64::from(!matches!(item, RdbItem::Piece { is_last: false, .. }));
            bytes += payload.len();
        }
        batch.push(item);
        if batch.len() >= BATCH_ITEMS || bytes >= BATCH_BYTES {
            bytes = 0;
            if !emit(std::mem::take(&mut batch)) {
                break;
            }
        }
    }
    // A consumer that wants no more has failed, and returns its own error.
    emit(batch);
    // The SHA-256 also covers the bytes that the parser has not read.
    io::copy(&mut chunks, &mut io::sink()).map_err(|error| error.to_string())?;
    Ok(keys)
}

/// A reader over the chunks of a file, which computes their SHA-256.
struct HashingReader<I> {
    from: I,
    chunk: Bytes,
    sha256: Sha256,
}

impl<I> HashingReader<I> {
    fn new(from: I) -> HashingReader<I> {
        HashingReader { from, chunk: Bytes::new(), sha256: Sha256::new() }
    }
}

impl<I: Iterator<Item = Bytes>> Read for HashingReader<I> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.from.next() else { return Ok(0) };
            self.sha256.update(&chunk);
            self.chunk = chunk;
        }
        let count = into.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

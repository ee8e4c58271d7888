//! Reads a file of a backup key by key, and checks that it is what was written.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use meridian_engine::{RdbFile, RdbItem};
use object_store::Error;
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{
    manifest::Saved,
    pace::Pace,
    store::{Store, hex},
};
use crate::failure::Failure;

/// Pieces of the file, and bunches of keys, that wait to be taken.
const WAITING: usize = 2;
/// A bunch of keys has no more keys than this, and ends with the key that makes it this large.
const BUNCH_KEYS: usize = 500;
const BUNCH_BYTES: usize = 1 << 20;

/// Why a file was not read to its end.
#[derive(Debug)]
pub(super) enum Trouble {
    /// It is not what was written.
    Damaged(String),
    /// It cannot be read now, or what was read was not taken.
    Failed(Failure),
}

impl From<Failure> for Trouble {
    fn from(failure: Failure) -> Trouble {
        Trouble::Failed(failure)
    }
}

impl Trouble {
    /// What to tell of a file.
    pub(super) fn of(self, backup: &str, saved: &Saved) -> Failure {
        match self {
            Trouble::Damaged(why) => {
                Failure::running(format!("{} of the backup {backup} is damaged: {why}", saved.file))
            }
            Trouble::Failed(failure) => failure,
        }
    }
}

/// Reads the file of a database. `take` gets what it holds, in its order, while it is read; large keys in pieces if `in_pieces`.
///
/// # Errors
/// If the file is damaged, which may show at its end only, if it cannot be read, or if `take` fails.
pub(super) async fn read(
    (store, backup, saved): (&Store, &str, &Saved),
    pace: &mut Pace,
    in_pieces: bool,
    mut take: impl AsyncFnMut(Vec<RdbItem>) -> Result<(), Failure>,
) -> Result<(), Trouble> {
    let failed = |error: Error| match error {
        Error::NotFound { .. } => Trouble::Damaged("the file is missing".to_owned()),
        error => store.failed(&format!("{backup}/{}", saved.file), &error).into(),
    };
    let (bytes, pieces) = store.read(backup, &saved.file).await.map_err(failed)?;
    if bytes != saved.bytes {
        return Err(Trouble::Damaged(format!("it has {bytes} bytes instead of {}", saved.bytes)));
    }
    let (to_parser, from_store) = mpsc::channel(WAITING);
    let (to_taker, mut from_parser) = mpsc::channel(WAITING);
    let parsed = spawn_blocking(move || parse(Pieces::new(from_store), in_pieces, &to_taker));
    let feed = async {
        let mut pieces = std::pin::pin!(pieces);
        while let Some(piece) = pieces.next().await.transpose().map_err(failed)? {
            pace.wait(piece.len()).await;
            if to_parser.send(piece).await.is_err() {
                // It does not understand the file, and says why.
                break;
            }
        }
        drop(to_parser);
        Ok(())
    };
    let taken = async {
        while let Some(items) = from_parser.recv().await {
            take(items).await?;
        }
        Ok::<_, Trouble>(())
    };
    futures_util::future::try_join(feed, taken).await?;
    let Parsed { keys, sum } =
        parsed.await.map_err(|error| Failure::running(error.to_string()))?.map_err(Trouble::Damaged)?;
    if sum != saved.sha256 {
        return Err(Trouble::Damaged("its SHA-256 is another".to_owned()));
    }
    if keys != saved.keys {
        return Err(Trouble::Damaged(format!("it has {keys} keys instead of {}", saved.keys)));
    }
    Ok(())
}

struct Parsed {
    keys: u64,
    sum: String,
}

/// Takes a file apart. Ends early if nobody takes what is in it.
fn parse(mut pieces: Pieces, in_pieces: bool, to: &mpsc::Sender<Vec<RdbItem>>) -> Result<Parsed, String> {
    let mut keys = 0;
    let mut file = RdbFile::open(&mut pieces).map_err(|error| error.to_string())?.in_pieces(in_pieces);
    let (mut bunch, mut bytes) = (Vec::new(), 0);
    while let Some(item) = file.next_item().map_err(|error| error.to_string())? {
        if let RdbItem::Key { payload, .. } | RdbItem::Piece { payload, .. } = &item {
            keys += u64::from(!matches!(item, RdbItem::Piece { is_last: false, .. }));
            bytes += payload.len();
        }
        bunch.push(item);
        if bunch.len() >= BUNCH_KEYS || bytes >= BUNCH_BYTES {
            bytes = 0;
            if to.blocking_send(std::mem::take(&mut bunch)).is_err() {
                break;
            }
        }
    }
    // Whoever should take them has failed, and says why.
    let _ = to.blocking_send(bunch);
    // Its own checksum.
    io::copy(&mut pieces, &mut io::sink()).map_err(|error| error.to_string())?;
    Ok(Parsed { keys, sum: hex(&pieces.sum.finalize()) })
}

/// What arrives of a file, as one text.
struct Pieces {
    from: mpsc::Receiver<Bytes>,
    piece: Bytes,
    sum: Sha256,
}

impl Pieces {
    fn new(from: mpsc::Receiver<Bytes>) -> Pieces {
        Pieces { from, piece: Bytes::new(), sum: Sha256::new() }
    }
}

impl Read for Pieces {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            let Some(piece) = self.from.blocking_recv() else { return Ok(0) };
            self.sum.update(&piece);
            self.piece = piece;
        }
        let count = into.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

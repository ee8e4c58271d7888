//! Splits the large keys of an RDB file into payloads that a shard can restore in a few milliseconds each.

use std::{collections::VecDeque, io::Read};

use meridian_topology::Format;

use super::{RdbError, RdbFile, RdbItem, put_count, sealed};
use crate::{
    budget::Meter,
    rdb::{Plain, PlainArray, PlainStream, kind, read, write},
};

/// A piece ends once it reaches this many bytes, or `PIECE_ELEMENTS` elements.
const PIECE_BYTES: usize = 256 << 10;
pub(super) const PIECE_ELEMENTS: usize = 8192;

/// A large key with pieces that have not been returned yet.
#[derive(Debug)]
pub(super) struct PartialKey {
    key: Vec<u8>,
    expires_at: Option<u64>,
    source: Source,
}

#[derive(Debug)]
enum Source {
    /// The `left` remaining elements are still in the file. `head` holds the bytes that precede the element count in
    /// each payload.
    File {
        head: Vec<u8>,
        left: u64,
    },
    Payloads(VecDeque<Vec<u8>>),
}

impl<R: Read> RdbFile<R> {
    /// Sets whether large collections are returned as [`RdbItem::Piece`]s.
    #[must_use]
    pub fn in_pieces(self, in_pieces: bool) -> RdbFile<R> {
        RdbFile { in_pieces, ..self }
    }

    /// Reads the value of a key, or its first piece.
    pub(super) fn key(
        &mut self,
        kind: u8,
        key: Vec<u8>,
        expires_at: Option<u64>,
    ) -> Result<RdbItem, RdbError> {
        let source = match kind {
            kind::LIST | kind::SET | kind::HASH | kind::HASH_METADATA | kind::SET_METADATA | kind::ZSET_2
                if self.in_pieces && !self.is_valkeys_type(kind) =>
            {
                self.value = vec![kind];
                self.bytes(if matches!(kind, kind::HASH_METADATA | kind::SET_METADATA) { 8 } else { 0 })?;
                Source::File { head: self.value.clone(), left: self.count()? }
            }
            _ => {
                let payload = self.payload(kind)?;
                let is_large = self.in_pieces && payload.len() > PIECE_BYTES;
                match is_large.then(|| split(&payload)).flatten() {
                    Some(payloads) => Source::Payloads(payloads),
                    None => return Ok(RdbItem::Key { key, payload, expires_at }),
                }
            }
        };
        self.next_piece(PartialKey { key, expires_at, source }, true)
    }

    pub(super) fn next_piece(&mut self, mut rest: PartialKey, is_first: bool) -> Result<RdbItem, RdbError> {
        let (payload, is_last) = match &mut rest.source {
            Source::Payloads(payloads) => (payloads.pop_front().unwrap_or_default(), payloads.is_empty()),
            Source::File { head, left } => {
                self.value.clear();
                let mut count = 0;
                while count < (*left).min(PIECE_ELEMENTS as u64) && self.value.len() < PIECE_BYTES {
                    self.element(head[0])?;
                    count += 1;
                }
                *left -= count;
                let mut payload = head.clone();
                put_count(&mut payload, count);
                payload.append(&mut self.value);
                (sealed(payload), *left == 0)
            }
        };
        let key = rest.key.clone();
        let expires_at = rest.expires_at;
        self.rest = (!is_last).then_some(rest);
        Ok(if is_first && is_last {
            RdbItem::Key { key, payload, expires_at }
        } else {
            RdbItem::Piece { key, payload, expires_at, is_last }
        })
    }
}

/// Splits the payload of a stream or an array into pieces. Returns `None` for other types, and for a payload that
/// RESTORE will reject.
fn split(payload: &[u8]) -> Option<VecDeque<Vec<u8>>> {
    if !matches!(payload.first(), Some(&(kind::STREAM_LISTPACKS_2 | kind::STREAM_LISTPACKS_5 | kind::ARRAY)))
    {
        return None;
    }
    let count = |elements: usize| (elements / (payload.len() / PIECE_BYTES)).clamp(1, PIECE_ELEMENTS);
    match read(payload, Format::NEWEST, &Meter::unlimited()).ok()? {
        Plain::Array(PlainArray { next, elements }) => {
            let pieces = elements.chunks(count(elements.len()));
            Some(
                pieces
                    .map(|piece| write(&Plain::Array(PlainArray { next, elements: piece.to_vec() })))
                    .collect(),
            )
        }
        Plain::Stream(mut stream) => {
            let entries = std::mem::take(&mut stream.entries);
            let mut added = 0;
            let pieces = entries.chunks(count(entries.len())).map(|piece| {
                added += piece.len() as u64;
                let last_id = piece.last().map_or((0, 0), |(id, _)| *id);
                PlainStream {
                    entries: piece.to_vec(),
                    last_id,
                    entries_added: added,
                    ..PlainStream::default()
                }
            });
            // The last piece carries the consumer groups and the stream's metadata.
            Some(pieces.chain([stream]).map(|piece| write(&Plain::Stream(piece))).collect())
        }
        _ => None,
    }
}

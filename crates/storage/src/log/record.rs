//! Defines the log's on-disk format: a segment header, followed by records.
//!
//! ```text
//! segment  magic 8 | format u32 | generation u32 | salt u32 | 0 u64 | crc u32
//!          | in format 2: data key u32 | key salt 32 | crc u32 of all of it
//! record   crc u32 | length u32 | generation u32 | batch u32 | group u32 | kind u8 | flags u8 | entry kind u8 | 0 u8
//!          | term u64 | index u64 | payload | in format 2: tag 16 | zeroes up to a multiple of 8
//! ```
//!
//! All numbers are little endian. A record's checksum covers its payload and header, and is seeded with the segment's
//! salt. Neither stale data in a recycled file nor bytes crafted by a client can therefore pass as a record. A batch
//! is the set of records of one write and one sync. Its records carry the same batch number, and the first and last
//! are flagged.
//!
//! Format 2 is encrypted. A record's nonce is its offset, and its length excludes the tag. The checksum covers the
//! ciphertext, so recovery recognises a torn tail without the key, and a wrong key never truncates the log. A seal
//! record has zeroes for a tag: after a restart it may be written at an offset that a torn record has used.

use crc32fast::Hasher;
use meridian_cipher::{FileKey, TAG_BYTES};

use crate::keyring::KeyHeader;

/// The format of a plain segment.
const PLAIN_FORMAT: u32 = 1;
/// The format of an encrypted segment, which is the newest that this version reads.
pub(crate) const ENCRYPTED_FORMAT: u32 = 2;
/// Length of a plain segment's header.
const SEGMENT_HEADER: usize = 32;
/// Length of an encrypted segment's header.
pub(crate) const SEGMENT_HEADER_MAX: usize = SEGMENT_HEADER + KeyHeader::BYTES + 4;
/// Separates the keys of segments from those of other files.
pub(crate) const KEY_PURPOSE: &str = "meridian log segment";
/// Length of a record's header.
pub(crate) const RECORD_HEADER: usize = 40;
/// Records start at multiples of this.
pub(crate) const ALIGNMENT: usize = 8;
/// The longest payload of a record.
pub const PAYLOAD_MAX: usize = 1 << 30;

const MAGIC: [u8; 8] = *b"mrdn-log";

const FIRST: u8 = 1;
const LAST: u8 = 2;
const MOVED: u8 = 4;

/// The size of a plain record with a payload of `length` bytes, including header and padding. Live data is counted in
/// this size in all segments, so that it stays the same when a record moves; offsets need [`Stamp::record_bytes`].
pub(crate) const fn record_bytes(length: usize) -> u64 {
    (RECORD_HEADER + length).next_multiple_of(ALIGNMENT) as u64
}

/// Distinguishes a segment's records from those of earlier uses of the same file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) generation: u32,
    pub(crate) salt: u32,
    pub(crate) is_encrypted: bool,
}

impl Stamp {
    /// The offset of the segment's first record.
    pub(crate) fn header_bytes(self) -> u64 {
        (if self.is_encrypted { SEGMENT_HEADER_MAX } else { SEGMENT_HEADER }) as u64
    }

    /// The bytes that follow each payload in the segment, a multiple of [`ALIGNMENT`].
    pub(crate) fn tag_bytes(self) -> usize {
        if self.is_encrypted { TAG_BYTES } else { 0 }
    }

    /// The on-disk size of a record with a payload of `length` bytes.
    pub(crate) fn record_bytes(self, length: usize) -> u64 {
        record_bytes(length + self.tag_bytes())
    }
}

/// The reason why a segment header cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    Damaged,
    NewerFormat(u32),
}

pub(crate) fn encode_segment_header(stamp: Stamp, key: Option<&KeyHeader>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for word in [key.map_or(PLAIN_FORMAT, |_| ENCRYPTED_FORMAT), stamp.generation, stamp.salt, 0, 0] {
        bytes.extend(word.to_le_bytes());
    }
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    if let Some(key) = key {
        key.encode(&mut bytes);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    }
    bytes
}

pub(crate) fn decode_segment_header(bytes: &[u8]) -> Result<(Stamp, Option<KeyHeader>), BadHeader> {
    let is_intact =
        |end: usize| bytes.len() >= end && u32_at(bytes, end - 4) == crc32fast::hash(&bytes[..end - 4]);
    if !is_intact(SEGMENT_HEADER) || bytes[..8] != MAGIC {
        return Err(BadHeader::Damaged);
    }
    let key = match u32_at(bytes, 8) {
        PLAIN_FORMAT => None,
        ENCRYPTED_FORMAT => {
            let key = if is_intact(SEGMENT_HEADER_MAX) {
                KeyHeader::decode(&bytes[SEGMENT_HEADER..])
            } else {
                None
            };
            Some(key.ok_or(BadHeader::Damaged)?)
        }
        newer => return Err(BadHeader::NewerFormat(newer)),
    };
    Ok((Stamp { generation: u32_at(bytes, 12), salt: u32_at(bytes, 16), is_encrypted: key.is_some() }, key))
}

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    /// A log entry, appended after all others of its group.
    Entry = 1,
    Vote = 2,
    Committed = 3,
    /// Removes the entries after `index`, or all entries if the entry kind is 1.
    Truncate = 4,
    /// Removes the entries up to and including `index`.
    Purge = 5,
    /// Removes all state of the group.
    Remove = 6,
    /// The last record of its segment.
    Seal = 7,
}

impl RecordKind {
    fn from_byte(byte: u8) -> Option<RecordKind> {
        use RecordKind::{Committed, Entry, Purge, Remove, Seal, Truncate, Vote};
        [Entry, Vote, Committed, Truncate, Purge, Remove, Seal].into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    pub(crate) group: u32,
    pub(crate) entry_kind: u8,
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) length: u32,
    pub(crate) batch: u32,
    pub(crate) first: bool,
    pub(crate) last: bool,
    /// The record is a copy of one in an older segment. It only changes that record's location, and has no other
    /// effect.
    pub(crate) moved: bool,
}

impl RecordHeader {
    /// Creates a header. The length, batch number and batch flags are set when the record is added to a batch.
    pub(crate) fn new(kind: RecordKind, group: u32, term: u64, index: u64) -> RecordHeader {
        RecordHeader {
            kind,
            group,
            entry_kind: 0,
            term,
            index,
            length: 0,
            batch: 0,
            first: false,
            last: false,
            moved: false,
        }
    }

    /// The fields that encryption authenticates: all that say what the record does.
    pub(crate) fn associated(&self) -> [u8; 23] {
        let mut bytes = [0; 23];
        bytes[..8].copy_from_slice(&self.term.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.index.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.group.to_le_bytes());
        bytes[20..].copy_from_slice(&[self.kind as u8, self.entry_kind, self.moved.into()]);
        bytes
    }

    /// Decrypts the payload and tag of the record at `offset` in place, and returns whether they are authentic.
    pub(crate) fn open(&self, key: Option<&FileKey>, offset: u64, stored: &mut [u8]) -> bool {
        let key = if self.kind != RecordKind::Seal { key } else { None };
        key.is_none_or(|key| key.open_record(offset, &self.associated(), stored).is_ok())
    }

    /// Encodes the header; `payload` is the checksum's state after the payload.
    pub(crate) fn encode(&self, stamp: Stamp, mut payload: Hasher) -> [u8; RECORD_HEADER] {
        let mut bytes = [0; RECORD_HEADER];
        bytes[4..8].copy_from_slice(&self.length.to_le_bytes());
        bytes[8..12].copy_from_slice(&stamp.generation.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.batch.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.group.to_le_bytes());
        bytes[20] = self.kind as u8;
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        bytes[21] = flag(self.first, FIRST) | flag(self.last, LAST) | flag(self.moved, MOVED);
        bytes[22] = self.entry_kind;
        bytes[24..32].copy_from_slice(&self.term.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.index.to_le_bytes());
        payload.update(&bytes[4..]);
        bytes[..4].copy_from_slice(&payload.finalize().to_le_bytes());
        bytes
    }
}

/// Reads the unverified length of the payload and tag of the record at the start of `bytes`. Returns `None` if the
/// length is too large or the generation differs.
pub(crate) fn claimed_length(bytes: &[u8], stamp: Stamp) -> Option<usize> {
    let length = u32_at(bytes, 4) as usize;
    let plausible = u32_at(bytes, 8) == stamp.generation && length <= PAYLOAD_MAX;
    plausible.then_some(length + stamp.tag_bytes())
}

/// Decodes the record at the start of `bytes`, with or without padding. Returns `None` if it is incomplete or invalid,
/// or its checksum does not match. The payload is returned as it is stored, with its tag.
pub(crate) fn decode(bytes: &[u8], stamp: Stamp) -> Option<(RecordHeader, &[u8])> {
    if bytes.len() < RECORD_HEADER {
        return None;
    }
    let length = claimed_length(bytes, stamp)?;
    let (head, rest) = bytes.split_at(RECORD_HEADER);
    let payload = rest.get(..length)?;
    if !has_checksum(head, payload, stamp) {
        return None;
    }
    let flags = head[21];
    let header = RecordHeader {
        kind: RecordKind::from_byte(head[20])?,
        group: u32_at(head, 16),
        entry_kind: head[22],
        term: u64_at(head, 24),
        index: u64_at(head, 32),
        length: u32_at(head, 4),
        batch: u32_at(head, 12),
        first: flags & FIRST != 0,
        last: flags & LAST != 0,
        moved: flags & MOVED != 0,
    };
    Some((header, payload))
}

/// Whether a record's header has the checksum of itself and the stored payload.
pub(crate) fn has_checksum(header: &[u8], payload: &[u8], stamp: Stamp) -> bool {
    let mut hasher = start_hash(stamp);
    hasher.update(payload);
    hasher.update(&header[4..]);
    hasher.finalize() == u32_at(header, 0)
}

/// Replaces the generation and the batch number in an encoded header.
pub(crate) fn with_origin(mut header: [u8; RECORD_HEADER], stamp: Stamp, batch: u32) -> [u8; RECORD_HEADER] {
    header[8..12].copy_from_slice(&stamp.generation.to_le_bytes());
    header[12..16].copy_from_slice(&batch.to_le_bytes());
    header
}

/// The initial state of a record's checksum, seeded with the segment's salt.
pub(crate) fn start_hash(stamp: Stamp) -> Hasher {
    Hasher::new_with_initial(stamp.salt)
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { generation: 7, salt: 99, is_encrypted: false };

    fn record(payload: &[u8]) -> Vec<u8> {
        let mut header = RecordHeader::new(RecordKind::Entry, 3, 5, 11);
        header.length = payload.len() as u32;
        header.last = true;
        let mut hasher = start_hash(STAMP);
        hasher.update(payload);
        [&header.encode(STAMP, hasher)[..], payload].concat()
    }

    #[test]
    fn a_record_survives_and_any_flipped_bit_is_noticed() {
        let bytes = record(b"payload");
        let (header, payload) = decode(&bytes, STAMP).unwrap();
        assert_eq!((header.group, header.term, header.index, payload), (3, 5, 11, &b"payload"[..]));
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bytes, STAMP), None, "bit {bit}");
        }
    }

    #[test]
    fn a_record_of_another_generation_or_salt_is_none() {
        let bytes = record(b"payload");
        assert_eq!(decode(&bytes, Stamp { generation: 8, ..STAMP }), None);
        assert_eq!(decode(&bytes, Stamp { salt: 98, ..STAMP }), None);
    }

    #[test]
    fn a_segment_of_a_newer_format_is_distinguished_from_a_corrupt_one() {
        let mut bytes = encode_segment_header(STAMP, None);
        assert_eq!(decode_segment_header(&bytes), Ok((STAMP, None)));
        bytes[8] = 3;
        assert_eq!(decode_segment_header(&bytes), Err(BadHeader::Damaged));
        let crc = crc32fast::hash(&bytes[..28]).to_le_bytes();
        bytes[28..].copy_from_slice(&crc);
        assert_eq!(decode_segment_header(&bytes), Err(BadHeader::NewerFormat(3)));
    }

    #[test]
    fn format_1_stays_as_it_is() {
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        assert_eq!(
            hex(&encode_segment_header(STAMP, None)),
            "6d72646e2d6c6f670100000007000000630000000000000000000000c78df6f1"
        );
        assert_eq!(
            hex(&record(b"payload")),
            "7fffc440070000000700000000000000030000000102000005000000000000000b000000000000007061796c6f6164"
        );
    }
}

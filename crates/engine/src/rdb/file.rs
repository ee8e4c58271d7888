//! Reads an RDB file of Redis or Valkey, key by key.
//!
//! A value in the file is a DUMP payload without its footer. The reader therefore only finds the end of each value,
//! without decoding it, and returns it as a payload for RESTORE.

mod item;
mod pieces;
mod stream;
mod templates;

use std::{
    collections::BTreeMap,
    io::{self, Read},
};

use meridian_command::rdb::{self, CATALOG_FIELD, ChecksumReader, lzf, opcode};

use super::{VERSION_ARRAY, VERSION_FIELD_EXPIRY, VERSION_MEMBER_EXPIRY, VERSION_VALKEY, kind, module};

/// The first RDB version whose files end with a checksum.
const CHECKSUM: u16 = 5;
/// Strings are read in pieces of this many bytes, so that no memory is allocated based on a length that the file
/// declares.
const PIECE: u64 = 1 << 20;

/// Redis and Valkey number their opcodes down from 255, and their types up from 0.
const OPCODES_FROM: u8 = 128;

/// An error that stops the reading of an RDB file.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    /// The file is truncated, or reading it failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file has no RDB header.
    #[error("this is not a Redis or Valkey snapshot (RDB) file")]
    NotRdb,
    /// The checksum does not match, so the file has changed since it was written.
    #[error("its checksum is wrong, so it has changed since it was written")]
    Checksum,
    /// Part of the file is malformed, or has a type whose end cannot be found.
    #[error("{0}")]
    Unknown(String),
}

/// One item of an RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbItem {
    /// The following keys belong to this numbered database.
    Database(u64),
    /// The source code of a function library.
    Library(Vec<u8>),
    /// The encoded [catalog](meridian_command::search::Catalog) of search indexes.
    Catalog(Vec<u8>),
    /// A key with its whole value.
    Key {
        /// The name of the key.
        key: Vec<u8>,
        /// The value, as a payload for RESTORE.
        payload: Vec<u8>,
        /// The key's expiry, as a Unix time in milliseconds.
        expires_at: Option<u64>,
    },
    /// A piece of a large key, returned only if the file is read [in pieces](RdbFile::in_pieces). The pieces of a key
    /// are consecutive.
    Piece {
        /// The name of the key.
        key: Vec<u8>,
        /// The piece, as a payload for RESTORE-PIECE.
        payload: Vec<u8>,
        /// The key's expiry, as a Unix time in milliseconds.
        expires_at: Option<u64>,
        /// Whether this is the key's last piece.
        is_last: bool,
    },
}

/// A streaming reader of an RDB file.
#[derive(Debug)]
pub struct RdbFile<R> {
    from: ChecksumReader<R>,
    version: u16,
    /// The names of the modules whose auxiliary data was skipped.
    modules: Vec<String>,
    /// The auxiliary field `repl-stream-db`.
    stream_db: Option<u64>,
    /// The field names of each hash template, by its number.
    templates: BTreeMap<u64, Vec<Vec<u8>>>,
    position: u64,
    /// The bytes of the current value that have been read so far.
    value: Vec<u8>,
    in_pieces: bool,
    /// The large key whose next piece must be returned next.
    rest: Option<pieces::PartialKey>,
}

/// An RDB length prefix: a plain length, the byte width of an integer-encoded string, or the mark of an LZF-compressed
/// one.
enum FileLength {
    Plain(u64),
    Number(usize),
    Packed,
}

impl<R: Read> RdbFile<R> {
    /// Reads the file's header.
    ///
    /// # Errors
    /// Fails if the input does not start with an RDB header.
    pub fn open(from: R) -> Result<RdbFile<R>, RdbError> {
        let mut from = ChecksumReader::new(from);
        let mut head = [0; 9];
        from.read_exact(&mut head).map_err(|_| RdbError::NotRdb)?;
        let version = head.strip_prefix(b"REDIS").or_else(|| head.strip_prefix(b"VALKEY"));
        let version = version.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        let version = version.ok_or(RdbError::NotRdb)?;
        Ok(RdbFile {
            from,
            version,
            modules: Vec::new(),
            stream_db: None,
            templates: BTreeMap::new(),
            position: head.len() as u64,
            value: Vec::new(),
            in_pieces: false,
            rest: None,
        })
    }

    /// The number of bytes read so far.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The modules that have auxiliary data, such as indexes, in the part read so far. That data is skipped, not
    /// returned as items.
    pub fn modules(&self) -> &[String] {
        &self.modules
    }

    /// The numbered database that is selected in the replication stream after this file, once that was read.
    pub fn stream_db(&self) -> Option<u64> {
        self.stream_db
    }

    /// Returns the underlying input, positioned after the part that was read.
    pub fn into_rest(self) -> R {
        self.from.into_inner()
    }

    /// Reads the next item. Returns `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the file is truncated, contains unknown data, or ends with a wrong checksum.
    pub fn next_item(&mut self) -> Result<Option<RdbItem>, RdbError> {
        if let Some(rest) = self.rest.take() {
            return self.next_piece(rest, false).map(Some);
        }
        let mut expires_at = None;
        loop {
            self.value.clear();
            match self.byte()? {
                opcode::END => return self.check_sum().map(|()| None),
                opcode::DATABASE => return Ok(Some(RdbItem::Database(self.count()?))),
                opcode::FUNCTION => return Ok(Some(RdbItem::Library(self.text()?))),
                opcode::EXPIRY => expires_at = Some(u64::from(u32::from_le_bytes(self.array()?)) * 1000),
                opcode::EXPIRY_MS => expires_at = Some(u64::from_le_bytes(self.array()?)),
                opcode::SIZE => self.counts(2)?,
                opcode::SLOT_INFO => self.counts(3)?,
                opcode::IDLE | opcode::FLASH_USE => self.counts(1)?,
                opcode::FREQUENCY => drop(self.byte()?),
                opcode::NOTE => match &self.text()?[..] {
                    b"repl-stream-db" => self.stream_db = String::from_utf8_lossy(&self.text()?).parse().ok(),
                    CATALOG_FIELD => return Ok(Some(RdbItem::Catalog(self.text()?))),
                    _ => self.skip_text()?,
                },
                opcode::MODULE => {
                    let id = self.count()?;
                    self.counts(2)?;
                    if self.module_parts()? {
                        self.modules.push(module::name(id));
                    }
                }
                opcode::SLOT_IMPORT if self.is_of_valkey() => {
                    return Err(self.unknown("it was written while slots were imported: write it again"));
                }
                opcode::KEY_METADATA => self.repeat(|file| {
                    file.bytes(module::METADATA_CLASS_BYTES as u64)?;
                    file.module_parts().map(drop)
                })?,
                opcode::HASH_TEMPLATE if !self.is_of_valkey() => self.template()?,
                opcode::NO_EVICT if !self.is_of_valkey() => {}
                code @ OPCODES_FROM.. => return Err(self.unknown(&format!("unknown opcode {code}"))),
                kind => {
                    self.value.clear();
                    let key = self.text()?;
                    return self.key(kind, key.clone(), expires_at).map(Some).map_err(|error| match error {
                        RdbError::Unknown(why) => {
                            RdbError::Unknown(format!("the key \"{}\": {why}", key.escape_ascii()))
                        }
                        error => error,
                    });
                }
            }
        }
    }

    /// Verifies the checksum at the end of the file. A checksum of 0 means that none was written.
    fn check_sum(&mut self) -> Result<(), RdbError> {
        let sum = self.from.sum();
        let written = if self.version >= CHECKSUM { u64::from_le_bytes(self.array()?) } else { 0 };
        if written == 0 || written == sum { Ok(()) } else { Err(RdbError::Checksum) }
    }

    fn is_of_valkey(&self) -> bool {
        self.version >= VERSION_VALKEY
    }

    /// Whether a type has a meaning of its own in this file, because Valkey has written it.
    fn is_valkeys_type(&self, kind: u8) -> bool {
        self.is_of_valkey() && kind >= kind::HASH_VALKEY
    }

    fn unknown(&self, what: &str) -> RdbError {
        RdbError::Unknown(format!("byte {} (version {}): {what}", self.position, self.version))
    }

    /// Reads the next value, and returns it as a payload for RESTORE.
    fn payload(&mut self, kind: u8) -> Result<Vec<u8>, RdbError> {
        self.value = vec![kind];
        if self.is_valkeys_type(kind) {
            self.measure_valkeys(kind)?;
            return Ok(rdb::sealed(std::mem::take(&mut self.value), VERSION_VALKEY));
        }
        if matches!(kind, kind::HASH_TEMPLATE_LISTPACK_REF | kind::HASH_TEMPLATE_ARRAY_REF) {
            return self.hash_of_template(kind).map(sealed);
        }
        self.measure(kind)?;
        Ok(sealed(std::mem::take(&mut self.value)))
    }

    /// Like [`RdbFile::measure`], for a type that only Valkey has.
    fn measure_valkeys(&mut self, kind: u8) -> Result<(), RdbError> {
        match kind {
            kind::HASH_VALKEY => self.repeat(|file| file.element(kind::HASH).and_then(|()| file.bytes(8))),
            kind::PATH_HASH_VALKEY => {
                self.repeat(|file| file.skip_text().and_then(|()| file.measure(kind::HASH)))
            }
            _ => Err(self.unknown_type(kind)),
        }
    }

    fn unknown_type(&self, kind: u8) -> RdbError {
        self.unknown(&format!(
            "its type has the unknown number {kind}, so the keys behind it cannot be found"
        ))
    }

    /// Reads a value of the given type to its end, collecting its bytes without decoding them.
    fn measure(&mut self, kind: u8) -> Result<(), RdbError> {
        match kind {
            kind::STRING
            | kind::HASH_ZIPMAP
            | kind::LIST_ZIPLIST
            | kind::SET_INTSET
            | kind::ZSET_ZIPLIST
            | kind::HASH_ZIPLIST
            | kind::HASH_LISTPACK
            | kind::HASH_LISTPACK_EX_EARLY
            | kind::ZSET_LISTPACK
            | kind::SET_LISTPACK => self.skip_text(),
            kind::LIST | kind::SET | kind::HASH | kind::ZSET_2 => self.repeat(|file| file.element(kind)),
            kind::LIST_QUICKLIST => self.repeat(RdbFile::skip_text),
            kind::ZSET => self.repeat(|file| {
                file.skip_text()?;
                // The score is a string. The lengths 253 to 255 stand for NaN and the infinities, and have no bytes
                // after them.
                let length = file.byte()?;
                if length < 253 { file.bytes(length.into()) } else { Ok(()) }
            }),
            kind::LIST_QUICKLIST_2 => self.repeat(|file| {
                file.counts(1)?;
                file.skip_text()
            }),
            kind::MODULE_2 => {
                self.counts(1)?;
                self.module_parts().map(drop)
            }
            kind::BITMAP => self.counts(1).and_then(|()| self.skip_text()),
            kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY => self.hash_with_names(kind),
            kind::HASH_METADATA_EARLY => self.repeat(|file| file.element(kind::HASH_METADATA)),
            kind::HASH_METADATA | kind::SET_METADATA => {
                self.bytes(8)?;
                self.repeat(|file| file.element(kind))
            }
            kind::HASH_LISTPACK_EX | kind::SET_LISTPACK_EX => {
                self.bytes(8)?;
                self.skip_text()
            }
            kind::STREAM_LISTPACKS
            | kind::STREAM_LISTPACKS_2
            | kind::STREAM_LISTPACKS_3
            | kind::STREAM_LISTPACKS_4
            | kind::STREAM_LISTPACKS_5 => self.stream(kind),
            kind::ARRAY => self.elements(),
            _ => Err(self.unknown_type(kind)),
        }
    }

    /// Reads one element of a list, set, hash or sorted set in its unpacked encoding.
    fn element(&mut self, kind: u8) -> Result<(), RdbError> {
        if matches!(kind, kind::HASH_METADATA | kind::SET_METADATA) {
            self.counts(1)?;
        }
        self.skip_text()?;
        match kind {
            kind::HASH | kind::HASH_METADATA => self.skip_text(),
            kind::ZSET_2 => self.bytes(8),
            _ => Ok(()),
        }
    }

    /// Reads an array: the element count, the last insertion index, then each element with its index and type tag.
    fn elements(&mut self) -> Result<(), RdbError> {
        let count = self.count()?;
        if self.count()? != 0 {
            self.counts(1)?;
        }
        for _ in 0..count {
            self.counts(1)?;
            match self.count()? {
                1 | 2 => self.bytes(8)?,
                _ => self.skip_text()?,
            }
        }
        Ok(())
    }

    /// Reads the parts of a module value up to its end marker. Returns whether any part is a string, and not just a
    /// number.
    fn module_parts(&mut self) -> Result<bool, RdbError> {
        let mut has_text = false;
        loop {
            match self.count()? {
                0 => return Ok(has_text),
                1 | 2 => self.counts(1)?,
                3 => self.bytes(4)?,
                4 => self.bytes(8)?,
                5 => has_text = self.skip_text().map(|()| true)?,
                _ => return Err(self.unknown("unknown opcode in a module value")),
            }
        }
    }

    fn repeat(&mut self, mut one: impl FnMut(&mut Self) -> Result<(), RdbError>) -> Result<(), RdbError> {
        for _ in 0..self.count()? {
            one(self)?;
        }
        Ok(())
    }

    fn counts(&mut self, many: usize) -> Result<(), RdbError> {
        (0..many).try_for_each(|_| self.count().map(drop))
    }

    fn count(&mut self) -> Result<u64, RdbError> {
        match self.length()? {
            FileLength::Plain(count) => Ok(count),
            _ => Err(self.unknown("expected a number")),
        }
    }

    fn length(&mut self) -> Result<FileLength, RdbError> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => FileLength::Plain(u64::from(first & 0x3f)),
            1 => FileLength::Plain(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => FileLength::Plain(u32::from_be_bytes(self.array()?).into()),
            2 if first == 0x81 => FileLength::Plain(u64::from_be_bytes(self.array()?)),
            3 if first & 0x3f < 3 => FileLength::Number(1 << (first & 0x3f)),
            3 if first & 0x3f == 3 => FileLength::Packed,
            _ => return Err(self.unknown("invalid length encoding")),
        })
    }

    fn skip_text(&mut self) -> Result<(), RdbError> {
        match self.length()? {
            FileLength::Plain(length) => self.bytes(length),
            FileLength::Number(bytes) => self.bytes(bytes as u64),
            FileLength::Packed => {
                let packed = self.count()?;
                self.count()?;
                self.bytes(packed)
            }
        }
    }

    /// Reads and decodes a string that is needed on its own, such as a key name.
    fn text(&mut self) -> Result<Vec<u8>, RdbError> {
        let length = self.length()?;
        let mut sizes = (0, 0);
        if matches!(length, FileLength::Packed) {
            sizes = (self.count()?, self.count()?);
        }
        let start = self.value.len();
        match length {
            FileLength::Plain(length) => self.bytes(length)?,
            FileLength::Number(bytes) => self.bytes(bytes as u64)?,
            FileLength::Packed => self.bytes(sizes.0)?,
        }
        let bytes = self.value.split_off(start);
        match length {
            FileLength::Plain(_) => Ok(bytes),
            FileLength::Number(_) => {
                let mut number = [if bytes.last().is_some_and(|last| *last >= 0x80) { 0xff } else { 0 }; 4];
                number[..bytes.len()].copy_from_slice(&bytes);
                Ok(i32::from_le_bytes(number).to_string().into_bytes())
            }
            FileLength::Packed => {
                let size = usize::try_from(sizes.1).unwrap_or(usize::MAX);
                lzf::unpack(&bytes, size).ok_or_else(|| self.unknown("an LZF-compressed string is damaged"))
            }
        }
    }

    fn byte(&mut self) -> Result<u8, RdbError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut array = [0; N];
        self.from.read_exact(&mut array)?;
        self.position += N as u64;
        self.value.extend(array);
        Ok(array)
    }

    fn bytes(&mut self, mut length: u64) -> Result<(), RdbError> {
        while length > 0 {
            let piece = length.min(PIECE);
            let read = (&mut self.from).take(piece).read_to_end(&mut self.value)? as u64;
            if read < piece {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            self.position += piece;
            length -= piece;
        }
        Ok(())
    }
}

/// Appends a payload footer, with a Redis RDB version that supports the value's type.
fn sealed(value: Vec<u8>) -> Vec<u8> {
    let version = match value.first() {
        Some(kind::HASH_TEMPLATE_LISTPACK..) => VERSION_MEMBER_EXPIRY,
        Some(kind::STREAM_LISTPACKS_4..) => VERSION_ARRAY,
        _ => VERSION_FIELD_EXPIRY,
    };
    rdb::sealed(value, version)
}

fn put_count(buffer: &mut Vec<u8>, count: u64) {
    buffer.push(0x81);
    buffer.extend(count.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use meridian_topology::Feature;

    use super::*;
    use crate::{
        budget::Meter,
        rdb::{Dialect, FOOTER, Plain, PlainArray, read, write::write},
    };

    fn file(magic: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        [magic, &parts.concat(), &[opcode::END], &[0; 8]].concat()
    }

    fn items(bytes: &[u8]) -> Vec<RdbItem> {
        let mut file = RdbFile::open(bytes).unwrap();
        std::iter::from_fn(|| file.next_item().unwrap()).collect()
    }

    #[test]
    fn keys_leave_as_payloads_with_their_time() {
        let number = [0xc0, 7];
        let parts: [&[u8]; 5] = [
            &[opcode::NOTE, 1, b'a', 1, b'b', opcode::DATABASE, 2, opcode::SIZE, 1, 0],
            &[opcode::EXPIRY, 5, 0, 0, 0, kind::STRING, 1, b'k'],
            &number,
            &[kind::SET, 0xc1, 0xff, 0xff, 2, 1, b'x', 1, b'y'],
            &[opcode::FUNCTION, 3, b'f', b'n', b'c'],
        ];
        let items = items(&file(b"REDIS0011", &parts));
        let [RdbItem::Database(2), RdbItem::Key { key, payload, expires_at }, second, library] = &items[..]
        else {
            panic!("{items:?}");
        };
        assert_eq!((&key[..], *expires_at), (&b"k"[..], Some(5000)));
        assert_eq!(
            read(payload, Feature::Arrays.format(), &Meter::unlimited()),
            Ok(Plain::Text(b"7".to_vec()))
        );
        assert!(matches!(second, RdbItem::Key { key, expires_at: None, .. } if key == b"-1"));
        assert_eq!(*library, RdbItem::Library(b"fnc".to_vec()));
    }

    #[test]
    fn the_catalog_is_an_auxiliary_field() {
        let catalog = RdbItem::Catalog(b"encoded".to_vec());
        let mut field = Vec::new();
        catalog.encode(&mut field);
        assert_eq!(field[0], opcode::NOTE);
        assert_eq!(items(&file(b"REDIS0010", &[&field])), [catalog]);
    }

    #[test]
    fn hashes_of_valkey_are_read_and_written() {
        let mut hash = vec![kind::HASH_VALKEY, 1, b'h', 2, 1, b'a', 1, b'1'];
        hash.extend((-1_i64).to_le_bytes());
        hash.extend([1, b'b', 1, b'2']);
        hash.extend(9_000_i64.to_le_bytes());
        let items = items(&file(b"VALKEY080", &[&hash]));
        let [RdbItem::Key { payload, .. }] = &items[..] else { panic!("{items:?}") };
        let field = |name: &[u8], value: &[u8], at| (name.to_vec(), value.to_vec(), at);
        let hash = Plain::Hash(vec![field(b"a", b"1", None), field(b"b", b"2", Some(9000))]);
        assert_eq!(hash.payload(Dialect::Valkey), *payload);
        assert_eq!(Plain::of_payload(payload), Some(hash));
    }

    #[test]
    fn records_of_release_candidates_and_of_redis_enterprise_are_read() {
        let hash = [opcode::FLASH_USE, 5, kind::HASH_METADATA_EARLY, 1, b'h', 1, 9, 1, b'f', 1, b'v'];
        let items = items(&file(b"REDIS0012", &[&hash]));
        let [RdbItem::Key { payload, .. }] = &items[..] else { panic!("{items:?}") };
        assert_eq!(
            Plain::of_payload(payload),
            Some(Plain::Hash(vec![(b"f".to_vec(), b"v".to_vec(), Some(9))]))
        );
    }

    #[test]
    fn a_changed_byte_fails_the_checksum() {
        let mut bytes = [&b"REDIS0011"[..], &[kind::STRING, 1, b'k', 1, b'1', opcode::END]].concat();
        bytes.extend(rdb::crc64(&bytes).to_le_bytes());
        assert_eq!(items(&bytes).len(), 1);
        bytes[13] = b'9';
        let mut file = RdbFile::open(&bytes[..]).unwrap();
        assert!(file.next_item().is_ok() && matches!(file.next_item(), Err(RdbError::Checksum)));
    }

    #[test]
    fn arrays_are_measured() {
        let texts = [&b"7"[..], b"2.5", b"text", b"a longer text"];
        let elements = texts.iter().zip(5..).map(|(text, index)| (index, text.to_vec())).collect();
        let array = Plain::Array(PlainArray { next: 9, elements });
        let written = write(&array);
        let value = &written[1..written.len() - FOOTER];
        let parts: [&[u8]; 3] = [&[kind::ARRAY, 1, b'k'], value, &[kind::STRING, 1, b'l', 1, b'x']];
        let items = items(&file(b"REDIS0014", &parts));
        let [RdbItem::Key { payload, .. }, RdbItem::Key { .. }] = &items[..] else { panic!("{items:?}") };
        assert_eq!(read(payload, Feature::Arrays.format(), &Meter::unlimited()), Ok(array));
    }

    #[test]
    fn truncated_and_non_rdb_files_are_refused() {
        assert!(matches!(RdbFile::open(&b"PK\x03\x04 and more"[..]), Err(RdbError::NotRdb)));
        let whole = file(b"REDIS0011", &[&[kind::STRING, 1, b'k', 3, b'a', b'b', b'c']]);
        for cut in 9..whole.len() - 9 {
            let mut file = RdbFile::open(&whole[..cut]).unwrap();
            assert!(file.next_item().is_err(), "{cut}");
        }
    }
}

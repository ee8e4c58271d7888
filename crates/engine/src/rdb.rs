//! Reads and writes values in Redis' RDB format, for DUMP, RESTORE and RDB files.
//!
//! A payload is `type | value | version (2 bytes) | CRC-64 (8 bytes)`. A value is judged by its type and its content. The
//! version only says whether Redis or Valkey has numbered the types. Every encoding is read into an encoding-independent
//! [`Plain`] value. Values are written in the simplest encoding that can hold
//! them. No memory is allocated based on a length that a payload declares, and inconsistent data is [`Corrupt`].

mod array;
mod bitmap;
mod bloom;
mod export;
mod file;
mod input;
mod large;
mod listpack;
mod old;
mod portable;
mod read;
mod stream;
mod template;
mod value;
mod write;

pub(crate) use export::items;
pub use file::{RdbError, RdbFile, RdbItem};
pub(crate) use large::{LargeKeyExport, LargeKeyPieces};
pub use portable::{Dialect, PlainJson};
pub(crate) use read::read;
pub use stream::{PlainConsumer, PlainGroup, PlainPending, PlainProducers, PlainStream};
pub(crate) use value::{NotRestored, extend, plain, price_of_encoding, restored};
pub(crate) use write::write;

/// The newest RDB version that is accepted in formats without arrays: that of Redis 7.4 and 8.0.
pub(crate) const VERSION_MAX_BEFORE_ARRAYS: u16 = 12;

/// The RDB version that is written by default: that of Redis 7.0.
pub(crate) const VERSION: u16 = 10;

/// The RDB version for hashes with field expiries, which need Redis 7.4 or later.
pub(crate) const VERSION_FIELD_EXPIRY: u16 = 12;

/// The RDB version for arrays, and for streams with producers or released entries, which need Redis 8.8 or later.
pub(crate) const VERSION_ARRAY: u16 = 14;

/// The RDB version for sets with member expiries, which need Redis 8.12 or later.
pub(crate) const VERSION_MEMBER_EXPIRY: u16 = 17;

/// The RDB version of Valkey 9.0. All versions from this one on are Valkey's.
pub(crate) const VERSION_VALKEY: u16 = 80;

/// The size of the version and checksum after the value, in bytes.
const FOOTER: usize = 10;

/// The reason why a payload cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corrupt {
    /// The checksum does not match, or an older format does not know the version.
    #[error("its checksum is wrong")]
    Footer,
    /// The encoded value is malformed or inconsistent.
    #[error("its value is damaged")]
    Value,
    /// Decoding the payload exceeds the command's budget.
    #[error("its value is too large")]
    TooLarge,
    /// The value has a type of this number.
    #[error("it has the type with the number {0}, which meridian lacks")]
    Type(u8),
    /// The value is a path hash.
    #[error("it is a path hash of Valkey, which meridian lacks")]
    PathHash,
    /// The value belongs to the module with this id.
    #[error("it has the type {} (encoding {}), which meridian lacks", module::name(*.0), .0 & 1023)]
    Module(u64),
    /// The value is a compressed bitmap of this many bytes.
    #[error("it is a compressed bitmap of {0} bytes, and a string can have at most 512 MB")]
    LongBitmap(u64),
}

/// A member of a set, and its expiry as a Unix time in milliseconds.
pub type PlainMember = (Vec<u8>, Option<u64>);

/// A hash field: its name, its value, and its expiry as a Unix time in milliseconds.
pub type PlainField = (Vec<u8>, Vec<u8>, Option<u64>);

/// A value independent of any RDB encoding. Members and fields are distinct, and only a stream may be empty.
#[derive(Clone, Debug, PartialEq)]
pub enum Plain {
    /// A string.
    Text(Vec<u8>),
    /// The elements of a list.
    List(Vec<Vec<u8>>),
    /// The members of a set.
    Set(Vec<Vec<u8>>),
    /// The members of a set, at least one of which expires. See [`Plain::set_of`].
    ExpiringSet(Vec<PlainMember>),
    /// The fields of a hash.
    Hash(Vec<PlainField>),
    /// Members with their scores.
    SortedSet(Vec<(Vec<u8>, f64)>),
    /// A stream with its groups.
    Stream(PlainStream),
    /// An array.
    Array(PlainArray),
    /// A JSON document.
    Json(PlainJson),
    /// A Bloom filter.
    Bloom(crate::BloomFilter),
}

/// An array.
#[derive(Clone, Debug, PartialEq)]
pub struct PlainArray {
    /// The insertion cursor: the index at which ARINSERT stores the next element.
    pub next: u64,
    /// The elements, each with its index.
    pub elements: Vec<(u64, Vec<u8>)>,
}

/// A command that only the servers have which can hold the value of a payload; `None` if Redis 7.0 can.
pub(crate) fn command_for(payload: &[u8]) -> Option<meridian_command::EngineCommand> {
    use meridian_command::EngineCommand as C;
    match *read::without_metadata(payload).ok()?.first()? {
        kind::SET_LISTPACK_EX | kind::SET_METADATA => Some(C::Spexpireat),
        kind::HASH_METADATA_EARLY..=kind::HASH_LISTPACK_EX => Some(C::Hpexpireat),
        kind::STREAM_LISTPACKS_4 => Some(C::Xcfgset),
        kind::STREAM_LISTPACKS_5 => Some(C::Xnack),
        kind::ARRAY => Some(C::Arset),
        kind::MODULE_2 => Some(C::JsonSet),
        _ => None,
    }
}

/// The RDB type codes, which precede each value.
pub(crate) mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET_2: u8 = 5;
    pub(crate) const MODULE_2: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM_LISTPACKS: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_LISTPACKS_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_LISTPACKS_3: u8 = 21;
    /// Hashes with expiring fields, as written by the release candidates of Redis 7.4. Valkey uses code 22 for its own
    /// format.
    pub(crate) const HASH_METADATA_EARLY: u8 = 22;
    pub(crate) const HASH_LISTPACK_EX_EARLY: u8 = 23;
    pub(crate) const HASH_VALKEY: u8 = 22;
    pub(crate) const HASH_METADATA: u8 = 24;
    pub(crate) const HASH_LISTPACK_EX: u8 = 25;
    pub(crate) const STREAM_LISTPACKS_4: u8 = 26;
    pub(crate) const STREAM_LISTPACKS_5: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    /// Hashes that share their field names. A payload has the names, and a file refers to its templates.
    pub(crate) const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub(crate) const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub(crate) const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub(crate) const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
    pub(crate) const BITMAP: u8 = 33;
    pub(crate) const SET_LISTPACK_EX: u8 = 34;
    pub(crate) const SET_METADATA: u8 = 35;
    /// Valkey's only type after [`HASH_VALKEY`], from which on its numbers are not those of Redis.
    pub(crate) const PATH_HASH_VALKEY: u8 = 23;
}

/// The RDB encoding of module values. A module id consists of nine 6-bit characters and an
/// encoding version.
mod module {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    const NAME: &[u8; 9] = b"ReJSON-RL";

    /// The module id of Bloom filters: `MBbloom--`, encoding version 4.
    pub(super) const BLOOM: u64 = 0x3016_e5a2_89be_f804;
    /// The RedisJSON encoding version that is written, which holds only the JSON text.
    pub(super) const FORM: u64 = 3;
    /// The opcode that ends a module value. The others each precede a part of that type.
    pub(super) const END: u64 = 0;
    pub(super) const SIGNED: u64 = 1;
    pub(super) const UNSIGNED: u64 = 2;
    pub(super) const FLOAT: u64 = 3;
    pub(super) const DOUBLE: u64 = 4;
    pub(super) const STRING: u64 = 5;

    /// The bytes that name the class of a key's metadata. The parts of a module value follow them.
    pub(super) const METADATA_CLASS_BYTES: usize = 4;

    /// Decodes the module name from a module id.
    pub(super) fn name(id: u64) -> String {
        (0..NAME.len()).map(|at| char::from(LETTERS[(id >> (58 - 6 * at) & 63) as usize])).collect()
    }

    /// Returns the module id of RedisJSON for an encoding version.
    pub(super) const fn json(form: u64) -> u64 {
        let mut id = 0;
        let mut at = 0;
        while at < NAME.len() {
            let mut letter = 0;
            while LETTERS[letter] != NAME[at] {
                letter += 1;
            }
            id = id << 6 | letter as u64;
            at += 1;
        }
        id << 10 | form
    }
}

#[cfg(test)]
mod tests;

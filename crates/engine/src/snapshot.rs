//! Writes snapshots while commands continue to run, and restores an engine from them.
//!
//! A snapshot is a stream of items, cut into chunks of whole items. It has one head (format version, time, index,
//! settings, sessions), then the watches and blocked clients, the scripts, the per-database settings, any number of
//! runs of idempotency records and of one slot's records, and one end item with the number of keys. [`Walk`] writes it
//! incrementally, and [`Restorer`] reads it.

mod codec;
mod reading;
mod records;
mod restore;
mod walk;
mod walks;

pub(crate) use codec::{
    Input, decode_record, decode_record_head, encode_record, encode_record_head, put_bytes, put_varint,
};
pub(crate) use reading::{ReadSpace, Reading};
pub(crate) use records::{LargeRecord, SlotRecords};
pub(crate) use restore::RunHead;
pub use restore::{CorruptSnapshot, Restorer};
pub(crate) use walk::Walk;
pub(crate) use walks::{CHECKPOINT, WHOLE, Walks};

/// The snapshot version that this build writes. It also reads earlier ones.
const VERSION: u8 = 2;

/// The snapshot version without settings, in which all values were strings.
const WITHOUT_SETTINGS: u8 = 1;

/// First bytes of a snapshot.
const MAGIC: [u8; 4] = *b"MSNP";

/// Tag of the head item. Every item begins with such a one-byte tag.
const HEAD: u8 = 1;
const RECORDS: u8 = 2;
pub(crate) const END: u8 = 3;
/// Watches and blocked clients; omitted if there have never been any.
const KEY_WATCH: u8 = 4;
/// Scripts and functions; omitted if there have never been any.
const SCRIPTS: u8 = 5;
/// The retry timers of blocked clients; omitted if there are none.
const WAITER_RETRIES: u8 = 6;
/// Per-database settings; omitted if no database has any.
const OWN_SETTINGS: u8 = 7;
/// A run of idempotency records, possibly one of several; omitted if there are none.
const IDEMPOTENCY_RECORDS: u8 = 16;
/// The state of past and current slot moves; omitted if there is none.
const HOMES: u8 = 24;
/// The fences of databases; omitted if none has had one.
const FENCES: u8 = 25;
/// The databases and sessions whose commands are deferred; omitted if there are none.
const THROTTLE: u8 = 32;
/// A piece of an item with one large record: `is last u8 | bytes`. Other items may appear between pieces.
///
const PIECE: u8 = 33;

/// The rolling hash (u64) and the verdict of the consistency checks; omitted until hashing has started.
///
const CONSISTENCY: u8 = 34;
/// The state of the shard's archive; omitted if it has never had one.
const ARCHIVE: u8 = 40;
/// The lineage of the archive, after its state; omitted if it is empty.
const LINEAGE: u8 = 41;
/// The newest databases that the log has had, after the archive's state; omitted if that is `default`.
const NEWEST_DATABASES: u8 = 42;
/// The keys that wait for suspended clients; omitted if there are none.
const HELD_KEYS: u8 = 48;
/// Prepared transactions with their locks, claims and outcomes; omitted if there are none.
const TRANSACTIONS: u8 = 49;
/// The durability and the last loss; omitted if the shard has always had the default.
const DURABILITY: u8 = 50;
/// The catalogs of search indexes.
const CATALOGS: u8 = 51;
/// The limits of work of the databases that have their own; omitted if none has.
const WORK_LIMITS: u8 = 52;
/// The recent changes of the databases that use WATCH. Follows [`KEY_WATCH`].
const RECENT_CHANGES: u8 = 53;
/// The relation of the shard's time to the real time; omitted if there is no lead.
const REAL_TIME: u8 = 60;
/// The spilled numbered databases. It is the first chunk of a checkpoint, whose end item does not count their keys.
pub(crate) const SPACES: u8 = 61;

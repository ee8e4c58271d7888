//! Snapshots that are written while commands go on, and restoring from them.
//!
//! A snapshot is a stream of items, cut into chunks of whole items: one head (format version, time, index, settings,
//! sessions), who watches and waits, the scripts that are known, what databases have set for themselves, any number of runs of
//! answers under idempotency keys and of records of one slot, one end with the number of keys.
//! [`Walk`] makes it while commands go on, [`Restorer`] reads it.

mod codec;
mod restore;
mod walk;
mod walks;

pub(crate) use codec::{Input, decode_record, encode_record, encode_record_head, put_bytes, put_varint};
pub(crate) use restore::RunHead;
pub use restore::{CorruptSnapshot, Restorer};
pub(crate) use walk::{LargeRecord, Walk};
pub(crate) use walks::{WHOLE, Walks};

/// The format that this build writes. It reads the earlier ones too.
const VERSION: u8 = 2;

/// The format without settings, in which all values were strings.
const WITHOUT_SETTINGS: u8 = 1;

/// First bytes of a snapshot.
const MAGIC: [u8; 4] = *b"MSNP";

/// What an item is, its first byte.
const HEAD: u8 = 1;
const RECORDS: u8 = 2;
const END: u8 = 3;
/// Who watches and waits; left out if nobody ever did.
const KEY_WATCH: u8 = 4;
/// Scripts and functions; left out if none was ever known.
const SCRIPTS: u8 = 5;
/// When those who wait look again by themselves; left out if nobody does.
const WAITER_RETRIES: u8 = 6;
/// Settings that databases have for themselves; left out if none has any.
const OWN_SETTINGS: u8 = 7;
/// Answers under idempotency keys, perhaps one of several runs; left out if there are none. Since format 3.
const IDEMPOTENCY_RECORDS: u8 = 16;
/// Where databases are that have moved, or do; left out if none has. Since format 4.
const HOMES: u8 = 24;
/// The databases and sessions whose commands are deferred; left out if there are none. Since format 5.
const THROTTLE: u8 = 32;
/// A piece of an item with one large record: `is last u8 | bytes`. Other items may stand between pieces. Since format 5.
const PIECE: u8 = 33;

/// The rolling hash (u64) and the verdict of the consistency checks; left out before the hash begins. Since format 5.
const CONSISTENCY: u8 = 34;

//! Defines the encoding of change records, and decodes it.
//!
//! A batch is `version u8 | database | log index | time | slot version | record… | END`. A record is `kind and flags
//! u8 | numbered database u8 | fields`. Numbers are LEB128, and bytes are prefixed with their length. A batch has no
//! checksum, because the file that holds it has one.

use bytes::Bytes;
use meridian_command::EngineCommand;
use meridian_topology::{DatabaseId, ShardId, SlotRange, are_valid_ranges, slot_of};

use super::short_form::is_short_form;
use crate::{
    engine::call::name_words,
    keyspace::DB_COUNT,
    slot_move::runs,
    snapshot::{CorruptSnapshot, Input},
};

/// The version of a batch without a [`DataChange::Part`] or a [`DataChange::Catalog`], which all releases read.
pub(super) const VERSION_WITHOUT_PARTS: u8 = 1;
/// The version of the other batches.
pub(super) const VERSION: u8 = 2;

/// The kinds of records, with their fields. An expiry of 0 means none. Numbers are never reused.
pub(super) mod kind {
    /// Ends the batch. It is a single byte.
    pub(crate) const END: u8 = 0;
    /// `time | slot version` of the records that follow. It has no numbered database.
    pub(crate) const STAMP: u8 = 1;
    /// `key | expiry | bytes`
    pub(crate) const STRING: u8 = 2;
    /// `key | expiry | DUMP payload`
    pub(crate) const VALUE: u8 = 3;
    /// `key`
    pub(crate) const DELETE: u8 = 4;
    /// `key | command id | arguments`. Each argument is prefixed with its length plus one, and a 0 ends them.
    pub(crate) const COMMAND: u8 = 5;
    /// `keys | slots`
    pub(crate) const FLUSH: u8 = 6;
    /// `keys | slots`
    pub(crate) const FLUSH_ALL: u8 = 7;
    /// `other numbered database u8 | keys | slots`
    pub(crate) const SWAP: u8 = 8;
    /// `libraries`, encoded like arguments.
    pub(crate) const FUNCTIONS: u8 = 9;
    /// `version | slots`
    pub(crate) const CLOSED: u8 = 10;
    /// `version | slots`
    pub(crate) const OPENED: u8 = 11;
    pub(crate) const GAP: u8 = 12;
    /// `transaction | count | (shard | log index)…`
    pub(crate) const PART: u8 = 13;
    /// `catalog`
    pub(crate) const CATALOG: u8 = 14;
}

/// Flag for [`ChangeRecord::continues_group`].
pub(super) const CONTINUES: u8 = 0x80;
/// Flag of a command that has created its key.
pub(super) const CREATES: u8 = 0x40;

/// Why bytes are not a batch of change records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptChanges {
    /// The batch is truncated or inconsistent.
    #[error("malformed change records")]
    Malformed,
    /// The batch was written by a newer version.
    #[error("change records of version {0}, but this program reads only up to version {VERSION}")]
    Version(u8),
}

impl From<CorruptSnapshot> for CorruptChanges {
    fn from(_: CorruptSnapshot) -> CorruptChanges {
        CorruptChanges::Malformed
    }
}

/// The shard's time and slot version when a record is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) time_ms: u64,
    pub(super) slot_version: u64,
}

impl Stamp {
    fn read(input: &mut Input<'_>) -> Result<Stamp, CorruptChanges> {
        Ok(Stamp { time_ms: input.varint()?, slot_version: input.varint()? })
    }
}

/// The change records of one database in one log entry. Its bytes are always well formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    pub(super) database: DatabaseId,
    pub(super) index: u64,
    pub(super) stamp: Stamp,
    pub(super) bytes: Bytes,
}

/// One change, with the moment at which it happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRecord<'a> {
    /// The shard's time, in Unix milliseconds. Times are ordered per key; readers must not rely on more.
    pub time_ms: u64,
    /// The slot version at which the shard had last gained or lost slots of the database.
    pub slot_version: u64,
    /// Whether the record is atomic with the one before: both come from one command, script or transaction.
    pub continues_group: bool,
    /// The change.
    pub change: DataChange<'a>,
}

/// A change of a database.
///
/// The `slots` of a flush or swap are those that the shard served according to its log. They include the slots of
/// other shards if the database was created on several, so a reader must intersect them with the cluster map's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataChange<'a> {
    /// A change within one slot.
    Key {
        /// The numbered database.
        db_index: u8,
        /// The name of the key.
        key: &'a [u8],
        /// The change of the key.
        change: KeyChange<'a>,
    },
    /// FLUSHDB or FLUSHALL.
    Flush {
        /// The numbered database; `None` for all.
        db_index: Option<u8>,
        /// The number of keys before, on this shard.
        keys: u64,
        /// The slots that were emptied.
        slots: Vec<SlotRange>,
    },
    /// SWAPDB.
    Swap {
        /// The two numbered databases.
        db_indexes: [u8; 2],
        /// The number of keys in both, on this shard.
        keys: u64,
        /// The slots that were exchanged.
        slots: Vec<SlotRange>,
    },
    /// The source code of all function libraries, which replace the earlier ones.
    Functions(ChangeArgs<'a>),
    /// The encoded catalog of search indexes, which replaces the earlier one. A flush of database 0 also empties it.
    Catalog(&'a [u8]),
    /// The shard has stopped serving slots.
    Closed {
        /// The move's slot version.
        version: u64,
        /// The moving slots.
        slots: Vec<SlotRange>,
    },
    /// The shard serves slots that were closed: as the move's target, or as its source after a refusal.
    Opened {
        /// The move's slot version.
        version: u64,
        /// The moving slots.
        slots: Vec<SlotRange>,
    },
    /// Begins the atomic group with this shard's part of a transaction that writes on several shards. All parts have the
    /// same time.
    Part {
        /// The random number of the transaction's id.
        transaction: u64,
        /// The shards that have a part, each with the log index of its prepare. From there to its part, a shard has no
        /// other record for the transaction's keys.
        writers: Vec<(ShardId, u64)>,
    },
    /// The entry's records exceeded their memory limit and are lost. It is the only record of its batch.
    Gap,
}

/// A change of one key. Expiry times are in Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange<'a> {
    /// The key now holds a string.
    String {
        /// The new value.
        value: &'a [u8],
        /// The key's expiry.
        expires_at: Option<u64>,
    },
    /// The key now holds a value of another type.
    Value {
        /// The new value, as a payload for RESTORE.
        payload: &'a [u8],
        /// The key's expiry.
        expires_at: Option<u64>,
    },
    /// The key was deleted or evicted, or has expired.
    Delete,
    /// A short form: a command whose result depends only on its arguments and the key's value. RENAME is the only one
    /// with a second key, which is in the same slot.
    Command {
        /// The command.
        command: EngineCommand,
        /// The arguments after the key.
        args: ChangeArgs<'a>,
        /// Whether the key was absent before. A consumer may still hold an expired value, and must delete it first.
        creates: bool,
    },
}

/// Iterates over the arguments of a command, or over libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeArgs<'a> {
    rest: &'a [u8],
}

impl<'a> ChangeArgs<'a> {
    /// Reads past a list, and returns it with its length.
    fn read(input: &mut Input<'a>) -> Result<(ChangeArgs<'a>, usize), CorruptChanges> {
        let args = ChangeArgs { rest: input.rest() };
        let mut count = 0;
        while let Some(length) = input.varint()?.checked_sub(1) {
            input.take(length)?;
            count += 1;
        }
        Ok((ChangeArgs { rest: &args.rest[..args.rest.len() - input.len()] }, count))
    }
}

impl<'a> Iterator for ChangeArgs<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut input = Input::new(self.rest);
        let length = input.varint().ok()?.checked_sub(1)?;
        let arg = input.take(length).ok()?;
        self.rest = input.rest();
        Some(arg)
    }
}

impl ChangeBatch {
    /// Validates the output of [`ChangeBatch::bytes`]. DUMP payloads are checked only when they are applied.
    ///
    /// # Errors
    /// Fails if the bytes are not exactly one batch of a known version.
    pub fn decode(bytes: Bytes) -> Result<ChangeBatch, CorruptChanges> {
        let (database, index, mut decoder) = Decoder::begin(&bytes)?;
        let stamp = decoder.stamp;
        if decoder.next()?.is_none_or(|first| first.continues_group) {
            return Err(CorruptChanges::Malformed);
        }
        while decoder.next()?.is_some() {}
        if !decoder.input.is_empty() {
            return Err(CorruptChanges::Malformed);
        }
        Ok(ChangeBatch { database, index, stamp, bytes })
    }

    /// The encoded batch.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The database that has changed.
    pub fn database(&self) -> DatabaseId {
        self.database
    }

    /// The log index of the entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The [time](ChangeRecord::time_ms) of the first record.
    pub fn time_ms(&self) -> u64 {
        self.stamp.time_ms
    }

    /// The [slot version](ChangeRecord::slot_version) of the first record.
    pub fn slot_version(&self) -> u64 {
        self.stamp.slot_version
    }

    /// Whether the batch is a [`DataChange::Gap`].
    pub fn is_gap(&self) -> bool {
        self.records().next().is_some_and(|record| record.change == DataChange::Gap)
    }

    /// A batch of the first `records` records. `None` for 0.
    pub fn prefix(&self, records: usize) -> Option<ChangeBatch> {
        let (.., mut decoder) = Decoder::begin(&self.bytes).expect("a batch is well formed");
        for _ in 0..records {
            if decoder.next().expect("a batch is well formed").is_none() {
                return Some(self.clone());
            }
        }
        let kept = &self.bytes[..self.bytes.len() - decoder.input.len()];
        (records > 0).then(|| ChangeBatch { bytes: [kept, &[kind::END]].concat().into(), ..self.clone() })
    }

    /// The records, in order. There is at least one.
    pub fn records(&self) -> impl Iterator<Item = ChangeRecord<'_>> {
        let (.., mut decoder) = Decoder::begin(&self.bytes).expect("a batch is well formed");
        std::iter::from_fn(move || decoder.next().expect("a batch is well formed")).fuse()
    }
}

struct Decoder<'a> {
    input: Input<'a>,
    stamp: Stamp,
}

impl<'a> Decoder<'a> {
    /// Reads a batch's header. Returns the database, the log index, and the decoder of the records.
    fn begin(bytes: &'a [u8]) -> Result<(DatabaseId, u64, Decoder<'a>), CorruptChanges> {
        let mut input = Input::new(bytes);
        let version = input.byte()?;
        if !(VERSION_WITHOUT_PARTS..=VERSION).contains(&version) {
            return Err(CorruptChanges::Version(version));
        }
        let database = u32::try_from(input.varint()?).map_err(|_| CorruptChanges::Malformed)?;
        let index = input.varint()?;
        let stamp = Stamp::read(&mut input)?;
        Ok((DatabaseId(database), index, Decoder { input, stamp }))
    }

    fn next(&mut self) -> Result<Option<ChangeRecord<'a>>, CorruptChanges> {
        let head = loop {
            match self.input.byte()? {
                kind::END => return Ok(None),
                kind::STAMP => self.stamp = Stamp::read(&mut self.input)?,
                head => break head,
            }
        };
        let db_index = self.db_index()?;
        let change = match head & !CONTINUES {
            kind::FLUSH => {
                DataChange::Flush { db_index: Some(db_index), keys: self.number()?, slots: self.slots()? }
            }
            kind::FLUSH_ALL => {
                DataChange::Flush { db_index: None, keys: self.number()?, slots: self.slots()? }
            }
            kind::SWAP => {
                let db_indexes = [db_index, self.db_index()?];
                DataChange::Swap { db_indexes, keys: self.number()?, slots: self.slots()? }
            }
            kind::FUNCTIONS => DataChange::Functions(ChangeArgs::read(&mut self.input)?.0),
            kind::CATALOG => DataChange::Catalog(self.input.bytes()?),
            kind::CLOSED => DataChange::Closed { version: self.number()?, slots: self.slots()? },
            kind::OPENED => DataChange::Opened { version: self.number()?, slots: self.slots()? },
            kind::GAP => DataChange::Gap,
            kind::PART => DataChange::Part { transaction: self.number()?, writers: self.writers()? },
            head => {
                let key = self.input.bytes()?;
                DataChange::Key { db_index, key, change: self.key_change(head, key)? }
            }
        };
        let Stamp { time_ms, slot_version } = self.stamp;
        Ok(Some(ChangeRecord { time_ms, slot_version, continues_group: head & CONTINUES != 0, change }))
    }

    fn key_change(&mut self, head: u8, key: &[u8]) -> Result<KeyChange<'a>, CorruptChanges> {
        Ok(match head {
            kind::STRING => KeyChange::String { expires_at: self.expiry()?, value: self.input.bytes()? },
            kind::VALUE => KeyChange::Value { expires_at: self.expiry()?, payload: self.input.bytes()? },
            kind::DELETE => KeyChange::Delete,
            head if head & !CREATES == kind::COMMAND => {
                let command = u16::try_from(self.number()?).ok().and_then(EngineCommand::from_id);
                let command = command.filter(|command| is_short_form(*command));
                let command = command.ok_or(CorruptChanges::Malformed)?;
                let (args, count) = ChangeArgs::read(&mut self.input)?;
                // Handlers rely on the arity.
                let fits = command.spec().arity.admits(name_words(command) + 1 + count);
                let leaves_slot =
                    command == EngineCommand::Rename && args.clone().any(|to| slot_of(to) != slot_of(key));
                if !fits || leaves_slot {
                    return Err(CorruptChanges::Malformed);
                }
                KeyChange::Command { command, args, creates: head & CREATES != 0 }
            }
            _ => return Err(CorruptChanges::Malformed),
        })
    }

    fn number(&mut self) -> Result<u64, CorruptChanges> {
        Ok(self.input.varint()?)
    }

    fn writers(&mut self) -> Result<Vec<(ShardId, u64)>, CorruptChanges> {
        let count = self.number()?;
        let writer = |_| {
            let shard = u32::try_from(self.number()?).map_err(|_| CorruptChanges::Malformed)?;
            Ok((ShardId(shard), self.number()?))
        };
        (0..count).map(writer).collect()
    }

    fn expiry(&mut self) -> Result<Option<u64>, CorruptChanges> {
        Ok(Some(self.number()?).filter(|at_ms| *at_ms != 0))
    }

    fn db_index(&mut self) -> Result<u8, CorruptChanges> {
        Some(self.input.byte()?).filter(|db_index| *db_index < DB_COUNT).ok_or(CorruptChanges::Malformed)
    }

    fn slots(&mut self) -> Result<Vec<SlotRange>, CorruptChanges> {
        let slots = runs(&mut self.input)?;
        if slots.is_empty() || are_valid_ranges(&slots) { Ok(slots) } else { Err(CorruptChanges::Malformed) }
    }
}

//! Rebuilds some slots of a database as of a point in time, from a backup's keys and the change records after it.
//!
//! The keys live in a scratch keyspace whose clock stands at 0, so nothing expires except through a record. Otherwise
//! a key would be lost if a later record extends its expiry.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{Args, Protocol, ReplyError, ReplyWriter};
use meridian_topology::{DatabaseId, Format, ShardId, Slot, SlotRange, are_valid_ranges, have_slot, slot_of};
use smallvec::SmallVec;

use super::{
    batch::{ChangeBatch, ChangeRecord, DataChange, KeyChange},
    tenure::{NotServed, ReplayBase, Source, Tenures},
};
use crate::{
    budget::Meter,
    dispatch::{Handler, handler},
    keyspace::{DB_COUNT, Database, Key, SlotKeys, Store, StoredKey, Visited, Writer},
    random::Random,
    rdb::{self, Plain, RdbItem},
    spill::{Overflow, unless_unreadable},
    value::StringForm,
};

/// Why a replay cannot continue. Its data is then incomplete, and must be discarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The slots are not valid ranges, or one of them is not in exactly one [`ReplayBase`].
    #[error("the backup does not hold each slot exactly once")]
    Slots,
    /// The backup selects a numbered database that does not exist.
    #[error("the backup has the numbered database {0}, but the last one is {last}", last = DB_COUNT - 1)]
    Numbered(u64),
    /// A value of the backup cannot be decoded.
    #[error("the backup's value of the key \"{}\" is damaged", .0.escape_ascii())]
    Value(Vec<u8>),
    /// The temporary tree has failed, for this reason. That says nothing about the backup or the records.
    #[error("the keys that exceed the replay's memory cannot be kept on disk: {0}")]
    Scratch(String),
    /// A batch belongs to another database.
    #[error("the changes belong to database {}", .0.0)]
    Database(DatabaseId),
    /// An entry's records were lost when they were written.
    #[error(
        "the changes of entry {index} of shard {shard} exceeded their memory limit and were not recorded"
    )]
    Gap {
        /// The shard.
        shard: ShardId,
        /// The entry's log index.
        index: u64,
        /// The entry's time, in Unix milliseconds. Earlier times can be replayed.
        time_ms: u64,
    },
    /// The records that hand a slot from one shard to the next are missing.
    #[error("entry {index} of shard {shard} needs earlier changes of migrated slots, which are missing")]
    Missing {
        /// The shard.
        shard: ShardId,
        /// The entry's log index.
        index: u64,
    },
    /// A record does not fit the key's value, so the backup or an earlier record is wrong or missing.
    #[error("entry {index} of shard {shard} cannot be applied to the key \"{}\": {reason}", key.escape_ascii())]
    Rejected {
        /// The shard.
        shard: ShardId,
        /// The entry's log index.
        index: u64,
        /// The name of the key.
        key: Vec<u8>,
        /// The error reply of the record's command.
        reason: String,
    },
}

/// The outcome of [`Replay::apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum ReplayStep {
    /// The batch is applied, or was not needed.
    Done,
    /// The batch opens slots that their previous shard has not closed yet. Apply batches of other shards, and then the
    /// same batch again.
    Waits,
}

/// How far one shard's batches are applied.
#[derive(Debug, Default)]
struct Progress {
    /// The log index of the last entry in the backup.
    base_index: u64,
    /// The log index of the last batch that is done.
    index: u64,
    /// The log index of the batch that waits, and the number of its records that are applied.
    waiting: Option<(u64, usize)>,
}

/// A replay of some slots of one database. Replays of different slots are independent.
///
/// [Load](Replay::load) the backup first, then [apply](Replay::apply) the batches of every shard that has served the
/// slots since. The caller must know that it has them all: an entry without changes has no batch, so a missing batch
/// is not always noticed.
#[derive(Debug)]
pub struct Replay {
    database: DatabaseId,
    until_ms: u64,
    keys: ScratchKeys,
    libraries: Vec<Vec<u8>>,
    /// Encoded. It is kept outside the store, so that no key is marked for an index.
    catalog: Vec<u8>,
    tenures: Tenures,
    shards: BTreeMap<ShardId, Progress>,
    /// The numbered database that the backup has selected.
    db_index: u8,
    /// Whether the backup's last item was a piece that is not its key's last.
    is_in_pieces: bool,
}

impl Replay {
    /// Begins an empty replay of `slots`, which will skip records later than `until_ms`. `bases` describe the backup.
    /// `hash_seed` is as for [`Engine::new`](crate::Engine::new), and need not be that of the shards.
    ///
    /// # Errors
    /// Fails unless exactly one base has each of the slots.
    pub fn new(
        database: DatabaseId,
        slots: &[SlotRange],
        bases: &[ReplayBase],
        until_ms: u64,
        hash_seed: u128,
    ) -> Result<Replay, ReplayError> {
        let is_valid = |base: &ReplayBase| base.slots.is_empty() || are_valid_ranges(&base.slots);
        if !are_valid_ranges(slots) || !bases.iter().all(is_valid) {
            return Err(ReplayError::Slots);
        }
        let tenures = Tenures::new(slots, bases).ok_or(ReplayError::Slots)?;
        let shards =
            bases.iter().map(|base| (base.shard, Progress { base_index: base.index, ..Progress::default() }));
        let mut store = Store::new(hash_seed);
        store.shared.format = Format::NEWEST;
        Ok(Replay {
            database,
            until_ms,
            keys: ScratchKeys { store, overflow: None },
            libraries: Vec::new(),
            catalog: Vec::new(),
            tenures,
            shards: shards.collect(),
            db_index: 0,
            is_in_pieces: false,
        })
    }

    /// Bounds the memory of the keys from now on.
    pub fn overflow_into(&mut self, overflow: Overflow) {
        self.keys.overflow = Some(overflow);
    }

    /// Adds the next item of the backup. Keys of other slots are skipped.
    ///
    /// # Errors
    /// Fails if the item is damaged.
    pub fn load(&mut self, item: &RdbItem) -> Result<(), ReplayError> {
        let extends =
            std::mem::replace(&mut self.is_in_pieces, matches!(item, RdbItem::Piece { is_last: false, .. }));
        let (name, payload, expires_at) = match item {
            RdbItem::Database(number) => {
                let db_index = u8::try_from(*number).ok().filter(|db_index| *db_index < DB_COUNT);
                self.db_index = db_index.ok_or(ReplayError::Numbered(*number))?;
                return Ok(());
            }
            RdbItem::Catalog(encoded) => {
                self.catalog.clone_from(encoded);
                return Ok(());
            }
            RdbItem::Library(text) => {
                if !self.libraries.contains(text) {
                    self.libraries.push(text.clone());
                }
                return Ok(());
            }
            RdbItem::Key { key, payload, expires_at } | RdbItem::Piece { key, payload, expires_at, .. } => {
                (key, payload, *expires_at)
            }
        };
        if !self.tenures.is_wanted(slot_of(name)) {
            return Ok(());
        }
        let loaded = self.keys.write(|writer| {
            writer.select(self.db_index);
            let key = writer.key(name);
            if extends {
                extend(writer, key, payload)
            } else {
                // A time of 0 is due even on the scratch clock.
                restore(writer, key, decode(payload)?, expires_at.map(|at_ms| at_ms.max(1)))
            }
        })?;
        loaded.map_err(|_| ReplayError::Value(name.clone()))
    }

    /// Applies a shard's next batch. Each shard's batches must come in the order of their log indexes. A batch that was
    /// applied before, or that the backup contains, is skipped.
    ///
    /// # Errors
    /// Fails if records are missing or damaged.
    pub fn apply(&mut self, shard: ShardId, batch: &ChangeBatch) -> Result<ReplayStep, ReplayError> {
        if batch.database() != self.database {
            return Err(ReplayError::Database(batch.database()));
        }
        let index = batch.index();
        let progress = self.shards.entry(shard).or_default();
        let done = match progress.waiting {
            _ if index <= progress.index => return Ok(ReplayStep::Done),
            Some((waiting, done)) if waiting == index => done,
            Some((waiting, _)) => return Err(ReplayError::Missing { shard, index: waiting }),
            None => 0,
        };
        let mut target = Target {
            source: Source { shard, index },
            is_in_backup: index <= progress.base_index,
            tenures: &mut self.tenures,
            libraries: &mut self.libraries,
            catalog: &mut self.catalog,
            replies: Vec::new(),
        };
        let mut waits_at = None;
        // Times are ordered only per key, so a later record does not end the batch.
        for (at, record) in batch.records().enumerate().skip(done) {
            if record.time_ms <= self.until_ms && target.apply(&mut self.keys, record)? == ReplayStep::Waits {
                waits_at = Some(at);
                break;
            }
        }
        progress.waiting = waits_at.map(|at| (index, at));
        if waits_at.is_some() {
            return Ok(ReplayStep::Waits);
        }
        progress.index = index;
        Ok(ReplayStep::Done)
    }

    /// Applies all batches of these shards, turning to another shard whenever one [waits](ReplayStep::Waits).
    ///
    /// # Errors
    /// Fails if records are missing or damaged.
    pub fn apply_all<'b>(
        &mut self,
        shards: impl IntoIterator<Item = (ShardId, &'b [ChangeBatch])>,
    ) -> Result<(), ReplayError> {
        let mut shards: Vec<(ShardId, &[ChangeBatch])> = shards.into_iter().collect();
        loop {
            let before = self.positions();
            for (shard, batches) in &mut shards {
                while let [batch, rest @ ..] = *batches
                    && self.apply(*shard, batch)? == ReplayStep::Done
                {
                    *batches = rest;
                }
            }
            match shards.iter().find_map(|(shard, batches)| Some((*shard, batches.first()?.index()))) {
                Some((shard, index)) if self.positions() == before => {
                    return Err(ReplayError::Missing { shard, index });
                }
                Some(_) => {}
                None => return Ok(()),
            }
        }
    }

    fn positions(&self) -> Vec<(u64, Option<(u64, usize)>)> {
        self.shards.values().map(|progress| (progress.index, progress.waiting)).collect()
    }

    /// Bytes of memory that the keys take, or would take without a tree.
    pub fn data_bytes(&mut self) -> usize {
        self.keys.store.settle();
        self.keys.store.size().bytes
    }

    /// The libraries and the catalog, then the keys of each numbered database, without the data that has expired by
    /// `time_ms`. Values are encoded one at a time, each as a whole. Their order follows from the keys and the hash seed.
    /// Nothing after an error is valid.
    pub fn items(&self, time_ms: u64) -> impl Iterator<Item = Result<RdbItem, ReplayError>> {
        let keys = self.keys.store.keyspaces().flat_map(move |(_, db_index, keyspace)| {
            let records = keyspace.slots().flat_map(SlotKeys::iter);
            let is_live = move |record: &Visited<'_>| {
                record.expiry().is_none_or(|at_ms| at_ms > time_ms) && record.has_parts(time_ms)
            };
            let keys = records.filter(is_live).map(move |record| RdbItem::Key {
                key: record.key().to_vec(),
                payload: rdb::write(&rdb::plain(record.value(), time_ms)),
                expires_at: record.expiry(),
            });
            std::iter::once(RdbItem::Database(db_index.into())).chain(keys)
        });
        // Only the shard of slot 0 has a catalog that is never stale.
        let has_catalog = !self.catalog.is_empty() && self.tenures.is_wanted(Slot::default());
        let catalog = has_catalog.then(|| RdbItem::Catalog(self.catalog.clone()));
        let mut items = self.libraries.iter().cloned().map(RdbItem::Library).chain(catalog).chain(keys);
        std::iter::from_fn(move || unless_unreadable(|| items.next()).ok_or_else(unreadable).transpose())
    }
}

/// The keys of a replay.
#[derive(Debug)]
struct ScratchKeys {
    store: Store,
    overflow: Option<Overflow>,
}

fn unreadable() -> ReplayError {
    ReplayError::Scratch("its files cannot be read".to_owned())
}

impl ScratchKeys {
    /// Makes one change, and then brings the keys back within their memory.
    fn write<R>(&mut self, write: impl FnOnce(&mut Writer<'_>) -> R) -> Result<R, ReplayError> {
        let ScratchKeys { store, overflow } = self;
        let change = || {
            let database = store.databases.entry(0).or_insert_with(|| Database::new(0));
            let outcome =
                write(&mut Writer::new(database, &mut store.shared, &Random::new(0), &Meter::unlimited(), 0));
            store.settle();
            drop(store.shared.lazy_free.take());
            overflow.as_mut().map_or(Ok(()), |overflow| overflow.relieve(store)).map(|()| outcome)
        };
        unless_unreadable(change)
            .ok_or_else(unreadable)?
            .map_err(|error| ReplayError::Scratch(error.to_string()))
    }

    /// Makes a change for each of these slots that has keys in one of these numbered databases.
    fn write_slots(
        &mut self,
        db_indexes: &[u8],
        slots: &[SlotRange],
        write: impl Fn(&mut Writer<'_>, Slot),
    ) -> Result<(), ReplayError> {
        let keyspaces = self.store.keyspaces().filter(|(_, db_index, _)| db_indexes.contains(db_index));
        let used = keyspaces.flat_map(|(.., keyspace)| keyspace.slots()).map(|keys| keys.slot);
        let used: BTreeSet<Slot> = used.filter(|slot| have_slot(slots, *slot)).collect();
        used.into_iter().try_for_each(|slot| self.write(|writer| write(writer, slot)))
    }
}

/// Decodes a DUMP payload.
pub(crate) fn decode(payload: &[u8]) -> Result<Plain, ReplyError> {
    Plain::of_payload(payload).ok_or(ReplyError::PAYLOAD)
}

/// Adds the elements of a DUMP payload to a key's collection.
fn extend(writer: &mut Writer<'_>, key: Key<'_>, payload: &[u8]) -> Result<(), ReplyError> {
    rdb::extend(writer, key, &decode(payload)?)
}

/// Sets a key to a value, including its expired fields.
pub(crate) fn restore(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    plain: Plain,
    expiry: Option<u64>,
) -> Result<(), ReplyError> {
    let value = rdb::restored(plain, 0, writer.settings()).map_err(|_| ReplyError::PAYLOAD)?;
    writer.put(key, StoredKey::new(key.bytes, value, expiry));
    Ok(())
}

/// The state that the records of one batch change, besides the keys.
struct Target<'a> {
    source: Source,
    is_in_backup: bool,
    tenures: &'a mut Tenures,
    libraries: &'a mut Vec<Vec<u8>>,
    catalog: &'a mut Vec<u8>,
    /// A buffer for the replies of commands, which are discarded.
    replies: Vec<u8>,
}

impl Target<'_> {
    fn apply(&mut self, keys: &mut ScratchKeys, record: ChangeRecord<'_>) -> Result<ReplayStep, ReplayError> {
        let source @ Source { shard, index } = self.source;
        let time_ms = record.time_ms;
        let missing = |NotServed| ReplayError::Missing { shard, index };
        match record.change {
            DataChange::Key { db_index, key, change } => {
                if self.tenures.admits(source, slot_of(key), record.slot_version).map_err(missing)? {
                    let changed = keys.write(|writer| {
                        writer.select(db_index);
                        writer.replay_at(time_ms);
                        self.change_key(writer, key, change)
                    });
                    changed?.map_err(|error| ReplayError::Rejected {
                        shard,
                        index,
                        key: key.to_vec(),
                        reason: error.text().into_owned(),
                    })?;
                }
            }
            DataChange::Flush { db_index, slots, .. } => {
                if matches!(db_index, None | Some(0)) && self.tenures.admits_functions(source) {
                    self.catalog.clear();
                }
                let (slots, is_all) = self.tenures.served(source, &slots);
                for db_index in db_index.map_or(0..DB_COUNT, |db_index| db_index..db_index + 1) {
                    if is_all {
                        keys.write(|writer| {
                            writer.select(db_index);
                            writer.flush();
                        })?;
                    } else {
                        keys.write_slots(&[db_index], &slots, |writer, slot| {
                            writer.select(db_index);
                            writer.take_slot(slot, drop);
                        })?;
                    }
                }
            }
            DataChange::Swap { db_indexes, slots, .. } => match self.tenures.served(source, &slots) {
                (_, true) => keys.write(|writer| writer.swap(db_indexes[0], db_indexes[1]))?,
                (slots, false) => {
                    keys.write_slots(&db_indexes, &slots, |writer, slot| swap_slot(writer, db_indexes, slot))?
                }
            },
            DataChange::Functions(libraries) if self.tenures.admits_functions(source) => {
                *self.libraries = libraries.map(<[u8]>::to_vec).collect();
            }
            DataChange::Catalog(encoded) if self.tenures.admits_functions(source) => {
                *self.catalog = encoded.to_vec()
            }
            DataChange::Closed { version, slots } => {
                self.tenures.close(source, version, &slots).map_err(missing)?
            }
            DataChange::Opened { version, slots } => {
                if !self.tenures.open(shard, version, &slots) {
                    return Ok(ReplayStep::Waits);
                }
            }
            DataChange::Gap if !self.is_in_backup => return Err(ReplayError::Gap { shard, index, time_ms }),
            DataChange::Functions(_) | DataChange::Catalog(_) | DataChange::Part { .. } | DataChange::Gap => {
            }
        }
        Ok(ReplayStep::Done)
    }

    fn change_key(
        &mut self,
        writer: &mut Writer<'_>,
        name: &[u8],
        change: KeyChange<'_>,
    ) -> Result<(), ReplyError> {
        match change {
            KeyChange::String { value, expires_at } => {
                writer.put_string(writer.key(name), value, StringForm::Auto, expires_at);
            }
            KeyChange::Value { payload, expires_at } => {
                restore(writer, writer.key(name), decode(payload)?, expires_at)?
            }
            KeyChange::Delete => _ = writer.delete(writer.key(name)),
            KeyChange::Command { command, args, creates } => {
                if creates {
                    writer.delete(writer.key(name));
                }
                let Handler::Write(write) = handler(command) else {
                    return Err(ReplyError::INTERNAL_MALFORMED);
                };
                let args: SmallVec<&[u8], 16> = std::iter::once(name).chain(args).collect();
                self.replies.clear();
                write(writer, Args::new(&args), &mut ReplyWriter::new(&mut self.replies, Protocol::Resp2))?;
            }
        }
        Ok(())
    }
}

fn swap_slot(writer: &mut Writer<'_>, [one, other]: [u8; 2], slot: Slot) {
    let taken = [one, other].map(|db_index| {
        writer.select(db_index);
        let mut records = Vec::new();
        writer.take_slot(slot, |record| records.push(record));
        records
    });
    for (records, db_index) in taken.into_iter().zip([other, one]) {
        writer.select(db_index);
        for record in records {
            let name = record.key().to_vec();
            writer.put(writer.key(&name), record);
        }
    }
}

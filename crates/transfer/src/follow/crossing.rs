//! Follows the commands whose keys are on several shards, such as RENAME, LMOVE or ZUNIONSTORE.
//!
//! No shard can execute such a *crossing*. It runs in a [`Mirror`] of its keys instead, and the shards get its effects on
//! single keys. The stream is taken in batches, between which all shards are at the same offset: the keys that a batch needs are
//! read then, and stay mirrored for later batches. A crossing therefore costs no round trip of its own.
//!
//! A commit may reach only some shards, after which the inputs of its crossings are gone. The caller therefore stores each
//! batch's [`EffectLog`] before the commit, and the next writer takes the effects from there until all shards are level again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use meridian_client::{Words, bytes_of};
use meridian_command::{Command, EngineCommand, Route, resolve};
use meridian_router::{RoutingTable, plan::plan};
use meridian_topology::{DatabaseId, are_all_slots};

use super::{EffectLog, FollowError, FollowWriter, changes_nothing, db_index_of, mirror::Mirror};
use crate::{
    DB_INDEX_COUNT, TransferError,
    server::{KeyServer, ValueReader},
};

/// Above this many bytes, the mirror keeps only the keys of the next batch that has a crossing.
const MIRROR_BYTES_MAX: usize = 256 << 20;
/// A batch is halved if it needs further keys after this many bytes of new ones.
const LOAD_BYTES_MAX: usize = 32 << 20;
/// A batch ends with the command or transaction whose effects reach this many bytes.
const EFFECT_BYTES_MAX: usize = 8 << 20;

/// The keys of the database that a writer fills, including those whose time is over.
pub trait FollowedKeys: KeyServer {
    /// The numbered databases that have keys.
    ///
    /// # Errors
    /// If a shard is unavailable.
    fn used_databases(&mut self) -> Result<Vec<u8>, TransferError>;
}

/// A command of the stream that the writer has not got yet.
#[derive(Debug)]
struct Queued {
    words: Words,
    offset: u64,
    db_index: u8,
    /// Whether it leaves no transaction open.
    ends_group: bool,
    /// `None` if it changes no key.
    write: Option<KeyWrite>,
}

#[derive(Debug)]
struct KeyWrite {
    command: EngineCommand,
    /// The number of words in the command's name.
    name_length: usize,
    /// The positions of its keys. A flush or a swap has none.
    keys: Vec<usize>,
    /// The positions of its key patterns.
    patterns: Vec<usize>,
    is_crossing: bool,
}

impl Queued {
    fn words(&self) -> Vec<&[u8]> {
        self.words.iter().map(Vec::as_slice).collect()
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.write.iter().flat_map(|write| &write.keys).map(|at| &self.words[*at][..])
    }

    fn patterns(&self) -> impl Iterator<Item = KeyPattern<'_>> {
        self.write.iter().flat_map(|write| &write.patterns).filter_map(|at| KeyPattern::of(&self.words[*at]))
    }

    fn is_crossing(&self) -> bool {
        self.write.as_ref().is_some_and(|write| write.is_crossing)
    }

    fn rejected(&self, reason: &str) -> FollowError {
        let key = self.keys().next().unwrap_or_default().escape_ascii();
        let name = self.words[0].escape_ascii();
        FollowError::Rejected(format!(
            "the source's {name} of \"{key}\" cannot be applied over shards: {reason}"
        ))
    }
}

/// For each numbered database, the one that had its keys at the start of the batch; `None` once it is flushed.
type Origins = [Option<u8>; DB_INDEX_COUNT as usize];

/// A pattern of SORT such as `user:*->name`, without its field.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPattern<'p> {
    prefix: &'p [u8],
    suffix: &'p [u8],
}

impl KeyPattern<'_> {
    /// `None` if it has no `*`, and so names no key.
    fn of(pattern: &[u8]) -> Option<KeyPattern<'_>> {
        let star = pattern.iter().position(|byte| *byte == b'*')?;
        let rest = &pattern[star + 1..];
        let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len());
        Some(KeyPattern { prefix: &pattern[..star], suffix: &rest[..arrow.unwrap_or(rest.len())] })
    }

    fn key_for(&self, element: &[u8]) -> Vec<u8> {
        [self.prefix, element, self.suffix].concat()
    }

    fn matches(&self, key: &[u8]) -> bool {
        key.strip_prefix(self.prefix).is_some_and(|rest| rest.ends_with(self.suffix))
    }
}

/// Stands between the stream of a single server and a [`FollowWriter`] with several shards. After an error, drop both.
#[derive(Debug)]
pub struct Crossings {
    table: Arc<RoutingTable>,
    database: DatabaseId,
    mirror: Mirror,
    queue: Vec<Queued>,
    /// The state of the stream after the queue.
    db_index: u8,
    is_in_transaction: bool,
    /// The commands that a batch should not exceed. It shrinks while their keys are large.
    batch_max: usize,
    log: EffectLog,
    is_log_new: bool,
}

impl Crossings {
    /// Begins at the position of a writer that has committed its buffer. `log` is the last one that was stored, if any. `None`
    /// if no command can cross: the database has one shard, or the server is one master of a Redis Cluster.
    pub fn of(writer: &FollowWriter, log: EffectLog) -> Option<Crossings> {
        (writer.shards.len() > 1 && are_all_slots(&writer.target.slots)).then(|| Crossings {
            table: Arc::clone(&writer.table),
            database: writer.target.database,
            mirror: Mirror::new(),
            queue: Vec::new(),
            db_index: writer.stream_db,
            is_in_transaction: false,
            batch_max: usize::MAX,
            log,
            is_log_new: false,
        })
    }

    /// Queues the next command of the stream, with the arguments of [`FollowWriter::push`].
    pub fn add(&mut self, words: &[&[u8]], offset: u64) {
        let is = |name: &[u8]| words.first().is_some_and(|first| first.eq_ignore_ascii_case(name));
        match words {
            [_] if is(b"MULTI") => self.is_in_transaction = true,
            [_] if is(b"EXEC") => self.is_in_transaction = false,
            // The writer refuses an invalid number when it gets the command.
            [_, number] if is(b"SELECT") => self.db_index = db_index_of(number).unwrap_or(self.db_index),
            _ => {}
        }
        self.queue.push(Queued {
            words: words.iter().map(|word| word.to_vec()).collect(),
            offset,
            db_index: self.db_index,
            ends_group: !self.is_in_transaction,
            write: self.key_write(words),
        });
    }

    fn key_write(&self, words: &[&[u8]]) -> Option<KeyWrite> {
        use EngineCommand as C;
        let Ok((Command::Engine(command), name_length)) = resolve(words) else { return None };
        let spec = command.spec();
        let keys: Vec<usize> = spec.key_positions(words).unwrap_or_default().into_iter().collect();
        let patterns: Vec<usize> = spec.pattern_positions(words).into_iter().collect();
        let is_script = spec.route == Route::Script;
        let changes_keys =
            !keys.is_empty() || is_script || matches!(command, C::Flushall | C::Flushdb | C::Swapdb);
        // The keys behind a pattern may be on the command's own shard, and yet be missing from the mirror.
        let is_crossing = is_script
            || !patterns.is_empty()
            || keys.len() > 1 && plan(spec, words, name_length, &self.table, self.database).is_err();
        (changes_keys && !changes_nothing(words)).then_some(KeyWrite {
            command,
            name_length,
            keys,
            patterns,
            is_crossing,
        })
    }

    /// Passes the next batch to the writer, which must have committed the last one. Returns `false` if no whole command or
    /// transaction is queued. Store the [new log](Crossings::new_log) before any commit, also after an error.
    ///
    /// # Errors
    /// As [`FollowWriter::push`]. [`FollowError::Unavailable`] if a key cannot be read, [`FollowError::Rejected`] if a crossing
    /// fails, and [`FollowError::NeedsCopy`] if some shards have a crossing whose effects are not in the log.
    pub fn push_batch(
        &mut self,
        writer: &mut FollowWriter,
        keys: &mut dyn FollowedKeys,
    ) -> Result<bool, FollowError> {
        let Some(mut count) = self.batch_length(self.batch_max) else { return Ok(false) };
        let replication_id = &writer.buffered.as_ref().ok_or(FollowError::NeedsCopy)?.replication_id;
        if let Some(ahead) = writer.ahead_offset() {
            // Nothing is mirrored before the shards are level.
            count = count.min(self.queue.partition_point(|queued| queued.offset <= ahead));
            if count == 0 {
                return Err(FollowError::NeedsCopy);
            }
        } else {
            let effects;
            (count, effects) = self.resolve(count, keys)?;
            if !effects.is_empty() {
                (self.log, self.is_log_new) =
                    (EffectLog { replication_id: replication_id.clone(), effects }, true);
            }
        }
        let is_own_log = self.log.replication_id == *replication_id;
        for queued in self.queue.drain(..count) {
            if queued.is_crossing() {
                let effects = if is_own_log { self.log.effects.get(&queued.offset) } else { None };
                writer.push_effects(effects.ok_or(FollowError::NeedsCopy)?, queued.offset)?;
            } else {
                writer.push(&queued.words(), queued.offset)?;
            }
        }
        Ok(true)
    }

    /// The log, once after each batch that has replaced it.
    pub fn new_log(&mut self) -> Option<&EffectLog> {
        std::mem::take(&mut self.is_log_new).then_some(&self.log)
    }

    /// The number of commands in the longest run of whole groups within `wanted`, or else in the first group.
    fn batch_length(&self, wanted: usize) -> Option<usize> {
        let ends_group = |queued: &Queued| queued.ends_group;
        let within = self.queue[..wanted.min(self.queue.len())].iter().rposition(ends_group);
        within.or_else(|| self.queue.iter().position(ends_group)).map(|last| last + 1)
    }

    /// Runs at most the first `count` commands in the mirror. Returns their number, and the effects of their crossings.
    fn resolve(
        &mut self,
        mut count: usize,
        keys: &mut dyn FollowedKeys,
    ) -> Result<(usize, BTreeMap<u64, Vec<u8>>), FollowError> {
        self.batch_max = self.batch_max.saturating_mul(2);
        loop {
            let shorter = self.batch_length(count / 2).filter(|shorter| *shorter < count);
            let batch = &self.queue[..count];
            let names = needed(batch);
            if !names.is_empty() && self.mirror.bytes() > MIRROR_BYTES_MAX {
                self.mirror.retain(&names).map_err(FollowError::Rejected)?;
            }
            let origins = std::array::from_fn(|db_index| Some(db_index as u8));
            let mut run = BatchRun { mirror: &mut self.mirror, keys, origins };
            let is_loaded = run.load(names, shorter.map_or(usize::MAX, |_| LOAD_BYTES_MAX))?;
            let shorter = if is_loaded { None } else { shorter };
            match shorter {
                Some(shorter) => (count, self.batch_max) = (shorter, shorter),
                None => return run.all(batch),
            }
        }
    }
}

/// The names that must be mirrored before a batch: those of its crossings, those that a command writes before a pattern may
/// name them, and all that an earlier command combines with any of these.
fn needed(batch: &[Queued]) -> BTreeSet<&[u8]> {
    let mut names = BTreeSet::new();
    let mut patterns = BTreeSet::new();
    for queued in batch.iter().rev() {
        let is_needed =
            |key| names.contains(key) || patterns.iter().any(|pattern: &KeyPattern<'_>| pattern.matches(key));
        if queued.is_crossing() || queued.keys().any(is_needed) {
            names.extend(queued.keys());
        }
        patterns.extend(queued.patterns());
    }
    names
}

/// Runs one batch in the mirror, while the shards stay at its start.
struct BatchRun<'r> {
    mirror: &'r mut Mirror,
    keys: &'r mut dyn FollowedKeys,
    origins: Origins,
}

impl BatchRun<'_> {
    /// Mirrors names. No command of the batch so far may have named a new one. Returns `false`, without any of the new ones,
    /// if keys are left after `bytes_max`.
    fn load(&mut self, names: BTreeSet<&[u8]>, bytes_max: usize) -> Result<bool, FollowError> {
        let unavailable = |error: TransferError| FollowError::Unavailable(error.to_string());
        let new: Vec<&[u8]> = names.into_iter().filter(|name| !self.mirror.has(name)).collect();
        if new.is_empty() {
            return Ok(true);
        }
        self.mirror.add(&new);
        let used = self.keys.used_databases().map_err(unavailable)?;
        let mut bytes = 0;
        for (db_index, origin) in (0..).zip(self.origins) {
            let Some(origin) = origin.filter(|origin| used.contains(origin)) else { continue };
            let mut reader = ValueReader::DATABASE;
            let mut left = new.clone();
            while let Some(batch) = reader.take(self.keys, origin.into(), &mut left).map_err(unavailable)? {
                for read in batch {
                    let name = read.name.escape_ascii();
                    let unread = |reason| FollowError::Unavailable(format!("the key \"{name}\": {reason}"));
                    let Some(key) = read.key.map_err(unread)? else { continue };
                    bytes += key.payload.len();
                    self.mirror.load(db_index, &key).map_err(FollowError::Rejected)?;
                }
                if bytes > bytes_max && !left.is_empty() {
                    self.mirror.forget(&new).map_err(FollowError::Rejected)?;
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Applies a batch whose [`needed`] names are mirrored. Returns as [`Crossings::resolve`].
    fn all(&mut self, batch: &[Queued]) -> Result<(usize, BTreeMap<u64, Vec<u8>>), FollowError> {
        let mut effects = BTreeMap::new();
        let mut bytes = 0;
        for (at, queued) in batch.iter().enumerate() {
            if let Some(records) = self.one(queued)? {
                bytes += records.len();
                effects.insert(queued.offset, records);
            }
            if queued.ends_group && bytes >= EFFECT_BYTES_MAX {
                return Ok((at + 1, effects));
            }
        }
        Ok((batch.len(), effects))
    }

    /// Applies a command. Returns its effects if it is a crossing.
    fn one(&mut self, queued: &Queued) -> Result<Option<Vec<u8>>, FollowError> {
        let Some(KeyWrite { command, name_length, is_crossing, .. }) = queued.write else { return Ok(None) };
        let rejected = |reason: String| queued.rejected(&reason);
        if command.spec().route == Route::Script {
            let reason = "the source replicates scripts, and not their effects: set lua-replicate-commands";
            return Err(queued.rejected(reason));
        }
        if !queued.keys().all(|key| self.mirror.has(key)) {
            // No later crossing of the batch has one of these keys, or all would be mirrored.
            self.mirror.forget(&queued.keys().collect::<Vec<_>>()).map_err(rejected)?;
            return Ok(None);
        }
        let args = &queued.words()[name_length..];
        if is_crossing {
            self.load_behind_patterns(queued)?;
            return self.mirror.resolve(command, queued.db_index, args).map(Some).map_err(rejected);
        }
        self.mirror.apply(command, queued.db_index, args).map_err(rejected)?;
        match (command, args) {
            (EngineCommand::Flushall, _) => self.origins.fill(None),
            (EngineCommand::Flushdb, _) => self.origins[usize::from(queued.db_index)] = None,
            (EngineCommand::Swapdb, [one, other]) => {
                self.origins.swap(db_index_of(one)?.into(), db_index_of(other)?.into());
            }
            _ => {}
        }
        Ok(None)
    }

    /// Mirrors the keys that the patterns of a SORT name for the elements of its key.
    fn load_behind_patterns(&mut self, queued: &Queued) -> Result<(), FollowError> {
        if queued.patterns().next().is_none() {
            return Ok(());
        }
        let args: [&[u8]; 3] = [&queued.words[1], b"BY", b"nosort"];
        let elements = self.mirror.read(EngineCommand::SortRo, queued.db_index, &args);
        let elements = elements.map_err(|reason| queued.rejected(&reason))?;
        let elements = elements.as_array().unwrap_or_default().iter().filter_map(bytes_of);
        let names: Vec<Vec<u8>> =
            elements.flat_map(|element| queued.patterns().map(|pattern| pattern.key_for(element))).collect();
        self.load(names.iter().map(Vec::as_slice).collect(), usize::MAX).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_names_a_key_without_its_field() {
        for (text, key) in [("w:*", "w:7"), ("u:*:x->name", "u:7:x"), ("a->*->", "a->7->")] {
            let pattern = KeyPattern::of(text.as_bytes()).unwrap();
            assert_eq!(pattern.key_for(b"7"), key.as_bytes());
            assert!(pattern.matches(key.as_bytes()) && !pattern.matches(b"other"));
        }
        assert_eq!(KeyPattern::of(b"#"), None);
    }
}

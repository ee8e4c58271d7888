//! Stores the replies to commands with an idempotency key, so that a retry gets the same reply and is not executed
//! again.
//!
//! A session (`session`) deduplicates retries between a proxy and the shard, for seconds. An idempotency key is chosen
//! by the client: it works through any proxy, for as long as the command specifies. It belongs to a database, not to a
//! user or a numbered database. The records are replicated state: they depend only on the log, and are part of
//! snapshots.
//!
//! Records expire by log time. If a database exceeds [`COUNT_MAX`] or [`BYTES_MAX`], its oldest records are evicted
//! early, but none within [`SURE_MS`]; new idempotency keys are then rejected instead.

pub(crate) mod attempts;
mod key_results;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;
use meridian_command::Protocol;

use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

use attempts::AttemptPages;
pub(crate) use key_results::KeyResults;

/// Maximum number of records.
const COUNT_MAX: usize = 200_000;
/// Maximum bytes of records. The last record added may exceed it.
const BYTES_MAX: usize = 64 << 20;
/// A database with a memory limit keeps records of at most that limit divided by this number, but may always keep
/// [`BYTES_MIN`].
const QUOTA_SHARE: usize = 4;
const BYTES_MIN: usize = 256 << 10;
/// A record is never evicted within this time, although it may expire sooner.
const SURE_MS: u64 = 60_000;
/// Maximum bytes of a stored reply. For a longer one, the record says only that the command was executed.
pub(crate) const REPLY_MAX: usize = 1 << 20;
/// Overhead of a record in bytes, besides its key and reply.
const FRAME: usize = 160;
/// Maximum number of expired records that one entry removes, because its commands wait meanwhile.
const FORGOTTEN_PER_ENTRY: usize = 1000;

/// An idempotency key in its database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IdempotencyKey {
    database: u32,
    key: Bytes,
}

impl IdempotencyKey {
    pub(crate) fn new(database: u32, key: &[u8]) -> IdempotencyKey {
        IdempotencyKey { database, key: Bytes::copy_from_slice(key) }
    }

    /// The key.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The key, without a copy.
    pub(crate) fn shared_key(&self) -> Bytes {
        self.key.clone()
    }
}

/// The stored outcome of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdempotencyRecord {
    /// A hash that identifies the command.
    pub(crate) fingerprint: u128,
    /// The log times at which the command was executed, and at which the record expires.
    pub(crate) since_ms: u64,
    pub(crate) until_ms: u64,
    /// The RESP version of the reply.
    pub(crate) protocol: Protocol,
    /// `None` if the reply was longer than [`REPLY_MAX`].
    pub(crate) reply: Option<Bytes>,
}

impl IdempotencyRecord {
    fn must_stay(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms.min(self.since_ms.saturating_add(SURE_MS))
    }

    fn bytes(&self, name: &IdempotencyKey) -> usize {
        FRAME + name.key.len() + self.reply.as_ref().map_or(0, Bytes::len)
    }
}

/// All idempotency records of a shard.
#[derive(Debug, Default)]
pub(crate) struct IdempotencyRecords {
    known: BTreeMap<IdempotencyKey, (u64, IdempotencyRecord)>,
    /// The keys by the number that each has in `known`, oldest first.
    order: BTreeMap<u64, IdempotencyKey>,
    next: u64,
    bytes: usize,
    shares: BTreeMap<u32, DatabaseRecords>,
    /// The records that hold attempts, which have limits of their own.
    pub(crate) attempts: AttemptPages,
}

/// The idempotency records of one database.
#[derive(Debug, Default)]
struct DatabaseRecords {
    /// The records' numbers, oldest first.
    order: BTreeSet<u64>,
    bytes: usize,
}

impl IdempotencyRecords {
    /// The record under a key, unless it has expired.
    pub(crate) fn get(&self, name: &IdempotencyKey, now_ms: u64) -> Option<&IdempotencyRecord> {
        self.known.get(name).map(|(_, answer)| answer).filter(|answer| answer.until_ms > now_ms)
    }

    /// Evicts records until the database has room for another. Returns false if too many are too recent to evict.
    /// `quota` is the database's memory limit in bytes, 0 for none.
    pub(crate) fn make_room_in(&mut self, database: u32, quota: usize, now_ms: u64) -> bool {
        let bytes_max =
            if quota == 0 { BYTES_MAX } else { (quota / QUOTA_SHARE).clamp(BYTES_MIN, BYTES_MAX) };
        while let Some(share) = self.shares.get(&database)
            && (share.order.len() >= COUNT_MAX || share.bytes >= bytes_max)
            && let Some(name) = share.order.first().and_then(|number| self.order.get(number)).cloned()
        {
            if self.known.get(&name).is_some_and(|(_, oldest)| oldest.must_stay(now_ms)) {
                return false;
            }
            self.remove(&name);
        }
        true
    }

    /// Makes room under limits for the whole shard, as entries without a quota for each database do. Returns false if that
    /// is not
    /// possible.
    pub(crate) fn make_room(&mut self, now_ms: u64) -> bool {
        while self.known.len() >= COUNT_MAX || self.bytes >= BYTES_MAX {
            let Some((_, oldest)) = self.oldest() else { return true };
            if oldest.must_stay(now_ms) {
                return false;
            }
            self.forget_oldest();
        }
        true
    }

    /// Stores a record.
    pub(crate) fn keep(&mut self, name: IdempotencyKey, answer: IdempotencyRecord) {
        if let Some(id) = attempts::id_of(&name) {
            return self.attempts.merge(id, &answer);
        }
        // An expired record may still exist under this key.
        self.remove(&name);
        let bytes = answer.bytes(&name);
        let share = self.shares.entry(name.database).or_default();
        self.bytes += bytes;
        share.bytes += bytes;
        share.order.insert(self.next);
        self.order.insert(self.next, name.clone());
        self.known.insert(name, (self.next, answer));
        self.next += 1;
    }

    /// Stores a record that is moving in from another shard, merging it with a local one. Both shards may have
    /// executed parts of the same command.
    pub(crate) fn merge(&mut self, name: IdempotencyKey, mut answer: IdempotencyRecord, now_ms: u64) {
        if answer.until_ms <= now_ms && attempts::id_of(&name).is_some() {
            return;
        }
        let results = |answer: &IdempotencyRecord| KeyResults::decode(answer.reply.as_ref()?);
        if let Some(own) = self.get(&name, now_ms) {
            if answer.until_ms <= now_ms {
                return;
            }
            if own.fingerprint == answer.fingerprint {
                answer.until_ms = answer.until_ms.max(own.until_ms);
                match (results(own), results(&answer)) {
                    (Some(own), Some(other)) => answer.reply = own.join(other).encode(),
                    _ if own.reply.is_none() => answer.reply = None,
                    _ => {}
                }
            }
        }
        self.keep(name, answer);
    }

    fn remove(&mut self, name: &IdempotencyKey) {
        let Some((number, answer)) = self.known.remove(name) else { return };
        self.order.remove(&number);
        self.bytes -= answer.bytes(name);
        if let Some(share) = self.shares.get_mut(&name.database) {
            share.bytes -= answer.bytes(name);
            share.order.remove(&number);
            if share.order.is_empty() {
                self.shares.remove(&name.database);
            }
        }
    }

    /// Removes expired records from the oldest on, up to the first that has not expired. Returns the affected
    /// databases.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> BTreeSet<u32> {
        self.attempts.sweep(now_ms);
        let mut databases = BTreeSet::new();
        for _ in 0..FORGOTTEN_PER_ENTRY {
            let Some((name, _)) = self.oldest().filter(|(_, oldest)| oldest.until_ms <= now_ms) else {
                break;
            };
            databases.insert(name.database);
            self.forget_oldest();
        }
        databases
    }

    fn oldest(&self) -> Option<(&IdempotencyKey, &IdempotencyRecord)> {
        let (_, name) = self.order.first_key_value()?;
        self.known.get(name).map(|(_, answer)| (name, answer))
    }

    fn forget_oldest(&mut self) {
        if let Some((_, name)) = self.order.pop_first() {
            self.remove(&name);
        }
    }

    /// Approximate bytes of a database's records.
    pub(crate) fn bytes_of(&self, database: u32) -> usize {
        self.shares.get(&database).map_or(0, |share| share.bytes)
    }

    /// Approximate bytes of all records.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.attempts.bytes()
    }

    /// All records, oldest first, and then the pages of attempts.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&IdempotencyKey, &IdempotencyRecord)> {
        self.order
            .values()
            .filter_map(|name| Some((name, &self.known.get(name)?.1)))
            .chain(self.attempts.iter())
    }

    /// The record under a key of a database, even if it has expired.
    pub(crate) fn of(&self, database: u32, key: &Bytes) -> Option<(&IdempotencyKey, &IdempotencyRecord)> {
        let found = self.known.get_key_value(&IdempotencyKey { database, key: key.clone() });
        found.map(|(name, (_, answer))| (name, answer))
    }

    /// The records of a database whose keys sort after `key`, in key order.
    pub(crate) fn behind(
        &self,
        database: u32,
        key: &[u8],
    ) -> impl Iterator<Item = (&IdempotencyKey, &IdempotencyRecord)> {
        let last = IdempotencyKey::new(database, key);
        let behind = self.known.range((Bound::Excluded(last.clone()), Bound::Unbounded));
        let pages = self.attempts.of(database, 0).map(|(_, (name, page))| (name, page));
        behind
            .take_while(move |(name, _)| name.database == database)
            .map(|(name, (_, answer))| (name, answer))
            .chain(pages.skip_while(move |(name, _)| **name <= last))
    }

    /// Removes all records of a database.
    pub(crate) fn forget(&mut self, database: u32) {
        self.shares.remove(&database);
        self.attempts.forget(database);
        let all = IdempotencyKey::new(database, b"")..;
        for (name, (number, answer)) in self.known.extract_if(all, |name, _| name.database == database) {
            self.bytes -= answer.bytes(&name);
            self.order.remove(&number);
        }
    }

    /// Decodes a record that [`encode`] wrote, and stores it.
    pub(crate) fn decode(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        let (name, answer) = decode(input)?;
        self.keep(name, answer);
        Ok(())
    }
}

/// Decodes a record that [`encode`] wrote.
pub(crate) fn decode(input: &mut Input<'_>) -> Result<(IdempotencyKey, IdempotencyRecord), CorruptSnapshot> {
    let database = u32::from_le_bytes(input.array()?);
    let name = IdempotencyKey::new(database, input.bytes()?);
    let fingerprint = u128::from_le_bytes(input.array()?);
    let since_ms = input.u64()?;
    let until_ms = input.u64()?;
    let protocol = match input.byte()? {
        2 => Protocol::Resp2,
        3 => Protocol::Resp3,
        _ => return Err(CorruptSnapshot::Malformed),
    };
    let reply = match input.byte()? {
        0 => None,
        _ => Some(Bytes::copy_from_slice(input.bytes()?)),
    };
    Ok((name, IdempotencyRecord { fingerprint, since_ms, until_ms, protocol, reply }))
}

/// Appends one record: `database u32 | key | fingerprint u128 | since u64 | until u64 | protocol u8 | has reply u8 |
/// reply`.
pub(crate) fn encode(out: &mut Vec<u8>, name: &IdempotencyKey, answer: &IdempotencyRecord) {
    out.extend_from_slice(&name.database.to_le_bytes());
    put_bytes(out, &name.key);
    out.extend_from_slice(&answer.fingerprint.to_le_bytes());
    out.extend_from_slice(&answer.since_ms.to_le_bytes());
    out.extend_from_slice(&answer.until_ms.to_le_bytes());
    out.push(if answer.protocol == Protocol::Resp3 { 3 } else { 2 });
    out.push(u8::from(answer.reply.is_some()));
    if let Some(reply) = &answer.reply {
        put_bytes(out, reply);
    }
}

/// The records that a snapshot has yet to write, as they were when it began.
#[derive(Debug, Default)]
pub(crate) struct RecordsSnapshot {
    rest: std::vec::IntoIter<(IdempotencyKey, IdempotencyRecord)>,
}

impl RecordsSnapshot {
    /// Captures the current records. Replies are shared, not copied.
    pub(crate) fn begin(answers: &IdempotencyRecords) -> RecordsSnapshot {
        let all: Vec<_> = answers.iter().map(|(name, answer)| (name.clone(), answer.clone())).collect();
        RecordsSnapshot { rest: all.into_iter() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.len() == 0
    }

    /// Appends a count (LEB128) and that many records, at least one, until `out` has about `budget` bytes.
    pub(crate) fn chunk(&mut self, out: &mut Vec<u8>, budget: usize) {
        let mut run = Vec::new();
        let mut count = 0;
        while (count == 0 || out.len() + run.len() < budget)
            && let Some((name, answer)) = self.rest.next()
        {
            encode(&mut run, &name, &answer);
            count += 1;
        }
        put_varint(out, count);
        out.append(&mut run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(since_ms: u64, until_ms: u64, reply: &'static [u8]) -> IdempotencyRecord {
        let reply = Some(Bytes::from_static(reply));
        IdempotencyRecord { fingerprint: 1, since_ms, until_ms, protocol: Protocol::Resp2, reply }
    }

    fn name(key: u64) -> IdempotencyKey {
        IdempotencyKey::new(0, &key.to_le_bytes())
    }

    #[test]
    fn an_answer_counts_until_its_time_is_over() {
        let mut answers = IdempotencyRecords::default();
        answers.keep(name(1), answer(0, 100, b"a"));
        answers.keep(name(2), answer(0, 50, b"b"));
        assert!(answers.get(&name(2), 49).is_some() && answers.get(&name(2), 50).is_none());
        answers.keep(name(2), answer(60, 200, b"c"));
        answers.sweep(100);
        let left: Vec<&IdempotencyKey> = answers.iter().map(|(name, _)| name).collect();
        assert_eq!(left, [&name(2)]);
        answers.sweep(200);
        assert_eq!((answers.bytes(), answers.iter().count()), (0, 0));
    }

    #[test]
    fn the_oldest_go_first_but_none_within_a_minute() {
        let mut answers = IdempotencyRecords::default();
        for key in 0..COUNT_MAX as u64 {
            assert!(answers.make_room(key));
            answers.keep(name(key), answer(key, u64::MAX, b""));
        }
        assert!(!answers.make_room(SURE_MS - 1));
        assert!(answers.make_room(SURE_MS));
        assert_eq!((answers.get(&name(0), 0), answers.known.len()), (None, COUNT_MAX - 1));
        let mut large = IdempotencyRecords::default();
        let reply = Bytes::from(vec![b'x'; REPLY_MAX]);
        for key in 0.. {
            if !large.make_room(0) {
                break;
            }
            large.keep(
                name(key),
                IdempotencyRecord { reply: Some(reply.clone()), ..answer(0, u64::MAX, b"") },
            );
        }
        assert!((BYTES_MAX..BYTES_MAX + REPLY_MAX + 1000).contains(&large.bytes()));
    }

    #[test]
    fn answers_read_back_in_their_order() {
        let mut answers = IdempotencyRecords::default();
        answers.keep(name(9), answer(1, 2, b"+OK\r\n"));
        answers
            .keep(name(3), IdempotencyRecord { protocol: Protocol::Resp3, reply: None, ..answer(3, 4, b"") });
        let mut written = RecordsSnapshot::begin(&answers);
        let mut restored = IdempotencyRecords::default();
        while !written.is_empty() {
            let mut chunk = Vec::new();
            written.chunk(&mut chunk, 1);
            let mut input = Input::new(&chunk);
            for _ in 0..input.varint().expect("a count") {
                restored.decode(&mut input).expect("an answer");
            }
            assert!(input.is_empty());
        }
        assert!(restored.iter().eq(answers.iter()));
        assert_eq!(restored.bytes(), answers.bytes());
    }
}

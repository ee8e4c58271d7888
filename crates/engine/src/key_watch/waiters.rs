//! Tracks blocked clients in order of arrival, and the replies that their proxies have not yet acknowledged.
//!
//! A waiter keeps its command's record. When one of its keys is ready, the record is executed again, after the command
//! that made the key ready (`engine/serve.rs`). The reply is *late*: apply returns it as data, and it is kept until
//! the proxy acknowledges it. Only the waiters of claimed sessions take elements (`claims.rs`), and the leader cancels
//! those for which no proxy polls.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_command::{Args, Protocol, ReplyWriter, wire::Records};
use meridian_topology::{Feature, Format};

use super::{
    Claims, Rank,
    claims::AwaitedKey,
    names::{self, KeySet, Names},
};
use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// An unacknowledged late reply is discarded after this time.
const LATE_MS_MAX: u64 = 15 * 60 * 1000;

/// While keys are held, an entry is due after this time, so that an idle shard notices a claim too.
const HELD_RETRY_MS: u64 = 20;

/// Bytes of a waiter besides its command and its keys, and of an awaited key besides its name.
const WAITER_BYTES: usize = 300;
const KEY_BYTES: usize = 400;

/// First byte of the internal reply for a client that has blocked. No reply to a client begins with it.
const PARKED: u8 = 0;

/// Identifies a command by its proxy's session and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub(crate) session: u64,
    pub(crate) sequence: u64,
}

/// The type of value that a key must hold for a waiter to be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaits {
    List,
    SortedSet,
    Stream,
    /// A stream, or the stream's removal, because that also removes its consumer group.
    StreamOrGone,
}

impl Awaits {
    /// Whether a key of this type (`None` if it is missing) causes the command to be retried.
    pub(crate) fn wakes(self, type_name: Option<&str>) -> bool {
        match self {
            Awaits::List => type_name == Some("list"),
            Awaits::SortedSet => type_name == Some("zset"),
            Awaits::Stream => type_name == Some("stream"),
            Awaits::StreamOrGone => true,
        }
    }

    /// Whether serving the command takes something away from other clients. Only XREAD does not.
    pub(crate) fn consumes(self) -> bool {
        self != Awaits::Stream
    }

    fn of(number: u8) -> Option<Awaits> {
        [Awaits::List, Awaits::SortedSet, Awaits::Stream, Awaits::StreamOrGone]
            .get(usize::from(number))
            .copied()
    }
}

/// The reply of a blocking command that finds nothing and may not block. After a timeout, a client gets `*-1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Empty {
    /// `*-1`: BLPOP, XREAD.
    Array,
    /// `$-1`: BLMOVE.
    Bulk,
}

impl Empty {
    pub(crate) fn write(self, reply: &mut ReplyWriter<'_>) {
        match self {
            Empty::Array => reply.null_array(),
            Empty::Bulk => reply.null(),
        }
    }
}

/// A handler's request to block.
#[derive(Debug)]
pub(crate) struct Block<'a> {
    /// The keys to wait for.
    pub(crate) keys: Vec<&'a [u8]>,
    /// The type of value that the keys must hold.
    pub(crate) awaits: Awaits,
    /// The reply on a timeout, or where blocking is not allowed (MULTI, scripts).
    pub(crate) empty: Empty,
    /// The timeout in milliseconds; 0 for none.
    pub(crate) timeout_ms: u64,
    /// Milliseconds after which to retry the command, if it may succeed without any change to the keys.
    pub(crate) look_after_ms: Option<u64>,
    /// Arguments for retries, if they differ from the original ones: XREAD's `$` must keep the id that it first stood
    /// for.
    pub(crate) retry: Option<Vec<Vec<u8>>>,
}

impl Block<'_> {
    /// Units of work to make this request and, unless the client `is_waiting` already, to register and remove it.
    pub(crate) fn price(&self, is_waiting: bool) -> usize {
        let once: usize = self.keys.iter().map(|key| names::price(key)).sum();
        if is_waiting { once } else { 4 * once }
    }
}

/// An owned [`Block`], which outlives its command's arguments.
#[derive(Debug)]
pub(crate) struct Parking {
    pub(crate) keys: Vec<Box<[u8]>>,
    pub(crate) awaits: Awaits,
    pub(crate) empty: Empty,
    pub(crate) timeout_ms: u64,
    pub(crate) look_after_ms: Option<u64>,
    pub(crate) retry: Option<Vec<Vec<u8>>>,
}

impl From<Block<'_>> for Parking {
    fn from(block: Block<'_>) -> Parking {
        let Block { keys, awaits, empty, timeout_ms, look_after_ms, retry } = block;
        let keys = keys.into_iter().map(Into::into).collect();
        Parking { keys, awaits, empty, timeout_ms, look_after_ms, retry }
    }
}

/// A blocked client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) database: u32,
    pub(crate) db_index: u8,
    pub(crate) origin: Origin,
    pub(crate) keys: Vec<Box<[u8]>>,
    pub(crate) awaits: Awaits,
    pub(crate) empty: Empty,
    pub(crate) protocol: Protocol,
    /// The encoded command.
    pub(crate) record: Bytes,
    /// The log time at which the client blocked.
    pub(crate) since_ms: u64,
    /// The log time at which to retry the command, if it may succeed without any change to the keys.
    pub(crate) look_ms: Option<u64>,
}

impl Waiter {
    /// Estimates the memory that the waiter takes, equally on all replicas.
    fn bytes(&self) -> usize {
        WAITER_BYTES
            + self.record.len()
            + self.keys.iter().map(|key| KEY_BYTES + 2 * key.len()).sum::<usize>()
    }

    /// Parses the whole command.
    fn rank(&self, number: u64) -> Rank {
        Rank::of(&self.record).unwrap_or(Rank { since_ms: self.since_ms, number })
    }
}

/// A late reply, and the log time at which it was produced.
type Late = (Bytes, u64);

/// The blocked clients of a shard, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    next: u64,
    known: BTreeMap<u64, Waiter>,
    by_key: Names<BTreeSet<(Rank, u64)>>,
    by_origin: BTreeMap<Origin, u64>,
    /// Retry timers as (time, waiter number), earliest first.
    looks: BTreeSet<(u64, u64)>,
    late: BTreeMap<Origin, Late>,
    pub(crate) claims: Claims,
    /// Awaited keys that the current command has touched. Empty between commands.
    ready: Vec<AwaitedKey>,
    /// The same keys, for lookups.
    is_ready: BTreeSet<AwaitedKey>,
    /// The bytes of each database's waiters.
    bytes: BTreeMap<u32, usize>,
    /// The origin of the current command, if it may block. `None` between commands.
    pub(crate) may_park: Option<Origin>,
    /// The rank that the current command carries from an earlier block.
    pub(crate) rank: Option<Rank>,
    /// The current command's request to block. `None` between commands.
    pub(crate) parking: Option<Parking>,
}

impl Waiter {
    /// Whether any key of the command matches, even one that it does not wait for.
    pub(crate) fn names_any(&self, are_concerned: impl Fn(&[u8]) -> bool) -> bool {
        Records::new(&self.record).flatten().any(|call| call.keys().into_iter().any(&are_concerned))
    }
}

impl Waiters {
    /// Marks a key as ready if clients are blocked on it.
    pub(crate) fn touched(&mut self, database: u32, db_index: u8, key: &[u8]) {
        if self.known.is_empty() || self.by_key.get(database, db_index, key).is_none() {
            return;
        }
        if self.is_ready.insert((database, db_index, key.into())) {
            self.ready.push((database, db_index, key.into()));
        }
    }

    /// Estimates the bytes that a database's waiters take.
    pub(crate) fn bytes_of(&self, database: u32) -> usize {
        self.bytes.get(&database).copied().unwrap_or(0)
    }

    /// An upper bound on the bytes that a command with these arguments adds to [`Waiters::bytes_of`].
    pub(crate) fn bytes_at_most(args: Args<'_>) -> usize {
        2 * WAITER_BYTES + args.iter().map(|arg| KEY_BYTES + 3 * arg.len()).sum::<usize>()
    }

    pub(super) fn keys_among(&self, database: u32, db_index: u8, others: &impl KeySet) -> Vec<Box<[u8]>> {
        self.by_key.keys_among(database, db_index, others)
    }

    /// Whether any key is ready, so that blocked clients may have to be served.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the ready keys, in the order in which they were touched.
    pub(crate) fn take_ready(&mut self) -> Vec<AwaitedKey> {
        self.is_ready.clear();
        std::mem::take(&mut self.ready)
    }

    /// Number of ready keys.
    pub(crate) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Discards all but the first `count` ready keys.
    pub(crate) fn forget_ready(&mut self, count: usize) {
        for key in self.ready.drain(count.min(self.ready.len())..) {
            self.is_ready.remove(&key);
        }
    }

    /// Puts back ready keys that were taken but not yet served.
    pub(crate) fn put_ready(&mut self, keys: Vec<AwaitedKey>) {
        self.is_ready.extend(keys.iter().cloned());
        self.ready.extend(keys);
    }

    /// The rank that the current command gets if it blocks now.
    pub(crate) fn next_rank(&self, now_ms: u64) -> Rank {
        self.rank.unwrap_or(Rank { since_ms: now_ms, number: self.next + 1 })
    }

    /// Whether the current command has blocked before, and is not a waiter of this shard any more.
    pub(crate) fn is_resent(&self) -> bool {
        self.rank.is_some() && self.may_park.is_some_and(|origin| !self.waits(origin))
    }

    /// Registers a waiter.
    pub(crate) fn park(&mut self, waiter: Waiter) {
        self.next += 1;
        let number = self.next;
        self.insert(number, waiter);
    }

    fn insert(&mut self, number: u64, waiter: Waiter) {
        let rank = waiter.rank(number);
        *self.bytes.entry(waiter.database).or_default() += waiter.bytes();
        for key in &waiter.keys {
            let waiting = self.by_key.get_or_insert(waiter.database, waiter.db_index, key, BTreeSet::new);
            waiting.insert((rank, number));
        }
        self.by_origin.insert(waiter.origin, number);
        self.looks.extend(waiter.look_ms.map(|look_ms| (look_ms, number)));
        self.known.insert(number, waiter);
    }

    /// Keeps a waiter in its queue position after an unsuccessful retry, and resets its retry timer. Returns false if
    /// that command is not blocked.
    pub(crate) fn keep(&mut self, origin: Origin, look_ms: Option<u64>) -> bool {
        self.by_origin.get(&origin).copied().is_some_and(|number| self.set_look(number, look_ms))
    }

    /// Sets a waiter's retry timer. Returns false if there is no waiter with that number.
    fn set_look(&mut self, number: u64, look_ms: Option<u64>) -> bool {
        let Some(waiter) = self.known.get_mut(&number) else { return false };
        if let Some(old_ms) = std::mem::replace(&mut waiter.look_ms, look_ms) {
            self.looks.remove(&(old_ms, number));
        }
        self.looks.extend(look_ms.map(|look_ms| (look_ms, number)));
        true
    }

    /// The earliest time at which an empty entry may serve a waiter. `last_ms` is the time of the last entry.
    pub(crate) fn next_due_ms(&self, last_ms: u64) -> Option<u64> {
        let look_ms = self.looks.first().map(|(look_ms, _)| *look_ms);
        if !self.claims.holds_keys() {
            return look_ms;
        }
        Some(last_ms.saturating_add(HELD_RETRY_MS).min(look_ms.unwrap_or(u64::MAX)))
    }

    /// Takes the claims of the next entry, and marks the keys that are no longer held as ready.
    pub(crate) fn begin_entry(&mut self, claims: Option<&[[u8; 8]]>) {
        self.claims.begin_entry(claims);
        if !self.claims.holds_keys() {
            return;
        }
        let has_waiters = |session| {
            let origins = Origin { session, sequence: 0 }..=Origin { session, sequence: u64::MAX };
            self.by_origin.range(origins).next().is_some()
        };
        for (database, db_index, key) in self.claims.release(has_waiters) {
            self.touched(database, db_index, &key);
        }
    }

    /// Fires the retry timers that are due. This marks their keys as ready, so all waiters on those keys are retried.
    pub(crate) fn look_again(&mut self, now_ms: u64) {
        let due = self.looks.iter().take_while(|(look_ms, _)| *look_ms <= now_ms);
        for number in due.map(|(_, number)| *number).collect::<Vec<_>>() {
            self.set_look(number, None);
            let Some(waiter) = self.known.get(&number) else { continue };
            let database = waiter.database;
            let db_index = waiter.db_index;
            let keys = waiter.keys.clone();
            for key in &keys {
                self.touched(database, db_index, key);
            }
        }
    }

    /// Moves the retry timers of a database that are due before `until_ms` to that time.
    pub(crate) fn postpone(&mut self, database: u32, until_ms: u64) {
        let early = self.looks.range(..(until_ms, 0)).map(|(_, number)| *number);
        let own =
            early.filter(|number| self.known.get(number).is_some_and(|waiter| waiter.database == database));
        for number in own.collect::<Vec<_>>() {
            self.set_look(number, Some(until_ms));
        }
    }

    /// The numbers of the waiters on a key, in the order in which they are served.
    pub(crate) fn of_key(&self, database: u32, db_index: u8, key: &[u8]) -> Vec<u64> {
        self.by_key
            .get(database, db_index, key)
            .map_or_else(Vec::new, |waiting| waiting.iter().map(|(_, number)| *number).collect())
    }

    /// Whether any client is blocked on a key.
    pub(crate) fn is_awaited(&self, database: u32, db_index: u8, key: &[u8]) -> bool {
        self.by_key.get(database, db_index, key).is_some()
    }

    /// The waiter with this number, if it is still blocked.
    pub(crate) fn get(&self, number: u64) -> Option<&Waiter> {
        self.known.get(&number)
    }

    /// All waiters.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Waiter> {
        self.known.values()
    }

    /// Removes a waiter by its number.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.known.remove(&number)?;
        let rank = waiter.rank(number);
        match self.bytes_of(waiter.database) - waiter.bytes() {
            0 => self.bytes.remove(&waiter.database),
            left => self.bytes.insert(waiter.database, left),
        };
        self.by_origin.remove(&waiter.origin);
        if let Some(look_ms) = waiter.look_ms {
            self.looks.remove(&(look_ms, number));
        }
        for key in &waiter.keys {
            if let Some(waiting) = self.by_key.get_mut(waiter.database, waiter.db_index, key) {
                waiting.remove(&(rank, number));
                if waiting.is_empty() {
                    self.by_key.remove(waiter.database, waiter.db_index, key);
                }
            }
        }
        Some(waiter)
    }

    /// Removes all blocked clients of a database. A later poll for one of them reports it as unknown.
    pub(crate) fn end_all(&mut self, database: u32) {
        let numbers = self.known.iter().filter(|(_, waiter)| waiter.database == database);
        for number in numbers.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }

    /// Removes the blocked clients that wait for a matching key. The destination of a `BLMOVE` counts too.
    pub(crate) fn end_some(&mut self, format: Format, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        let concerned = self.known.iter().filter(|(_, waiter)| {
            waiter.database == database
                && (waiter.keys.iter().any(|key| are_concerned(key))
                    || format.has(Feature::SlotOwnership) && waiter.names_any(&are_concerned))
        });
        for number in concerned.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }

    /// Removes a waiter by its command's origin.
    pub(crate) fn cancel(&mut self, origin: Origin) -> Option<Waiter> {
        let number = *self.by_origin.get(&origin)?;
        self.remove(number)
    }

    /// Stores a waiter's late reply.
    pub(crate) fn answered(&mut self, origin: Origin, reply: Bytes, now_ms: u64) {
        self.late.insert(origin, (reply, now_ms));
    }

    /// A waiter's late reply, unless it has been discarded.
    pub(crate) fn late(&self, origin: Origin) -> Option<&Bytes> {
        self.late.get(&origin).map(|(reply, _)| reply)
    }

    /// Whether that command is blocked.
    pub(crate) fn waits(&self, origin: Origin) -> bool {
        self.by_origin.contains_key(&origin)
    }

    /// Removes a late reply that the proxy has received.
    pub(crate) fn forget(&mut self, origin: Origin) -> Option<Bytes> {
        self.late.remove(&origin).map(|(reply, _)| reply)
    }

    pub(super) fn sweep(&mut self, now_ms: u64) {
        self.late.retain(|_, (_, made_ms)| now_ms.saturating_sub(*made_ms) <= LATE_MS_MAX);
    }

    /// Whether no client has ever blocked.
    pub(super) fn is_pristine(&self) -> bool {
        self.next == 0
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.next);
        put_varint(out, self.known.len() as u64);
        for (number, waiter) in &self.known {
            put_varint(out, *number);
            put_varint(out, u64::from(waiter.database));
            out.push(waiter.db_index);
            put_varint(out, waiter.origin.session);
            put_varint(out, waiter.origin.sequence);
            out.push(waiter.awaits as u8);
            out.push(waiter.empty as u8);
            out.push(u8::from(waiter.protocol == Protocol::Resp3));
            put_varint(out, waiter.since_ms);
            put_bytes(out, &waiter.record);
            put_varint(out, waiter.keys.len() as u64);
            for key in &waiter.keys {
                put_bytes(out, key);
            }
        }
        put_varint(out, self.late.len() as u64);
        for (origin, (reply, made_ms)) in &self.late {
            put_varint(out, origin.session);
            put_varint(out, origin.sequence);
            put_bytes(out, reply);
            put_varint(out, *made_ms);
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<Waiters, CorruptSnapshot> {
        let mut waiters = Waiters { next: input.varint()?, ..Waiters::default() };
        for _ in 0..input.varint()? {
            let number = input.varint()?;
            let database = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let db_index = input.byte()?;
            let origin = Origin { session: input.varint()?, sequence: input.varint()? };
            let awaits = Awaits::of(input.byte()?).ok_or(CorruptSnapshot::Malformed)?;
            let empty = if input.byte()? == 0 { Empty::Array } else { Empty::Bulk };
            let protocol = if input.byte()? == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
            let since_ms = input.varint()?;
            let record = Bytes::copy_from_slice(input.bytes()?);
            let mut keys = Vec::new();
            for _ in 0..input.varint()? {
                keys.push(input.bytes()?.into());
            }
            let waiter = Waiter {
                database,
                db_index,
                origin,
                keys,
                awaits,
                empty,
                protocol,
                record,
                since_ms,
                look_ms: None,
            };
            if number > waiters.next {
                return Err(CorruptSnapshot::Malformed);
            }
            waiters.insert(number, waiter);
        }
        for _ in 0..input.varint()? {
            let origin = Origin { session: input.varint()?, sequence: input.varint()? };
            let reply = Bytes::copy_from_slice(input.bytes()?);
            waiters.late.insert(origin, (reply, input.varint()?));
        }
        Ok(waiters)
    }

    /// Whether any waiter has a retry timer.
    pub(crate) fn has_looks(&self) -> bool {
        !self.looks.is_empty()
    }

    /// Appends the retry timers.
    pub(crate) fn encode_looks(&self, out: &mut Vec<u8>) {
        put_varint(out, self.looks.len() as u64);
        for (look_ms, number) in &self.looks {
            put_varint(out, *look_ms);
            put_varint(out, *number);
        }
    }

    /// Decodes the output of [`Waiters::encode_looks`]. The waiters must have been decoded first.
    pub(crate) fn decode_looks(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let look_ms = input.varint()?;
            if !self.set_look(input.varint()?, Some(look_ms)) {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        Ok(())
    }
}

/// Appends the internal reply for a client that has blocked: its empty reply, origin and timeout, and the record to
/// resend if the shard forgets it.
pub(crate) fn parked_reply(waiter: &Waiter, timeout_ms: u64, reply: &mut Vec<u8>) {
    reply.extend_from_slice(&[PARKED, waiter.empty as u8]);
    for number in [waiter.origin.session, waiter.origin.sequence, timeout_ms] {
        reply.extend_from_slice(&number.to_le_bytes());
    }
    reply.extend_from_slice(&waiter.record);
}

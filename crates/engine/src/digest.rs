//! Computes a digest of the whole logical state. It is equal on replicas that applied the same entries, whether they
//! replayed the whole log or started from a snapshot.
//!
//! It covers the time, settings, keys with their expiry, encoding and value, slot move state, watches and blocked
//! clients, replies stored under idempotency keys, and the progress of sessions. It omits the memory layout of records
//! and tables, the access times of keys (each replica tracks its own), and the bytes of cached replies (which may
//! reveal such replica-local facts). The digest is the sum of the hashes of all parts, so their order does not matter.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
};

use meridian_topology::{DatabaseId, Slot, slot_of};
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::{
    engine::ExportChunk,
    idempotency,
    keyspace::{SlotKeys, Store},
    session::Sessions,
    snapshot::{
        CorruptSnapshot, Input, LargeRecord, RunHead, decode_record, encode_record, encode_record_head,
    },
};

/// Number of consecutive slots of a database that share one sum in a digest.
pub const RUN_SLOTS: u16 = 64;
/// Maximum number of per-key sums in a digest. The keys that sort first are kept.
const KEYS_MAX: usize = 100_000;
/// A per-key sum is identified by at most this many leading bytes of the key.
const KEY_BYTES_MAX: usize = 256;

/// A part of the state that has its own sum.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DigestPart {
    /// State other than keys, identified by name.
    Other(String),
    /// The keys of a database in [`RUN_SLOTS`] slots.
    Slots {
        /// The database.
        database: DatabaseId,
        /// The first of the slots.
        first: u16,
    },
    /// A single key. It is also included in the sum of its slots.
    Key {
        /// The database.
        database: DatabaseId,
        /// The numbered database, 0 to 15.
        db_index: u8,
        /// The leading bytes of the key.
        key: Vec<u8>,
    },
}

/// The hash sums of the state as of one entry. See [`Engine::begin_digest`](crate::Engine::begin_digest).
#[derive(Debug, Default)]
pub struct Digest {
    /// The sum of each part. Empty parts are omitted.
    pub sums: BTreeMap<DigestPart, u128>,
    /// Whether keys after the last one in `sums` were omitted.
    pub is_cut: bool,
    /// The runs of slots whose keys get individual sums, by database and first slot.
    detail: BTreeSet<(DatabaseId, u16)>,
    keys: usize,
    /// The large record that is being hashed, with the cursor of its next piece.
    large: Option<(LargeRecord, u64, SipHasher13)>,
}

fn hasher() -> SipHasher13 {
    SipHasher13::new_with_keys(0x6d65_7269_6469_616e, 0x6469_6765_7374)
}

/// A hasher that is seeded with a record's database, ready for the record's bytes.
fn record_hasher(database: u32, db_index: u8) -> SipHasher13 {
    let mut hasher = hasher();
    hasher.write(b"k");
    hasher.write(&database.to_le_bytes());
    hasher.write(&[db_index]);
    hasher
}

impl Digest {
    /// Starts a digest with the sums of all state except keys.
    pub(crate) fn begin(
        store: &Store,
        sessions: &Sessions,
        time_ms: u64,
        detail: BTreeSet<(DatabaseId, u16)>,
    ) -> Digest {
        let mut sums: BTreeMap<&str, u128> = BTreeMap::new();
        other_parts(store, sessions, time_ms, |name, bytes| {
            let sum = sums.entry(name).or_default();
            *sum = sum.wrapping_add(hasher().hash(bytes).as_u128());
        });
        let sums = sums.into_iter().map(|(name, sum)| (DigestPart::Other(name.to_owned()), sum)).collect();
        Digest { sums, detail, ..Digest::default() }
    }

    /// Adds the digest of other slots. Replicas that are equal in both have equal results.
    pub fn merge(&mut self, other: Digest) {
        let end =
            |digest: &Digest| if digest.is_cut { digest.sums.keys().next_back().cloned() } else { None };
        let end = end(self).into_iter().chain(end(&other)).min();
        for (part, sum) in other.sums {
            let own = self.sums.entry(part).or_default();
            *own = own.wrapping_add(sum);
        }
        if let Some(end) = end {
            self.sums.retain(|part, _| *part <= end);
            self.is_cut = true;
        }
    }

    /// The sum of the whole state.
    pub fn total(&self) -> u128 {
        let parts = self.sums.iter().filter(|(part, _)| !matches!(part, DigestPart::Key { .. }));
        parts.fold(0, |total, (_, sum)| total.wrapping_add(*sum))
    }

    /// Hashes the next piece of `copied`, and returns its size in bytes; `None` after the last. Needs no access to the
    /// engine, and may wait for the disk.
    ///
    /// # Errors
    /// As [`ExportChunk::next_items`], and if a record in memory is so corrupt that its encoding cannot be decoded.
    pub fn add_next(&mut self, copied: &mut ExportChunk) -> Result<Option<usize>, CorruptSnapshot> {
        let chunk = copied.take_chunk();
        if !chunk.is_empty() {
            return self.add_chunk(&chunk).map(|()| Some(chunk.len()));
        }
        let mut piece = Vec::new();
        let (record, cursor, mut hasher) = match self.large.take() {
            Some(begun) => begun,
            None => {
                let Some(record) = copied.next_large() else { return Ok(copied.read_more()?.then_some(0)) };
                encode_record_head(&mut piece, record.value.kind, &record.key, record.expiry);
                let hasher = record_hasher(record.database, record.db_index);
                (record, 0, hasher)
            }
        };
        let next = record.value.encode(cursor, &mut piece);
        hasher.write(&piece);
        match next {
            Some(next) => self.large = Some((record, next, hasher)),
            None => self.add(record.database, record.db_index, slot_of(&record.key), &record.key, &hasher),
        }
        Ok(Some(piece.len()))
    }

    fn add_chunk(&mut self, chunk: &[u8]) -> Result<(), CorruptSnapshot> {
        let mut input = Input::new(chunk);
        while !input.is_empty() {
            let Some(run) = RunHead::next(&mut input)? else { break };
            for _ in 0..run.count {
                let start = chunk.len() - input.len();
                let record = decode_record(&mut input)?;
                let mut hasher = record_hasher(run.database, run.db_index);
                hasher.write(&chunk[start..chunk.len() - input.len()]);
                self.add(run.database, run.db_index, run.slot, record.key(), &hasher);
            }
        }
        Ok(())
    }

    fn add(&mut self, database: u32, db_index: u8, slot: Slot, key: &[u8], hasher: &SipHasher13) {
        let database = DatabaseId(database);
        let first = slot.number() / RUN_SLOTS * RUN_SLOTS;
        let hash = hasher.finish128().as_u128();
        let sum = self.sums.entry(DigestPart::Slots { database, first }).or_default();
        *sum = sum.wrapping_add(hash);
        if !self.detail.contains(&(database, first)) {
            return;
        }
        let part = DigestPart::Key { database, db_index, key: key[..key.len().min(KEY_BYTES_MAX)].to_vec() };
        self.keys += usize::from(!self.sums.contains_key(&part));
        let sum = self.sums.entry(part).or_default();
        *sum = sum.wrapping_add(hash);
        if self.keys > KEYS_MAX {
            self.sums.pop_last();
            (self.keys, self.is_cut) = (KEYS_MAX, true);
        }
    }
}

/// Computes the [total](Digest::total) in one pass.
pub(crate) fn digest(store: &Store, sessions: &Sessions, time_ms: u64) -> u128 {
    let mut sum = 0_u128;
    let mut bytes = Vec::new();
    other_parts(store, sessions, time_ms, |_, bytes| sum = sum.wrapping_add(hasher().hash(bytes).as_u128()));
    for (database, db_index, keyspace) in store.keyspaces() {
        for record in keyspace.slots().flat_map(SlotKeys::iter) {
            bytes.clear();
            encode_record(&mut bytes, &record);
            let mut hasher = record_hasher(database, db_index);
            hasher.write(&bytes);
            sum = sum.wrapping_add(hasher.finish128().as_u128());
        }
    }
    sum
}

/// Calls `each` with the name and the encoding of every part of the state other than keys. Empty parts are skipped.
fn other_parts(store: &Store, sessions: &Sessions, time_ms: u64, mut each: impl FnMut(&'static str, &[u8])) {
    let shared = &store.shared;
    let mut bytes = Vec::new();
    let mut part = |name: &'static str, encode: &dyn Fn(&mut Vec<u8>)| {
        bytes.clear();
        encode(&mut bytes);
        if !bytes.is_empty() {
            bytes.extend_from_slice(name.as_bytes());
            each(name, &bytes);
        }
    };
    part("time", &|out| out.extend(time_ms.to_le_bytes()));
    part("real time", &|out| shared.real_time.encode(out));
    part("settings", &|out| shared.settings.encode(out));
    part("settings of databases", &|out| Store::encode_own_settings(&store.databases, out));
    part("limits of work", &|out| Store::encode_work_limits(&store.databases, out));
    part("search indexes", &|out| shared.catalogs.encode(out));
    part("fences", &|out| Store::encode_fences(&store.databases, out));
    part("moves", &|out| Store::encode_homes(&store.databases, out));
    part("transactions", &|out| shared.transactions.encode(&store.databases, time_ms, out));
    if !shared.key_watch.is_empty() {
        part("watches and blocked clients", &|out| shared.key_watch.encode(out));
    }
    if shared.key_watch.watched.has_recent() {
        part("recent changes", &|out| shared.key_watch.watched.encode_recent(out));
    }
    if shared.key_watch.waiters.has_looks() {
        part("timers of blocked clients", &|out| shared.key_watch.waiters.encode_looks(out));
    }
    if shared.key_watch.waiters.claims.holds_keys() {
        part("keys of suspended clients", &|out| shared.key_watch.waiters.claims.encode(out));
    }
    if !shared.scripts.is_empty() {
        part("scripts", &|out| shared.scripts.encode(out));
    }
    if !shared.throttle.is_empty() {
        part("deferrals", &|out| shared.throttle.encode(out));
    }
    if !shared.durability.is_default() {
        part("durability", &|out| shared.durability.encode(out));
    }
    if shared.archive.timeline != 0 {
        part("archive", &|out| shared.archive.encode(out));
    }
    if !shared.archive.lineage.is_empty() {
        part("lineage", &|out| shared.archive.lineage.encode(out));
    }
    if shared.archive.has_newest() {
        part("newest databases", &|out| shared.archive.encode_newest(out));
    }
    for (name, answer) in shared.answers.iter() {
        part("idempotency records", &|out| idempotency::encode(out, name, answer));
    }
    for (id, session) in sessions.iter() {
        let numbers =
            [id, session.last, session.used_ms, session.blocks.front().map_or(0, |block| block.first)];
        part("sessions", &|out| out.extend(numbers.into_iter().flat_map(u64::to_le_bytes)));
    }
}

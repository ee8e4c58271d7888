//! Encodes the messages of *programs*: scripts and commands that need the keys of several shards at once. One shard runs a
//! program on copies of locked keys. The router's README describes the steps.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ShardId, Slot};

use super::{
    Replies, TransactionId,
    transaction::{put, take, take_all, take_shard},
};
use crate::ReplyError;

/// The summands of the number that encodes the scope of a [`KeySelection`].
const COVERS_ALL: u64 = 1;
const LOCKS_ALL: u64 = 2;
const ONE_SCAN: u64 = 4;
/// The flags of a [`RunHead`].
const IS_BATCH: u64 = 1;
const SCANS_RANGES: u64 = 2;
const IS_LONG: u64 = 4;
const FRAMES_REPLIES: u64 = 8;

/// The keys that a program may use, in all numbered databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySelection {
    /// Keys by name. They need not exist.
    pub keys: BTreeSet<Vec<u8>>,
    /// Glob patterns, for KEYS, SCAN and SORT.
    pub patterns: BTreeSet<Vec<u8>>,
    /// The whole database is locked. Patterns, scans and flushes need that.
    pub is_whole: bool,
    /// A command covers all keys, so the selected ones are copied even if they are large. Implies `is_whole`.
    pub covers_all: bool,
    /// The ranges whose key names a script needs, by the record of a `SCAN` that has only its filters as arguments.
    pub scans: BTreeMap<Vec<u8>, ScanRange>,
    /// The keys that are copied even if they are large. The other large ones stay at their shards, as *remote* keys.
    pub copied: BTreeSet<Vec<u8>>,
    /// The records of the commands that the last run has called on each remote key.
    pub calls: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The idempotency keys whose records other shards than the host may have: that of a command that splits by key, or
    /// those of a batch.
    pub idempotency_keys: BTreeSet<Vec<u8>>,
}

/// The keys that each shard looks at for the `SCAN` calls of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanRange {
    /// The cursor of the first.
    pub cursor: u64,
    /// Their number.
    pub count: u64,
}

/// The third argument of `TX-FETCH`: a shard's part of the memory that the copies of all shards may take together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyAllowance {
    /// The bytes that other shards have copied.
    pub used: u64,
    /// The number of shards that share the rest.
    pub shards: u64,
}

/// The first argument of `TX-FETCH` and `TX-RUN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunHead {
    /// The attempt that holds the locks.
    pub id: TransactionId,
    /// The time at which the program runs, in Unix milliseconds.
    pub time_ms: u64,
    /// The highest [fill](super::PreparePoint::fill) of its shards.
    pub fill: u64,
    /// The program's commands need not be one transaction. It ends early where a shard would pause between them, and its
    /// reply is then a shorter array.
    pub is_batch: bool,
    /// The batch does not end early for a blocked client, like a [long one](super::PrepareKind::LongBatch).
    pub is_long: bool,
    /// Each reply of the batch is a bulk string, which begins with the report of its scripts.
    pub frames_replies: bool,
    /// The coordinator knows [`KeySelection::scans`].
    pub scans_ranges: bool,
    /// The shard that runs it.
    pub host: ShardId,
    /// The last slot of each range with its shard, in ascending order.
    pub slots: Vec<(u64, ShardId)>,
}

/// One shard's share of a program's writes, as arguments of `TX-PREPARE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramWrites {
    /// The shard.
    pub shard: ShardId,
    /// The commands.
    pub records: Vec<u8>,
    /// Their time, random numbers and expected replies. Only shards read it.
    pub terms: Vec<u8>,
}

/// The outcome of a run that had all its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProgramResult {
    /// The reply for the client.
    pub reply: Vec<u8>,
    /// The writes, by shard.
    pub writes: Vec<ProgramWrites>,
}

/// The error with which a shard of this [fill](super::PreparePoint::fill) refuses the commands that need memory.
pub fn memory_error(fill: u64) -> Option<ReplyError> {
    match fill {
        0 => None,
        1 => Some(ReplyError::OUT_OF_MEMORY),
        _ => Some(ReplyError::OUT_OF_MEMORY.of_quota()),
    }
}

/// The glob pattern for the keys that begin with `prefix`.
pub fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    prefix.iter().flat_map(|byte| [b'\\', *byte]).chain(*b"*").collect()
}

impl KeySelection {
    /// Adds another selection, whose calls and scans replace the earlier ones.
    pub fn extend(&mut self, other: KeySelection) {
        self.keys.extend(other.keys);
        self.patterns.extend(other.patterns);
        self.is_whole |= other.is_whole;
        self.covers_all |= other.covers_all;
        self.scans.extend(other.scans);
        // A remote key may have been selected by a pattern alone.
        self.keys.extend(other.copied.iter().chain(other.calls.keys()).cloned());
        self.copied.extend(other.copied);
        self.calls.extend(other.calls);
    }

    /// Whether it names anything to lock.
    pub fn needs_locks(&self) -> bool {
        self.is_whole || !self.keys.is_empty()
    }

    /// Encodes the selection.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let counts = [self.patterns.len(), self.copied.len(), self.calls.len(), self.idempotency_keys.len()];
        // Format 6 knows no scans, and takes any other number than 0 for `covers_all`.
        let scope = if self.covers_all { COVERS_ALL } else { u64::from(self.is_whole) * LOCKS_ALL };
        put(&mut out, counts.map(|count| count as u64));
        put(&mut out, [scope + self.scans.len() as u64 * ONE_SCAN]);
        put(&mut out, self.scans.values().flat_map(|range| [range.cursor, range.count]));
        let calls = self.calls.iter().flat_map(|(key, records)| [key, records]);
        let texts = self
            .scans
            .keys()
            .chain(&self.patterns)
            .chain(&self.copied)
            .chain(calls)
            .chain(&self.idempotency_keys)
            .chain(&self.keys);
        texts.for_each(|text| Replies::put(&mut out, text));
        out
    }

    /// Decodes the output of [`KeySelection::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<KeySelection> {
        let mut count = || usize::try_from(take(&mut rest)?).ok();
        let [patterns, copied, calls, idempotency_keys] = [count()?, count()?, count()?, count()?];
        let scope = take(&mut rest)?;
        let ranges: Vec<ScanRange> = (0..scope / ONE_SCAN)
            .map(|_| Some(ScanRange { cursor: take(&mut rest)?, count: take(&mut rest)? }))
            .collect::<Option<_>>()?;
        let mut frames = Replies::new(rest);
        let mut texts = frames.by_ref().map(<[u8]>::to_vec);
        let selection = KeySelection {
            is_whole: scope != 0,
            covers_all: scope & COVERS_ALL != 0,
            scans: ranges.into_iter().map(|range| Some((texts.next()?, range))).collect::<Option<_>>()?,
            patterns: texts.by_ref().take(patterns).collect(),
            copied: texts.by_ref().take(copied).collect(),
            calls: (0..calls).map(|_| texts.next().zip(texts.next())).collect::<Option<_>>()?,
            idempotency_keys: texts.by_ref().take(idempotency_keys).collect(),
            keys: texts.collect(),
        };
        frames.rest().is_empty().then_some(selection)
    }
}

impl CopyAllowance {
    /// The bytes that the shard may copy, of `limit` for all.
    pub fn of(self, limit: usize) -> usize {
        ((limit as u64).saturating_sub(self.used) / self.shards.max(1)) as usize
    }

    /// Encodes the allowance.
    pub fn encode(self) -> Vec<u8> {
        [self.used, self.shards].map(u64::to_le_bytes).concat()
    }

    /// Decodes the output of [`CopyAllowance::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<CopyAllowance> {
        Some(CopyAllowance { used: take(&mut rest)?, shards: take(&mut rest)? })
    }
}

impl RunHead {
    /// The shard of a slot.
    pub fn owner(&self, slot: Slot) -> ShardId {
        let at = self.slots.partition_point(|(last, _)| *last < slot.number().into());
        self.slots.get(at).map_or(self.host, |(_, shard)| *shard)
    }

    /// Encodes the head.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.id.put(&mut out);
        let flags = u64::from(self.is_batch) * IS_BATCH
            + u64::from(self.scans_ranges) * SCANS_RANGES
            + u64::from(self.is_long) * IS_LONG
            + u64::from(self.frames_replies) * FRAMES_REPLIES;
        put(&mut out, [self.time_ms, self.fill, flags, self.host.0.into()]);
        put(&mut out, self.slots.iter().flat_map(|(last, shard)| [*last, shard.0.into()]));
        out
    }

    /// Decodes the output of [`RunHead::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<RunHead> {
        let id = TransactionId::take(&mut rest)?;
        let time_ms = take(&mut rest)?;
        let fill = take(&mut rest)?;
        let flags = take(&mut rest)?;
        let host = take_shard(&mut rest)?;
        Some(RunHead {
            id,
            time_ms,
            fill,
            is_batch: flags & IS_BATCH != 0,
            is_long: flags & IS_LONG != 0,
            frames_replies: flags & FRAMES_REPLIES != 0,
            scans_ranges: flags & SCANS_RANGES != 0,
            host,
            slots: take_all(rest, |rest| Some((take(rest)?, take_shard(rest)?)))?,
        })
    }
}

impl ProgramResult {
    /// Encodes the result.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        Replies::put(&mut out, &self.reply);
        for ProgramWrites { shard, records, terms } in &self.writes {
            for field in [&shard.0.to_le_bytes()[..], records, terms] {
                Replies::put(&mut out, field);
            }
        }
        out
    }

    /// Decodes the output of [`ProgramResult::encode`].
    pub fn decode(bytes: &[u8]) -> Option<ProgramResult> {
        let mut fields = Replies::new(bytes);
        let mut result = ProgramResult { reply: fields.next()?.to_vec(), writes: Vec::new() };
        while !fields.rest().is_empty() {
            let shard = ShardId(u32::from_le_bytes(fields.next()?.try_into().ok()?));
            let records = fields.next()?.to_vec();
            result.writes.push(ProgramWrites { shard, records, terms: fields.next()?.to_vec() });
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_back() {
        let selection = KeySelection {
            idempotency_keys: [b"once".to_vec(), b"again".to_vec()].into(),
            keys: [b"".to_vec(), b"key".to_vec()].into(),
            patterns: [b"a*".to_vec()].into(),
            is_whole: true,
            covers_all: false,
            scans: [(b"filter".to_vec(), ScanRange { cursor: 7, count: 10 })].into(),
            copied: [b"key".to_vec()].into(),
            calls: [(b"list".to_vec(), b"records".to_vec())].into(),
        };
        assert_eq!(KeySelection::decode(&selection.encode()), Some(selection));
        let id = TransactionId { age_ms: 1, number: 2, expires_ms: 3 };
        let head = RunHead {
            is_batch: true,
            is_long: true,
            frames_replies: true,
            scans_ranges: true,
            id,
            time_ms: 4,
            fill: 1,
            host: ShardId(5),
            slots: vec![(99, ShardId(5)), (16383, ShardId(6))],
        };
        assert_eq!(RunHead::decode(&head.encode()), Some(head.clone()));
        assert_eq!([99, 100].map(|slot| head.owner(Slot::new(slot).unwrap()).0), [5, 6]);
        let writes =
            ProgramWrites { shard: ShardId(6), records: b"records".to_vec(), terms: b"terms".to_vec() };
        let result = ProgramResult { reply: b"+OK\r\n".to_vec(), writes: vec![writes] };
        let bytes = result.encode();
        assert_eq!(ProgramResult::decode(&bytes), Some(result));
        assert_eq!(ProgramResult::decode(&bytes[..bytes.len() - 1]), None);
    }
}

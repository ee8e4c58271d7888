//! Encodes the messages of *programs*: scripts and commands that need the keys of several shards at once. One shard runs a
//! program on copies of locked keys. The router's README describes the steps.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ShardId, Slot};

use super::{
    Replies, TransactionId,
    transaction::{put, take, take_all, take_shard},
};

/// The keys that a program may use, in all numbered databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySelection {
    /// Keys by name. They need not exist.
    pub keys: BTreeSet<Vec<u8>>,
    /// Glob patterns, for KEYS, SCAN and SORT.
    pub patterns: BTreeSet<Vec<u8>>,
    /// The whole database is locked. Patterns and flushes need that.
    pub is_whole: bool,
    /// The keys that are copied even if they are large. The other large ones stay at their shards, as *remote* keys.
    pub copied: BTreeSet<Vec<u8>>,
    /// The records of the commands that the last run has called on each remote key.
    pub calls: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The idempotency key of a command that splits by key. Each shard may have executed its share under it.
    pub idempotency_key: Option<Vec<u8>>,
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
    /// The shard that runs it.
    pub home: ShardId,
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

/// The glob pattern for the keys that begin with `prefix`.
pub fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    prefix.iter().flat_map(|byte| [b'\\', *byte]).chain([b'*']).collect()
}

impl KeySelection {
    /// Adds another selection, whose calls replace the earlier ones.
    pub fn extend(&mut self, other: KeySelection) {
        self.keys.extend(other.keys);
        self.patterns.extend(other.patterns);
        self.is_whole |= other.is_whole;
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
        let counts =
            [self.patterns.len(), self.copied.len(), self.calls.len(), self.idempotency_key.iter().len()];
        put(&mut out, counts.map(|count| count as u64).into_iter().chain([self.is_whole.into()]));
        let calls = self.calls.iter().flat_map(|(key, records)| [key, records]);
        let texts = self
            .patterns
            .iter()
            .chain(&self.copied)
            .chain(calls)
            .chain(&self.idempotency_key)
            .chain(&self.keys);
        texts.for_each(|text| Replies::put(&mut out, text));
        out
    }

    /// Decodes the output of [`KeySelection::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<KeySelection> {
        let mut count = || usize::try_from(take(&mut rest)?).ok();
        let [patterns, copied, calls, has_key, is_whole] = [count()?, count()?, count()?, count()?, count()?];
        let mut frames = Replies::new(rest);
        let mut texts = frames.by_ref().map(<[u8]>::to_vec);
        let selection = KeySelection {
            is_whole: is_whole != 0,
            patterns: texts.by_ref().take(patterns).collect(),
            copied: texts.by_ref().take(copied).collect(),
            calls: (0..calls).map(|_| texts.next().zip(texts.next())).collect::<Option<_>>()?,
            idempotency_key: texts.by_ref().take(has_key).last(),
            keys: texts.collect(),
        };
        frames.rest().is_empty().then_some(selection)
    }
}

impl RunHead {
    /// The shard of a slot.
    pub fn owner(&self, slot: Slot) -> ShardId {
        let at = self.slots.partition_point(|(last, _)| *last < slot.number().into());
        self.slots.get(at).map_or(self.home, |(_, shard)| *shard)
    }

    /// Encodes the head.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.id.put(&mut out);
        put(&mut out, [self.time_ms, self.fill, self.is_batch.into(), self.home.0.into()]);
        put(&mut out, self.slots.iter().flat_map(|(last, shard)| [*last, shard.0.into()]));
        out
    }

    /// Decodes the output of [`RunHead::encode`].
    pub fn decode(mut rest: &[u8]) -> Option<RunHead> {
        let id = TransactionId::take(&mut rest)?;
        let time_ms = take(&mut rest)?;
        let fill = take(&mut rest)?;
        let is_batch = take(&mut rest)? != 0;
        let home = take_shard(&mut rest)?;
        Some(RunHead {
            id,
            time_ms,
            fill,
            is_batch,
            home,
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
            idempotency_key: Some(b"once".to_vec()),
            keys: [b"".to_vec(), b"key".to_vec()].into(),
            patterns: [b"a*".to_vec()].into(),
            is_whole: true,
            copied: [b"key".to_vec()].into(),
            calls: [(b"list".to_vec(), b"records".to_vec())].into(),
        };
        assert_eq!(KeySelection::decode(&selection.encode()), Some(selection));
        let id = TransactionId { age_ms: 1, number: 2, expires_ms: 3 };
        let head = RunHead {
            is_batch: true,
            id,
            time_ms: 4,
            fill: 1,
            home: ShardId(5),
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

//! Runs an aggregation for a cursor in stages: first for its keys alone, and then for each page of those.

use bytes::Bytes;

use crate::{Merged, Request, Row, aggregate::Step};

/// The part of a request that is run. The numbers are sent, so they are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    #[default]
    Whole = 0,
    /// Only the keys of the rows matter, and their order.
    Keys = 1,
    /// The rows of some of those keys, which `INKEYS` names.
    Page = 2,
}

/// Keys in one allocation, each after its length (u32, little endian).
#[derive(Debug, Default)]
pub struct KeyList {
    bytes: Vec<u8>,
    /// The bytes of the keys that were skipped.
    start: usize,
}

fn unpacked(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk()?;
        let key;
        (key, bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(key)
    })
}

impl KeyList {
    /// Returns the bytes that the key takes.
    pub(crate) fn push(&mut self, key: &[u8]) -> usize {
        self.bytes.extend((key.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(key);
        size_of::<u32>() + key.len()
    }

    pub(crate) fn into_row(self) -> Row {
        Row { key: Bytes::from(self.bytes), ..Row::default() }
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        unpacked(&self.bytes[self.start..])
    }

    /// Removes the first `count` keys.
    pub fn skip(&mut self, count: usize) {
        self.start += self.iter().take(count).map(|key| size_of::<u32>() + key.len()).sum::<usize>();
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.bytes.len()
    }

    /// Its size in memory.
    pub fn bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

impl<'a> Request<'a> {
    /// Whether it has a cursor whose rows are documents, and can be loaded without the others.
    pub fn has_stages(&self) -> bool {
        self.cursor.is_some()
            && self.queries.iter().all(|query| query.nearest.is_none())
            && !self.steps.iter().any(|step| matches!(step, Step::Group(_)))
    }

    /// Reduces it to a stage.
    #[must_use]
    pub fn at(mut self, stage: Stage) -> Request<'a> {
        let reads_fields = self.steps.iter().any(|step| matches!(step, Step::Filter(_) | Step::Sort(_)));
        match stage {
            Stage::Keys if !reads_fields => {
                self.steps.retain(|step| matches!(step, Step::Limit(..)));
                (self.loads, self.loads_all, self.with_scores) = (Vec::new(), false, false);
            }
            Stage::Page => self.steps.retain(|step| !matches!(step, Step::Limit(..))),
            Stage::Whole | Stage::Keys => {}
        }
        Request { stage, ..self }
    }

    /// Whether a shard sends all of its keys in one row, because no later step needs rows.
    pub(crate) fn packs_keys(&self) -> bool {
        self.stage == Stage::Keys && self.steps.iter().all(Step::is_by_row)
    }

    /// The keys of the result of [`Stage::Keys`], in the order of the whole result.
    pub fn keys_of(&self, Merged { rows, .. }: &Merged) -> KeyList {
        let mut keys: Vec<&[u8]> = rows.iter().map(|row| &row.key[..]).collect();
        if self.packs_keys() {
            keys = keys.into_iter().flat_map(unpacked).collect();
            keys.sort_unstable();
        }
        let mut list = KeyList::default();
        list.bytes.reserve_exact(keys.iter().map(|key| size_of::<u32>() + key.len()).sum());
        for key in keys.into_iter() {
            _ = list.push(key)
        }
        list
    }
}

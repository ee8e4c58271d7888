//! Remembers which keys of a database have changed in the last seconds, so that a watch can begin in the past.
//!
//! The leader answers WATCH under its lease, with the current moment. The `WATCH-KEYS` that follows reaches the state a commit
//! later, and learns here whether its key has changed meanwhile.

use std::collections::BTreeMap;

use crate::snapshot::{CorruptSnapshot, Input, put_varint};

/// A generation ends early with this many keys. The earlier one is forgotten then.
const GENERATION_KEYS_MAX: usize = 1 << 15;

/// The changes since a moment.
#[derive(Debug, Default)]
struct Generation {
    since: u64,
    /// The moment of each key's last change, by the key's hash. A collision only fails a transaction that could have run.
    changes: BTreeMap<u64, u64>,
}

/// The recent changes of one database.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// The older generation, and the newer one.
    generations: [Generation; 2],
    /// The log time of the database's newest watch.
    pub(super) watched_ms: u64,
}

impl RecentChanges {
    /// Forgets all changes up to `moment`. Any key may have changed by then.
    pub(super) fn restart(&mut self, moment: u64) {
        self.generations = [(); 2].map(|()| Generation { since: moment, ..Generation::default() });
    }

    /// Forgets the older generation, and begins one after `moment`.
    pub(super) fn rotate(&mut self, moment: u64) {
        self.generations.swap(0, 1);
        self.generations[1] = Generation { since: moment, ..Generation::default() };
    }

    pub(super) fn note(&mut self, hash: u64, moment: u64) {
        self.generations[1].changes.insert(hash, moment);
        if self.generations[1].changes.len() >= GENERATION_KEYS_MAX {
            self.rotate(moment);
        }
    }

    /// The earliest moment after which a key is known not to have changed.
    pub(super) fn unchanged_since(&self, hash: u64) -> u64 {
        let last = self.generations.iter().rev().find_map(|generation| generation.changes.get(&hash));
        last.copied().unwrap_or(self.generations[0].since)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.watched_ms);
        for Generation { since, changes } in &self.generations {
            put_varint(out, *since);
            put_varint(out, changes.len() as u64);
            for (hash, moment) in changes {
                out.extend_from_slice(&hash.to_le_bytes());
                put_varint(out, *moment);
            }
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<RecentChanges, CorruptSnapshot> {
        let mut recent = RecentChanges { watched_ms: input.varint()?, ..RecentChanges::default() };
        for generation in &mut recent.generations {
            generation.since = input.varint()?;
            for _ in 0..input.varint()? {
                generation.changes.insert(input.u64()?, input.varint()?);
            }
        }
        Ok(recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_change_counts_for_every_key() {
        let mut recent = RecentChanges::default();
        recent.restart(5);
        recent.note(1, 6);
        recent.rotate(8);
        assert_eq!([1, 2].map(|hash| recent.unchanged_since(hash)), [6, 5]);
        (0..GENERATION_KEYS_MAX as u64).for_each(|number| recent.note(100 + number, 9 + number));
        assert_eq!([1, 2, 101].map(|hash| recent.unchanged_since(hash)), [8, 8, 10]);
    }
}

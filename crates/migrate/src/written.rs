//! Remembers the keys that are written during and after a comparison, so that a switch compares them again.

use std::sync::Arc;

use meridian_command::{Command, EngineCommand, number::parse_u64, resolve};
use parking_lot::Mutex;

use crate::{compare::KeySet, way_back::is_bookkeeping_key};

/// The memory of the keys that are remembered, and that of one key besides its name.
const BYTES_MAX: usize = 32 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

/// The keys that were written in some period.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) keys: KeySet,
    /// Others were written too: there were too many, or a command has changed a whole numbered database.
    pub(crate) is_incomplete: bool,
    bytes: usize,
}

impl Written {
    fn insert(&mut self, db: u64, name: &[u8]) {
        let names = self.keys.entry(db).or_default();
        if !is_bookkeeping_key(name) && !names.contains(name) {
            names.insert(name.to_vec());
            self.bytes += name.len() + KEY_OVERHEAD_BYTES;
            self.is_incomplete |= self.bytes > BYTES_MAX;
        }
    }
}

/// Collects the keys of a stream of commands, between [`WrittenKeys::begin`] and [`WrittenKeys::end`]. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct WrittenKeys(Arc<Mutex<Option<Written>>>);

impl WrittenKeys {
    /// Begins anew. The following side must catch up afterwards, because earlier commands may not be applied yet.
    pub(crate) fn begin(&self) {
        *self.0.lock() = Some(Written::default());
    }

    pub(crate) fn end(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn is_collecting(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|written| !written.is_incomplete)
    }

    /// Adds the keys of a command in the numbered database `db`, before the following side gets it.
    pub(crate) fn add(&self, db: u64, words: &[&[u8]]) {
        let mut written = self.0.lock();
        let Some(written) = written.as_mut().filter(|written| written.bytes <= BYTES_MAX) else { return };
        let Ok((Command::Engine(command), _)) = resolve(words) else { return };
        let other_db = match command {
            EngineCommand::Flushall | EngineCommand::Flushdb | EngineCommand::Swapdb => {
                written.is_incomplete = true;
                return;
            }
            EngineCommand::Move => words.get(2),
            EngineCommand::Copy => {
                words.iter().skip(3).skip_while(|word| !word.eq_ignore_ascii_case(b"DB")).nth(1)
            }
            _ => None,
        };
        for at in command.spec().key_positions(words).unwrap_or_default() {
            for db in std::iter::once(db).chain(other_db.and_then(|number| parse_u64(number))) {
                written.insert(db, words[at]);
            }
        }
    }

    /// Whether the key may have been written.
    pub(crate) fn may_have(&self, db: u64, name: &[u8]) -> bool {
        let has = |written: &Written| written.keys.get(&db).is_some_and(|names| names.contains(name));
        self.0.lock().as_ref().is_none_or(|written| written.is_incomplete || has(written))
    }

    /// The memory that the keys take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.lock().as_ref().map_or(0, |written| written.bytes)
    }

    /// Returns the keys so far, and begins anew.
    pub(crate) fn take(&self) -> Written {
        self.0
            .lock()
            .replace(Written::default())
            .unwrap_or(Written { is_incomplete: true, ..Written::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_a_command_is_remembered_in_its_numbered_database() {
        let written = WrittenKeys::default();
        let add = |line: &str| written.add(1, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        add("SET early 1");
        written.begin();
        ["MSET a 1 b 2", "XGROUP DESTROY s g", "MOVE m 2", "COPY a DB DB 3", "PING"]
            .into_iter()
            .for_each(add);
        let keys = written
            .take()
            .keys
            .into_iter()
            .map(|(db, names)| (db, names.into_iter().collect::<Vec<_>>().concat()));
        assert_eq!(
            keys.collect::<Vec<_>>(),
            [(1, b"DBabms".to_vec()), (2, b"m".to_vec()), (3, b"DBa".to_vec())]
        );
        assert!(!written.may_have(1, b"a"));
        add("SWAPDB 0 1");
        assert!(written.may_have(1, b"a") && written.take().is_incomplete);
    }
}

//! Keeps the slow commands of this process's clients, for `SLOWLOG`.

use std::sync::Arc;

use meridian_rt::clock::wall_micros;
use parking_lot::Mutex;

use super::{counters::Latency, diagnostics::Redaction};
use crate::{
    clients::ConnectedClient,
    state::{bounded_log::BoundedLog, buffer_pool::BufferPool},
};

/// Maximum number of arguments kept per entry, and of bytes per argument.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;

/// One slow command.
#[derive(Clone, Debug)]
pub(crate) struct SlowLogEntry {
    pub(crate) id: u64,
    /// Unix time in seconds.
    pub(crate) at: u64,
    pub(crate) micros: i64,
    /// How long the client has waited, which includes the other commands of a pipeline.
    pub(crate) waited_micros: u64,
    pub(crate) words: Vec<Vec<u8>>,
    pub(crate) address: String,
    pub(crate) name: Vec<u8>,
}

/// The most recent slow commands, newest first.
#[derive(Debug)]
pub(crate) struct SlowLog {
    entries: Mutex<SlowLogEntries>,
}

#[derive(Debug)]
struct SlowLogEntries {
    next: u64,
    entries: BoundedLog<SlowLogEntry>,
}

impl SlowLog {
    /// Creates an empty log that is charged to `pool`.
    pub(crate) fn new(pool: &Arc<BufferPool>) -> SlowLog {
        SlowLog { entries: Mutex::new(SlowLogEntries { next: 0, entries: BoundedLog::new(pool) }) }
    }

    pub(crate) fn add<'a>(
        &self,
        client: &ConnectedClient,
        took: Latency,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
        hidden: Redaction,
        length: u64,
    ) {
        let words = trimmed(words, hidden);
        let mut log = self.entries.lock();
        let id = log.next;
        log.next += 1;
        let address = client.address.to_string();
        let name = client.name();
        let bytes = words.iter().map(|word| word.len() + size_of::<Vec<u8>>()).sum::<usize>()
            + address.len()
            + name.len();
        let entry = SlowLogEntry {
            id,
            at: wall_micros() / 1_000_000,
            micros: i64::try_from(took.share_micros()).unwrap_or(i64::MAX),
            waited_micros: took.waited_micros(),
            words,
            address,
            name,
        };
        log.entries.push(entry, bytes, usize::try_from(length).unwrap_or(usize::MAX));
    }

    /// Up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowLogEntry> {
        self.entries.lock().entries.iter().take(count).cloned().collect()
    }

    /// The entries from the id `first` on, and the id of the next entry.
    pub(crate) fn since(&self, first: u64) -> (Vec<SlowLogEntry>, u64) {
        let log = self.entries.lock();
        (log.entries.iter().take_while(|entry| entry.id >= first).cloned().collect(), log.next)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.lock().entries.iter().len()
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().entries.clear();
    }
}

/// Limits the number and length of the arguments for storage, and redacts secrets.
fn trimmed<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, hidden: Redaction) -> Vec<Vec<u8>> {
    let count = words.len();
    let shown = if count > WORDS_MAX { WORDS_MAX - 1 } else { count };
    let mut kept: Vec<Vec<u8>> = Vec::with_capacity(shown + 1);
    for (at, word) in words.take(shown).enumerate() {
        let word = if hidden.hides(at, &kept) {
            b"(redacted)".to_vec()
        } else if word.len() > WORD_BYTES_MAX {
            let more = format!("... ({} more bytes)", word.len() - WORD_BYTES_MAX);
            [&word[..WORD_BYTES_MAX], more.as_bytes()].concat()
        } else {
            word.to_vec()
        };
        kept.push(word);
    }
    if shown < count {
        kept.push(format!("... ({} more arguments)", count - shown).into_bytes());
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_trimmed_as_redis_does() {
        let many: Vec<Vec<u8>> = (0..33).map(|number: u32| number.to_string().into_bytes()).collect();
        let kept = trimmed(many.iter().map(Vec::as_slice), Redaction::None);
        assert_eq!((kept.len(), kept[31].as_slice()), (32, &b"... (2 more arguments)"[..]));
        let long = [b'A'; 129];
        let kept = trimmed([&long[..]].into_iter(), Redaction::None);
        assert!(kept[0].ends_with(b"AA... (1 more bytes)"));
    }

    #[test]
    fn secrets_are_hidden() {
        let words = |line: &'static str| line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter();
        let shown =
            |line, hidden| String::from_utf8(trimmed(words(line), hidden).join(&b' ')).expect("a text");
        assert_eq!(shown("auth a b", Redaction::All), "auth (redacted) (redacted)");
        assert_eq!(
            shown("hello 3 AUTH u p SETNAME x", Redaction::AfterAuth),
            "hello 3 AUTH (redacted) (redacted) SETNAME x"
        );
        assert_eq!(
            shown("migrate h 1 auth 0 9 copy AUTH2 u p keys auth x", Redaction::OfMigrate),
            "migrate h 1 auth 0 9 copy AUTH2 (redacted) (redacted) keys auth x"
        );
        assert_eq!(
            shown("migrate h 1 k 0 9 auth p", Redaction::OfMigrate),
            "migrate h 1 k 0 9 auth (redacted)"
        );
        assert_eq!(
            shown("config set requirepass x timeout 1", Redaction::Passwords),
            "config set requirepass (redacted) timeout 1"
        );
    }
}

//! Looks up commands by name, in an open-addressing hash table that is built at compile time.
//!
//! A lookup allocates nothing, and compares a name with a candidate row eight bytes at a time. Subcommands are in
//! the same table, keyed by their own name and their container's row.

use super::{Command, Container, EngineCommand, ProxyCommand};
use crate::{CommandSpec, Flags, ReplyError};

/// The result of a name lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexEntry {
    /// A callable command.
    Command(Command),
    /// A container that cannot be called without a subcommand.
    Container(Container),
}

impl IndexEntry {
    pub(crate) const fn spec(self) -> &'static CommandSpec {
        match self {
            IndexEntry::Command(command) => command.spec(),
            IndexEntry::Container(container) => container.spec(),
        }
    }
}

const COUNT: usize = EngineCommand::ALL.len() + ProxyCommand::ALL.len() + Container::ALL.len();
/// At least four buckets per row, which keeps probe sequences short.
const BUCKETS: usize = (COUNT * 4).next_power_of_two();
/// The row index of an empty bucket, and the `parent` of a top-level command.
const NONE: u16 = u16::MAX;

/// Collected once, because each call of `spec` is slow in the compiler's evaluator.
const NAMES: &[&[u8]; COUNT] = &names();
static ROWS: [Row; COUNT] = table();
static INDEX: [u16; BUCKETS] = index();

/// The fields of a row that a lookup needs.
#[derive(Clone, Copy)]
struct Row {
    /// The name, or for a subcommand the part after the `|`.
    word: &'static [u8],
    /// The [`ends`] of `word`, and the case bits of the letters in them.
    ends: (u64, u64),
    case_bits: (u64, u64),
    /// The index of the container's row, or `NONE`.
    parent: u16,
    has_subcommands: bool,
    is_internal: bool,
    entry: IndexEntry,
}

impl Row {
    /// Whether `word` is this row's, in any case.
    fn is_called(&self, word: &[u8]) -> bool {
        let (head, tail) = ends(word);
        word.len() == self.word.len()
            && (head ^ self.ends.0) & !self.case_bits.0 | (tail ^ self.ends.1) & !self.case_bits.1 == 0
            && (word.len() <= 2 * size_of::<u64>() || self.word.eq_ignore_ascii_case(word))
    }
}

/// The bit that distinguishes the cases, in each byte that is a letter.
const fn case_bits(bytes: u64) -> u64 {
    let mut bytes = bytes.to_le_bytes();
    let mut at = 0;
    while at < bytes.len() {
        bytes[at] = if bytes[at].is_ascii_alphabetic() { b'a' ^ b'A' } else { 0 };
        at += 1;
    }
    u64::from_le_bytes(bytes)
}

const fn table() -> [Row; COUNT] {
    let entries = entries();
    let nothing = Row {
        word: b"",
        ends: (0, 0),
        case_bits: (0, 0),
        parent: NONE,
        has_subcommands: false,
        is_internal: false,
        entry: entries[0],
    };
    let mut rows = [nothing; COUNT];
    let mut at = 0;
    while at < COUNT {
        let entry = entries[at];
        let spec = entry.spec();
        let name = spec.name.as_bytes();
        let (parent, word) = match bar(name) {
            Some(bar) => (number_of(name.split_at(bar).0), name.split_at(bar + 1).1),
            None => (NONE, name),
        };
        let has_subcommands = spec.is_container();
        let is_internal = spec.flags.contains(Flags::INTERNAL);
        let ends = ends(word);
        let case_bits = (case_bits(ends.0), case_bits(ends.1));
        rows[at] = Row { word, ends, case_bits, parent, has_subcommands, is_internal, entry };
        at += 1;
    }
    rows
}

const fn entries() -> [IndexEntry; COUNT] {
    let mut all = [IndexEntry::Container(Container::Object); COUNT];
    let mut at = 0;
    let mut next = 0;
    while next < EngineCommand::ALL.len() {
        all[at] = IndexEntry::Command(Command::Engine(EngineCommand::ALL[next]));
        at += 1;
        next += 1;
    }
    next = 0;
    while next < ProxyCommand::ALL.len() {
        all[at] = IndexEntry::Command(Command::Proxy(ProxyCommand::ALL[next]));
        at += 1;
        next += 1;
    }
    next = 0;
    while next < Container::ALL.len() {
        all[at] = IndexEntry::Container(Container::ALL[next]);
        at += 1;
        next += 1;
    }
    all
}

const fn names() -> [&'static [u8]; COUNT] {
    let entries = entries();
    let mut names: [&[u8]; COUNT] = [b""; COUNT];
    let mut at = 0;
    while at < COUNT {
        names[at] = entries[at].spec().name.as_bytes();
        at += 1;
    }
    names
}

const fn number_of(name: &[u8]) -> u16 {
    let mut at = 0;
    while at < COUNT {
        if NAMES[at].len() == name.len() && NAMES[at].eq_ignore_ascii_case(name) {
            return at as u16;
        }
        at += 1;
    }
    panic!("a subcommand whose container has no row")
}

/// The position of the `|` in a subcommand's name.
const fn bar(name: &[u8]) -> Option<usize> {
    let mut at = 0;
    while at < name.len() {
        if name[at] == b'|' {
            return Some(at);
        }
        at += 1;
    }
    None
}

const fn index() -> [u16; BUCKETS] {
    let rows = &ROWS;
    let mut index = [NONE; BUCKETS];
    let mut at = 0;
    while at < COUNT {
        let mut bucket = bucket(rows[at].parent, rows[at].word);
        while index[bucket] != NONE {
            bucket = (bucket + 1) % BUCKETS;
        }
        index[bucket] = at as u16;
        at += 1;
    }
    index
}

/// Hashes a word's length, first and last bytes, and container to a bucket, ignoring case.
const fn bucket(parent: u16, word: &[u8]) -> usize {
    // Clearing the case bit of every byte also makes some non-letters collide, which only costs a comparison.
    const NO_CASE: u64 = 0xDFDF_DFDF_DFDF_DFDF;
    let (head, tail) = ends(word);
    let ends = (head & NO_CASE) ^ (tail & NO_CASE).rotate_left(29);
    let mixed = (ends ^ (parent as u64) << 40 ^ word.len() as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> (u64::BITS - BUCKETS.trailing_zeros())) as usize
}

/// The first and the last bytes of a word, up to eight each. They may overlap.
const fn ends(word: &[u8]) -> (u64, u64) {
    if let (Some(head), Some(tail)) = (word.first_chunk(), word.last_chunk()) {
        (u64::from_le_bytes(*head), u64::from_le_bytes(*tail))
    } else if let (Some(head), Some(tail)) = (word.first_chunk(), word.last_chunk()) {
        (u32::from_le_bytes(*head) as u64, u32::from_le_bytes(*tail) as u64)
    } else if let [first, .., last] = word {
        (*first as u64 | (word[word.len() / 2] as u64) << 8, *last as u64)
    } else if let [only] = word {
        (*only as u64, 0)
    } else {
        (0, 0)
    }
}

/// Finds the subcommand `word` of the container `parent`, or a top-level name if `parent` is `NONE`. Internal commands
/// are never found.
fn row(parent: u16, word: &[u8]) -> Option<(u16, &'static Row)> {
    let mut bucket = bucket(parent, word);
    loop {
        let number = INDEX[bucket];
        let row = ROWS.get(usize::from(number))?;
        if row.parent == parent && row.is_called(word) && !row.is_internal {
            return Some((number, row));
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// Looks up a full name such as `GET` or `client|id`.
pub(crate) fn find(name: &[u8]) -> Option<IndexEntry> {
    if let Some((_, row)) = row(NONE, name) {
        return Some(row.entry);
    }
    let bar = bar(name)?;
    let (container, _) = row(NONE, &name[..bar])?;
    row(container, &name[bar + 1..]).map(|(_, row)| row.entry)
}

/// Looks up the leading words of a call, and returns the entry and the number of words in its name. A container
/// without a subcommand yields its own entry.
///
/// # Errors
/// Fails if the command or subcommand is unknown.
pub(crate) fn named(call: &[&[u8]]) -> Result<(IndexEntry, usize), ReplyError> {
    let name = call.first().copied().unwrap_or_default();
    let (number, found) = row(NONE, name).ok_or_else(|| ReplyError::unknown_command(call))?;
    match call.get(1) {
        Some(sub) if found.has_subcommands => match row(number, sub) {
            Some((_, found)) => Ok((found.entry, 2)),
            None => Err(ReplyError::unknown_subcommand(sub, name)),
        },
        _ => Ok((found.entry, 1)),
    }
}

/// The rows that are visible to clients: commands, subcommands and containers.
pub fn rows() -> impl Iterator<Item = &'static CommandSpec> + Clone {
    ROWS.iter().filter(|row| !row.is_internal).map(|row| row.entry.spec())
}

/// The visible subcommands of `container`, or the commands and containers if that is `None`.
pub(crate) fn rows_below(
    container: Option<&CommandSpec>,
) -> impl Iterator<Item = &'static CommandSpec> + Clone + use<> {
    let (candidates, parent) = match container.map(|spec| row(NONE, spec.name.as_bytes())) {
        None => (&ROWS[..], NONE),
        Some(Some((number, found))) if found.has_subcommands => (&ROWS[..], number),
        // `COMMAND` asks for every row, so a scan for each would be quadratic.
        Some(_) => (&ROWS[..0], NONE),
    };
    candidates.iter().filter(move |row| row.parent == parent && !row.is_internal).map(|row| row.entry.spec())
}

/// The entries that are visible to clients: commands, subcommands and containers.
pub(crate) fn visible() -> impl Iterator<Item = IndexEntry> {
    ROWS.iter().filter(|row| !row.is_internal).map(|row| row.entry)
}

/// Finds a command by its full, case-insensitive name, with subcommands written as `CLIENT|ID`. Returns `None` for a
/// container.
pub fn lookup(name: &[u8]) -> Option<Command> {
    match find(name)? {
        IndexEntry::Command(command) => Some(command),
        IndexEntry::Container(_) => None,
    }
}

/// Finds the command that a call names, and the number of words in its name (1, or 2 with a subcommand).
///
/// # Errors
/// Returns Redis' errors for an unknown command, an unknown subcommand or a wrong number of arguments.
pub fn resolve(call: &[&[u8]]) -> Result<(Command, usize), ReplyError> {
    let (entry, name_len) = named(call)?;
    let spec = entry.spec();
    match entry {
        IndexEntry::Command(command) if spec.admits(name_len, &call[name_len..]) => Ok((command, name_len)),
        IndexEntry::Command(_) | IndexEntry::Container(_) => Err(ReplyError::wrong_arity(spec)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_below_a_row_are_those_that_name_it() {
        for container in rows().map(Some).chain([None]) {
            let named = rows().filter(|spec| spec.parent() == container.map(|spec| spec.name));
            assert!(
                rows_below(container).map(|spec| spec.name).eq(named.map(|spec| spec.name)),
                "{container:?}"
            );
        }
    }

    #[test]
    fn a_name_with_one_other_byte_matches_only_if_that_differs_in_case() {
        for row in &ROWS {
            for at in 0..row.word.len() {
                let mut word = row.word.to_vec();
                for byte in 0..=u8::MAX {
                    word[at] = byte;
                    assert_eq!(row.is_called(&word), row.word.eq_ignore_ascii_case(&word), "{word:?}");
                }
            }
        }
    }
}

//! Finds the keys of a call from Redis' key specifications.
//!
//! Positions are indexes into the whole call, with the command name at 0: the key of `OBJECT ENCODING key` is at 2.
//! Keys are always found from the command's row, never by comparing command names.

use bitflags::bitflags;
use smallvec::SmallVec;

use crate::{CommandSpec, ReplyError, number::parse_i64};

bitflags! {
    /// How a command uses a key. The bits are in the order in which Redis prints them.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct KeyFlags: u16 {
        /// The value is not changed.
        const RO = 1 << 0;
        /// The value is read and changed.
        const RW = 1 << 1;
        /// The value is overwritten without being read.
        const OW = 1 << 2;
        /// The key is removed.
        const RM = 1 << 3;
        /// User data is returned, copied or used.
        const ACCESS = 1 << 4;
        /// User data is updated, possibly depending on its old value.
        const UPDATE = 1 << 5;
        /// User data is added.
        const INSERT = 1 << 6;
        /// User data is deleted explicitly.
        const DELETE = 1 << 7;
        /// The argument is not a key, but is routed like one.
        const NOT_KEY = 1 << 8;
        /// The specification may miss some keys.
        const INCOMPLETE = 1 << 9;
        /// The flags depend on the arguments.
        const VARIABLE = 1 << 10;
    }
}

/// Names as `COMMAND INFO` prints them, in the order of the bits.
const FLAG_NAMES: [(KeyFlags, &str); 11] = [
    (KeyFlags::RO, "RO"),
    (KeyFlags::RW, "RW"),
    (KeyFlags::OW, "OW"),
    (KeyFlags::RM, "RM"),
    (KeyFlags::ACCESS, "access"),
    (KeyFlags::UPDATE, "update"),
    (KeyFlags::INSERT, "insert"),
    (KeyFlags::DELETE, "delete"),
    (KeyFlags::NOT_KEY, "not_key"),
    (KeyFlags::INCOMPLETE, "incomplete"),
    (KeyFlags::VARIABLE, "variable_flags"),
];

impl KeyFlags {
    /// Reads only metadata: STRLEN, EXISTS.
    pub const METADATA: KeyFlags = KeyFlags::RO;
    /// Returns or copies the value: GET.
    pub const READ: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
    /// Changes the value and returns data from it: INCR.
    pub const READ_UPDATE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);
    /// Changes the value without returning data from it: SETRANGE.
    pub const UPDATES: KeyFlags = KeyFlags::RW.union(KeyFlags::UPDATE);
    /// Adds to the value: APPEND.
    pub const ADDS: KeyFlags = KeyFlags::RW.union(KeyFlags::INSERT);
    /// Returns and deletes data: GETDEL.
    pub const TAKE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::DELETE);
    /// Replaces the value: SETEX.
    pub const REPLACE: KeyFlags = KeyFlags::OW.union(KeyFlags::UPDATE);
    /// Creates the key if it is missing: SETNX.
    pub const CREATE: KeyFlags = KeyFlags::OW.union(KeyFlags::INSERT);
    /// Removes the key: DEL.
    pub const REMOVE: KeyFlags = KeyFlags::RM.union(KeyFlags::DELETE);

    /// The names as `COMMAND INFO` prints them.
    pub fn names(self) -> impl ExactSizeIterator<Item = &'static str> + Clone {
        let names: SmallVec<&'static str, 8> =
            FLAG_NAMES.iter().filter(|(flag, _)| self.contains(*flag)).map(|(_, name)| *name).collect();
        names.into_iter()
    }
}

/// Where the search for keys begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// At a fixed position.
    Index(u16),
    /// After a keyword, which is searched for from the given position (backwards from the end if negative).
    Keyword(&'static str, i16),
    /// The specification cannot express the position.
    Unknown,
}

/// Which arguments are keys, relative to the position that `Begin` yields.
#[derive(Clone, Copy, Debug)]
pub enum Find {
    /// Every `step`-th argument up to `last`, which is relative to the start position, or to the end of the call if
    /// negative (-1 is the last argument). With a negative `last`, a `limit` of 2 or more restricts the range to the
    /// first `1 / limit` of the remaining arguments.
    Range { last: i16, step: u16, limit: u16 },
    /// A key count at `count_at`, and the keys from `first` on. Both are relative to the start position.
    Counted { count_at: u16, first: u16, step: u16 },
    /// A function finds the keys in the whole call, for commands that fit no other variant (SORT).
    Custom(fn(&[&[u8]]) -> KeyPositions),
    /// The arguments are key patterns instead of keys (BY and GET of SORT). The keys are known only when the call is
    /// executed.
    Patterns {
        /// Finds the patterns. All keys that a pattern yields must be on one shard.
        find: fn(&[&[u8]]) -> KeyPositions,
        /// Finds the first option that requires permission to read all keys.
        restricted: fn(&[&[u8]]) -> Option<usize>,
    },
}

/// Finds keys by parsing the call as the command does. Returns `None` for a call that the command rejects.
pub type KeyParser = fn(&[&[u8]]) -> Option<KeyPositions>;

/// Computes the key flags of one specific call.
pub type Narrow = fn(&[&[u8]]) -> KeyFlags;

/// A key specification: one group of a command's keys.
#[derive(Clone, Copy, Debug)]
pub struct KeySpec {
    /// Where the search begins.
    pub begin: Begin,
    /// Which arguments from that position on are keys.
    pub find: Find,
    /// Overrides `begin` and `find`, which are published to clients but can be wrong: an option may be given twice,
    /// and a name may equal a keyword.
    pub parser: Option<KeyParser>,
    /// How the command uses the keys.
    pub flags: KeyFlags,
    /// Narrows `flags` for one call. Present if and only if `flags` contains [`KeyFlags::VARIABLE`].
    pub narrow: Option<Narrow>,
    /// Shown by `COMMAND INFO`.
    pub notes: &'static str,
    /// An empty argument at the key's position is not a key, because the keys are given elsewhere (MIGRATE).
    pub unless_empty: bool,
}

impl KeySpec {
    const fn new(begin: Begin, find: Find, flags: KeyFlags) -> KeySpec {
        KeySpec { begin, find, parser: None, flags, narrow: None, notes: "", unless_empty: false }
    }

    /// A single key.
    pub const fn at(position: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(position), Find::Range { last: 0, step: 1, limit: 0 }, flags)
    }

    /// Every `step`-th argument from `first` to the end of the call.
    pub const fn rest(first: u16, step: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(first), Find::Range { last: -1, step, limit: 0 }, flags)
    }

    /// All arguments from `first` on, except the last.
    pub const fn all_but_last(first: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(first), Find::Range { last: -2, step: 1, limit: 0 }, flags)
    }

    /// Keys or key patterns that only a function can find.
    pub const fn found_by(find: Find, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Unknown, find, flags)
    }

    /// `count` consecutive keys, starting at `first`.
    pub const fn run(first: u16, count: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(first), Find::Range { last: count as i16 - 1, step: 1, limit: 0 }, flags)
    }

    /// All arguments from `first` on, except the last.
    pub const fn before_last(first: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(first), Find::Range { last: -2, step: 1, limit: 0 }, flags)
    }

    /// The argument after `keyword`, which is searched for from position `from`.
    pub const fn after(keyword: &'static str, from: i16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Keyword(keyword, from), Find::Range { last: 0, step: 1, limit: 0 }, flags)
    }

    /// All arguments after `keyword`, which is searched for from position `from`.
    pub const fn all_after(keyword: &'static str, from: i16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Keyword(keyword, from), Find::Range { last: -1, step: 1, limit: 0 }, flags)
    }

    /// A count at `count_at`, followed by that many keys.
    pub const fn counted(count_at: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(count_at), Find::Counted { count_at: 0, first: 1, step: 1 }, flags)
    }

    /// A count at `count_at`, followed by that many key-value pairs.
    pub const fn counted_pairs(count_at: u16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Index(count_at), Find::Counted { count_at: 0, first: 1, step: 2 }, flags)
    }

    /// The first half of the arguments after `keyword`, which is searched for from position `from`.
    pub const fn half_after(keyword: &'static str, from: i16, flags: KeyFlags) -> KeySpec {
        KeySpec::new(Begin::Keyword(keyword, from), Find::Range { last: -1, step: 1, limit: 2 }, flags)
    }

    /// Sets a parser that finds the keys as the command does.
    pub const fn parsed_by(mut self, parser: KeyParser) -> KeySpec {
        self.parser = Some(parser);
        self
    }

    /// Makes the key flags depend on the call.
    pub const fn variable(mut self, narrow: Narrow) -> KeySpec {
        self.flags = self.flags.union(KeyFlags::VARIABLE);
        self.narrow = Some(narrow);
        self
    }

    /// A note for `COMMAND INFO`.
    pub const fn notes(mut self, notes: &'static str) -> KeySpec {
        self.notes = notes;
        self
    }

    /// Treats an empty argument as the absence of a key.
    pub const fn unless_empty(mut self) -> KeySpec {
        self.unless_empty = true;
        self
    }

    /// The flags of these keys in `call`.
    pub fn flags_for(&self, call: &[&[u8]]) -> KeyFlags {
        self.narrow.map_or(self.flags, |narrow| narrow(call))
    }

    /// Appends the positions of these keys in `call`.
    ///
    /// # Errors
    /// Fails if the call is too short or its key count is invalid.
    pub fn positions(&self, call: &[&[u8]], found: &mut KeyPositions) -> Result<(), ReplyError> {
        match self.parser.and_then(|parser| parser(call)) {
            Some(keys) => {
                found.extend(keys);
                Ok(())
            }
            None => self.specified(call, found),
        }
    }

    /// Like [`KeySpec::positions`], but uses only the specification that is published to clients.
    pub(crate) fn specified(&self, call: &[&[u8]], found: &mut KeyPositions) -> Result<(), ReplyError> {
        let Some(begin) = self.begin_in(call) else { return Ok(()) };
        if self.unless_empty && call.get(begin).is_some_and(|key| key.is_empty()) {
            return Ok(());
        }
        match self.find {
            // The range may be empty if other keys precede it (PFMERGE with only a destination).
            Find::Range { last: -1, .. } if begin == call.len() && !found.is_empty() => Ok(()),
            Find::Range { last, step, limit } => {
                let last = last_of_range(call.len(), begin, last, limit);
                push_all(call.len(), begin, last, step, found)
            }
            Find::Counted { count_at, first, step } => {
                let count_at = begin + usize::from(count_at);
                let count =
                    call.get(count_at).and_then(|count| parse_i64(count)).ok_or(ReplyError::INVALID_KEYS)?;
                let count = usize::try_from(count).map_err(|_| ReplyError::INVALID_KEYS)?;
                let first = begin + usize::from(first);
                if count == 0 {
                    return Ok(());
                }
                let span = (count - 1).checked_mul(usize::from(step)).ok_or(ReplyError::INVALID_KEYS)?;
                let last = first.checked_add(span).ok_or(ReplyError::INVALID_KEYS)?;
                push_all(call.len(), first, Some(last), step, found)
            }
            Find::Custom(find) => {
                found.extend(find(call));
                Ok(())
            }
            Find::Patterns { .. } => Ok(()),
        }
    }

    fn begin_in(&self, call: &[&[u8]]) -> Option<usize> {
        let (keyword, start) = match self.begin {
            Begin::Index(position) => return Some(usize::from(position)),
            Begin::Unknown => return Some(0),
            Begin::Keyword(keyword, start) => (keyword, start),
        };
        let matches = |position: &usize| call[*position].eq_ignore_ascii_case(keyword.as_bytes());
        let offset = usize::from(start.unsigned_abs());
        let position = if start >= 0 {
            // The last argument cannot be the keyword, because keys must follow it.
            (offset..call.len().saturating_sub(1)).find(matches)
        } else {
            (1..=call.len().saturating_sub(offset).min(call.len().saturating_sub(1))).rev().find(matches)
        };
        position.map(|position| position + 1)
    }
}

/// The last position of a range, or `None` if it lies before the beginning of the call.
fn last_of_range(count: usize, begin: usize, last: i16, limit: u16) -> Option<usize> {
    let back = usize::from(last.unsigned_abs());
    if last >= 0 {
        Some(begin + back)
    } else if limit <= 1 {
        count.checked_sub(back)
    } else {
        let span = count.checked_sub(begin)? / usize::from(limit);
        (begin + span).checked_sub(back)
    }
}

fn push_all(
    count: usize,
    first: usize,
    last: Option<usize>,
    step: u16,
    found: &mut KeyPositions,
) -> Result<(), ReplyError> {
    let Some(last) = last else { return Err(ReplyError::INVALID_KEYS) };
    if first >= count || last >= count || last < first {
        return Err(ReplyError::INVALID_KEYS);
    }
    found.extend((first..=last).step_by(usize::from(step).max(1)));
    Ok(())
}

/// The positions of keys in a call. Up to eight are stored inline.
pub type KeyPositions = SmallVec<usize, 8>;

impl CommandSpec {
    /// The positions of all keys in a call whose first element is the command name.
    ///
    /// # Errors
    /// Fails if the call is too short for its keys, or its key count is invalid.
    pub fn key_positions(&self, call: &[&[u8]]) -> Result<KeyPositions, ReplyError> {
        let mut found = KeyPositions::new();
        for spec in self.keys {
            spec.positions(call, &mut found)?;
        }
        Ok(found)
    }

    /// The positions of all keys according to the specifications that are published to clients. These can miss the key
    /// of an option that is given twice.
    ///
    /// Calls from scripts are checked with these positions, because all replicas must decide alike, including those of
    /// older versions that have no key parsers.
    ///
    /// # Errors
    /// Fails like [`CommandSpec::key_positions`].
    pub fn specified_key_positions(&self, call: &[&[u8]]) -> Result<KeyPositions, ReplyError> {
        let mut found = KeyPositions::new();
        for spec in self.keys {
            spec.specified(call, &mut found)?;
        }
        Ok(found)
    }

    /// The positions of the arguments that are key patterns.
    pub fn pattern_positions(&self, call: &[&[u8]]) -> KeyPositions {
        let patterns = self.keys.iter().filter_map(|spec| match spec.find {
            Find::Patterns { find, .. } => Some(find(call)),
            _ => None,
        });
        patterns.flatten().collect()
    }

    /// The first option by which a call may read keys that it does not name: `BY` or `GET` of SORT.
    pub fn pattern_option<'a>(&self, call: &[&'a [u8]]) -> Option<&'a [u8]> {
        let option = self.keys.iter().find_map(|spec| match spec.find {
            Find::Patterns { restricted, .. } => restricted(call),
            _ => None,
        });
        call.get(option?).copied()
    }

    /// The position of the key, if the command always has exactly one, as most do.
    pub const fn single_key(&self) -> Option<usize> {
        match self.keys {
            [KeySpec { begin: Begin::Index(position), find: Find::Range { last: 0, .. }, .. }] => {
                Some(*position as usize)
            }
            _ => None,
        }
    }

    /// The first key, last key and step as `COMMAND` prints them. A negative last key counts from the end. All are 0
    /// for a command without keys.
    pub fn legacy_key_range(&self) -> (i64, i64, i64) {
        if let [KeySpec { begin: Begin::Index(first), find: Find::Range { last, step, .. }, .. }] = self.keys
        {
            return (i64::from(*first), absolute(*first, *last), i64::from(*step));
        }
        let mut range: Option<(i64, i64)> = None;
        for spec in self.keys {
            let (Begin::Index(first), Find::Range { last, step: 1, .. }) = (spec.begin, spec.find) else {
                continue;
            };
            let (first, last) = (i64::from(first), absolute(first, last));
            range = match range {
                None => Some((first, last)),
                // Only adjacent ranges are merged.
                Some((from, to)) if to == first - 1 => Some((from, last)),
                other => other,
            };
        }
        range.map_or((0, 0, 0), |(first, last)| (first, last, 1))
    }
}

fn absolute(first: u16, last: i16) -> i64 {
    if last >= 0 { i64::from(first) + i64::from(last) } else { i64::from(last) }
}

//! Tracks the slots that a script may access, and detects commands that would need the keys of other shards.

use meridian_command::{EngineCommand, ReplyError, number::parse_i64};
use meridian_topology::{SLOT_COUNT, Slot, hash_tag, slot_of};
use smallvec::SmallVec;

/// The slots of a database that this shard owns.
#[derive(Debug)]
pub(super) struct Slots {
    runs: SmallVec<(u16, u16), 1>,
}

impl Slots {
    /// Parses a list of slot ranges, such as `0-5460,10923-16383`.
    pub(super) fn parse(text: &[u8]) -> Result<Slots, ReplyError> {
        let slot = |digits: &[u8]| {
            let number = parse_i64(digits).and_then(|number| u16::try_from(number).ok());
            number.filter(|slot| *slot < SLOT_COUNT)
        };
        let run = |text: &[u8]| {
            let (first, last) = text.split_at_checked(text.iter().position(|byte| *byte == b'-')?)?;
            Some((slot(first)?, slot(&last[1..])?))
        };
        let runs: Option<_> = text.split(|byte| *byte == b',').map(run).collect();
        runs.map(|runs| Slots { runs }).ok_or(ReplyError::INTERNAL_MALFORMED)
    }

    pub(super) fn all() -> Slots {
        Slots { runs: [(0, SLOT_COUNT - 1)].into() }
    }

    pub(super) fn is_all(&self) -> bool {
        self.runs[..] == [(0, SLOT_COUNT - 1)]
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        self.runs.iter().any(|(first, last)| (*first..=*last).contains(&slot.number()))
    }

    /// Returns the range in which a scan at `slot` continues: the one that contains the slot, or else the next one.
    pub(super) fn run_from(&self, slot: u16) -> Option<(u16, u16)> {
        self.runs.iter().copied().filter(|(_, last)| *last >= slot).min_by_key(|(first, _)| *first)
    }

    /// Whether a command would see only this shard's keys, although the script expects those of the whole database.
    ///
    /// A script from a cluster-aware client has a single slot and is exempt: it sees its shard, as it would see its
    /// node in Redis Cluster.
    pub(super) fn cut_short(&self, command: EngineCommand, words: &[&[u8]]) -> bool {
        use EngineCommand as C;
        if self.is_all() || matches!(self.runs[..], [(first, last)] if first == last) {
            return false;
        }
        let is_here = |prefix: &[u8]| hash_tag(prefix).is_some() && self.contains(slot_of(prefix));
        let matches_here =
            |glob: &[u8]| glob.split(|byte| b"*?[\\".contains(byte)).next().is_some_and(is_here);
        match command {
            C::Dbsize | C::Randomkey | C::Flushdb | C::Flushall | C::Swapdb => true,
            C::Keys => !matches_here(words[1]),
            C::Scan => !scan_pattern(words).is_some_and(matches_here),
            C::Sort | C::SortRo => {
                let mut patterns = command.spec().pattern_positions(words).into_iter();
                patterns.any(|at| !words[at].split(|byte| *byte == b'*').next().is_some_and(is_here))
            }
            _ => false,
        }
    }
}

/// Returns the pattern of the last `MATCH` option of a SCAN.
pub(crate) fn scan_pattern<'w>(words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let mut options = words.iter().skip(2);
    let mut pattern = None;
    while let Some(option) = options.next() {
        let value = if option.eq_ignore_ascii_case(b"WITHTYPE") { None } else { options.next() };
        if option.eq_ignore_ascii_case(b"MATCH") {
            pattern = value.copied();
        }
    }
    pattern
}

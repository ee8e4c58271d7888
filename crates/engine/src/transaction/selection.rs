//! Derives from a command the keys that a program must have copies of.

use std::collections::BTreeSet;

use meridian_command::{
    CommandSpec, EngineCommand, ReplyError, Route,
    wire::{KeySelection, prefix_pattern},
};

use crate::{
    budget::Meter,
    family::{scripting::scan_pattern, transactions::scans::ScannedKeys},
};

/// From this many calls on, a run is checked whenever their number has doubled.
const UNCHECKED_CALLS: usize = 256;
/// A run with more calls for each of its keys is not finding further ones.
const CALLS_PER_KEY_MAX: usize = 16;

/// The keys of one run of a program.
#[derive(Debug, Default)]
pub(crate) struct ProgramKeys {
    pub(crate) given: KeySelection,
    pub(crate) used: KeySelection,
    calls: usize,
    /// Set if the program is a [batch](meridian_command::wire::RunHead::is_batch).
    pub(crate) batch: Option<ProgramBatch>,
    /// Set if the coordinator fetches the names of the keys that a script scans.
    pub(crate) scanned: Option<ScannedKeys>,
}

/// Finds the command of a batch after which a blocked client must be served.
#[derive(Debug, Default)]
pub(crate) struct ProgramBatch {
    /// The keys on which clients are blocked, in any numbered database.
    pub(crate) awaited: BTreeSet<Vec<u8>>,
    /// Whether a call may have written one of them.
    pub(crate) wakes: bool,
    /// See [`RunHead::frames_replies`](meridian_command::wire::RunHead::frames_replies).
    pub(crate) frames_replies: bool,
    /// Whether the batch has begun, so that any further transaction is one of its requests.
    pub(crate) has_begun: bool,
}

impl ProgramBatch {
    /// Notes a command, whose `words` begin with its name. The calls of a script are noted one by one.
    pub(crate) fn note_call(&mut self, spec: &CommandSpec, words: &[&[u8]]) {
        if !self.awaited.is_empty() && spec.is_write() && spec.route != Route::Script {
            let mut keys =
                spec.key_positions(words).unwrap_or_default().into_iter().filter_map(|at| words.get(at));
            self.wakes |= keys.any(|key| self.awaited.contains(*key));
        }
    }
}

impl ProgramKeys {
    pub(crate) fn new(
        given: KeySelection,
        batch: Option<ProgramBatch>,
        scanned: Option<ScannedKeys>,
    ) -> ProgramKeys {
        ProgramKeys { given, batch, scanned, ..ProgramKeys::default() }
    }

    /// Whether a script's next `SCAN` reads fetched names. After a flush, only copies of the keys give the right ones.
    pub(crate) fn scans_ranges(&self) -> bool {
        self.scanned.is_some() && !self.used.covers_all
    }

    /// Notes a call of a script. Returns whether the run should end, because it will be discarded and may be looping over
    /// data that it lacks: a key, or a reply for which it `has_guessed`.
    pub(crate) fn note_call(
        &mut self,
        spec: &CommandSpec,
        words: &[&[u8]],
        has_guessed: impl Fn() -> bool,
    ) -> bool {
        let has_types = || words.iter().any(|word| word.eq_ignore_ascii_case(b"WITHTYPE"));
        if spec.route != Route::Cursor || !self.scans_ranges() || has_types() {
            select(&mut self.used, spec, words);
        }
        self.batch.iter_mut().for_each(|batch| batch.note_call(spec, words));
        self.calls += 1;
        self.calls >= UNCHECKED_CALLS.max(self.used.keys.len() * CALLS_PER_KEY_MAX)
            && self.calls.is_power_of_two()
            && (has_guessed() || missing(&self.given, self.used.clone()).is_some())
    }
}

/// Whether a key matches a pattern of the selection.
pub(crate) fn has_match(meter: &Meter, selection: &KeySelection, key: &[u8]) -> Result<bool, ReplyError> {
    for pattern in &selection.patterns {
        if pattern == b"*" || meter.glob(pattern, key, false)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The keys of `used` that are not `given`, or `None` if there are none.
pub(crate) fn missing(given: &KeySelection, mut used: KeySelection) -> Option<KeySelection> {
    // The program may have used up its own budget.
    let meter = Meter::unlimited();
    used.keys.retain(|key| !given.keys.contains(key) && has_match(&meter, given, key) != Ok(true));
    used.patterns.retain(|pattern| !given.patterns.contains(pattern));
    used.covers_all &= !given.covers_all;
    used.is_whole = used.covers_all || !used.scans.is_empty();
    (used != KeySelection::default()).then_some(used)
}

/// Adds the keys that a command may use. `words` begin with its name. The calls of a script are added one by one.
pub(crate) fn select(selection: &mut KeySelection, spec: &CommandSpec, words: &[&[u8]]) {
    let is = |command: EngineCommand| command.spec().name == spec.name;
    let positions = spec.key_positions(words).unwrap_or_default();
    selection.keys.extend(positions.into_iter().filter_map(|at| words.get(at)).map(|key| key.to_vec()));
    selection.patterns.extend(spec.pattern_positions(words).into_iter().map(|at| glob_of_sort(words[at])));
    let pattern = match spec.route {
        Route::Cursor => Some(scan_pattern(words).unwrap_or(b"*")),
        Route::RandomShard | Route::Slot => Some(&b"*"[..]),
        _ if is(EngineCommand::Dbsize) => Some(&b"*"[..]),
        _ if is(EngineCommand::Keys) => words.get(1).copied(),
        _ => None,
    };
    selection.patterns.extend(pattern.map(<[u8]>::to_vec));
    selection.covers_all |=
        !selection.patterns.is_empty() || spec.route == Route::AllShards && spec.is_write();
    selection.is_whole |= selection.covers_all;
}

/// A glob that matches all keys that a pattern of SORT can form.
fn glob_of_sort(pattern: &[u8]) -> Vec<u8> {
    prefix_pattern(pattern.split(|byte| *byte == b'*').next().unwrap_or_default())
}

//! Derives from a command the keys that a program must have copies of.

use meridian_command::{CommandSpec, EngineCommand, Route, wire::KeySelection};

use crate::family::scripting::scan_pattern;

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
    selection.is_whole |= !selection.patterns.is_empty() || spec.route == Route::AllShards && spec.is_write();
}

/// A glob that matches all keys that a pattern of SORT can form.
fn glob_of_sort(pattern: &[u8]) -> Vec<u8> {
    let prefix = pattern.iter().take_while(|byte| **byte != b'*');
    prefix.flat_map(|byte| [b'\\', *byte]).chain([b'*']).collect()
}

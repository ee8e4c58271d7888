//! Collects the keys that a [program](super::program) needs, over its runs and attempts.
//!
//! A script that fails on a missing key reveals one key per run. Once it has locked the whole database, keys with similar names
//! are therefore *prefetched*.

use std::mem;

use meridian_command::{
    EngineCommand, Route,
    wire::{self, KeySelection, Record, Records},
};

use super::commands_of;
use crate::pubsub::ReceiverInputs;

/// After this many runs, the large values are copied after all.
const RUNS_WITH_REMOTE_KEYS_MAX: u32 = 32;
/// After finding further keys this often, or more keys than this, a program locks the whole database. It then meets no more
/// conflicts.
const DISCOVERIES_MAX: u32 = 8;
const KEY_LOCKS_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct ProgramInputs {
    pub(super) selection: KeySelection,
    pub(super) receivers: ReceiverInputs,
    /// The runs of this attempt that have lacked anything, and those that have lacked keys.
    runs: u32,
    discoveries: u32,
    /// A key that the last of those has lacked.
    last_found: Vec<u8>,
    /// The patterns of the selection that the program has not asked for.
    prefetched: Vec<Vec<u8>>,
    has_prefetch_failed: bool,
}

impl ProgramInputs {
    /// Begins an attempt with the keys that `call` names, and those that earlier attempts have found.
    pub(super) fn begin(&mut self, call: &Record<'_>) {
        for request in Records::new(commands_of(call)).flatten() {
            let Some(once) = wire::Once::of(&request) else { continue };
            // Two calls under one idempotency key must conflict at the host.
            self.selection.is_whole |= request.keys().iter().all(|key| key.is_empty());
            let is_in_batch = call.head.command == EngineCommand::ExecuteAll;
            if is_in_batch || wire::without_key(request).head.command.spec().route == Route::SplitKeys {
                self.selection.idempotency_keys.insert(once.key.to_vec());
            }
        }
        let keys = call.keys();
        // Libraries pass an empty name for a key that a script does not use. Its lock would serialize all their calls.
        self.selection.keys.extend(keys.into_iter().filter(|key| !key.is_empty()).map(<[u8]>::to_vec));
        self.selection.is_whole |= self.selection.keys.len() > KEY_LOCKS_MAX;
        (self.runs, self.discoveries) = (0, 0);
        self.receivers.begin_command();
    }

    /// Adds the inputs that a run has lacked. Returns whether they need further locks.
    pub(super) fn add(&mut self, missing: KeySelection) -> bool {
        let needs_locks = missing.needs_locks() && !self.selection.is_whole;
        if let Some(key) = missing.keys.first() {
            self.discoveries += 1;
            if self.discoveries > DISCOVERIES_MAX && !self.has_prefetch_failed {
                let pattern = pattern_of(key, &self.last_found);
                self.prefetched.push(pattern.clone());
                self.selection.patterns.insert(pattern);
            }
            self.last_found.clone_from(key);
        }
        self.selection.extend(missing);
        self.selection.is_whole |=
            self.discoveries >= DISCOVERIES_MAX || self.selection.keys.len() > KEY_LOCKS_MAX;
        self.runs += 1;
        if self.runs >= RUNS_WITH_REMOTE_KEYS_MAX {
            self.selection.copied.extend(mem::take(&mut self.selection.calls).into_keys());
        }
        needs_locks
    }

    /// Ends prefetching after an error, such as an exceeded budget. Returns whether it may have been the cause.
    pub(super) fn stop_prefetching(&mut self) -> bool {
        let patterns = mem::take(&mut self.prefetched);
        self.selection.patterns.retain(|pattern| !patterns.contains(pattern));
        self.has_prefetch_failed |= !patterns.is_empty();
        !patterns.is_empty()
    }
}

/// The glob for the common prefix of two keys, without a number at its end.
fn pattern_of(one: &[u8], other: &[u8]) -> Vec<u8> {
    let common = one.iter().zip(other).take_while(|(one, other)| one == other).count();
    let length = one[..common].iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |last| last + 1);
    wire::prefix_pattern(&one[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_keys_are_prefetched_under_the_lock_of_the_database_until_that_fails() {
        let mut inputs = ProgramInputs::default();
        let missing =
            |number| KeySelection { keys: [format!("n*{number}").into()].into(), ..KeySelection::default() };
        assert!((100..108).all(|number| inputs.add(missing(number))));
        assert!(inputs.selection.is_whole && !inputs.stop_prefetching());
        assert!(!inputs.add(missing(108)));
        assert_eq!(inputs.selection.patterns, [br"\n\**".to_vec()].into());
        assert!(inputs.stop_prefetching() && !inputs.add(missing(109)));
        assert!(inputs.selection.patterns.is_empty());
    }
}

//! Prices the commands that a script calls in log entries before format 5. Later formats use `budget/cost.rs`.
//!
//! Most commands take a microsecond, or time proportional to their reply, which is already charged. The commands
//! priced here process their keys' whole contents but may return little, so a script that repeats them could otherwise
//! stall its shard indefinitely. A price need not be exact, but must be the same on every replica.

use meridian_command::{CommandSpec, EngineCommand, Group, number::parse_i64};
use meridian_topology::{Feature, Format};

use crate::{
    keyspace::{Keyspace, Reader, StoredKey},
    value::ValueRef,
};

/// The steps of an access check that a script pays for: all of them in today's formats. `is_of_pattern` is true for the
/// check of a pattern's keys.
pub(crate) fn paid_steps(format: Format, steps: u64, is_of_pattern: bool) -> u64 {
    let feature = if is_of_pattern { Feature::ScriptBounds } else { Feature::ScriptFullPrices };
    if format.has(feature) { steps } else { 0 }
}

/// Returns the price of a call in Lua instructions, based on the contents of its keys before it runs.
pub(crate) fn work(reader: &Reader<'_>, command: EngineCommand, words: &[&[u8]], format: Format) -> u64 {
    use EngineCommand as C;
    let spec = command.spec();
    let held = || held_bytes(reader, spec, words);
    let is_new = format.has(Feature::ScriptWork);
    let instructions = match command {
        C::Keys => reader.keyspace().map_or(0, Keyspace::keys) * 4,
        C::Scan | C::Hscan | C::Sscan | C::Zscan => {
            let count = words.windows(2).find(|pair| pair[0].eq_ignore_ascii_case(b"COUNT"));
            let count = count.and_then(|pair| parse_i64(pair[1])).unwrap_or(0);
            usize::try_from(count).unwrap_or(0).min(held() + reader.keyspace().map_or(0, Keyspace::keys)) * 8
        }
        // The cost grows with the product of the two lengths, each of which is at most their sum.
        C::Lcs => held().saturating_mul(held()) / 32,
        C::Bitcount | C::Bitpos | C::Bitop => held() / 64,
        C::Copy | C::Lpos | C::Linsert | C::Lrem | C::Xpending => held() / 8,
        C::Arscan | C::Argetrange | C::Ardelrange => held() / 16,
        C::Arop | C::Arring => held(),
        // Each predicate takes two arguments, so this bounds the number of predicates.
        C::Argrep => held().saturating_mul(words.len() / 2),
        C::Sort | C::SortRo | C::Pfcount | C::Pfmerge => held(),
        C::Sinter
        | C::Sinterstore
        | C::Sintercard
        | C::Sunion
        | C::Sunionstore
        | C::Sdiff
        | C::Sdiffstore => held() * 2,
        C::Zinter
        | C::Zinterstore
        | C::Zintercard
        | C::Zunion
        | C::Zunionstore
        | C::Zdiff
        | C::Zdiffstore => held() * 2,
        C::MemoryUsage if is_new => held() / 4 + document_values(reader, spec, words),
        _ if is_new && spec.group == Group::Json && looks_at_all(command, words) => {
            document_values(reader, spec, words)
        }
        _ if spec.group == Group::Geo && !spec.is_write() => held() / 4,
        _ => 0,
    };
    instructions as u64
}

/// Whether a JSON command may visit all values of a document, or move many of them.
fn looks_at_all(command: EngineCommand, words: &[&[u8]]) -> bool {
    use EngineCommand as C;
    let is_wide = |word: &&[u8]| {
        word.contains(&b'*') || word.contains(&b'?') || word.windows(2).any(|two| two == b"..")
    };
    matches!(
        command,
        C::JsonArrindex | C::JsonArrinsert | C::JsonArrpop | C::JsonArrtrim | C::JsonClear | C::JsonMerge
    ) || words.iter().skip(1).any(is_wide)
}

/// Returns the cost of traversing the documents at the command's keys. Computing it takes as long as the command will.
fn document_values(reader: &Reader<'_>, spec: &CommandSpec, words: &[&[u8]]) -> usize {
    let positions = spec.key_positions(words).unwrap_or_default();
    let records = positions.into_iter().filter_map(|at| reader.peek(words[at]));
    records
        .map(|record| match record.value() {
            ValueRef::Json(document) => document.root().weight(),
            _ => 0,
        })
        .sum()
}

/// Estimates the bytes stored at the command's keys. Elements are counted, not measured, because heap usage differs
/// between replicas. Documents count as 0, because their number of values is unknown without a traversal.
fn held_bytes(reader: &Reader<'_>, spec: &CommandSpec, words: &[&[u8]]) -> usize {
    const ELEMENT: usize = 16;
    let held = |record: &StoredKey| match record.value() {
        ValueRef::Str { bytes, .. } => bytes.len(),
        ValueRef::Hash(hash) => hash.len(0) * ELEMENT,
        ValueRef::Set(set) => set.len(0) * ELEMENT,
        ValueRef::List(list) => list.len() * ELEMENT,
        ValueRef::SortedSet(set) => set.len() * ELEMENT,
        ValueRef::Stream(stream) => stream.len() * ELEMENT,
        ValueRef::Array(array) => array.data_bytes(),
        ValueRef::Json(_) | ValueRef::Bloom(_) => 0,
    };
    let positions = spec.specified_key_positions(words).unwrap_or_default();
    positions.into_iter().filter_map(|at| reader.peek(words[at])).map(held).sum()
}

//! Lets the script of a [program](super::program) scan the database without copying it.
//!
//! Each shard returns the names that it finds in a range of cursors. A `SCAN` combines them with the keys of the scratch store,
//! which has the script's own changes. One that leaves the range ends the scan, and the next run gets a longer range.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{
    Args, EngineCommand, Protocol, ReplyError, ReplyWriter,
    wire::{self, ExecutionMode, Head, KeySelection, Records, ScanRange},
};
use meridian_topology::{SLOT_COUNT, Slot};

use crate::{
    budget::cost,
    family::{
        Outcome,
        generic::scan::{KeyScanOptions, scan_run},
    },
    keyspace::{KeyName, Reader, Visited, Writer},
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    transaction::{ProgramKeys, has_match},
};

/// Stands for the cursor behind all keys, which clients get as 0.
const END: u64 = u64::MAX;
/// A range that was too short grows by this factor, so that a scan of all keys needs few runs.
const GROWTH: u64 = 16;

/// The names that the shards have found, by the filter of their scan.
#[derive(Debug, Default)]
pub(crate) struct ScannedKeys(BTreeMap<Vec<u8>, Names>);

#[derive(Debug)]
struct Names {
    /// Each name with its cursor.
    found: BTreeSet<(u64, Vec<u8>)>,
    /// No shard has an unlisted name before this cursor.
    end: u64,
}

impl ScannedKeys {
    /// Adds one shard's output of [`fetch`].
    pub(super) fn read(&mut self, reader: &Reader<'_>, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        let filter = input.bytes()?.to_vec();
        let names = self.0.entry(filter).or_insert(Names { found: BTreeSet::new(), end: END });
        names.end = names.end.min(input.varint()?);
        for _ in 0..input.varint()? {
            let key = input.bytes()?;
            names.found.insert((reader.cursor_of(key), key.to_vec()));
        }
        Ok(())
    }
}

/// The matching keys from `cursor` on, and the cursor behind those that were looked at.
fn walk<'a>(
    reader: &Reader<'a>,
    cursor: u64,
    options: &KeyScanOptions<'_>,
) -> Result<(Vec<KeyName<'a>>, u64), ReplyError> {
    let last = Slot::new(SLOT_COUNT - 1).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let (found, next) = scan_run(reader, cursor, last, options, Visited::into_name)?;
    Ok((found, if next == 0 { END } else { next }))
}

/// Appends this shard's names in a range, as `filter | end | count | name…`.
///
/// # Errors
/// Fails if the filter is malformed, or the scan exceeds the budget.
pub(super) fn fetch(reader: &Reader<'_>, filter: &[u8], range: ScanRange, out: &mut Vec<u8>) -> Outcome {
    let call = Records::new(filter).next().and_then(Result::ok).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let count = usize::try_from(range.count).unwrap_or(usize::MAX);
    let options = KeyScanOptions { count, ..KeyScanOptions::read(call.args())? };
    let mut inner = reader.again();
    inner.select(call.head.db_index);
    let (names, end) = walk(&inner, range.cursor, &options)?;
    put_bytes(out, filter);
    put_varint(out, end);
    put_varint(out, names.len() as u64);
    for name in names {
        reader.meter().reserve(cost::ELEMENT_BYTES + name.len())?;
        put_bytes(out, &name);
    }
    Ok(())
}

/// The record that names the scans with these options in [`KeySelection::scans`].
fn filter_of(db_index: u8, options: &KeyScanOptions<'_>) -> Vec<u8> {
    let pattern = options.pattern.map(|pattern| [&b"MATCH"[..], pattern]);
    let type_name = options.type_name.map(|name| [&b"TYPE"[..], name]);
    let args: Vec<&[u8]> = pattern.into_iter().chain(type_name).flatten().collect();
    let head = Head { command: EngineCommand::Scan, protocol: Protocol::Resp2, db_index };
    wire::record_as(head, ExecutionMode::default(), &args)
}

/// Answers a script's `SCAN` on a scratch store. `args` follow the cursor.
///
/// # Errors
/// Fails if the options are invalid, or the scan exceeds the budget.
pub(crate) fn answer(
    writer: &mut Writer<'_>,
    cursor: u64,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let options = KeyScanOptions::read(args)?;
    let mut program = writer.transactions().program.take().ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let page = page(writer, &mut program, cursor, &options);
    writer.transactions().program = Some(program);
    let (names, next) = page?;
    reply.array(2);
    reply.bulk(if next == END { 0 } else { next }.to_string().as_bytes());
    reply.array(names.len());
    for name in names.iter() {
        reply.bulk(name);
    }
    Ok(())
}

/// The names of one step, and the next cursor. Notes in the program what the step lacks.
fn page(
    writer: &mut Writer<'_>,
    ProgramKeys { given, used, scanned, .. }: &mut ProgramKeys,
    cursor: u64,
    options: &KeyScanOptions<'_>,
) -> Result<(Vec<Vec<u8>>, u64), ReplyError> {
    let filter = filter_of(writer.db_index(), options);
    let range = given.scans.get(&filter);
    let names = scanned.as_ref().and_then(|scanned| scanned.0.get(&filter));
    let is_within = |(range, names): &(&ScanRange, &Names)| {
        range.cursor <= cursor && (cursor < names.end || names.end == END)
    };
    let Some((_, names)) = range.zip(names).filter(is_within) else {
        let count = range.map_or(0, |range| range.count.saturating_mul(GROWTH)).max(options.count as u64);
        let cursor = range.map_or(cursor, |range| range.cursor.min(cursor));
        used.scans.insert(filter, ScanRange { cursor, count });
        return Ok((Vec::new(), END));
    };
    let reader = writer.reader();
    let (own, own_end) = walk(&reader, cursor, options)?;
    let mut found: BTreeSet<(u64, Vec<u8>)> =
        own.into_iter().map(|key| (reader.cursor_of(&key), key.to_vec())).collect();
    let mut end = names.end.min(own_end);
    let mut last = None;
    for (seen, (at, key)) in names.found.range((cursor, Vec::new())..).enumerate() {
        // Keys with one cursor are returned together.
        if *at >= end || seen >= options.count && last != Some(at) {
            end = end.min(*at);
            break;
        }
        last = Some(at);
        writer.meter().spend(cost::ELEMENT + key.len() / 8)?;
        if is_as_fetched(writer, given, key)? {
            found.insert((*at, key.clone()));
        }
    }
    // The script may have created a remote key in this numbered database, or changed its type.
    for key in writer.transactions().remote.as_ref().map(|remote| remote.written()).unwrap_or_default() {
        writer.meter().spend(cost::ELEMENT + key.len() / 8)?;
        let matching = KeySelection {
            patterns: [options.pattern.unwrap_or(b"*").to_vec()].into(),
            ..KeySelection::default()
        };
        if (cursor..end).contains(&writer.reader().cursor_of(&key))
            && has_match(writer.meter(), &matching, &key)?
        {
            is_as_fetched(writer, given, &key)?;
        }
    }
    Ok((found.into_iter().take_while(|(at, _)| *at < end).map(|(_, key)| key).collect(), end))
}

/// Whether the script cannot have changed a key. For the other keys, the scratch store decides.
fn is_as_fetched(writer: &mut Writer<'_>, given: &KeySelection, key: &[u8]) -> Result<bool, ReplyError> {
    if let Some(is_unchanged) = writer.transactions().remote.as_mut().and_then(|remote| remote.scan(key)) {
        return Ok(is_unchanged);
    }
    Ok(!given.keys.contains(key) && !has_match(writer.meter(), given, key)?)
}

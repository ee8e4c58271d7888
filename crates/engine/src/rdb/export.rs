//! Writes keys as snapshot files of Redis have them.

use meridian_command::rdb::{opcode, put_length};
use meridian_topology::Slot;

use super::{Plain, plain, portable::put_item, write::write};
use crate::snapshot::{CorruptSnapshot, Input, RunHead, decode_record};

/// The keys in a chunk of a snapshot whose slots are wanted, without those that had expired, and how many they are.
pub(crate) fn items(
    chunk: &[u8],
    time_ms: u64,
    is_wanted: impl Fn(Slot) -> bool,
) -> Result<(Vec<u8>, u64), CorruptSnapshot> {
    let (mut out, mut count, mut selected) = (Vec::with_capacity(chunk.len()), 0, None);
    let mut input = Input::new(chunk);
    while !input.is_empty() {
        let Some(run) = RunHead::next(&mut input)? else { break };
        let wanted = is_wanted(run.slot);
        for _ in 0..run.count {
            let record = decode_record(&mut input)?;
            if !wanted || record.expiry().is_some_and(|at_ms| at_ms <= time_ms) {
                continue;
            }
            let value = plain(record.value(), time_ms);
            // All fields of it have expired, and it is about to go.
            if matches!(&value, Plain::Hash(fields) if fields.is_empty()) {
                continue;
            }
            // Items of several chunks may stand in any order, so each chunk says where its first key belongs.
            if selected != Some(run.db_index) {
                out.push(opcode::DATABASE);
                put_length(&mut out, run.db_index.into());
                selected = Some(run.db_index);
            }
            put_item(&mut out, record.key(), &write(&value), record.expiry());
            count += 1;
        }
    }
    Ok((out, count))
}

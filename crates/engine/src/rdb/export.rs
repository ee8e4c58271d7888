//! Converts the keys in a shard's snapshot to the records of an RDB file.

use meridian_command::rdb::{opcode, put_length};
use meridian_topology::Slot;

use super::{Plain, plain, portable::put_item, write::write};
use crate::{
    real_time::ShardTime,
    snapshot::{CorruptSnapshot, Input, RunHead, decode_record},
};

/// Encodes the keys of one snapshot chunk as RDB records, skipping unwanted slots and keys expired at `time`.
/// Returns the bytes and the number of keys.
pub(crate) fn items(
    chunk: &[u8],
    time: ShardTime,
    is_wanted: impl Fn(Slot) -> bool,
) -> Result<(Vec<u8>, u64), CorruptSnapshot> {
    let mut out = Vec::with_capacity(chunk.len());
    let to_real = |at_ms| time.real_time.to_real(at_ms);
    let mut count = 0;
    let mut selected = None;
    let mut input = Input::new(chunk);
    while !input.is_empty() {
        let Some(run) = RunHead::next(&mut input)? else { break };
        let wanted = is_wanted(run.slot);
        for _ in 0..run.count {
            let record = decode_record(&mut input)?;
            if !wanted || record.expiry().is_some_and(|at_ms| at_ms <= time.now_ms) {
                continue;
            }
            let value = plain(record.value(), time.now_ms).map_expiries(to_real);
            // All fields or members have expired, and the key is about to be reclaimed.
            if matches!(&value, Plain::Hash(fields) if fields.is_empty()) || value == Plain::Set(Vec::new()) {
                continue;
            }
            // The output of several chunks may be concatenated in any order, so each chunk selects the database of its
            // first key.
            if selected != Some(run.db_index) {
                out.push(opcode::DATABASE);
                put_length(&mut out, run.db_index.into());
                selected = Some(run.db_index);
            }
            put_item(&mut out, record.key(), &write(&value), record.expiry().map(to_real));
            count += 1;
        }
    }
    Ok((out, count))
}

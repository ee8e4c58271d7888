//! ARINFO: reports the size and internal layout of an array.

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::array;
use crate::{family::Outcome, keyspace::Reader, value::array::SLICE};

/// Writes the name of a field; its value must follow.
fn name<'r, 'w>(reply: &'r mut ReplyWriter<'w>, name: &str) -> &'r mut ReplyWriter<'w> {
    reply.bulk(name.as_bytes());
    reply
}

fn ratio(part: u64, whole: u64, reply: &mut ReplyWriter<'_>) {
    let ratio = if whole == 0 { 0.0 } else { part as f64 / whole as f64 };
    reply.double_text(&ratio.to_string());
}

pub(crate) fn arinfo(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let full = match args.from(1).as_slice() {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"FULL") => true,
        _ => return Err(ReplyError::SYNTAX),
    };
    let array = array(reader, &args[0])?.ok_or(ReplyError::NO_SUCH_KEY)?;
    let directory = array.directory();
    reply.map(if full { 12 } else { 7 });
    name(reply, "count").unsigned(array.count());
    name(reply, "len").unsigned(array.len());
    name(reply, "next-insert-index").unsigned(array.next().unwrap_or(0));
    name(reply, "slices").unsigned(directory.slices);
    name(reply, "directory-size").unsigned(directory.size);
    name(reply, "super-dir-entries").unsigned(directory.blocks);
    name(reply, "slice-size").unsigned(SLICE);
    if full {
        let slices = array.slice_kinds();
        name(reply, "dense-slices").unsigned(slices.dense);
        name(reply, "sparse-slices").unsigned(slices.sparse);
        ratio(slices.dense_positions, slices.dense, name(reply, "avg-dense-size"));
        ratio(slices.dense_taken, slices.dense_positions, name(reply, "avg-dense-fill"));
        ratio(slices.sparse_positions, slices.sparse, name(reply, "avg-sparse-size"));
    }
    Ok(())
}

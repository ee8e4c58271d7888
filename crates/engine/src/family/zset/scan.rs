//! ZSCAN: iterates over the members of a sorted set with a cursor.

use meridian_command::{Args, ReplyWriter};
use meridian_topology::Feature;

use super::score_text;
use crate::{
    family::{
        Outcome,
        collection_scan::{ScanOptions, begin_reply, cursor},
    },
    keyspace::Reader,
    value::SortedSet,
};

pub(crate) fn zscan(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let cursor = cursor(args)?;
    let Some(set) = reader.collection::<SortedSet>(&args[0])? else {
        begin_reply(reply, 0, 0);
        return Ok(());
    };
    let options =
        ScanOptions::read(args.from(2), reader.format().has(Feature::Redis812).then_some(b"NOSCORES"))?;
    let (mut found, next) = set.scan(cursor, options.count);
    options.retain(reader.meter(), &mut found, |(member, _)| member)?;
    begin_reply(reply, next, found.len() * if options.no_values { 1 } else { 2 });
    for (member, score) in found {
        reply.bulk(member);
        if !options.no_values {
            reply.bulk(stored_text(reply, &set, score).as_bytes());
        }
    }
    Ok(())
}

/// Formats a score as Redis stores it: in a small set, whole numbers are stored as integers.
fn stored_text(reply: &ReplyWriter<'_>, set: &SortedSet, score: f64) -> String {
    const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;
    let is_integer = set.is_small() && score.trunc() == score && score.abs() < INTEGER_MAX;
    if is_integer { (score as i64).to_string() } else { score_text(reply, score) }
}

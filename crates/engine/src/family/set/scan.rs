//! SSCAN: iterates over the members of a set with a cursor.

use meridian_command::{Args, ReplyWriter};

use crate::{
    family::{
        Outcome,
        collection_scan::{ScanOptions, begin_reply, cursor},
    },
    keyspace::Reader,
    value::Set,
};

pub(crate) fn sscan(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let cursor = cursor(args)?;
    let Some(set) = reader.collection::<Set>(&args[0])? else {
        begin_reply(reply, 0, 0);
        return Ok(());
    };
    let options = ScanOptions::read(args.from(2), None)?;
    let (mut members, next) = set.scan(cursor, options.count, reader.entry_ms());
    options.retain(reader.meter(), &mut members, |member| member)?;
    begin_reply(reply, next, members.len());
    for member in members {
        reply.bulk(&member);
    }
    Ok(())
}

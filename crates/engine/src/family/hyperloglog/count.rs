//! PFCOUNT: estimates the cardinality of one or more HyperLogLogs.
//!
//! The count is cached in the value's header until elements are added. Caching it changes the value, so a single-key
//! PFCOUNT without a cached count goes through the log.

use meridian_command::{Args, EngineCommand, ReplyWriter};

use crate::{
    family::Outcome,
    keyspace::{Reader, Writer},
    value::hyperloglog::{COUNT_AT, Registers, count, keep_count, kept_count},
};

pub(crate) fn pfcount(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let count = if args.len() == 1 {
        let bytes = reader.string(&args[0])?;
        if let Some(bytes) = bytes
            && kept_count(bytes)?.is_none()
        {
            reader.ask_for_log();
        }
        bytes.map_or(Ok(0), count)?
    } else {
        let mut registers = Registers::default();
        for key in args.iter() {
            if let Some(bytes) = reader.string(key)? {
                registers.merge(bytes)?;
            }
        }
        registers.count()
    };
    reply.integer(count as i64);
    Ok(())
}

/// PFCOUNT in a log entry: with a single key, it also caches the count in the value.
pub(crate) fn pfcount_logged(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    // A client must not make the value differ from that of a migration's source.
    if let [name] = args.as_slice()
        && (writer.fence().is_open() || writer.is_following())
    {
        let key = writer.key(name);
        if let Some(bytes) = writer.string(key)?
            && kept_count(bytes)?.is_none()
        {
            let counted = count(bytes)?;
            writer.update(key, |record| {
                keep_count(record.string_mut(0)?, counted);
                Some(())
            });
            writer.record(key, |form| {
                form.command(EngineCommand::Setrange).number(COUNT_AT).arg(&counted.to_le_bytes());
            });
        }
    }
    writer.reading(|reader| pfcount(reader, args, reply))
}

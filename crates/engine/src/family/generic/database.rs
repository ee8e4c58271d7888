//! Commands on a whole numbered database: DBSIZE, KEYS, FLUSHDB, FLUSHALL, SWAPDB. Each acts only on this shard's
//! keys.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use crate::{
    family::Outcome,
    keyspace::{DB_COUNT, Reader, Writer},
};

pub(crate) fn dbsize(reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.integer(reader.keys() as i64);
    Ok(())
}

pub(crate) fn keys(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let pattern = &args[0];
    let mut found = Vec::new();
    for record in reader.all_keys() {
        if (pattern == b"*" || reader.meter().glob(pattern, record.key(), false)?) && reader.shows(&record) {
            found.push(record.into_name());
        }
    }
    reply.array(found.len());
    for key in found {
        reply.bulk(&key);
    }
    Ok(())
}

pub(crate) fn flushdb(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    check_mode(args)?;
    writer.flush();
    reply.ok();
    Ok(())
}

pub(crate) fn flushall(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    check_mode(args)?;
    writer.flush_all();
    reply.ok();
    Ok(())
}

/// `SWAPDB first second`: exchanges the keys of two numbered databases.
pub(crate) fn swapdb(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let number = |text: &[u8], error: &'static str| {
        parse_i64(text).and_then(|number| i32::try_from(number).ok()).ok_or(ReplyError::new(error))
    };
    let first = number(&args[0], "ERR invalid first DB index")?;
    let second = number(&args[1], "ERR invalid second DB index")?;
    let db_index = |number: i32| {
        u8::try_from(number).ok().filter(|number| *number < DB_COUNT).ok_or(ReplyError::DB_OUT_OF_RANGE)
    };
    writer.swap(db_index(first)?, db_index(second)?);
    reply.ok();
    Ok(())
}

/// Validates the flush mode. `ASYNC` and `SYNC` behave the same: the reply is sent once the log entry is applied.
fn check_mode(args: Args<'_>) -> Outcome {
    match args.as_slice() {
        [] => Ok(()),
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => Ok(()),
        _ => Err(ReplyError::SYNTAX),
    }
}

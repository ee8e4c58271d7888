//! Commands that rename, copy or move a key: RENAME, RENAMENX, COPY, MOVE.

use meridian_command::{Args, ReplyError, ReplyWriter};

use crate::{
    effect::EventClass,
    family::{Outcome, parse_db_index},
    keyspace::Writer,
};

pub(crate) fn rename(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    rename_key(writer, args, true)?;
    reply.ok();
    Ok(())
}

pub(crate) fn renamenx(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let renamed = rename_key(writer, args, false)?;
    reply.integer(i64::from(renamed));
    Ok(())
}

fn rename_key(writer: &mut Writer<'_>, args: Args<'_>, replace: bool) -> Result<bool, ReplyError> {
    let from = writer.key(&args[0]);
    let to = writer.key(&args[1]);
    if !writer.exists(from) {
        return Err(ReplyError::NO_SUCH_KEY);
    }
    if from.bytes == to.bytes || (!replace && writer.exists(to)) {
        return Ok(false);
    }
    let renamed = writer.recording_rename(from, to, |writer| {
        let record = writer.take(from)?;
        let replaced = writer.replaced(to);
        writer.put(to, record.renamed(to.bytes));
        Some(replaced)
    });
    let Some(replaced) = renamed else { return Ok(false) };
    writer.event(EventClass::Generic, "rename_from", from);
    writer.event(EventClass::Generic, "rename_to", to);
    writer.tell_replaced(to, replaced);
    Ok(true)
}

pub(crate) fn copy(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let source = writer.db_index();
    let mut target = source;
    let mut replace = false;
    let options = args.from(2);
    let mut rest = options.iter();
    while let Some(option) = rest.next() {
        if option.eq_ignore_ascii_case(b"REPLACE") {
            replace = true;
        } else if option.eq_ignore_ascii_case(b"DB")
            && let Some(number) = rest.next()
        {
            target = parse_db_index(number, ReplyError::DB_OUT_OF_RANGE)?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    let from = writer.key(&args[0]);
    let to = writer.key(&args[1]);
    if source == target && from.bytes == to.bytes {
        if reply.is_lenient() {
            reply.integer(0);
            return Ok(());
        }
        return Err(ReplyError::SAME_OBJECT);
    }
    writer.meter().open(&writer.reader(), target, to.bytes)?;
    writer.tell_if_missing(from);
    let copied = writer.find(from).map(|record| record.copied(to.bytes));
    writer.select(target);
    let copied = if copied.is_some() && (replace || !writer.exists(to)) { copied } else { None };
    let done = copied.is_some();
    if let Some(record) = copied {
        let replaced = writer.replaced(to);
        writer.put(to, record);
        writer.event(EventClass::Generic, "copy_to", to);
        writer.tell_replaced(to, replaced);
    }
    writer.select(source);
    reply.integer(i64::from(done));
    Ok(())
}

pub(crate) fn move_key(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let replaces =
        crate::family::has_further_option(args, 2, meridian_command::EngineCommand::Move, writer.format())?;
    let source = writer.db_index();
    let target = parse_db_index(&args[1], ReplyError::DB_OUT_OF_RANGE)?;
    if source == target {
        return Err(ReplyError::SAME_OBJECT);
    }
    let key = writer.key(&args[0]);
    writer.meter().open(&writer.reader(), target, key.bytes)?;
    writer.select(target);
    let taken = writer.exists(key) && !replaces;
    writer.select(source);
    if !taken && writer.exists(key) {
        writer.afford_record(key);
    }
    let record = if taken { None } else { writer.take(key) };
    let done = record.is_some();
    if let Some(record) = record {
        writer.select(target);
        writer.put(key, record);
        writer.select(source);
        writer.event(EventClass::Generic, "move_from", key);
        writer.select(target);
        writer.event(EventClass::Generic, "move_to", key);
        writer.select(source);
    }
    reply.integer(i64::from(done));
    Ok(())
}

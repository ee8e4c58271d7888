//! Executes one command: checks it, charges it, calls its handler, and frames its reply.

use meridian_command::{
    EngineCommand, Flags, Limit, Protocol, ReplyError, ReplyWriter, acl::ScriptReport, wire::Record,
};
use meridian_topology::Feature;

use super::serve;
use crate::{
    budget::{BATCH_REPLY_BYTES, Meter, cost},
    dispatch::{Handler, answer_locally, handler},
    family::transactions::{attempt, remote},
    key_watch::{Origin, Rank},
    keyspace::{DB_COUNT, Reader, Writer},
};

/// Whether a command is rejected because memory is full and it may need more. Commands inside scripts and transactions
/// are checked separately. Blocked clients are always served, as in Redis.
pub(crate) fn refuses(writer: &Writer<'_>, call: &Record<'_>) -> bool {
    writer.is_full() && call.head.command.spec().flags.contains(Flags::DENYOOM)
}

/// Whether a command is rejected because its database is far over its memory limit. This includes commands that Redis
/// allows when memory is full, although they can add data.
pub(crate) fn exceeds_quota(writer: &Writer<'_>, command: EngineCommand, args: &[&[u8]]) -> bool {
    use EngineCommand as C;
    writer.is_far_over_quota()
        && match (command, args) {
            (C::Rename | C::Renamenx, [from, to]) => to.len() > from.len(),
            (C::Xreadgroup | C::Xclaim | C::Xautoclaim | C::Xnack, _) => true,
            _ => command.spec().flags.contains(Flags::DENYOOM),
        }
}

/// Executes one command of an entry. The command may block only if it has an `origin`.
pub(super) fn execute(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    origin: Option<Origin>,
    replies: &mut Vec<u8>,
) {
    let ranked = Rank::unwrap(call);
    let call = match &ranked {
        Some((_, inner)) => inner,
        None => call,
    };
    let waiters = &mut writer.key_watch().waiters;
    (waiters.may_park, waiters.rank) = (origin, ranked.as_ref().map(|(rank, _)| *rank));
    let start = replies.len();
    // Blocked clients that are woken together share a budget, like the commands of a transaction.
    let is_nested = writer.meter().work() > 0;
    framed(writer.meter(), call, replies, |reply| handle(writer, call, is_nested, reply));
    if let Some(report) = writer.take_script_report() {
        tell(&report, start, replies);
    }
    writer.chain().add_reply(&replies[start + 4..]);
    writer.key_watch().waiters.may_park = None;
    writer.end_group();
}

/// Inserts the report of scripts' ACL denials before the reply whose length prefix is at `start`.
pub(super) fn tell(report: &ScriptReport, start: usize, replies: &mut Vec<u8>) {
    if report.is_empty() {
        return;
    }
    let at = start + 4;
    replies.splice(at..at, report.encode());
    let length = u32::try_from(replies.len() - at).expect("replies are bounded");
    replies[start..at].copy_from_slice(&length.to_le_bytes());
}

/// Executes a command inside another (EXEC or a script), and appends its reply without a length prefix. The caller
/// must have disabled blocking.
pub(crate) fn nested(writer: &mut Writer<'_>, call: &Record<'_>, replies: &mut Vec<u8>) {
    let start = replies.len();
    writer.begin_call();
    framed(writer.meter(), call, replies, |reply| handle(writer, call, true, reply));
    replies.drain(start..start + 4);
    // After a script, its own calls have left nothing to repeat.
    writer.end_call(call.head, call.manner.lenient, call.args(), &replies[start..]);
}

fn handle(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    is_nested: bool,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), ReplyError> {
    let command = call.head.command;
    let args = call.args();
    writer.select(call.head.db_index);
    writer.leave_untouched(untouched(call));
    writer.want_trial(call.manner.is_trial);
    writer.may_ask_for_receivers(call.manner.counts_receivers);
    // Older versions have no lenient mode, and must get the same results from entries of older formats.
    reply.set_lenient(call.manner.lenient && writer.format().has(Feature::Lenience));
    reply.set_format(writer.format());
    if let Some(attempt) = call.manner.attempt
        && command.spec().is_write()
    {
        attempt::admit(writer, attempt)?;
    }
    // Blocking commands that add data are exempt here, so that a blocked client is always served.
    if !command.spec().flags.contains(Flags::BLOCKING | Flags::DENYOOM)
        && exceeds_quota(writer, command, args.as_slice())
    {
        return Err(writer.meter().refuse(Limit::Quota, writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY)));
    }
    let meter = writer.meter();
    let admitted = cost::admit(meter, command, args, is_nested, || writer.reader())?;
    if writer.is_scratch()
        && let Some(answered) = remote::answer(writer, (call.head, call.manner), args, reply)
    {
        return answered;
    }
    let answered = meter.run(admitted, || match handler(command) {
        Handler::Read(read) => writer.reading(|reader| read(reader, args, reply)),
        Handler::Local(read) => {
            writer.chain().skip_reply();
            writer.reading(|reader| answer_locally(read, reader, args, reply))
        }
        Handler::Write(write) | Handler::ReadOrBlock(_, write) => write(writer, args, reply),
    });
    writer.end_command(command, args, answered.is_ok());
    writer.count_change();
    answered?;
    serve::park(writer, call, reply)
}

/// Answers a read outside the log, and appends the reply with its length prefix. Returns false, and appends nothing,
/// if the command may write.
#[inline]
pub(crate) fn answer_read(
    reader: &mut Reader<'_>,
    call: &Record<'_>,
    is_nested: bool,
    replies: &mut Vec<u8>,
) -> bool {
    let handler = handler(call.head.command);
    if matches!(handler, Handler::Write(_)) {
        return false;
    }
    reader.select(call.head.db_index);
    reader.leave_untouched(untouched(call));
    framed(reader.meter(), call, replies, |reply| {
        reply.set_lenient(call.manner.lenient);
        let meter = reader.meter();
        let admitted = cost::admit(meter, call.head.command, call.args(), is_nested, || reader.again())?;
        meter.run(admitted, || match handler {
            Handler::Read(read) | Handler::ReadOrBlock(read, _) => read(reader, call.args(), reply),
            Handler::Local(read) => answer_locally(read, reader, call.args(), reply),
            Handler::Write(_) => Err(ReplyError::INTERNAL_MALFORMED),
        })
    });
    true
}

/// Whether a command leaves the access times of its keys unchanged (`CLIENT NO-TOUCH`). TOUCH always updates them.
fn untouched(call: &Record<'_>) -> bool {
    call.manner.untouched && call.head.command != EngineCommand::Touch
}

/// Appends a reply with its length prefix. An error replaces any partial reply.
#[inline]
pub(super) fn framed(
    meter: &Meter,
    call: &Record<'_>,
    replies: &mut Vec<u8>,
    answer: impl FnOnce(&mut ReplyWriter<'_>) -> Result<(), ReplyError>,
) {
    let start = replies.len() + 4;
    replies.extend_from_slice(&[0; 4]);
    let command = call.head.command;
    let protocol = call.head.protocol;
    bounded(meter, command, protocol, replies, |reply| check(call).and_then(|()| answer(reply)));
    cost::replied(meter, command, &replies[start..], true);
    let length = u32::try_from(replies.len() - start).expect("replies are bounded");
    replies[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// Appends the reply of a command, or its error, within the size that the budget allows.
#[inline]
pub(crate) fn bounded(
    meter: &Meter,
    command: EngineCommand,
    protocol: Protocol,
    replies: &mut Vec<u8>,
    answer: impl FnOnce(&mut ReplyWriter<'_>) -> Result<(), ReplyError>,
) {
    let start = replies.len();
    let room = cost::room(meter, command);
    let mut reply = ReplyWriter::bounded(replies, protocol, room);
    if let Some(on_long) = meter.on_long() {
        reply.warn_after(BATCH_REPLY_BYTES, on_long);
    }
    let answered = answer(&mut reply);
    let is_over =
        reply.is_over() || answered.as_ref().is_err_and(|error| *error == ReplyError::REPLY_TOO_LONG);
    let Some(error) = is_over.then(|| cost::overflow(meter, room)).or(answered.err()) else { return };
    replies.truncate(start);
    error.write(replies);
    if is_over && room > BATCH_REPLY_BYTES {
        replies.shrink_to_fit();
    }
}

/// Number of words in a command's name.
#[inline]
pub(crate) fn name_words(command: EngineCommand) -> usize {
    NAME_WORDS[usize::from(command.id())]
}

/// Number of words in each command's name, indexed by command number.
const NAME_WORDS: [usize; NAME_WORDS_COUNT] = {
    let mut words = [1; NAME_WORDS_COUNT];
    let mut n = 0;
    while n < EngineCommand::ALL.len() {
        let name = EngineCommand::ALL[n].spec().name.as_bytes();
        let mut at = 0;
        while at < name.len() {
            if name[at] == b'|' {
                words[EngineCommand::ALL[n].id() as usize] += 1;
            }
            at += 1;
        }
        n += 1;
    }
    words
};

/// One more than the largest command number.
const NAME_WORDS_COUNT: usize = {
    let mut count = 0;
    let mut n = 0;
    while n < EngineCommand::ALL.len() {
        let id = EngineCommand::ALL[n].id() as usize;
        if id >= count {
            count = id + 1;
        }
        n += 1;
    }
    count
};

/// Checks the database number and the arity, on which handlers rely. The proxy has checked them too, but a proxy can
/// be wrong.
fn check(call: &Record<'_>) -> Result<(), ReplyError> {
    if call.head.db_index >= DB_COUNT {
        return Err(ReplyError::DB_OUT_OF_RANGE);
    }
    let spec = call.head.command.spec();
    if !spec.admits(name_words(call.head.command), call.args().as_slice()) {
        return Err(ReplyError::wrong_arity(spec));
    }
    Ok(())
}

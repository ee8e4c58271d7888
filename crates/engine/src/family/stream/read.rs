//! Commands that read from several streams and may block: XREAD and XREADGROUP.

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::{Feature, Format};

use super::{
    change_beside, change_group, consumer, idle, plan,
    quota::Quota,
    record::{ChangedIds, record_deliveries},
    reply_entries, reply_entry, reply_id, syntax,
};
use crate::{
    family::{Outcome, integer, transactions::timeout::timeout_milliseconds},
    key_watch::{Awaits, Block, Empty},
    keyspace::{Reader, Writer},
    value::stream::{ConsumerId, Stream, StreamId},
};

/// The options, keys and ids of XREAD or XREADGROUP.
#[derive(Clone, Copy, Debug)]
pub(super) struct XreadOptions<'a> {
    /// The most entries of each stream.
    count: usize,
    quota: Quota,
    /// BLOCK: how long to wait if there are no entries, in milliseconds; 0 means no timeout.
    block_ms: Option<u64>,
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    pub(super) no_ack: bool,
    /// CLAIM: also deliver pending entries that have been idle for at least this many milliseconds.
    pub(super) claim_ms: Option<u64>,
    keys: &'a [&'a [u8]],
    ids: &'a [&'a [u8]],
}

/// The position from which a stream is read.
#[derive(Clone, Copy, Debug)]
pub(super) enum From {
    /// After this id. XREADGROUP then reads the consumer's own pending entries.
    Behind(StreamId),
    /// `+`: only the last entry.
    LastEntry,
    /// `>`: entries not yet delivered to any consumer of the group.
    New,
}

impl<'a> XreadOptions<'a> {
    fn read(
        args: Args<'a>,
        command: EngineCommand,
        now_ms: u64,
        format: Format,
    ) -> Result<XreadOptions<'a>, ReplyError> {
        let grouped = command == EngineCommand::Xreadgroup;
        let mut count = 0;
        let mut quota = Quota::UNLIMITED;
        let mut block_ms = None;
        let mut group = None;
        let mut no_ack = false;
        let mut claim_ms = None;
        let mut at = 0;
        loop {
            let option = args.get(at).ok_or(ReplyError::SYNTAX)?;
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            let more = args.len() - 1 - at;
            at += 1;
            if is(b"BLOCK") && more > 0 {
                block_ms = Some(timeout_milliseconds(&args[at], now_ms)?);
                at += 1;
            } else if is(b"COUNT") && more > 0 {
                count = syntax::count(&args[at])?;
                at += 1;
            } else if (is(b"MAXCOUNT") || is(b"MAXSIZE")) && more > 0 && format.has(Feature::Redis812) {
                quota = limited(quota, is(b"MAXCOUNT"), &args[at])?;
                at += 1;
            } else if is(b"STREAMS") && more > 0 {
                break;
            } else if is(b"GROUP") && more >= 2 {
                if !grouped {
                    return Err(ReplyError::XREAD_GROUP);
                }
                group = args.get(at).zip(args.get(at + 1));
                at += 2;
            } else if is(b"CLAIM") && more > 0 {
                if !grouped {
                    return Err(ReplyError::XREAD_CLAIM);
                }
                let min_idle = parse_i64(&args[at]).ok_or(ReplyError::MIN_IDLE_NOT_AN_INTEGER)?;
                claim_ms = Some(u64::try_from(min_idle).map_err(|_| ReplyError::MIN_IDLE_NEGATIVE)?);
                at += 1;
            } else if is(b"NOACK") {
                if !grouped {
                    return Err(ReplyError::XREAD_NOACK);
                }
                no_ack = true;
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        let options = XreadOptions { count, quota, block_ms, group, no_ack, claim_ms, keys: &[], ids: &[] };
        options.with_streams(args.from(at).as_slice(), command)
    }

    /// Completes and checks the options. `streams` follow STREAMS.
    fn with_streams(
        self,
        streams: &'a [&'a [u8]],
        command: EngineCommand,
    ) -> Result<XreadOptions<'a>, ReplyError> {
        let grouped = command == EngineCommand::Xreadgroup;
        if !streams.len().is_multiple_of(2) {
            let special = if grouped { " or '>'" } else { ", '+', or '$'" };
            return Err(ReplyError::unbalanced_streams(command.spec(), special));
        }
        if grouped && self.group.is_none() {
            return Err(ReplyError::XREADGROUP_NO_GROUP);
        }
        if self.quota.entries < self.count {
            return Err(ReplyError::new("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        let (keys, ids) = streams.split_at(streams.len() / 2);
        let count = if self.count == 0 { usize::MAX } else { self.count };
        Ok(XreadOptions { count, keys, ids, ..self })
    }
}

/// Sets the limit of MAXCOUNT or of MAXSIZE.
fn limited(quota: Quota, is_count: bool, limit: &[u8]) -> Result<Quota, ReplyError> {
    let limit = usize::try_from(integer(limit)?).ok().filter(|limit| *limit > 0);
    Ok(if is_count {
        Quota { entries: limit.ok_or(ReplyError::new("ERR MAXCOUNT must be a positive integer"))?, ..quota }
    } else {
        Quota { bytes: limit.ok_or(ReplyError::new("ERR MAXSIZE must be a positive integer"))?, ..quota }
    })
}

/// A key of XREADGROUP, with its position and the most entries to deliver.
pub(super) type Delivery<'k> = (&'k [u8], From, usize);

/// The keys that the limits of XREADGROUP reach.
fn within_quota<'k>(
    writer: &mut Writer<'_>,
    options: &XreadOptions<'_>,
    group: &[u8],
    consumer: &[u8],
    wanted: Vec<(&'k [u8], From)>,
) -> Result<Vec<Delivery<'k>>, ReplyError> {
    if options.quota == Quota::UNLIMITED {
        return Ok(wanted.into_iter().map(|(key, from)| (key, from, options.count)).collect());
    }
    let mut quota = options.quota;
    let mut counted: Vec<Delivery<'_>> = Vec::new();
    for (name, from) in wanted {
        if quota.is_spent() {
            break;
        }
        let key = writer.key(name);
        let most = options.count.min(quota.entries);
        let claim_ms = if matches!(from, From::New) { options.claim_ms } else { None };
        let claimed = claim_ms.map(|min_ms| idle::peek(writer, key, group, min_ms, most)).transpose()?;
        let Some((stream, group)) = plan::find(writer, key, group)? else { continue };
        let count = if let From::Behind(id) = from {
            let own = group.find(consumer).map(|consumer| group.consumer(consumer));
            let ids = own.into_iter().flat_map(|own| own.pending_from(id.next().unwrap_or(id)));
            quota.take(ids.map(|id| stream.get(id)).take(most))
        } else {
            let new = group.last_id.next().into_iter().flat_map(|first| stream.range(first, StreamId::MAX));
            quota.take(claimed.into_iter().flatten().map(|id| stream.get(id)).chain(new.map(Some)).take(most))
        };
        // A key that is named twice may have nothing left for its second turn.
        if count > 0 || !counted.iter().any(|(earlier, ..)| *earlier == name) {
            counted.push((name, from, count));
        }
    }
    Ok(counted)
}

/// Starts the reply for one stream with its key. The entries must follow.
fn open(key: &[u8], reply: &mut ReplyWriter<'_>) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// Writes the reply from `body`, which holds the results of `count` streams, or a null array if `count` is 0.
fn answer(count: usize, body: &[u8], reply: &mut ReplyWriter<'_>) {
    match (count, reply.protocol()) {
        (0, _) => reply.null_array(),
        (count, Protocol::Resp2) => reply.array(count),
        (count, Protocol::Resp3) => reply.map(count),
    }
    reply.raw(body);
}

pub(crate) fn xread(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = XreadOptions::read(args, EngineCommand::Xread, reader.now_ms(), reader.format())?;
    let (served, body) = read_all(reader, &options, reply)?;
    answer(served, &body, reply);
    Ok(())
}

/// XREAD in a log entry: with BLOCK, it blocks the client if there are no entries.
pub(crate) fn xread_blocking(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let options = XreadOptions::read(args, EngineCommand::Xread, writer.time_ms(), writer.format())?;
    let (served, body) = writer.reading(|reader| read_all(reader, &options, reply))?;
    let block_ms = if served == 0 { options.block_ms } else { None };
    let Some(timeout_ms) = block_ms else {
        answer(served, &body, reply);
        return Ok(());
    };
    // Replace `$` by the current last id, so that a retry sees the entries added in the meantime.
    let mut retry: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    let first_id = retry.len() - options.ids.len();
    for (key, id) in options.keys.iter().zip(&mut retry[first_id..]) {
        if id == b"$" {
            let stream = writer.collection::<Box<Stream>>(writer.key(key))?;
            *id = stream.map_or(StreamId::MIN, |stream| stream.last_id()).to_string().into_bytes();
        }
    }
    let keys = options.keys.to_vec();
    let awaits = Awaits::Stream;
    let empty = Empty::Array;
    let retry = Some(retry);
    writer.block(reply, Block { keys, awaits, empty, timeout_ms, look_after_ms: None, retry })
}

/// Whether XREAD from `id` would not block. `+` counts as the lowest id.
pub(crate) fn has_entries_after(writer: &mut Writer<'_>, key: &[u8], id: &[u8]) -> bool {
    let after = syntax::id(id).unwrap_or(StreamId::MIN);
    let stream = writer.collection::<Box<Stream>>(writer.key(key));
    stream
        .is_ok_and(|stream| stream.and_then(|stream| stream.last_entry()).is_some_and(|last| last.id > after))
}

/// Whether XREADGROUP of new entries would not block, also because it would fail.
pub(crate) fn has_entries_for(writer: &mut Writer<'_>, key: &[u8], group: &[u8]) -> bool {
    let Ok(Some(stream)) = writer.collection::<Box<Stream>>(writer.key(key)) else { return true };
    stream.group(group).is_none_or(|group| stream.last_entry().is_some_and(|last| last.id > group.last_id))
}

/// Reads the streams of XREAD. Returns the number of streams that have entries, and their encoded replies.
fn read_all(
    reader: &Reader<'_>,
    options: &XreadOptions<'_>,
    reply: &ReplyWriter<'_>,
) -> Result<(usize, Vec<u8>), ReplyError> {
    let mut wanted = Vec::with_capacity(options.keys.len());
    for (key, id) in options.keys.iter().zip(options.ids) {
        let stream = reader.collection::<Box<Stream>>(key)?;
        let from = match *id {
            b"$" => From::Behind(stream.map_or(StreamId::MIN, |stream| stream.last_id())),
            b"+" => From::LastEntry,
            b">" => return Err(ReplyError::XREAD_NEW),
            id => From::Behind(syntax::id(id)?),
        };
        wanted.push((key, stream, from));
    }
    let mut served = 0;
    let mut body = Vec::new();
    let mut writer = reply.beside(&mut body);
    let mut quota = options.quota;
    for (key, stream, from) in wanted {
        let (Some(stream), Some(last)) = (stream, stream.and_then(|stream| stream.last_entry())) else {
            continue;
        };
        let (start, count) = match from {
            From::Behind(id) => (id.next(), options.count),
            From::LastEntry | From::New => (Some(last.id), 1),
        };
        if let Some(start) = start.filter(|start| *start <= last.id && !quota.is_spent()) {
            let count = match options.quota {
                Quota::UNLIMITED => count,
                _ => quota.take(stream.range(start, StreamId::MAX).take(count).map(Some)),
            };
            served += 1;
            open(key, &mut writer);
            reply_entries(stream.range(start, StreamId::MAX), count, &mut writer);
        }
    }
    Ok((served, body))
}

pub(crate) fn xreadgroup(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = XreadOptions::read(args, EngineCommand::Xreadgroup, writer.time_ms(), writer.format())?;
    let (group, name) = options.group.ok_or(ReplyError::XREADGROUP_NO_GROUP)?;
    let mut wanted = Vec::with_capacity(options.keys.len());
    for (key, id) in options.keys.iter().zip(options.ids) {
        writer.tell_if_missing(writer.key(key));
        let stream = writer.collection::<Box<Stream>>(writer.key(key))?;
        if stream.is_none_or(|stream| stream.group(group).is_none()) {
            return Err(ReplyError::no_group(key, group, " in XREADGROUP with GROUP option"));
        }
        wanted.push((
            *key,
            match *id {
                b"$" => return Err(ReplyError::XREADGROUP_LAST),
                b"+" => return Err(ReplyError::XREADGROUP_PLUS),
                b">" => From::New,
                // As in Redis, the maximum id means the same as `>`.
                id => match syntax::id(id)? {
                    StreamId::MAX => From::New,
                    id => From::Behind(id),
                },
            },
        ));
    }
    if options.block_ms.is_some() && writer.must_queue() {
        wanted.clear();
    }
    let wanted = within_quota(writer, &options, group, name, wanted)?;
    if plan::admit_read(writer, &options, &wanted, reply)? && options.block_ms.is_some() {
        // A refusal to block would come after the consumer was created.
        writer.admit_waiter(args)?;
    }
    let mut served = 0;
    let mut body = Vec::new();
    let mut out = reply.beside(&mut body);
    for (key, from, count) in wanted {
        let options = XreadOptions { count, ..options };
        let Some(consumer) = consumer(writer, writer.key(key), group, name)? else { continue };
        let answered = match from {
            From::Behind(id) => again(writer, key, group, consumer, id, &options, &mut out)?,
            From::New | From::LastEntry => deliver(writer, key, group, consumer, &options, &mut out)?,
        };
        served += usize::from(answered);
    }
    if let Some(timeout_ms) = options.block_ms
        && served == 0
    {
        let look_after_ms =
            options.claim_ms.map(|min_ms| idle::look_after_ms(writer, options.keys, group, min_ms));
        let look_after_ms = look_after_ms.transpose()?;
        let keys = options.keys.to_vec();
        let awaits = Awaits::StreamOrGone;
        let empty = Empty::Array;
        return writer.block(reply, Block { keys, awaits, empty, timeout_ms, look_after_ms, retry: None });
    }
    answer(served, &body, reply);
    Ok(())
}

/// Delivers entries to a consumer: first those that it can claim, then new ones. Returns false if there are none.
fn deliver(
    writer: &mut Writer<'_>,
    key: &[u8],
    group: &[u8],
    consumer: ConsumerId,
    options: &XreadOptions<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<bool, ReplyError> {
    let now_ms = writer.time_ms();
    let keep = (!options.no_ack).then_some(now_ms);
    let name = key;
    let key = writer.key(key);
    let is_recording = writer.is_recording();
    let mut pending = ChangedIds::new();
    let mut has_moved = false;
    let delivered = change_beside(writer, key, |stream| {
        let claimed = match options.claim_ms {
            Some(min_ms) => idle::longest(stream, group, min_ms, now_ms, options.count),
            None => Vec::new(),
        };
        let behind = stream.group(group).map_or(StreamId::MAX, |group| group.last_id);
        let has_new =
            || stream.last_id() > behind && stream.last_entry().is_some_and(|last| last.id > behind);
        if claimed.is_empty() && !has_new() {
            return (false, false);
        }
        open(name, reply);
        super::reply_counted(reply, |reply| {
            let mut count = claimed.len();
            if is_recording {
                pending.extend_from_slice_copy(&claimed);
            }
            for id in claimed {
                idle::hand_over(stream, group, consumer, id, now_ms, reply);
            }
            stream.deliver(group, consumer, options.count - count, keep, |entry| {
                match options.claim_ms {
                    Some(_) => idle::reply_entry(entry, 0, 0, reply),
                    None => reply_entry(entry, reply),
                }
                (count, has_moved) = (count + 1, true);
                if is_recording && !options.no_ack {
                    pending.push(entry.id);
                }
            });
            count
        });
        (true, true)
    })?;
    record_deliveries(writer, key, group, consumer, &pending, has_moved);
    Ok(delivered.unwrap_or(false))
}

/// Redelivers a consumer's own pending entries after the id `behind`.
fn again(
    writer: &mut Writer<'_>,
    key: &[u8],
    group: &[u8],
    consumer: ConsumerId,
    behind: StreamId,
    options: &XreadOptions<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<bool, ReplyError> {
    let start = behind.next().unwrap_or(behind);
    let stream = writer.collection::<Box<Stream>>(writer.key(key))?;
    let Some((stream, owner)) = stream.and_then(|stream| Some((stream, stream.group(group)?))) else {
        return Ok(false);
    };
    open(key, reply);
    let mut redelivered = Vec::new();
    let ids = owner.consumer(consumer).pending_from(start).take(options.count);
    super::reply_counted(reply, |reply| {
        ids.map(|id| match stream.get(id) {
            Some(entry) => {
                reply_entry(&entry, reply);
                redelivered.push(id);
            }
            None => {
                reply.array(2);
                reply_id(id, reply);
                reply.null_array();
            }
        })
        .count()
    });
    let key = writer.key(key);
    let now_ms = writer.time_ms();
    writer.uncounted(|writer| {
        change_group(writer, key, group, |group| {
            for id in redelivered.iter() {
                group.redeliver(*id, now_ms, reply.format());
            }
            ((), !redelivered.is_empty())
        })
    })?;
    record_deliveries(writer, key, group, consumer, &redelivered, false);
    Ok(true)
}

//! Commands that append to a stream and trim it: XADD and XTRIM.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use meridian_topology::{Feature, Format};

use super::{
    idempotency::{Sender, duplicate},
    record::{record_message, record_trim},
    reply_id, syntax,
};
use crate::{
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Key, Writer},
    settings::EngineSettings,
    value::stream::{NewId, NodeLimits, NotAdded, References, Stream, StreamId, Trim, TrimBy},
};

/// Without LIMIT, approximate trimming removes at most as many entries as this many full nodes hold.
const TRIMMED_NODES: i64 = 100;
/// The default LIMIT, in entries, if `stream-node-max-entries` is unlimited.
const TRIMMED_WITHOUT_LIMIT: u64 = 10_000;
const TRIMMED_MAX: u64 = 1_000_000;

/// The options of XADD (between the key and the id) and XTRIM (after the key).
#[derive(Debug, Default)]
struct XaddOptions<'a> {
    sender: Option<Sender<'a>>,
    must_exist: bool,
    references: Option<References>,
    by: Option<TrimBy>,
    is_approximate: bool,
    limit: Option<u64>,
}

impl<'a> XaddOptions<'a> {
    /// Parses the options. For XADD, it stops at the id, and also returns the id and its argument position.
    fn read(
        args: Args<'a>,
        adding: bool,
        format: Format,
        is_propagated: bool,
    ) -> Result<(XaddOptions<'a>, Option<(NewId, usize)>), ReplyError> {
        let mut options = XaddOptions::default();
        let mut at = 1;
        let mut id = None;
        while let Some(option) = args.get(at) {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            let more = args.len() - 1 - at;
            if adding && option == b"*" {
                id = Some((NewId::Auto, at));
                break;
            } else if (is(b"MAXLEN") || is(b"MINID")) && more > 0 {
                at = options.strategy(args, at)?;
            } else if is(b"LIMIT") && more > 0 {
                let limit = integer(&args[at + 1])?;
                options.limit = Some(u64::try_from(limit).map_err(|_| ReplyError::STREAM_LIMIT_NEGATIVE)?);
                at += 1;
            } else if adding && is(b"NOMKSTREAM") {
                options.must_exist = true;
            } else if options.references.is_none()
                && let Some(references) = syntax::references(option)
            {
                options.references = Some(references);
            } else if adding
                && format.has(Feature::Redis88)
                && let Some((sender, values)) = Sender::read(args.from(at).as_slice())
            {
                if options.sender.is_some() {
                    return Err(ReplyError::IDMP_TWICE);
                }
                options.sender = Some(sender?);
                at += values;
            } else if adding {
                id = Some((NewId::parse(option, 0).ok_or(ReplyError::STREAM_ID)?, at));
                if options.sender.is_some() && !is_propagated {
                    return Err(ReplyError::IDMP_EXPLICIT_ID);
                }
                break;
            } else {
                return Err(ReplyError::SYNTAX);
            }
            at += 1;
        }
        options.check(adding, is_propagated)?;
        Ok((options, id))
    }

    /// Parses `MAXLEN|MINID [=|~] threshold`, and returns the argument position of the threshold.
    fn strategy(&mut self, args: Args<'_>, at: usize) -> Result<usize, ReplyError> {
        if self.by.is_some() {
            return Err(ReplyError::STREAM_TWO_STRATEGIES);
        }
        let has_operator = args.len() - 1 - at >= 2 && [&b"~"[..], b"="].contains(&&args[at + 1]);
        self.is_approximate = has_operator && &args[at + 1] == b"~";
        let threshold_at = at + 1 + usize::from(has_operator);
        let threshold = &args[threshold_at];
        self.by = Some(if args[at].eq_ignore_ascii_case(b"MAXLEN") {
            let length = integer(threshold)?;
            TrimBy::Length(u64::try_from(length).map_err(|_| ReplyError::STREAM_LENGTH_NEGATIVE)?)
        } else {
            TrimBy::Id(syntax::id(threshold)?)
        });
        Ok(threshold_at)
    }

    fn check(&self, adding: bool, is_propagated: bool) -> Outcome {
        let limits = self.limit.is_some_and(|limit| limit > 0);
        match self.by {
            None if limits => Err(ReplyError::STREAM_LIMIT_ALONE),
            None if !adding => Err(ReplyError::STREAM_NO_STRATEGY),
            // Redis makes the trimming exact for its replicas, and leaves LIMIT in the command.
            _ if self.limit.is_some() && !self.is_approximate && !is_propagated => {
                Err(ReplyError::STREAM_LIMIT_EXACT)
            }
            _ => Ok(()),
        }
    }

    /// Aborts the command unless it can afford its trimming.
    fn afford_trim(&self, writer: &mut Writer<'_>, key: Key<'_>) {
        if let Some(trim) = self.trim(writer.settings()) {
            writer.afford::<Box<Stream>>(key, |stream| stream.price_of_trim(trim));
        }
    }

    /// Returns the trimming to apply, or `None` without MAXLEN or MINID.
    fn trim(&self, settings: &EngineSettings) -> Option<Trim> {
        let of_nodes = settings.stream_node_max_entries.saturating_mul(TRIMMED_NODES);
        let usual = match u64::try_from(of_nodes) {
            Ok(0) | Err(_) => TRIMMED_WITHOUT_LIMIT,
            Ok(entries) => entries.min(TRIMMED_MAX),
        };
        let limit = if self.is_approximate { self.limit.unwrap_or(usual) } else { 0 };
        Some(Trim {
            by: self.by?,
            is_approximate: self.is_approximate,
            limit,
            references: self.references.unwrap_or_default(),
        })
    }
}

impl From<NotAdded> for ReplyError {
    fn from(reason: NotAdded) -> ReplyError {
        match reason {
            NotAdded::Exhausted => ReplyError::STREAM_EXHAUSTED,
            NotAdded::TooSmall => ReplyError::STREAM_ID_TOO_SMALL,
            NotAdded::TooLarge => ReplyError::STREAM_ENTRY_TOO_LARGE,
        }
    }
}

pub(crate) fn xadd(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (options, id) = XaddOptions::read(args, true, reply.format(), writer.is_propagated())?;
    let arity = || ReplyError::wrong_arity(EngineCommand::Xadd.spec());
    let (id, at) = id.ok_or_else(arity)?;
    let (pairs, odd) = args.as_slice().get(at + 1..).unwrap_or_default().as_chunks::<2>();
    if pairs.is_empty() || !odd.is_empty() {
        return Err(arity());
    }
    if id == NewId::Exactly(StreamId::MIN) {
        return Err(ReplyError::STREAM_ID_ZERO);
    }
    let key = writer.key(&args[0]);
    let now_ms = writer.time_ms();
    match writer.collection::<Box<Stream>>(key)? {
        None if options.must_exist => {
            reply.null();
            return Ok(());
        }
        // Check the size first, so that a rejected entry does not create an empty stream.
        None if Stream::is_too_large(pairs) => return Err(ReplyError::STREAM_ENTRY_TOO_LARGE),
        // Only a propagated command has both a producer and an id. Redis propagates a duplicate too, with the id of
        // the first entry.
        Some(stream)
            if let (Some(_), NewId::Exactly(first)) = (options.sender, id)
                && first <= stream.last_id() =>
        {
            reply_id(first, reply);
            return Ok(());
        }
        _ => {}
    }
    let sent = options.sender.map(|sender| (sender.producer, sender.message(pairs)));
    if let Some((producer, message)) = &sent
        && !writer.is_propagated()
        && let Some(entry) = duplicate(writer, key, producer, message)?
    {
        reply_id(entry, reply);
        return Ok(());
    }
    options.afford_trim(writer, key);
    let mut had_producers = false;
    let added = writer.change_or_make_if(key, |stream: &mut Box<Stream>, settings| {
        had_producers = stream.producers().is_some();
        let added = stream.add(id, pairs, now_ms, NodeLimits::of(settings)).map(|id| {
            if let Some((producer, message)) = &sent {
                stream.producers_mut(settings).add(producer, message, id, now_ms);
            }
            let trimmed = options.trim(settings).map(|trim| stream.trim(trim)).unwrap_or_default();
            (id, trimmed)
        });
        let is_added = added.is_ok();
        (added, is_added)
    })?;
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        let Ok((id, trimmed)) = added else { return };
        form.command(EngineCommand::Xadd).id(id).args(pairs.iter().flatten().copied());
        if let Some((producer, message)) = &sent {
            record_message(form, stream, !had_producers, [producer, message], id);
        }
        record_trim(form, stream, options.references.unwrap_or_default(), trimmed);
    });
    let (id, trimmed) = added?;
    reply_id(id, reply);
    writer.event(EventClass::Stream, "xadd", key);
    if trimmed.count > 0 {
        writer.event(EventClass::Stream, "xtrim", key);
    }
    Ok(())
}

pub(crate) fn xtrim(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (options, _) = XaddOptions::read(args, false, reply.format(), writer.is_propagated())?;
    let key = writer.key(&args[0]);
    options.afford_trim(writer, key);
    let removed = writer.change_if(key, |stream: &mut Box<Stream>, settings| {
        let removed = options.trim(settings).map(|trim| stream.trim(trim)).unwrap_or_default();
        (removed, removed.count > 0)
    })?;
    let removed = removed.unwrap_or_default();
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        record_trim(form, stream, options.references.unwrap_or_default(), removed);
    });
    let removed = removed.count;
    if removed > 0 {
        writer.event(EventClass::Stream, "xtrim", key);
    }
    reply.integer(removed as i64);
    Ok(())
}

//! The XGROUP subcommands, which manage consumer groups: CREATE, SETID, DESTROY, CREATECONSUMER, DELCONSUMER.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};
use meridian_topology::Feature;

use super::{change_beside, change_group, record::record_position, syntax};
use crate::{
    budget::tally,
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Key, Writer},
    value::stream::{ConsumerGroup, Stream, StreamId},
};

/// The options after the id of CREATE and SETID.
#[derive(Debug, Default)]
struct XgroupOptions {
    make_stream: bool,
    entries_read: Option<u64>,
}

impl XgroupOptions {
    fn read(args: Args<'_>, subcommand: &str) -> Result<XgroupOptions, ReplyError> {
        let mut options = XgroupOptions::default();
        let creating = subcommand == "CREATE";
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            if creating && option.eq_ignore_ascii_case(b"MKSTREAM") {
                options.make_stream = true;
            } else if option.eq_ignore_ascii_case(b"ENTRIESREAD")
                && let Some(value) = rest.next()
            {
                options.entries_read = match integer(value)? {
                    -1 => None,
                    count => Some(u64::try_from(count).map_err(|_| ReplyError::XGROUP_ENTRIES_READ)?),
                };
            } else {
                return Err(ReplyError::subcommand_syntax(subcommand.as_bytes(), "XGROUP"));
            }
        }
        Ok(options)
    }

    /// Returns ENTRIESREAD, capped at the number of entries ever added so that the lag cannot be negative.
    fn entries_read(&self, added: u64, reply: &ReplyWriter<'_>) -> Option<u64> {
        self.entries_read
            .map(|read| if reply.format().has(Feature::Redis88) { read.min(added) } else { read })
    }
}

/// Rejects a wrong number of options. Redis checks this only once the key is known to hold a stream.
fn check_count(options: Args<'_>, subcommand: &str) -> Outcome {
    let fits = if subcommand == "CREATE" { options.len() <= 3 } else { [0, 2].contains(&options.len()) };
    if fits { Ok(()) } else { Err(ReplyError::subcommand_syntax(subcommand.as_bytes(), "XGROUP")) }
}

/// Looks up a stream. Fails if the key does not exist.
fn stream<'w>(writer: &'w mut Writer<'_>, key: Key<'_>) -> Result<&'w Stream, ReplyError> {
    writer.collection::<Box<Stream>>(key)?.map(|stream| &**stream).ok_or(ReplyError::XGROUP_NO_KEY)
}

/// Fails if the key or the group does not exist.
fn need_group(writer: &mut Writer<'_>, key: Key<'_>, group: &[u8]) -> Outcome {
    match stream(writer, key)?.group(group) {
        Some(_) => Ok(()),
        None => Err(ReplyError::no_group_of_key(key.bytes, group)),
    }
}

/// Parses a group's id argument, where `$` means the stream's last id.
fn group_id(text: &[u8], last: StreamId) -> Result<StreamId, ReplyError> {
    if text == b"$" { Ok(last) } else { syntax::id(text) }
}

pub(crate) fn create(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = XgroupOptions::read(args.from(3), "CREATE")?;
    let key = writer.key(&args[0]);
    let name = &args[1];
    let (last, added) = match writer.collection::<Box<Stream>>(key)? {
        Some(stream) => (Some(stream.last_id()), stream.entries_added()),
        None if options.make_stream => (None, 0),
        None => return Err(ReplyError::XGROUP_NO_KEY),
    };
    check_count(args.from(3), "CREATE")?;
    let group = ConsumerGroup::new(
        group_id(&args[2], last.unwrap_or(StreamId::MIN))?,
        options.entries_read(added, reply),
    );
    let made = writer.change_or_make_if(key, |stream: &mut Box<Stream>, _| {
        let made = stream.make_group(name, group);
        (made, last.is_none())
    })?;
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        if made {
            record_position(form, stream, EngineCommand::XgroupCreate, name);
        }
    });
    if !made {
        return Err(ReplyError::XGROUP_BUSY);
    }
    writer.changed_beside(key);
    writer.event(EventClass::Stream, "xgroup-create", key);
    reply.ok();
    Ok(())
}

pub(crate) fn setid(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = XgroupOptions::read(args.from(3), "SETID")?;
    let key = writer.key(&args[0]);
    let name = &args[1];
    need_group(writer, key, name)?;
    check_count(args.from(3), "SETID")?;
    let id = match &args[2] {
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        text => group_id(text, stream(writer, key)?.last_id())?,
    };
    let entries_read = options.entries_read(stream(writer, key)?.entries_added(), reply);
    change_group(writer, key, name, |group| {
        (group.last_id, group.entries_read) = (id, entries_read);
        ((), true)
    })?;
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        record_position(form, stream, EngineCommand::XgroupSetid, name);
    });
    writer.event(EventClass::Stream, "xgroup-setid", key);
    reply.ok();
    Ok(())
}

pub(crate) fn destroy(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    tally::afford(stream(writer, key)?.group(name).map_or(0, ConsumerGroup::price_of_dropping));
    let removed = change_beside(writer, key, |stream| {
        let removed = stream.remove_group(name);
        (removed, removed)
    })?;
    let removed = removed.unwrap_or(false);
    if removed {
        writer.event(EventClass::Stream, "xgroup-destroy", key);
    }
    reply.integer(removed.into());
    Ok(())
}

pub(crate) fn create_consumer(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    need_group(writer, key, name)?;
    let now_ms = writer.consumer_time_ms();
    let made = change_group(writer, key, name, |group| {
        let (_, made) = group.find_or_make(&args[2], now_ms);
        (made, made)
    })?;
    let made = made.unwrap_or(false);
    if made {
        writer.event(EventClass::Stream, "xgroup-createconsumer", key);
    }
    reply.integer(made.into());
    Ok(())
}

pub(crate) fn delete_consumer(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    need_group(writer, key, name)?;
    if let Some(group) = stream(writer, key)?.group(name) {
        let pending = group.find(&args[2]).map_or(0, |id| group.consumer(id).pending_count());
        tally::afford(pending * ConsumerGroup::DELIVERY);
    }
    let pending = change_group(writer, key, name, |group| {
        let pending = group.remove_consumer(&args[2]);
        (pending, pending.is_some())
    })?;
    let pending = pending.flatten();
    if pending.is_some() {
        writer.event(EventClass::Stream, "xgroup-delconsumer", key);
    }
    reply.integer(pending.unwrap_or(0) as i64);
    Ok(())
}

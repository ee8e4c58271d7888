//! Writes the short forms of changes to streams. They state the outcome, because generated ids, idle times and the
//! node boundaries of approximate trimming would differ on replay.

use meridian_command::EngineCommand;
use smallvec::SmallVec;

use crate::{
    changes::ShortForm,
    keyspace::{Key, Writer},
    value::stream::{ConsumerId, Owner, References, Stream, StreamId, Trimmed},
};

/// The entries whose pending state a command has changed.
pub(super) type ChangedIds = SmallVec<StreamId, 8>;

/// The largest number that a command accepts as an argument.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// Records a trim, if it has removed entries.
pub(super) fn record_trim(
    form: &mut ShortForm<'_>,
    stream: &Stream,
    references: References,
    trimmed: Trimmed,
) {
    if trimmed.count == 0 {
        return;
    }
    form.command(EngineCommand::Xtrim);
    match references {
        References::Delete => form.arg(b"MAXLEN").number(stream.len()).arg(b"DELREF"),
        References::Acked if stream.groups().len() > 0 => match trimmed.last.and_then(StreamId::next) {
            Some(kept) => form.arg(b"MINID").id(kept).arg(b"ACKED"),
            None => form.arg(b"MAXLEN").arg(b"0").arg(b"ACKED"),
        },
        References::Keep | References::Acked => form.arg(b"MAXLEN").number(stream.len()),
    };
}

/// Records the limits of idempotent producers, which a new stream takes from the settings.
pub(super) fn record_producer_limits(form: &mut ShortForm<'_>, stream: &Stream) {
    if let Some(producers) = stream.producers() {
        form.command(EngineCommand::Xcfgset).arg(b"IDMP-DURATION").number(producers.duration_s);
        form.arg(b"IDMP-MAXSIZE").number(producers.size_max);
    }
}

/// Records that a producer's message id now names an entry. `is_first` says that the stream had no producers.
pub(super) fn record_message(
    form: &mut ShortForm<'_>,
    stream: &Stream,
    is_first: bool,
    [producer, message]: [&[u8]; 2],
    entry: StreamId,
) {
    if is_first {
        record_producer_limits(form, stream);
    }
    form.command(EngineCommand::Xidmprecord).arg(producer).arg(message).id(entry);
}

/// Records a group's position with `command`, which is XGROUP CREATE or XGROUP SETID.
pub(super) fn record_position(
    form: &mut ShortForm<'_>,
    stream: &Stream,
    command: EngineCommand,
    name: &[u8],
) {
    let Some(group) = stream.group(name) else { return };
    // Both commands cap the counter.
    if group.entries_read.is_some_and(|read| read > stream.entries_added().min(NUMBER_MAX)) {
        return form.fall_back_to_value();
    }
    form.command(command).arg(name).id(group.last_id);
    if command == EngineCommand::XgroupCreate {
        form.arg(b"MKSTREAM");
    }
    if let Some(read) = group.entries_read {
        form.arg(b"ENTRIESREAD").number(read);
    }
}

/// Records a consumer's attempt to read or claim: the pending state of `ids`, and the group's position if it
/// `has_moved`.
pub(super) fn record_deliveries(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    name: &[u8],
    consumer: ConsumerId,
    ids: &[StreamId],
    has_moved: bool,
) {
    writer.record_from::<Box<Stream>>(key, |form, stream| {
        let Some(group) = stream.group(name) else { return };
        let owner = group.name_of(Owner::Consumer(consumer));
        let mut is_seen = false;
        for run in ids.chunk_by(|one, other| group.pending(*one) == group.pending(*other)) {
            let pending = group.pending(run[0]);
            match pending {
                Some(pending) if pending.deliveries > NUMBER_MAX => return form.fall_back_to_value(),
                Some(_) => form.command(EngineCommand::Xclaim).arg(name).arg(owner).arg(b"0"),
                None => form.command(EngineCommand::Xack).arg(name),
            };
            for id in run {
                form.id(*id);
            }
            if let Some(pending) = pending {
                form.arg(b"TIME").number(pending.delivered_ms).arg(b"RETRYCOUNT").number(pending.deliveries);
                form.arg(b"FORCE").arg(b"JUSTID");
                is_seen = true;
            }
        }
        if !is_seen {
            // A claim of no entries sets only the time at which the consumer was seen.
            form.command(EngineCommand::Xclaim).arg(name).arg(owner).arg(b"0").arg(b"JUSTID");
        }
        if has_moved {
            record_position(form, stream, EngineCommand::XgroupSetid, name);
        }
    });
}

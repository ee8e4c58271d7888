//! DUMP, RESTORE and RESTORE-PIECE: serialize a value to an RDB payload and recreate it from one.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_u64};
use meridian_topology::Feature;

use super::piece::record_piece;
use crate::{
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Reader, StoredKey, Writer},
    rdb::{self, Corrupt, NotRestored},
};

pub(crate) fn dump(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match reader.find(&args[0]) {
        Some(record) => {
            let time = reader.time();
            let plain =
                rdb::plain(record.value(), time.now_ms).map_expiries(|at_ms| time.real_time.to_real(at_ms));
            reply.bulk(&rdb::write(&plain));
        }
        None => reply.null(),
    }
    Ok(())
}

/// The options of RESTORE.
#[derive(Debug, Default)]
struct RestoreKeyOptions {
    replace: bool,
    absolute: bool,
    idle_s: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreKeyOptions {
    fn read(args: Args<'_>) -> Result<RestoreKeyOptions, ReplyError> {
        let mut options = RestoreKeyOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            let has_value = rest.len() > 0;
            if is(b"REPLACE") {
                options.replace = true;
            } else if is(b"ABSTTL") {
                options.absolute = true;
            } else if is(b"IDLETIME")
                && has_value
                && options.frequency.is_none()
                && let Some(text) = rest.next()
            {
                let seconds = u64::try_from(integer(text)?).map_err(|_| ReplyError::RESTORE_IDLE_TIME)?;
                options.idle_s = Some(seconds);
            } else if is(b"FREQ")
                && has_value
                && options.idle_s.is_none()
                && let Some(text) = rest.next()
            {
                let count = u8::try_from(integer(text)?).map_err(|_| ReplyError::RESTORE_FREQUENCY)?;
                options.frequency = Some(count);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(options)
    }
}

pub(crate) fn restore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = RestoreKeyOptions::read(args.from(3))?;
    let key = writer.key(&args[0]);
    if !options.replace && writer.exists(key) {
        return Err(ReplyError::BUSY_KEY);
    }
    integer(&args[1])?;
    let ttl = parse_u64(&args[1]).ok_or(ReplyError::RESTORE_TTL)?;
    let plain = read(writer, &args[2])?;
    // The fence cannot tell: an entry without Bloom filters takes such a payload for malformed.
    if let rdb::Plain::Bloom(_) = plain
        && writer.fence().is_open()
        && let Some(server) = writer.fence().restriction.filter(|server| !server.has_bloom)
    {
        return Err(ReplyError::source_lacks(&server.to_string(), "this type of value"));
    }
    let now_ms = writer.time_ms();
    let expired_ms = writer.expired_ms();
    let value = match rdb::restored(plain, expired_ms, writer.settings()) {
        Ok(value) => Some(value),
        Err(NotRestored::Gone) => None,
        Err(NotRestored::Corrupt) => return Err(ReplyError::PAYLOAD),
    };
    let expiry = match ttl {
        0 => None,
        ttl if options.absolute => Some(writer.time().real_time.to_shard(ttl)),
        ttl => Some(ttl.saturating_add(now_ms)),
    };
    let replaced = options.replace && writer.exists(key);
    let due = expiry.is_some_and(|at_ms| at_ms <= expired_ms);
    let value = if due { None } else { value };
    match value {
        Some(value) => {
            // The payload's size is already charged, but a compressed payload expands to more data.
            writer.meter().grow(value.as_ref().whole_amount().bytes.saturating_sub(args[2].len()))?;
            let record = StoredKey::new(key.bytes, value, expiry);
            let before = writer.replaced(key);
            writer.put(key, record);
            writer.set_use(key, options.idle_s, options.frequency);
            writer.event(EventClass::Generic, "restore", key);
            writer.tell_replaced(key, before);
        }
        // The restored key, or every field of it, has already expired.
        None if replaced => {
            writer.delete(key);
            writer.event(EventClass::Generic, "del", key);
        }
        None => {}
    }
    reply.ok();
    Ok(())
}

/// Decodes a payload, with its expiries in the shard's time.
fn read(writer: &Writer<'_>, payload: &[u8]) -> Result<rdb::Plain, ReplyError> {
    let meter = writer.meter();
    let real_time = writer.time().real_time;
    let plain = rdb::read(payload, writer.format(), meter);
    plain.map(|plain| plain.map_expiries(|at_ms| real_time.to_shard(at_ms))).map_err(|fault| match fault {
        Corrupt::Footer => ReplyError::PAYLOAD_FOOTER,
        Corrupt::Module(_) | Corrupt::PathHash | Corrupt::Type(_) | Corrupt::LongBitmap(_)
            if writer.format().has(Feature::PayloadsByContent) =>
        {
            ReplyError::from_text(format!("{}: {fault}", ReplyError::PAYLOAD.text()))
        }
        Corrupt::Value
        | Corrupt::Module(_)
        | Corrupt::PathHash
        | Corrupt::Type(_)
        | Corrupt::LongBitmap(_) => ReplyError::PAYLOAD,
        Corrupt::TooLarge if meter.is_out_of_work() => meter.exhaust(),
        Corrupt::TooLarge => meter.out_of_memory(),
    })
}

/// A staging key expires this long after its last piece, in milliseconds.
const STAGING_MS: u64 = 15 * 60 * 1000;

/// `RESTORE-PIECE`: adds one piece of a large value to a staging key, which the first piece creates. Replies with the
/// number of elements staged so far.
pub(crate) fn restore_piece(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let piece = read(writer, &args[1])?;
    let now_ms = writer.time_ms();
    if writer.exists(key) {
        rdb::extend(writer, key, &piece)?;
        record_piece(writer, key, &piece);
    } else if &args[2] != b"0" {
        // The staging key was evicted or flushed, so the earlier pieces are lost.
        return Err(ReplyError::NO_SUCH_KEY);
    } else {
        match rdb::restored(piece, writer.expired_ms(), writer.settings()) {
            Ok(value) => writer.put(key, StoredKey::new(key.bytes, value, None)),
            Err(NotRestored::Gone) => {}
            Err(NotRestored::Corrupt) => return Err(ReplyError::PAYLOAD),
        }
    }
    writer.set_expiry(key, Some(now_ms + STAGING_MS));
    // Reply with at least 1 if the key exists, because a stream can exist without entries.
    reply.integer(writer.find(key).map_or(0, |record| record.value().amount().elements.max(1)) as i64);
    Ok(())
}

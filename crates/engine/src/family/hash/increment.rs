//! Commands that increment hash fields: HINCRBY, HINCRBYFLOAT.

use meridian_command::{
    Args, ReplyError, ReplyWriter,
    number::{Extended, parse_i64},
};

use super::record::record_field;
use crate::{
    budget::{cost::pay_floats, tally},
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Key, Writer},
    value::{FieldExpiry, Hash},
};

pub(crate) fn hincrby(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    let increment = integer(&args[2])?;
    let (old, expiry) = value(writer, key, name)?;
    let old = old.map_or(Some(0), |old| parse_i64(&old)).ok_or(ReplyError::HASH_NOT_AN_INTEGER)?;
    let new = old.checked_add(increment).ok_or(ReplyError::OVERFLOW)?;
    set(writer, key, name, itoa::Buffer::new().format(new).as_bytes(), expiry, "hincrby")?;
    reply.integer(new);
    Ok(())
}

pub(crate) fn hincrbyfloat(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    pay_floats(writer.meter(), [&args[2]])?;
    let increment = Extended::parse(&args[2]).ok_or(ReplyError::NOT_A_FLOAT)?;
    if increment.is_infinite() {
        return Err(ReplyError::VALUE_NAN_OR_INFINITY);
    }
    let (old, expiry) = value(writer, key, name)?;
    pay_floats(writer.meter(), old.as_deref())?;
    let old = Extended::parse(old.as_deref().unwrap_or(b"0")).ok_or(ReplyError::HASH_NOT_A_FLOAT)?;
    let mut text = Vec::new();
    old.checked_add(increment).ok_or(ReplyError::NAN_OR_INFINITY)?.write(&mut text);
    set(writer, key, name, &text, expiry, "hincrbyfloat")?;
    reply.bulk(&text);
    Ok(())
}

/// A field's value and expiry.
fn value(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    name: &[u8],
) -> Result<(Option<Vec<u8>>, Option<u64>), ReplyError> {
    let now_ms = writer.expired_ms();
    let hash = writer.collection::<Hash>(key)?;
    let field = hash.as_deref().and_then(|hash| hash.get(name, now_ms));
    tally::charge(tally::copying(field.as_ref().map_or(0, |field| field.value.len())));
    Ok(field.map_or((None, None), |field| (Some(field.value.to_vec()), field.expiry)))
}

fn set(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    name: &[u8],
    value: &[u8],
    kept_expiry: Option<u64>,
    event: &'static str,
) -> Result<(), ReplyError> {
    writer.change_or_make(key, |hash: &mut Hash, settings| {
        hash.set(name, value, FieldExpiry::Keep, settings)
    })?;
    writer.record(key, |form| record_field(form, name, value, kept_expiry));
    writer.event_of(EventClass::Hash, event, key, [name]);
    Ok(())
}

//! Commands that set and remove fields: HSET, HSETNX, HMSET, HDEL, HIMPORT SET.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, fieldset};
use smallvec::SmallVec;

use super::{exists, expected_fields, record::record_field};
use crate::{
    budget::cost::RANKED,
    effect::EventClass,
    family::{Outcome, expiring::tell_removed},
    keyspace::Writer,
    value::{FieldExpiry, Hash},
};

const NO_FIELDSET: ReplyError = ReplyError::new("ERR no such fieldset");
const VALUE_COUNT: ReplyError = ReplyError::new("ERR value count does not match fieldset field count");

pub(crate) fn hset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let new = set_pairs(writer, args, EngineCommand::Hset)?;
    reply.integer(new);
    Ok(())
}

pub(crate) fn hmset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    set_pairs(writer, args, EngineCommand::Hmset)?;
    reply.ok();
    Ok(())
}

/// Sets the field-value pairs in the arguments, and returns the number of new fields.
fn set_pairs(writer: &mut Writer<'_>, args: Args<'_>, command: EngineCommand) -> Result<i64, ReplyError> {
    let (pairs, []) = args.from(1).as_slice().as_chunks::<2>() else {
        return Err(ReplyError::wrong_arity(command.spec()));
    };
    let key = writer.key(&args[0]);
    let expected = expected_fields(writer, pairs.len());
    let new = writer.change_or_make(key, |hash: &mut Hash, settings| {
        hash.expect(expected, settings);
        let set = |[name, value]: &[&[u8]; 2]| hash.set(name, value, FieldExpiry::Clear, settings);
        pairs.iter().map(set).filter(|new| *new).count()
    })?;
    writer.event_of(EventClass::Hash, "hset", key, pairs.iter().map(|[name, _]| *name));
    Ok(new as i64)
}

pub(crate) fn hsetnx(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let name = &args[1];
    let now_ms = writer.expired_ms();
    let found = writer.collection::<Hash>(key)?.is_some_and(|hash| hash.get(name, now_ms).is_some());
    if !found {
        writer.change_or_make(key, |hash: &mut Hash, settings| {
            hash.set(name, &args[2], FieldExpiry::Clear, settings)
        })?;
        writer.record(key, |form| record_field(form, name, &args[2], None));
        writer.event_of(EventClass::Hash, "hset", key, [name]);
    }
    reply.integer(i64::from(!found));
    Ok(())
}

pub(crate) fn hdel(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let removed = writer.change_if(key, |hash: &mut Hash, _| {
        let removed: SmallVec<&[u8], 8> = args.from(1).iter().filter(|name| hash.remove(name)).collect();
        let any = !removed.is_empty();
        (removed, any)
    })?;
    let removed = removed.unwrap_or_default();
    if !removed.is_empty() {
        tell_removed::<Hash>(writer, key, removed.iter().copied())?;
    }
    reply.integer(removed.len() as i64);
    Ok(())
}

/// `HIMPORT SET key fields value…`, with the fields that the proxy has put in place of their fieldset's name.
pub(crate) fn himport_set(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    exists(writer, key)?;
    let names = fieldset::decode(&args[1]).filter(|names| !names.is_empty()).ok_or(NO_FIELDSET)?;
    if names.len() != args.len() - 2 {
        return Err(VALUE_COUNT);
    }
    writer.meter().spend(names.len() * RANKED)?;
    let mut pairs: Vec<_> = names.into_iter().zip(args.from(2).iter()).collect();
    // Redis keeps the fields of a template in this order.
    pairs.sort_unstable_by_key(|(name, _)| (name.len(), *name));
    let mut hash = Hash::default();
    hash.expect(pairs.len(), writer.settings());
    for (name, value) in &pairs {
        hash.set(name, value, FieldExpiry::Clear, writer.settings());
    }
    let replaced = writer.replaced(key);
    writer.put_collection(key, hash, None);
    writer.tell_replaced(key, replaced);
    writer.event_of(EventClass::Hash, "hset", key, pairs.iter().map(|(name, _)| *name));
    reply.ok();
    Ok(())
}

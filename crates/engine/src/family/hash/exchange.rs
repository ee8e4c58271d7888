//! Commands that read or set hash fields and also delete them or change their expiry: HGETDEL, HGETEX, HSETEX.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::{Feature, Format};

use super::{exists, expected_fields, expire::afford_rewrite, record::record_fields};
use crate::{
    effect::EventClass,
    family::{
        Outcome,
        expiring::{Expirable, Measure, in_order, names, tell_removed},
    },
    keyspace::{Key, Writer},
    real_time::ShardTime,
    value::{Amount, FieldExpiry, Hash},
};

pub(crate) fn hgetdel(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    exists(writer, key)?;
    let names = names(args.from(1), Hash::TERMS, ReplyError::FIELD_COUNT_NOT_POSITIVE)?;
    // Each missing field takes a null.
    writer.check_room(key, reply.room().saturating_sub(5 * names.len()), |hash: &Hash| {
        let mut removed = Amount::default();
        names
            .iter()
            .filter_map(|name| hash.get(name, now_ms))
            .for_each(|field| removed.add(field.value.len()));
        removed
    })?;
    let values = writer.change_if(key, |hash: &mut Hash, _| {
        let take = |name: &[u8]| {
            let value = hash.get(name, now_ms)?.value.to_vec();
            hash.remove(name);
            Some(value)
        };
        let values: Vec<Option<Vec<u8>>> = names.iter().map(take).collect();
        let changed = values.iter().any(Option::is_some);
        (values, changed)
    })?;
    writer.record_from(key, |form, hash| record_fields(form, hash, names.iter(), false));
    let values = values.unwrap_or_else(|| vec![None; names.len()]);
    if values.iter().any(Option::is_some) {
        tell_removed::<Hash>(
            writer,
            key,
            names.iter().zip(&values).filter_map(|(name, value)| value.as_ref().map(|_| name)),
        )?;
    }
    write_values(&values, reply);
    Ok(())
}

fn write_values(values: &[Option<Vec<u8>>], reply: &mut ReplyWriter<'_>) {
    reply.array(values.len());
    for value in values {
        reply.bulk_or_null(value.as_deref());
    }
}

pub(crate) fn hgetex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    exists(writer, key)?;
    let ordered = in_order(args.from(1), EngineCommand::Hgetex, Hash::TERMS, writer.format(), reply)?;
    let args = Args::new(&ordered);
    let (expiry, rest) = match args.as_slice() {
        [option, ..] if option.eq_ignore_ascii_case(b"PERSIST") => (Some(None), args.from(1)),
        [option, time, ..] if let Some(measure) = Measure::of(option) => {
            (Some(Some(measure.at_ms(time, writer.time(), EngineCommand::Hgetex)?)), args.from(2))
        }
        _ => (None, args),
    };
    if rest.len() < 2 {
        return Err(ReplyError::wrong_arity(EngineCommand::Hgetex.spec()));
    }
    let names = names(rest, Hash::TERMS, ReplyError::FIELD_COUNT_NOT_POSITIVE)?;
    if afford_rewrite(writer, key, names) >= reply.room() {
        return Err(ReplyError::REPLY_TOO_LONG);
    }
    let mut changed = Vec::new();
    let answered = writer.change_if(key, |hash: &mut Hash, settings| {
        let mut event = None;
        let mut get = |name| {
            let field = hash.get(name, now_ms)?;
            let value = field.value.to_vec();
            let old = field.expiry;
            match expiry {
                None => return Some(value),
                Some(Some(at_ms)) if at_ms <= now_ms => {
                    hash.remove(name);
                    event = Some("hdel");
                }
                Some(Some(at_ms)) => {
                    hash.set_expiry(name, Some(at_ms), settings);
                    event = Some("hexpire");
                }
                Some(None) if old.is_some() => {
                    hash.set_expiry(name, None, settings);
                    event = Some("hpersist");
                }
                Some(None) => return Some(value),
            }
            changed.push(name);
            Some(value)
        };
        let values: Vec<Option<Vec<u8>>> = names.iter().map(&mut get).collect();
        ((values, event), event.is_some())
    })?;
    writer.record_from(key, |form, hash| record_fields(form, hash, names.iter(), false));
    let (values, event) = answered.unwrap_or_else(|| (vec![None; names.len()], None));
    match event {
        Some("hdel") => tell_removed::<Hash>(writer, key, changed.into_iter())?,
        Some(event) => writer.event_of(EventClass::Hash, event, key, changed),
        None => {}
    }
    write_values(&values, reply);
    Ok(())
}

/// The options and field-value pairs of HSETEX.
#[derive(Debug)]
struct SetOptions<'a> {
    /// FNX: set the fields only if none of them exists. `only_old` is FXX: only if all of them exist.
    only_new: bool,
    only_old: bool,
    /// XX or NX: whether the key must exist or be absent.
    key_exists: Option<bool>,
    expiry: FieldExpiry,
    pairs: &'a [[&'a [u8]; 2]],
}

impl<'a> SetOptions<'a> {
    fn read(args: Args<'a>, now: ShardTime, format: Format) -> Result<SetOptions<'a>, ReplyError> {
        let mut condition = None;
        let mut key_exists = None;
        let mut expiry = None;
        let mut rest = args.as_slice();
        loop {
            let [option, after @ ..] = rest else { return Err(ReplyError::FIELDS_MISSING) };
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if expiry.is_some() && (is(b"KEEPTTL") || Measure::of(option).is_some()) {
                return Err(ReplyError::HSETEX_EXPIRIES);
            }
            rest = match after {
                after if is(b"FNX") || is(b"FXX") => {
                    if condition.replace(is(b"FNX")).is_some() {
                        return Err(ReplyError::HSETEX_CONDITIONS);
                    }
                    after
                }
                after if (is(b"NX") || is(b"XX")) && format.has(Feature::Redis812) => {
                    if key_exists.replace(is(b"XX")) == Some(is(b"NX")) {
                        return Err(ReplyError::SYNTAX);
                    }
                    after
                }
                after if is(b"KEEPTTL") => {
                    expiry = Some(FieldExpiry::Keep);
                    after
                }
                [time, after @ ..] if let Some(measure) = Measure::of(option) => {
                    expiry = Some(FieldExpiry::At(measure.at_ms(time, now, EngineCommand::Hsetex)?));
                    after
                }
                [count, pairs @ ..] if is(b"FIELDS") => {
                    let pairs = Self::pairs(count, pairs)?;
                    let expiry = expiry.unwrap_or(FieldExpiry::Clear);
                    let only_new = condition == Some(true);
                    let only_old = condition == Some(false);
                    return Ok(SetOptions { only_new, only_old, key_exists, expiry, pairs });
                }
                [] if is(b"FIELDS") => return Err(ReplyError::wrong_arity(EngineCommand::Hsetex.spec())),
                _ => return Err(ReplyError::unknown_argument(option)),
            };
        }
    }

    fn pairs(count: &[u8], pairs: &'a [&'a [u8]]) -> Result<&'a [[&'a [u8]; 2]], ReplyError> {
        if pairs.len() < 2 {
            return Err(ReplyError::wrong_arity(EngineCommand::Hsetex.spec()));
        }
        let count = parse_i64(count).and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
        let count = count.ok_or(ReplyError::INVALID_FIELD_COUNT)?;
        match pairs.as_chunks::<2>() {
            (pairs, []) if usize::try_from(count).ok() == Some(pairs.len()) => Ok(pairs),
            _ => Err(ReplyError::wrong_arity(EngineCommand::Hsetex.spec())),
        }
    }
}

pub(crate) fn hsetex(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let now_ms = writer.expired_ms();
    let ordered = in_order(args.from(1), EngineCommand::Hsetex, Hash::TERMS, writer.format(), reply)?;
    let options = SetOptions::read(Args::new(&ordered), writer.time(), writer.format())?;
    if !conditions_hold(writer, key, &options)? {
        reply.integer(0);
        return Ok(());
    }
    let SetOptions { expiry, pairs, .. } = options;
    let deletes = matches!(expiry, FieldExpiry::At(at_ms) if at_ms <= now_ms);
    let set_as = if deletes { FieldExpiry::Keep } else { expiry };
    let expected = expected_fields(writer, pairs.len());
    writer.change_or_make(key, |hash: &mut Hash, settings| {
        hash.expect(expected, settings);
        for [name, value] in pairs {
            hash.set(name, value, set_as, settings);
        }
    })?;
    let names = pairs.iter().map(|[name, _]| *name);
    writer.event_of(EventClass::Hash, "hset", key, names.clone());
    if deletes {
        writer.change(key, |hash: &mut Hash, _| {
            for [name, _] in pairs {
                hash.remove(name);
            }
        })?;
        tell_removed::<Hash>(writer, key, names.clone())?;
    } else if matches!(expiry, FieldExpiry::At(_)) {
        writer.event_of(EventClass::Hash, "hexpire", key, names.clone());
    }
    writer.record_from(key, |form, hash| record_fields(form, hash, names, true));
    reply.integer(1);
    Ok(())
}

fn conditions_hold(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    options: &SetOptions<'_>,
) -> Result<bool, ReplyError> {
    let now_ms = writer.expired_ms();
    let hash = writer.collection::<Hash>(key)?;
    let has = |[name, _]: &[&[u8]; 2]| hash.as_deref().is_some_and(|hash| hash.get(name, now_ms).is_some());
    Ok(!(options.key_exists == Some(hash.is_none())
        || options.only_new && options.pairs.iter().any(has)
        || options.only_old && !options.pairs.iter().all(has)))
}
